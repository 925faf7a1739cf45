//! The input and output of a contender.
//!
//! A contender is a program that runs once per measurement, pinned to a core, with the arguments `PORT[,PORT…] WHAT
//! COUNT SIZE LOAD`. It connects to those servers on loopback, runs the workload, prints one line of JSON and exits.
//! This file is the only code that the Rust contenders share, including those in `benches/peers`.

use std::error::Error;
use std::fmt;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A result with a boxed error.
pub(crate) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The messages that every contender keeps in flight by default.
pub(crate) const IN_FLIGHT: u64 = 256;

/// One measurement.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    /// The servers' ports.
    pub(crate) ports: Vec<u16>,
    /// The workload:
    ///
    /// - `send`, `consume` (stored messages), or `both` at once;
    /// - `partitions`: `both` over `load` partitions;
    /// - `latency`, or `loaded` at higher rates: the time from a message's scheduled send to its handler;
    /// - `hold`: read messages without settling them;
    /// - `broadcast` to ten subscribers, or `call`.
    pub(crate) what: String,
    /// The number of messages.
    pub(crate) count: u64,
    /// The body size in bytes; at least 8 for `latency`.
    pub(crate) size: usize,
    /// Messages per second for `latency`, concurrent callers for `call`, or the number of `partitions`. For `send`,
    /// `consume` and the baseline's `both`, a nonzero value overrides the number of messages in flight.
    pub(crate) load: u64,
}

impl Job {
    /// Parses the arguments of a contender.
    pub(crate) fn parse(args: &[String]) -> Outcome<Self> {
        let [ports, what, count, size, load] = args else {
            return Err("usage: CONTENDER PORT[,PORT...] WHAT COUNT SIZE LOAD".into());
        };
        let ports = ports.split(',').map(str::parse).collect::<Result<_, _>>()?;
        let (count, size, load) = (count.parse()?, size.parse()?, load.parse()?);
        Ok(Self { ports, what: what.clone(), count, size, load })
    }

    /// The number of unconfirmed sends, and of unacknowledged deliveries.
    pub(crate) fn in_flight(&self) -> u64 {
        if self.load > 0 && matches!(&*self.what, "send" | "consume" | "both") { self.load } else { IN_FLIGHT }
    }

    /// The body of a `latency` message: its due time, padded with `x`.
    pub(crate) fn body_due(&self, message: u64) -> Vec<u8> {
        let mut body = vec![b'x'; self.size.max(8)];
        body[..8].copy_from_slice(&self.due(message).to_le_bytes());
        body
    }

    /// Reads the due time that [`body_due`](Self::body_due) wrote.
    pub(crate) fn due_of(body: &[u8]) -> u64 {
        body.first_chunk().map_or(0, |due| u64::from_le_bytes(*due))
    }

    /// The due time of a message, in nanoseconds since the start. Due times are rounded down to 0.5 ms, because at high
    /// rates a wake-up per message would be most of the load.
    pub(crate) fn due(&self, message: u64) -> u64 {
        const TOGETHER: u64 = 500_000;
        message * 1_000_000_000 / self.load.max(1) / TOGETHER * TOGETHER
    }

    /// Passes each batch of due messages to `send`, without waiting for earlier ones to complete. Blocks the thread
    /// until the last batch.
    ///
    /// # Errors
    ///
    /// The system refuses to reduce the timer slack.
    pub(crate) fn pace(&self, began: Instant, mut send: impl FnMut(Range<u64>)) -> Outcome<()> {
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
        let mut next = 0;
        while next < self.count {
            let now = began.elapsed();
            let due = Duration::from_nanos(self.due(next));
            if due > now {
                std::thread::sleep(due - now);
                continue;
            }
            let upto = (next + 1..self.count).find(|message| Duration::from_nanos(self.due(*message)) > now);
            let upto = upto.unwrap_or(self.count);
            send(next..upto);
            next = upto;
        }
        Ok(())
    }
}

/// Measures elapsed time and CPU time, excluding setup.
#[derive(Debug)]
pub(crate) struct Watch {
    began: Instant,
    cpu: Duration,
}

impl Watch {
    /// Starts measuring.
    pub(crate) fn start() -> Self {
        Self { cpu: processor_time(), began: Instant::now() }
    }

    /// The figures for `count` messages since the start.
    pub(crate) fn stop(&self, count: u64) -> Figures {
        let seconds = self.began.elapsed().as_secs_f64();
        Figures { count, seconds, cpu: (processor_time() - self.cpu).as_secs_f64(), ..Figures::default() }
    }
}

/// The CPU time of all threads of this process.
fn processor_time() -> Duration {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(used.tv_sec.unsigned_abs(), u32::try_from(used.tv_nsec).unwrap_or(0))
}

