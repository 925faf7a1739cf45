//! Unique names that are scheduled twice.

use super::*;

#[test]
fn a_scheduled_name_keeps_its_first_send_on_any_fleet_and_after_a_drain() {
    require_redis!();
    for brokers in [1, 3] {
        let mut fleet = Fleet::new(brokers);
        let send = |fleet: &Fleet, body: &str| {
            for name in 0..12 {
                let said = fleet.run(&format!("send t {body} --unique {name} --delay 1h --partitions 4")).succeeded();
                assert_eq!(said.err.contains("already scheduled"), body != "first", "{said:?}");
            }
            let waiting = fleet.run("scheduled list t --json").succeeded().json();
            assert_eq!(waiting.iter().map(|message| &message["body"]).collect::<Vec<_>>(), ["first"; 12]);
        };
        send(&fleet, "first");
        send(&fleet, "second");
        if brokers > 1 {
            fleet.run(&format!("drain {} --move", fleet.0[0].address())).succeeded();
            send(&fleet, "third");
            fleet.0.remove(0);
            send(&fleet, "fourth");
        }
    }
}
