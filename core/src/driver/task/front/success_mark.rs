//! Tells a failing worker whether another has succeeded, through one expiring key for each group, list queue or service.
//!
//! A worker that succeeds writes the key. A worker with a streak of failures reads its age with `PTTL`, so no clocks are
//! compared. If the mark is its own, it deletes it, because the messages then fail everywhere.

use alloc::string::ToString;
use core::time::Duration;

use crate::command::Command;
use crate::engine::Engine;
use crate::key::Key;
use crate::name::fnv1a;
use crate::op::Call;
use crate::time::Mono;

/// How long a success counts.
const LIFETIME: Duration = Duration::from_secs(60);
/// The shortest time between two writes, and between two reads.
const PERIOD: Duration = Duration::from_millis(400);
/// In a larger group, each worker writes less often, by up to `MOST_PERIODS`.
const WORKERS_PER_PERIOD: usize = 4;
const MOST_PERIODS: usize = 10;
/// The longest time between two reads, once the worker gets no more messages.
const IDLE_PERIOD: Duration = Duration::from_secs(15);
/// How far the clocks of a worker and a broker drift apart within the lifetime.
const DRIFT: Duration = Duration::from_millis(50);
/// The limit of the balance in both directions.
const MEMORY: i8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Write,
    Read,
    Delete,
}

/// One worker's use of the mark. It has one request outstanding at a time.
#[derive(Debug, Default)]
pub(super) struct SuccessMark {
    /// Recent successes less recent failures. A worker that mostly fails is no better a place for the messages.
    balance: i8,
    next: Option<Request>,
    outstanding: Option<(Request, Mono)>,
    next_write: Mono,
    last_read: Option<Mono>,
    /// When the worker last needed to know of other workers.
    last_need: Mono,
    /// When this worker's last write was answered.
    written: Option<Mono>,
    peer_success: Option<Mono>,
}

impl SuccessMark {
    pub(super) fn on_success(&mut self) {
        self.balance = (self.balance + 1).min(MEMORY);
        self.next = (self.balance > 0).then_some(Request::Write);
    }

    pub(super) fn on_failure(&mut self) {
        self.balance = (self.balance - 1).max(-MEMORY);
        self.next.take_if(|next| *next == Request::Write && self.balance <= 0);
    }

    /// Reads the mark until the next success. The reads become rarer with the time since this call.
    pub(super) fn watch(&mut self, now: Mono) {
        self.last_need = now;
        self.next.get_or_insert(Request::Read);
    }

    /// When another worker last succeeded, according to the last read. A time before this worker's start is `Mono(0)`.
    pub(super) fn peer_success(&self) -> Option<Mono> {
        self.peer_success
    }

    pub(super) fn deadline(&self) -> Mono {
        match (self.next.filter(|_| self.outstanding.is_none()), self.last_read) {
            (None, _) => Mono::NEVER,
            (Some(Request::Write), _) => self.next_write,
            (Some(Request::Read), Some(last)) => last + (last.since(self.last_need) / 4).clamp(PERIOD, IDLE_PERIOD),
            (Some(Request::Read | Request::Delete), _) => Mono(0),
        }
    }

    /// Returns the request that is due. [`on_reply`](Self::on_reply) must follow, even if it cannot be sent.
    pub(super) fn poll(&mut self, workers: impl FnOnce() -> usize, now: Mono) -> Option<Request> {
        let request = self.next.filter(|_| self.deadline() <= now)?;
        self.outstanding = Some((request, now));
        if request == Request::Write {
            self.next = None;
            self.next_write = now + PERIOD * (workers() / WORKERS_PER_PERIOD).clamp(1, MOST_PERIODS) as u32;
        } else {
            self.next = Some(Request::Read);
            self.last_read = Some(now);
        }
        Some(request)
    }

    /// Handles the end of the outstanding request, with its reply if that is a number.
    pub(super) fn on_reply(&mut self, number: Option<i64>, now: Mono) {
        self.peer_success = None;
        match self.outstanding.take() {
            Some((Request::Write, _)) => self.written = Some(now),
            Some((Request::Read, sent)) => {
                let left = number.and_then(|ms| u64::try_from(ms).ok()).map(Duration::from_millis);
                let Some(at) = left.and_then(|left| LIFETIME.checked_sub(left)).map(|age| sent - age) else { return };
                if self.written.is_none_or(|written| at > written + DRIFT) {
                    self.peer_success = Some(at);
                } else if self.next == Some(Request::Read) {
                    self.next = Some(Request::Delete);
                }
            }
            Some((Request::Delete, _)) | None => {}
        }
    }
}

impl Request {
    /// Addresses the request to the broker that all workers with the same fleet choose for `key`.
    pub(super) fn call(self, key: &Key, engine: &Engine) -> Option<Call> {
        let key = key.as_str();
        let hash = fnv1a(key.as_bytes());
        let ready = engine.fleet().filter(|broker| broker.ready);
        let broker = ready.max_by_key(|broker| (!broker.leaving, engine.store_hash(broker) ^ hash))?.id;
        let command = match self {
            Self::Write => Command::words(["SET", key, "", "PX", &LIFETIME.as_millis().to_string()]),
            Self::Read => Command::words(["PTTL", key]),
            Self::Delete => Command::words(["DEL", key]),
        };
        Some(Call { broker, command })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exchange(mark: &mut SuccessMark, ms: u64, reply: i64) -> Option<Request> {
        mark.poll(|| 2, Mono(ms * 1_000)).inspect(|_| mark.on_reply(Some(reply), Mono(ms * 1_000)))
    }

    #[test]
    fn successes_share_writes_unless_most_messages_fail() {
        for (failures_in_ten, writes) in [(0, 10), (2, 10), (8, 0)] {
            let mut mark = SuccessMark::default();
            let requests = (0..3_900).filter_map(|ms| {
                if ms % 10 < failures_in_ten {
                    mark.on_failure()
                } else {
                    mark.on_success()
                }
                exchange(&mut mark, ms, 0)
            });
            assert_eq!(requests.count(), writes);
        }
    }

    #[test]
    fn a_failing_worker_deletes_its_own_mark_and_reports_a_later_one() {
        let mut mark = SuccessMark::default();
        mark.on_success();
        assert_eq!(exchange(&mut mark, 1_000, 0), Some(Request::Write));
        mark.watch(Mono(2_000_000));
        assert_eq!((exchange(&mut mark, 2_000, 59_000), mark.peer_success()), (Some(Request::Read), None));
        assert_eq!(exchange(&mut mark, 2_000, 1), Some(Request::Delete));
        assert_eq!(exchange(&mut mark, 2_399, 0), None);
        exchange(&mut mark, 2_400, 59_900);
        assert_eq!(mark.peer_success(), Some(Mono(2_300_000)));
        exchange(&mut mark, 2_800, -2);
        assert_eq!(mark.peer_success(), None);
    }
}
