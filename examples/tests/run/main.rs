//! Each example does what it says, on two embedded brokers.

#![allow(clippy::unwrap_used, reason = "a test")]

mod api;
mod apps;
mod message_id;
#[cfg(unix)]
mod orders;
mod public_paths;
#[cfg(unix)]
mod signals;
mod summary;
#[cfg(unix)]
mod telemetry;

use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::process::{Command, Stdio};

use flota_sim::embedded::{Embedded, Options};

/// The seeds of a simulation, which the environment can choose.
fn seeds(default_count: u64) -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let first = number("FLOTA_APPS_FIRST_SEED", 0);
    first..first + number("FLOTA_APPS_SEEDS", default_count)
}

/// Runs a program to its end; what it said. `hears` is given each line as it comes.
fn run(program: &str, mut hears: impl FnMut(&str)) -> String {
    let brokers = [(); 2].map(|()| Embedded::start(Options::default()).unwrap());
    let addresses = brokers.iter().map(|broker| broker.address().to_string());
    let mut process = Command::new(program).args(addresses).stdout(Stdio::piped()).spawn().unwrap();
    let mut said = String::new();
    for line in BufReader::new(process.stdout.take().unwrap()).lines().map_while(Result::ok) {
        hears(&line);
        said += &format!("{line}\n");
    }
    assert!(process.wait().unwrap().success(), "{said}");
    said
}

#[test]
fn the_blocking_example_sends_and_handles_messages() {
    let said = run(env!("CARGO_BIN_EXE_blocking"), |_| {});
    assert!(said.ends_with("stored 100, handled 100\n"), "{said}");
}

#[test]
fn the_blocking_example_starts_a_broker_if_none_is_given() {
    let output = Command::new(env!("CARGO_BIN_EXE_blocking")).output().unwrap();
    assert!(output.status.success() && output.stdout.ends_with(b"stored 100, handled 100\n"), "{output:?}");
}

#[test]
fn the_gateway_example_sends_from_its_own_event_loop() {
    let said = run(env!("CARGO_BIN_EXE_gateway"), |line| {
        if let Some(address) = line.strip_prefix("listening on ") {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            for n in 0..100 {
                socket.send_to(format!("datagram {n}").as_bytes(), address).unwrap();
            }
        }
    });
    assert!(said.ends_with("stored 100\n"), "{said}");
}

#[test]
fn the_smol_example_sends_and_handles_messages() {
    let said = run(env!("CARGO_BIN_EXE_smol"), |_| {});
    assert!(said.ends_with("stored 100, handled 100\n"), "{said}");
}

#[test]
fn the_middleware_example_retries_a_timeout_and_dead_letters_a_rejection() {
    let said = run(env!("CARGO_BIN_EXE_middleware"), |_| {});
    for line in
        ["slow, attempt 1: request timed out", "slow, attempt 2: ok", "bad, attempt 1: not an order", "1 dead letter"]
    {
        assert!(said.lines().any(|said| said == line), "{line:?} is missing in {said}");
    }
}
