use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddr};
use core::ops::Range;
use core::time::Duration;

use crate::announce::Transport;
use crate::config::{Announce, Config};
use crate::engine::watched::Watched;

fn pods(numbers: Range<u32>) -> impl Iterator<Item = SocketAddr> {
    numbers.map(|number| (Ipv4Addr::from(0x0a01_0000 + number), 63000).into())
}

fn announcer(to: Range<u32>) -> Watched {
    let announce = Announce {
        name: "fleet".into(),
        advertise: "10.0.0.5:6379".parse().unwrap(),
        interval: Duration::from_secs(1),
        to: pods(to).collect(),
        transport: Transport::Plain,
    };
    Watched::new(Config { announce: Some(announce), ..Config::brokers(["10.0.0.5:6379"]).unwrap() }, 1).0
}

fn report(watched: &mut Watched, to: Range<u32>, result: Result<(), &str>) {
    pods(to).for_each(|to| watched.engine.handle_datagram_sent(watched.now, to, result));
}

/// Lets a second pass, and returns the diagnostics about announcements.
fn second(watched: &mut Watched) -> Vec<String> {
    watched.now.mono = watched.now.mono + Duration::from_secs(1);
    watched.timeout();
    let all = core::iter::from_fn(|| watched.engine.poll_diagnostic());
    all.map(|diagnostic| diagnostic.message().to_string()).filter(|text| text.contains("announcements")).collect()
}

fn stalls(watched: &Watched) -> usize {
    watched.engine.stalls().filter(|stall| stall.code() == "announce_failed").count()
}

#[test]
fn a_thousand_failing_destinations_cause_four_warnings_and_four_recoveries() {
    let mut watched = announcer(0..1_000);
    report(&mut watched, 0..1_000, Err("unreachable"));
    let warnings = second(&mut watched);
    assert_eq!(warnings.len(), 4, "{warnings:?}");
    assert!(warnings.iter().any(|text| text.contains("to 997 more addresses")), "{warnings:?}");
    assert!(warnings.iter().any(|text| text.contains("to 10.1.0.0:63000: unreachable")), "{warnings:?}");
    report(&mut watched, 0..1_000, Err("unreachable"));
    assert_eq!(second(&mut watched), [""; 0]);

    report(&mut watched, 0..999, Ok(()));
    assert_eq!((second(&mut watched).len(), stalls(&watched)), (3, 1));
    report(&mut watched, 999..1_000, Ok(()));
    assert_eq!((second(&mut watched).len(), stalls(&watched)), (1, 0));
}

#[test]
fn failures_that_move_between_destinations_are_not_reported_again() {
    let mut watched = announcer(0..1_000);
    let mut lines = 0;
    for first in (0..500).step_by(50) {
        report(&mut watched, 0..first, Ok(()));
        report(&mut watched, first..first + 100, Err("no buffer space"));
        lines += second(&mut watched).len();
    }
    assert_eq!(lines, 4 + 3, "four warnings, and the recoveries of the three named destinations");
}

#[test]
fn a_removed_destination_leaves_no_stall() {
    let mut watched = announcer(0..10);
    report(&mut watched, 0..10, Err("unreachable"));
    second(&mut watched);
    watched.destinations(pods(2..20).collect());
    assert_eq!(stalls(&watched), 2);
    watched.destinations(pods(10..20).collect());
    // These datagrams were still queued when their destinations were removed.
    report(&mut watched, 0..10, Err("unreachable"));
    assert_eq!((second(&mut watched).len(), stalls(&watched)), (0, 0));
}
