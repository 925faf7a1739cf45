use std::net::SocketAddr;

use flota_core::config::Endpoint;
use flota_core::id::{BrokerId, Id};

use super::*;
use crate::oracle::testing::{Bench, NOTHING, plan};
use crate::world::broker_address;

fn closed(bench: &mut Bench, address: SocketAddr) {
    let change = BrokerChange::Unready(Unready { reason: UnreadyReason::Closed, detail: String::new() });
    bench.service(What::Fleet { id: BrokerId::from_parts(0, 0), address: Endpoint::Ip(address), change });
    bench.at += 1;
}

fn served(bench: &mut Bench, number: u64) {
    bench.service(What::Requested(Some((0, number))));
    bench.at += 1;
}

#[test]
fn only_a_request_held_during_a_move_to_a_false_address_may_be_served_again() {
    let real = broker_address(0, false);
    let damaged = SocketAddr::new(real.ip(), real.port() / 10);
    for (address, again, violated) in [(damaged, 0, &NOTHING[..]), (damaged, 1, &[65]), (real, 0, &[65])] {
        let mut bench = Bench::new(plan(1, 1, 0), |_| Box::new(Calling::default()));
        bench.service(What::Born(1));
        served(&mut bench, 0);
        closed(&mut bench, address);
        served(&mut bench, 1);
        served(&mut bench, again);
        assert_eq!(bench.violated(), violated, "{address} {again}");
    }
}
