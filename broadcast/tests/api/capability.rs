//! A backend without the capability trait must not compile, and the error must say why.

use std::fs;
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = "
use flota_broadcast::{Broker, Options};

struct Sqs;

fn main() {
    Broker::new(Sqs, Options::new());
}
";

#[test]
fn a_backend_without_ephemeral_subscriptions_gets_a_helpful_compile_error() {
    let (library, package) = (env!("CARGO_MANIFEST_DIR"), Path::new(env!("CARGO_TARGET_TMPDIR")).join("sqs"));
    let manifest = format!(
        "[package]\nname = 'sqs'\nedition = '2024'\n[workspace]\n[profile.dev]\ndebug = false\n\
         [dependencies]\nflota-broadcast.path = {library:?}\n"
    );
    fs::create_dir_all(package.join("src")).unwrap();
    fs::write(package.join("Cargo.toml"), manifest).unwrap();
    fs::copy(Path::new(library).join("Cargo.lock"), package.join("Cargo.lock")).unwrap();
    fs::write(package.join("src/main.rs"), PROGRAM).unwrap();

    let mut cargo = Command::new(env!("CARGO"));
    // The library's own target folder, where `cargo clippy` needs the same dependencies.
    cargo.args(["check", "--quiet", "--color=never", "--target-dir=../.."]).current_dir(package);
    let output = cargo.output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success());
    for expected in [
        "error[E0277]: `Sqs` does not support broadcast",
        "broadcast needs ephemeral subscriptions",
        "use a Flota fleet, NATS, RabbitMQ or Kafka",
        "due to 1 previous error",
    ] {
        assert!(errors.contains(expected), "{expected:?} is missing from:\n{errors}");
    }
}
