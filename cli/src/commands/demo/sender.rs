//! The demo's producer, which sends bursts of messages at a steady rate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flota_core::driver::Topic;
use flota_core::topic::Message;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::board::Board;

/// The simulated processing time of one message. The runtime's timer resolution adds about 1 ms.
const WORK: Duration = Duration::from_millis(3);
/// The target utilisation of a worker: high enough that it has messages in flight, and low enough that it keeps up.
const BUSY_PERCENT: u128 = 80;
/// The minimum burst size per worker, so that a worker killed right after a burst has messages in flight.
const BURST_PER_WORKER: usize = 20;
/// The interval between the messages of the reserve; see [`Pace::reserve`].
const TRICKLE: Duration = Duration::from_millis(250);

/// The sending schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    burst: usize,
    /// The number of messages that are sent singly while faults are left. On a busy machine the faults outlast the
    /// schedule, and an added or restarted broker must still receive a message.
    reserve: usize,
    every: Duration,
    length: Duration,
    workload: Workload,
}

/// The settings that a worker needs to keep up with the producer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// The processing time of one message.
    pub(crate) work: Duration,
    /// The number of messages handled at once.
    pub(crate) concurrency: u32,
    /// The maximum number of messages in flight.
    pub(crate) in_flight: u32,
}

impl Pace {
    /// Spreads the messages evenly over `length`. The caller picks a `length` that keeps the rate at or below `rate`.
    pub(crate) fn new(messages: usize, rate: u32, length: Duration, workers: u16) -> Self {
        let per_second = (messages as u128 * 1_000_000 / length.as_micros().max(1)).clamp(1, u128::from(rate));
        let tenth = usize::try_from(per_second / 10).unwrap_or(usize::MAX);
        let burst = tenth.max(BURST_PER_WORKER * usize::from(workers)).min(messages);
        let every = length.mul_f64(burst as f64 / messages as f64).max(Duration::from_millis(1));
        let cost = WORK + Duration::from_millis(1);
        let busy = per_second * cost.as_micros() * 100 / (u128::from(workers) * 1_000_000 * BUSY_PERCENT);
        let concurrency = u32::try_from(busy + 1).unwrap_or(u32::MAX);
        let workload = Workload { work: WORK, concurrency, in_flight: concurrency.saturating_mul(16).max(64) };
        Self { burst, reserve: messages / 10, every, length, workload }
    }

    /// The total sending time.
    pub(crate) fn length(self) -> Duration {
        self.length
    }

    /// The settings for each worker.
    pub(crate) fn workload(self) -> Workload {
        self.workload
    }
}

/// Sends `messages` messages and returns when every send has completed.
pub(crate) async fn send(board: Arc<Board>, topic: Topic, messages: usize, pace: Pace) {
    let mut ticks = interval(pace.every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut flying = JoinSet::new();
    let mut next = 0;
    loop {
        tokio::select! {
            _ = ticks.tick(), if next < messages => {
                let limit = if board.lock().has_faults_left { messages - pace.reserve } else { messages };
                let burst = if next < limit {
                    next..limit.min(next + pace.burst)
                } else {
                    ticks.reset_after(TRICKLE);
                    next..next + 1
                };
                next = burst.end;
                for number in burst {
                    let topic = topic.clone();
                    flying.spawn(async move { topic.send(Message::new(format!("order {number}"))).await });
                }
            }
            Some(done) = flying.join_next() => {
                let now = Instant::now();
                board.update(|state| match done {
                    Ok(Ok(stored)) => state.stored(&stored, now),
                    Ok(Err(why)) => state.send_failed(why.to_string()),
                    Err(why) => state.send_failed(why.to_string()),
                });
            }
            else => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_size_and_interval_follow_the_rate_and_duration() {
        let pace = Pace::new(10_000, 1_000, Duration::from_secs(18), 3);
        assert_eq!(pace.burst, 60);
        assert_eq!(pace.every, Duration::from_millis(108));
        assert_eq!((pace.workload.concurrency, pace.workload.in_flight), (1, 64));
        let pace = Pace::new(100_000, 5_000, Duration::from_secs(20), 3);
        assert_eq!((pace.burst, pace.every), (500, Duration::from_millis(100)));
        assert!(pace.workload.concurrency * 250 * 3 > 5_000);
        let pace = Pace::new(5, 1_000, Duration::from_millis(5), 3);
        assert_eq!((pace.burst, pace.every), (5, Duration::from_millis(5)));
    }
}
