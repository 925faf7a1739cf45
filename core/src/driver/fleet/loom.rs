//! Every interleaving of the driver and those who look at the fleet.

use core::future::poll_fn;

use ::loom::future::block_on;
use ::loom::model;
use ::loom::thread;

use super::*;
use crate::config::Endpoint;
use crate::id::{BrokerId, Id};
use crate::time::Mono;

/// As many members as it says of each.
fn fleet(members: u64) -> Vec<BrokerInfo> {
    let member = |n| BrokerInfo {
        id: BrokerId::from_parts(n, 0),
        guid: None,
        address: Endpoint::Name("broker".into(), 1),
        ready: true,
        unready: None,
        leaving: false,
        announcements: members,
        joined: Mono(0),
        is_static: false,
    };
    (0..members).map(|n| member(u32::try_from(n).expect("few"))).collect()
}

/// Fails when `poll_until` leaves its waker without a second look, and when `replace` forgets to wake.
#[test]
fn a_fleet_waiter_is_woken_and_never_sees_a_partial_update() {
    model(|| {
        let view = Arc::new(FleetView::new());
        let driver = thread::spawn({
            let view = Arc::clone(&view);
            move || {
                view.replace(fleet(1));
                view.replace(fleet(2));
                view.end();
            }
        });
        let whole = |fleet: &[BrokerInfo]| fleet.iter().all(|member| member.announcements == fleet.len() as u64);
        assert!(whole(&view.brokers()));
        let mut watch = view.watch();
        let there = block_on(poll_fn(|cx| {
            watch.poll_until(cx, |fleet| {
                assert!(whole(fleet));
                fleet.len() == 2
            })
        }));
        assert!(there, "the end was seen and not the fleet before it");
        driver.join().expect("the driver");
    });
}
