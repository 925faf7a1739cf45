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

/// All that can be taken now, by their ids, and what the engine is told.
fn take(queue: &Heard) -> (Vec<u64>, Vec<u32>) {
    let (mut ids, mut told, mut used) = (Vec::new(), Vec::new(), 0);
    loop {
        let (next, taken) = queue.poll_batch(&mut Context::from_waker(Waker::noop()), used);
        told.extend(taken.map(|(_, taken)| taken));
        let Poll::Ready(Some(mut batch)) = next else { return (ids, told) };
        used = batch.len();
        while let Some((of, index)) = batch.next() {
            ids.push(of.batch.id(index).ms);
        }
    }
}

#[test]
fn the_oldest_give_way_and_are_counted() {
    let queue = Heard::new(3, true);
    queue.opened(listener());
    let batch = entries(10);
    queue.push(heard(&batch, 0, 2));
    queue.push(heard(&batch, 2, 2));
    assert_eq!((queue.dropped(), queue.lag()), (1, 3));
    queue.push(heard(&batch, 4, 2));
    assert_eq!(take(&queue), ([4, 5, 6].to_vec(), Vec::new()));
    // More than fits at once: its end is what is kept.
    queue.push(heard(&batch, 0, 10));
    assert_eq!(take(&queue).0, [8, 9, 10]);
    assert_eq!((queue.dropped(), queue.lag()), (10, 0));
}

#[test]
fn what_was_taken_is_told_in_parts_and_never_kept_back_at_the_end() {
    let queue = Heard::new(16, false);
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
    let queue = Heard::new(3, true);
    queue.opened(listener());
    for _ in 0..3 {
        let (next, taken) = queue.poll_batch(&mut Context::from_waker(Waker::noop()), u32::MAX);
        assert!(next.is_pending() && taken.is_none());
    }
}

#[test]
fn whatever_brokers_count_the_lag_is_a_number() {
    let queue = Heard::new(3, false);
    queue.opened(listener());
    queue.push(output::Heard { behind: u64::MAX, ..heard(&entries(1), 0, 1) });
    assert_eq!(queue.lag(), u64::MAX);
}
