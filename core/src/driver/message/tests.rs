#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::task::{Context, Poll};

use super::{Events, FleetEvent, Queue, ToDriver, Watcher};
use crate::driver::testing::fake::Wakes;
use crate::id::{BrokerId, DeliveryId, Id, SubId};
use crate::output::{Delivery, Warning};
use crate::reply::EntriesBuilder;

fn delivery(n: u32) -> Delivery {
    Delivery {
        delivery: DeliveryId::from_parts(n, 0),
        sub: SubId::from_parts(0, 0),
        broker: BrokerId::from_parts(0, 0),
        partition: 0,
        retry: false,
        deliveries: 1,
        attempt: 1,
        fence: None,
        batch: Arc::new(EntriesBuilder::new().finish()),
        index: 0,
    }
}

fn pushed(queue: &Queue, deliveries: core::ops::Range<u32>) {
    queue.push(&mut deliveries.map(delivery).collect(), &mut Vec::new());
}

#[test]
fn a_queue_delivers_in_order_and_wakes_once() {
    let (wakes, waker) = Wakes::new();
    let mut cx = Context::from_waker(&waker);
    let queue = Queue::new();
    assert!(queue.poll_next(&mut cx).is_pending());
    pushed(&queue, 0..2);
    pushed(&queue, 2..3);
    assert_eq!(wakes.take(), 1);
    for n in 0..3 {
        assert!(matches!(queue.poll_next(&mut cx), Poll::Ready(Some(found)) if found.delivery.index() == n));
    }
    assert!(queue.poll_next(&mut cx).is_pending());
    queue.end();
    assert_eq!(wakes.take(), 1);
    assert!(matches!(queue.poll_next(&mut cx), Poll::Ready(None)));
}

#[test]
fn a_batch_is_bounded_and_includes_overdue_deliveries() {
    let (wakes, waker) = Wakes::new();
    let mut cx = Context::from_waker(&waker);
    let queue = Queue::new();
    let (mut batch, mut overdue, mut fenced) = (VecDeque::new(), Vec::new(), Vec::new());
    let mut take = |most, batch: &mut _, overdue: &mut _| queue.poll_batch(&mut cx, most, batch, overdue, &mut fenced);
    pushed(&queue, 0..5);
    assert_eq!(take(3, &mut batch, &mut overdue), Poll::Ready(true));
    assert_eq!(take(9, &mut batch, &mut overdue), Poll::Ready(true));
    assert_eq!(batch.iter().map(|found| found.delivery.index()).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    assert_eq!(take(9, &mut batch, &mut overdue), Poll::Pending);
    queue.push(&mut Vec::new(), &mut [DeliveryId::from_parts(1, 0)].to_vec());
    assert_eq!(wakes.take(), 1);
    assert_eq!(take(9, &mut batch, &mut overdue), Poll::Ready(true));
    assert_eq!(overdue, [DeliveryId::from_parts(1, 0)]);
    queue.end();
    assert_eq!(take(9, &mut batch, &mut overdue), Poll::Ready(false));
}

#[test]
fn undelivered_messages_can_be_reclaimed_from_the_queue() {
    let (_, waker) = Wakes::new();
    let queue = Queue::new();
    pushed(&queue, 0..3);
    assert!(queue.poll_next(&mut Context::from_waker(&waker)).is_ready());
    assert_eq!(queue.reclaim().len(), 2);
    assert!(queue.poll_next(&mut Context::from_waker(&waker)).is_pending());
}

#[test]
fn a_slow_watcher_loses_the_oldest_events_and_gets_their_count() {
    let (_, waker) = Wakes::new();
    let mut cx = Context::from_waker(&waker);
    let events = Events::new();
    let warning = |count| FleetEvent::Warning(Arc::new(Warning::Dead { topic: "t".into(), group: "g".into(), count }));
    let most = u32::try_from(Events::<FleetEvent>::KEPT).unwrap();
    (0..most + 2).for_each(|n| events.push(warning(n)));
    assert!(matches!(events.poll_next(&mut cx), Poll::Ready(Some(FleetEvent::Skipped(2)))));
    let Poll::Ready(Some(FleetEvent::Warning(first))) = events.poll_next(&mut cx) else { panic!("no event") };
    assert!(matches!(*first, Warning::Dead { count: 2, .. }));
}

#[test]
fn the_event_stream_ends_when_its_watcher_is_dropped() {
    let events = Events::new();
    let message = ToDriver::Watch(Watcher::new(&events));
    let (wakes, waker) = Wakes::new();
    assert!(events.poll_next(&mut Context::from_waker(&waker)).is_pending());
    drop(message);
    assert_eq!(wakes.take(), 1);
    assert!(matches!(events.poll_next(&mut Context::from_waker(&waker)), Poll::Ready(None)));
}