/// The result of a job. `Display` writes it as one line of JSON.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures {
    /// The number of messages.
    pub(crate) count: u64,
    /// The elapsed time.
    pub(crate) seconds: f64,
    /// The CPU seconds that this process used.
    pub(crate) cpu: f64,
    /// The p50, p99 and p99.9 latency in microseconds, if measured.
    pub(crate) latency: [f64; 3],
    /// The memory that the messages used, if measured.
    pub(crate) bytes: u64,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { count, seconds, cpu, latency, bytes } = self;
        write!(f, r#"{{"count":{count},"seconds":{seconds},"cpu":{cpu},"latency":{latency:?},"bytes":{bytes}}}"#)
    }
}

/// Counts received messages and records their latencies.
#[derive(Debug)]
pub(crate) struct Tally {
    began: Instant,
    wanted: u64,
    arrived: AtomicU64,
    all: tokio::sync::Notify,
    micros: Mutex<Vec<f64>>,
}

impl Tally {
    /// Starts a tally that expects `wanted` messages.
    pub(crate) fn new(wanted: u64) -> Self {
        let micros = Mutex::new(Vec::new());
        Self { began: Instant::now(), wanted, arrived: AtomicU64::new(0), all: tokio::sync::Notify::new(), micros }
    }

    /// The number of messages expected.
    pub(crate) fn wanted(&self) -> u64 {
        self.wanted
    }

    /// The start time, to which due times are relative.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Counts received messages.
    pub(crate) fn add(&self, messages: u64) {
        let before = self.arrived.fetch_add(messages, Ordering::Relaxed);
        if before < self.wanted && before + messages >= self.wanted {
            self.all.notify_one();
        }
    }

    /// Counts one message that was due `due` nanoseconds after the start, and records its latency.
    pub(crate) fn add_due(&self, due: u64) {
        let late = self.began.elapsed().saturating_sub(Duration::from_nanos(due));
        self.micros.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).push(late.as_secs_f64() * 1e6);
        self.add(1);
    }

    /// Whether all expected messages have arrived.
    pub(crate) fn is_complete(&self) -> bool {
        self.arrived.load(Ordering::Relaxed) >= self.wanted
    }

    /// Waits until all expected messages have arrived. Only one task may wait.
    pub(crate) async fn complete(&self) {
        self.all.notified().await;
    }

    /// The latency percentiles, excluding the first tenth of the messages as warm-up.
    pub(crate) fn latency(&self) -> [f64; 3] {
        let all = self.micros.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        percentiles(all[all.len() / 10..].to_vec())
    }
}

/// The 50th, 99th and 99.9th percentile.
pub(crate) fn percentiles(mut of: Vec<f64>) -> [f64; 3] {
    of.sort_by(f64::total_cmp);
    [0.5, 0.99, 0.999].map(|part| of.get((of.len() as f64 * part) as usize).copied().unwrap_or(0.0))
}

/// The resident memory of this process, in bytes.
///
/// # Errors
///
/// `/proc` is unavailable.
pub(crate) fn resident() -> Outcome<u64> {
    let text = std::fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = text.split(' ').nth(1).ok_or("no resident pages in /proc/self/statm")?.parse()?;
    Ok(pages * rustix::param::page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paced(load: u64) -> Job {
        Job { ports: vec![1], what: "latency".into(), count: 100, size: 64, load }
    }

    #[test]
    fn paced_messages_are_due_on_a_schedule_and_in_bursts_at_high_rates() {
        assert_eq!([0, 1, 2].map(|n| paced(1_000).due(n)), [0, 1_000_000, 2_000_000]);
        assert_eq!([0, 49, 50, 99].map(|n| paced(100_000).due(n)), [0, 0, 500_000, 500_000]);
        let job = paced(1_000);
        assert_eq!(Job::due_of(&job.body_due(7)), 7_000_000);
    }

    #[test]
    fn pacing_emits_each_message_once_and_never_early() {
        let (job, began, mut next) = (paced(20_000), Instant::now(), 0);
        job.pace(began, |messages| {
            assert_eq!(messages.start, next);
            assert!(Duration::from_nanos(job.due(messages.end - 1)) <= began.elapsed());
            next = messages.end;
        })
        .expect("exact timers");
        assert_eq!(next, job.count);
    }

    #[test]
    fn percentiles_are_actual_samples() {
        assert_eq!(percentiles((1..=1_000).rev().map(f64::from).collect()), [501.0, 991.0, 1_000.0]);
        assert_eq!(percentiles(Vec::new()), [0.0; 3]);
    }
}
