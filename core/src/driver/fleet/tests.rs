use super::*;
use crate::driver::testing::fake::Wakes;
use crate::id::Id;

#[test]
fn a_fleet_view_wakes_its_waiters_on_a_change() {
    let (wakes, waker) = Wakes::new();
    let mut cx = Context::from_waker(&waker);
    let view = FleetView::new();
    // Who asks may look for itself.
    let any = |fleet: &[BrokerInfo]| fleet.len() == view.brokers().len() && !fleet.is_empty();
    let mut watch = view.watch();
    assert!(watch.poll_until(&mut cx, any).is_pending());
    assert!(watch.poll_until(&mut cx, any).is_pending());
    assert!(view.watch().poll_until(&mut cx, any).is_pending());
    assert_eq!(view.state.lock().waiting.len(), 1, "who has given up has left nothing");
    view.replace(Vec::new());
    assert_eq!(wakes.take(), 1, "one task waits once");
    assert!(watch.poll_until(&mut cx, any).is_pending());
    let broker = BrokerInfo {
        id: BrokerId::from_parts(0, 0),
        guid: None,
        address: Endpoint::Name("a".into(), 1),
        ready: true,
        unready: None,
        leaving: false,
        announcements: 0,
        joined: Mono(0),
        is_static: true,
    };
    view.replace([broker].to_vec());
    assert_eq!(watch.poll_until(&mut cx, any), Poll::Ready(true));
    view.replace(Vec::new());
    view.end();
    assert_eq!(watch.poll_until(&mut cx, any), Poll::Ready(false));
}
