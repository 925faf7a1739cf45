use alloc::vec::Vec;

use super::*;
use crate::id::{BrokerId, Id};
use crate::reply::{Entries, ReplyBuilder};

fn listener() -> ListenerId {
    ListenerId::from_parts(0, 0)
}

/// Entries 1-0, 2-0, … of one stream.
fn entries(count: u32) -> Arc<Entries> {
    let mut build = ReplyBuilder::new();
    build.map(1).bulk(b"stream").array(count);
    for n in 1..=count {
        build.array(2).bulk(alloc::format!("{n}-0").as_bytes()).array(2).bulk(b"payload").bulk(b"");
    }
    Arc::new(build.finish().entries().expect("entries"))
}

fn heard(batch: &Arc<Entries>, first: u32, count: u32) -> output::Heard {
    let broker = BrokerId::from_parts(0, 0);
    output::Heard { listener: listener(), broker, batch: Arc::clone(batch), first, count, behind: 0 }
}

/// Drains the queue. Returns the entry ids, and the counts reported to the engine.
fn take(queue: &ListenerQueue) -> (Vec<u64>, Vec<u32>) {
    let (mut ids, mut reported, mut used) = (Vec::new(), Vec::new(), 0);
    loop {
        let (next, taken) = queue.poll_batch(&mut Context::from_waker(Waker::noop()), used);
        reported.extend(taken.map(|(_, taken)| taken));
        let Poll::Ready(Some(mut batch)) = next else { return (ids, reported) };
        used = batch.len();
        while let Some((of, index)) = batch.next() {
            ids.push(of.batch.id(index).ms);
        }
    }
}

#[test]
fn the_oldest_messages_are_dropped_and_counted() {
    let queue = ListenerQueue::new(3, true);
    queue.opened(listener());
    let batch = entries(10);
    queue.push(heard(&batch, 0, 2));
    queue.push(heard(&batch, 2, 2));
    assert_eq!((queue.dropped(), queue.lag()), (1, 3));
    queue.push(heard(&batch, 4, 2));
    assert_eq!(take(&queue), ([4, 5, 6].to_vec(), Vec::new()));
    // A batch larger than the buffer keeps its newest messages.
    queue.push(heard(&batch, 0, 10));
    assert_eq!(take(&queue).0, [8, 9, 10]);
    assert_eq!((queue.dropped(), queue.lag()), (10, 0));
}

#[test]
fn consumption_is_reported_in_steps_and_when_the_queue_empties() {
    let queue = ListenerQueue::new(16, false);
    queue.opened(listener());
    let batch = entries(10);
    for first in 0..7 {
        queue.push(heard(&batch, first, 1));
    }
    assert_eq!(take(&queue), ((1..=7).collect(), [4, 3].to_vec()));
    assert_eq!(queue.dropped(), 0);
}

#[test]
fn a_listener_that_drops_may_take_any_number_of_messages() {
    let queue = ListenerQueue::new(3, true);
    queue.opened(listener());
    for _ in 0..3 {
        let (next, taken) = queue.poll_batch(&mut Context::from_waker(Waker::noop()), u32::MAX);
        assert!(next.is_pending() && taken.is_none());
    }
}

#[test]
fn the_lag_saturates() {
    let queue = ListenerQueue::new(3, false);
    queue.opened(listener());
    queue.push(output::Heard { behind: u64::MAX, ..heard(&entries(1), 0, 1) });
    assert_eq!(queue.lag(), u64::MAX);
}
