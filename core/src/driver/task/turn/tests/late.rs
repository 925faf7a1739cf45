//! Time passes when what has arrived was read, however late the process is.

use super::*;
use crate::config::Discovery;
use crate::driver::message::FleetEvent;

fn up(guid: u32) -> Vec<u8> {
    format!("imq-broker\t{guid:08x}-0000-4000-8000-000000000000\tup\t10.0.0.{guid}:6379\t1\n").into_bytes()
}

#[test]
fn a_queued_announcement_is_read_before_timers_fire() {
    // The runtime may ring its alarm before it has looked at the socket.
    for seen in [true, false] {
        let (mut bench, client) = bench(Config { discovery: Some(Discovery::default()), ..Config::default() });
        let from = "10.0.0.1:63000".parse().unwrap();
        bench.settle();
        bench.world.announce(&up(1), from);
        bench.world.announce(&up(2), from);
        bench.settle();
        assert_eq!(client.fleet().len(), 2, "{:?}", bench.driver.engine.stats());

        let mut events = client.events();
        bench.settle();
        // The process was stopped for longer than a member may be silent, and both went on announcing: more than one round
        // hears.
        let world = bench.world.clone();
        let announce =
            |guid| if seen { world.announce(&up(guid), from) } else { world.announce_unseen(&up(guid), from) };
        (0..2_000).for_each(|_| announce(2));
        announce(1);
        bench.world.advance(Duration::from_secs(60));
        bench.settle();
        bench.world.advance_to_alarm();
        bench.settle();
        while let Poll::Ready(event) = poll(&mut pin!(events.next())) {
            if let Some(FleetEvent::Broker(event)) = &event {
                assert!(!format!("{:?}", event.change).contains("Expired"), "{event:?}, seen: {seen}");
            }
        }
        assert!(client.fleet().iter().all(|broker| !broker.leaving), "{:?}", client.fleet());
    }
}

#[test]
fn a_flood_postpones_timers_for_a_bounded_number_of_datagrams() {
    // The limit in `docs/threat-model.md`, and the most that one turn reads.
    const LIMIT: u64 = 131_072;
    const TURN: u64 = 8_192;
    let (mut bench, client) = bench(Config { discovery: Some(Discovery::default()), ..Config::default() });
    let from = "10.0.0.1:63000".parse().unwrap();
    bench.world.announce(&up(1), from);
    bench.settle();
    let is_member = || client.fleet().iter().any(|broker| !broker.leaving);
    assert!(is_member());

    (0..2 * LIMIT).for_each(|_| bench.world.announce(b"junk", from));
    bench.world.advance(Duration::from_millis(6_001));
    while is_member() {
        let heard = bench.driver.engine.stats().datagrams;
        assert!(heard < LIMIT + 2 * TURN, "the silent broker is still a member after {heard} datagrams");
        assert!(bench.turn().is_pending());
        bench.world.advance(Duration::from_millis(1));
    }
}

#[test]
fn wakeups_after_a_suspension_do_not_fire_timers_before_sockets_are_read() {
    let (mut bench, client) = acquainted();
    let mut sent = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending());
    let wire = bench.wire();
    // The alarm is heard first, and applications speak before the runtime has looked at its sockets.
    bench.world.advance(Duration::from_secs(60));
    for _ in 0..5 {
        drop(client.inbox().push_with_ticket(ToDriver::Inspect));
        assert!(bench.turn().is_pending());
    }
    serve(&wire, &mut bench.entries);
    bench.settle();
    assert!(matches!(poll(&mut sent), Poll::Ready(Ok(_))));
    assert_eq!(bench.world.wires().len(), 1, "dialled again");
}

#[test]
fn a_full_socket_does_not_keep_the_driver_busy_while_it_is_late() {
    let (mut bench, client) = acquainted();
    bench.wire().ends().blocked = true;
    let _sent = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending());
    bench.world.advance(Duration::from_secs(60));
    assert!(bench.turn().is_pending());
    assert_eq!(bench.wakes.take(), 0, "it wakes itself");
}
