//! Other libraries as contenders. They have their own dependencies, and are built or installed only when needed.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::contender::{ACK_EACH, Contender};
use super::job::Outcome;

const JOBS: &[&str] = &["send", "consume", "both", "latency"];

/// The libraries that can be built or installed here. The others are reported on standard error as skipped.
pub(crate) fn all() -> Vec<Contender> {
    let mut all = rust().unwrap_or_default();
    let node = folder().join("node");
    let mut install = Command::new("npm");
    install.args(["ci", "--no-audit", "--no-fund", "--loglevel", "error"]);
    if has("bullmq, imqueue", install.current_dir(&node)) {
        let contender = |name, program: &str, promise, most| {
            let command = vec!["node".into(), node.join(program).into()];
            Contender { name, setup: "Node, 64 loops", promise, jobs: JOBS, most, tls: false, command }
        };
        all.push(contender("bullmq", "bullmq.mjs", ACK_EACH, 10_000));
        all.push(contender(
            "imqueue",
            "imqueue.mjs",
            "deleted when read; a crashed consumer loses its messages",
            20_000,
        ));
    }
    all
}

/// Builds the Rust libraries.
///
/// # Errors
///
/// The build fails. Cargo's own error is on standard error.
pub(super) fn rust() -> Outcome<Vec<Contender>> {
    if !has("shove, apalis, bullmq-rust", &mut build("flota-peers")) {
        return Err("cannot build benches/peers".into());
    }
    let contender = |name, setup, jobs, most| Contender {
        name,
        setup,
        promise: ACK_EACH,
        jobs,
        most,
        tls: false,
        command: vec![program(name).into()],
    };
    Ok(vec![
        contender("shove", "default runtime, 256 tasks", &["send", "consume", "both", "latency", "loaded"], 100_000),
        contender("apalis", "default runtime, 64 tasks, polls every 5 ms", JOBS, 7_000),
        contender("bullmq-rust", "default runtime, 256 tasks", JOBS, 10_000),
    ])
}

/// Builds BullMQ's Rust client.
///
/// # Errors
///
/// The build fails. Cargo's own error is on standard error.
pub(crate) fn bullmq_rust() -> Outcome<Contender> {
    if !has("bullmq-rust", build("flota-peers").args(["--bin", "bullmq-rust"])) {
        return Err("cannot build benches/peers".into());
    }
    let command = vec![program("bullmq-rust").into()];
    Ok(Contender { name: "bullmq-rust", setup: "", promise: ACK_EACH, jobs: JOBS, most: u64::MAX, tls: false, command })
}

/// Builds the NATS client and returns its path.
///
/// # Errors
///
/// The build fails. Cargo's own error is on standard error.
pub(super) fn build_nats() -> Outcome<PathBuf> {
    const PACKAGE: &str = "flota-peer-nats";
    if has("nats", &mut build(PACKAGE)) {
        Ok(program(PACKAGE))
    } else {
        Err("cannot build benches/peers/nats; build it yourself and pass the program with --peer".into())
    }
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("peers")
}

fn build(package: &str) -> Command {
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    build.args(["build", "--locked", "--release", "--target-dir", "target", "-p", package]).current_dir(folder());
    build
}

fn program(name: &str) -> PathBuf {
    folder().join("target/release").join(name)
}

/// Runs the command that builds or installs `contenders`, and returns whether it succeeded.
fn has(contenders: &str, command: &mut Command) -> bool {
    eprintln!("preparing {contenders}: {command:?}");
    let why = match command.stdout(Stdio::null()).status() {
        Ok(status) if status.success() => return true,
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    eprintln!("SKIPPED {contenders}: {command:?} failed: {why}");
    false
}
