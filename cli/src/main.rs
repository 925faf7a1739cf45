//! The `flota` command.

mod args;
mod commands;
mod error;
mod exec;
mod fleet;
#[cfg(feature = "http")]
mod http_headers;
mod idle;
mod input;
mod interfaces;
mod logs;
mod loopback;
mod loss;
#[cfg_attr(not(feature = "monitoring"), path = "monitoring/absent.rs")]
mod monitoring;
mod output;
mod partial;
#[cfg_attr(not(feature = "http"), path = "post/absent.rs")]
mod post;
mod print_loop;
mod printer;
mod receipts;
mod secrets;
#[cfg(feature = "monitoring")]
mod server;
mod signal;
mod signatures;
mod sink;
mod suggest;
mod terminal;
mod timestamp;
mod unknown;
mod variables;
mod verdict;

use std::ffi::OsString;
use std::future::Future;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use clap::CommandFactory;
use clap::error::ErrorKind;
use tokio::runtime::{Builder, Runtime};

use crate::args::{Cli, Command};
use crate::commands::{
    announce, call, clear, consume, decode, demo, dev, dlq, doctor, drain, groups, pop, publish, push, send, serve,
    subscribe, tail, topic, topics, watch,
};
use crate::error::{End, Failure, Outcome};

/// How long the exit waits for a reader of standard error that accepts nothing.
const LOG_FLUSH: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    let code = parse_and_run();
    sink::STDERR.flush(LOG_FLUSH);
    code
}

fn parse_and_run() -> ExitCode {
    let given = args::with_discover_joined(std::env::args_os());
    let cli = match Cli::of(&given) {
        Ok(cli) => cli,
        Err(error) => return report_parse_error(&error, &given),
    };
    let json = cli.command.json();
    if cli.command.has_exec() && exec::init::is_needed() {
        return exec::init::run().unwrap_or_else(|failure| failure.report(json));
    }
    match logs::start(&cli.logs, json).and_then(|()| run(&cli.command)) {
        Ok(end) => end.code(),
        Err(failure) => failure.report(json),
    }
}

/// Prints the help, the version or a usage error.
fn report_parse_error(error: &clap::Error, given: &[OsString]) -> ExitCode {
    let json = given.iter().any(|arg| arg == "--json");
    let text = secrets::without_secrets(&error.to_string(), given);
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand || !json {
        // clap repeats a rejected argument without escaping it.
        let has_controls = given.iter().any(|arg| arg.to_string_lossy().contains(flota_core::text::is_control));
        if error.use_stderr() && (has_controls || text != error.to_string()) {
            output::show(format_args!("{text}"));
        } else {
            // A failure to print the error cannot be reported either.
            let _ = error.print();
        }
        return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
    }
    // The first paragraph is the error; the rest is usage text.
    let message: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
    let tip = text.lines().filter_map(|line| line.strip_prefix("  tip: ")).next_back();
    Failure::usage(message.join(" ").trim_start_matches("error: "))
        .hint(tip.unwrap_or("run `flota help` or `flota help COMMAND` for usage"))
        .report(true)
}

fn run(command: &Command) -> Outcome {
    if let Some(address) = command.metrics() {
        check_descriptors()?;
        monitoring::start(address, command.json())?;
    }
    match command {
        Command::Decode(args) => decode::run(args),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "flota", &mut script);
            output::write(&script)?;
            Ok(End::Done)
        }
        Command::Announce(args) => in_runtime(announce::run(args)),
        Command::Watch(args) => in_runtime(watch::run(args)),
        Command::Send(args) => in_runtime(send::run(args)),
        Command::Consume(args) if args.post.is_some() => on_one_thread(consume::run(args)),
        Command::Consume(args) => in_runtime(consume::run(args)),
        Command::Push(args) => in_runtime(push::run(args)),
        Command::Pop(args) => in_runtime(pop::run(args)),
        Command::Clear(args) => in_runtime(clear::run(args)),
        Command::Call(args) => in_runtime(call::run(args)),
        Command::Serve(args) => in_runtime(serve::run(args)),
        Command::Gateway(args) => on_one_thread(commands::gateway::run(args)),
        Command::Publish(args) => in_runtime(publish::run(args)),
        Command::Subscribe(args) => in_runtime(subscribe::run(args)),
        Command::Demo(args) => in_runtime(demo::run(args)),
        Command::Dash(args) => in_runtime(commands::dash::run(args)),
        Command::Dev(args) => in_runtime(dev::run(args)),
        Command::DemoBroker(args) => in_runtime(demo::broker(args)),
        Command::DemoWorker(args) => in_runtime(demo::worker(args)),
        Command::DemoGuard(args) => demo::guard(args),
        Command::Topics(args) => in_runtime(topics::run(args)),
        Command::Tail(args) => in_runtime(tail::run(args)),
        Command::Topic(args) => in_runtime(topic::run(args)),
        Command::Groups(args) => in_runtime(groups::run(args)),
        Command::Jobs(args) => in_runtime(commands::jobs::run(args)),
        Command::Job(args) => in_runtime(commands::job::run(args)),
        Command::Recur(args) => in_runtime(commands::recur::run(args)),
        Command::Dlq(args) => in_runtime(dlq::run(args)),
        Command::Scheduled(args) => in_runtime(commands::scheduled::run(args)),
        Command::Doctor(args) => in_runtime(doctor::run(args)),
        Command::Roster(args) => in_runtime(commands::roster::run(args)),
        Command::Drain(args) => in_runtime(drain::run(args)),
    }
}

/// Runs a command on this thread. The client's I/O task runs on a worker thread, so a slow terminal does not block it.
fn in_runtime(command: impl Future<Output = Outcome>) -> Outcome {
    block_on(Builder::new_multi_thread().worker_threads(2), command)
}

/// Runs a command that never blocks, and the client's I/O task, on this thread. That saves two wake-ups per message.
fn on_one_thread(command: impl Future<Output = Outcome>) -> Outcome {
    block_on(&mut Builder::new_current_thread(), command)
}

fn block_on(builder: &mut Builder, command: impl Future<Output = Outcome>) -> Outcome {
    check_descriptors()?;
    let runtime = start_runtime(builder)?;
    let outcome = runtime.block_on(command);
    // Do not wait for a thread that is still blocked on standard input.
    runtime.shutdown_background();
    outcome
}

fn start_runtime(builder: &mut Builder) -> Result<Runtime, Failure> {
    builder.enable_all().build().map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Failure::no_thread("cannot start the runtime"),
        _ => Failure::io("cannot start the runtime", &error),
    })
}

/// Fails if the six descriptors of a runtime are not free. tokio would panic if it could not create its signal pipe.
fn check_descriptors() -> Result<(), Failure> {
    let pipes: io::Result<Vec<_>> = (0..3).map(|_| io::pipe()).collect();
    pipes.map(drop).map_err(|error| Failure::io("cannot start the runtime", &error))
}
