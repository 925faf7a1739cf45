//! Measures the cost of receiving the announcements of a large fleet.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flota_benches::announcements::{Datagram, Listener, SENDER, jittered};
use flota_benches::world::START;
use flota_core::config::{Config, Discovery};
use flota_core::output::{BrokerChange, Event, Output};
use flota_tokio::connect;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::e2e::job::{Outcome, percentiles};

/// The results of the discovery benchmark.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hearing {
    pub(crate) announcing: usize,
    /// Announcements per second that an engine processes on a dedicated core.
    pub(crate) per_second: f64,
    /// Announcements per second that a client reads from its socket and processes.
    pub(crate) from_socket: f64,
    /// The CPU use in percent of a core, at one announcement per broker and second.
    pub(crate) percent_of_core: f64,
    /// The p50, p99 and p99.9 delay between a silent broker's deadline and its expiry, in milliseconds.
    pub(crate) late_ms: [f64; 3],
}

/// Measures an engine that receives one announcement per broker and second while every tenth broker goes silent. Also
/// measures the maximum rates of an engine and of a client.
///
/// # Errors
///
/// A socket cannot be opened.
pub(crate) fn announcements(brokers: usize) -> Outcome<Hearing> {
    const SILENT_AFTER: Duration = Duration::from_secs(1);
    // The announced interval of 1 s plus the default grace period of 5 s.
    const DUE_MS: f64 = 6_000.0;
    let order = jittered(brokers);
    let mut listener = Listener::hearing(brokers);
    let (began, turns) = (Instant::now(), 50 * brokers);
    order.iter().cycle().take(turns).for_each(|broker| {
        listener.hear(*broker as usize);
    });
    let per_second = turns as f64 / began.elapsed().as_secs_f64();

    let mut listener = Listener::hearing(brokers);
    let (mut engine, mut datagram) = (listener.engine, Datagram::default());
    let (began, cpu, every) = (Instant::now(), processor_time(), Duration::from_secs(1) / brokers as u32);
    let (mut next, mut late) = (0, Vec::new());
    while late.len() < brokers / 10 {
        let elapsed = began.elapsed();
        listener.now.mono = START.mono + elapsed + Duration::from_secs(1);
        while every * next <= elapsed {
            let broker = order[next as usize % order.len()] as usize;
            if !broker.is_multiple_of(10) || elapsed < SILENT_AFTER {
                engine.handle_datagram(listener.now, SENDER, datagram.of(broker));
            }
            next += 1;
        }
        engine.handle_timeout(listener.now);
        loop {
            match engine.poll_output() {
                Output::Wait(_) => break,
                Output::Event(Event::Broker(event)) => {
                    if let BrokerChange::Expired { silent_ms } = event.change {
                        late.push(silent_ms as f64 - DUE_MS);
                    }
                }
                _ => {}
            }
        }
        std::thread::sleep((every * next).saturating_sub(began.elapsed()));
    }
    let percent_of_core = (processor_time() - cpu).as_secs_f64() / began.elapsed().as_secs_f64() * 100.0;
    Ok(Hearing {
        announcing: brokers,
        per_second,
        from_socket: from_socket(brokers)?,
        percent_of_core,
        late_ms: percentiles(late),
    })
}

/// The announcements that a client reads from its socket per second of its thread's CPU time. The sender shares the
/// core and is faster, so the client never waits.
fn from_socket(brokers: usize) -> Outcome<f64> {
    const FOR: Duration = Duration::from_secs(2);
    // The number of datagrams that fit in a socket buffer.
    const TOGETHER: usize = 128;
    // The announced addresses refuse connections. The long backoff below limits each to one attempt.
    let datagram = |n: usize| {
        let (high, low) = (n / 250, n % 250 + 1);
        format!("imq-broker\t{n:08x}-3569-44bb-b57a-b72d729d7012\tup\t127.1.{high}.{low}:1\t5000\tplain").into_bytes()
    };
    let datagrams: Vec<Vec<u8>> = (0..brokers).map(datagram).collect();
    let sender = UdpSocket::bind("127.0.0.1:0")?;
    // Find a free port.
    let to = UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
    let mut config = Config::discover();
    config.discovery = Some(Discovery { listen: to, ..Discovery::default() });
    config.limits.brokers = u32::try_from(brokers)?;
    config.limits.newcomers_burst = config.limits.brokers;
    (config.timing.backoff_base, config.timing.backoff_cap) = (FOR * 1_000, FOR * 1_000);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let is_over = AtomicBool::new(false);
    let cores = sched_getaffinity(None)?;
    let first = (0..CpuSet::MAX_CPU).find(|core| cores.is_set(*core)).unwrap_or(0);
    let mut one = CpuSet::new();
    one.set(first);
    // The sending thread inherits this affinity.
    sched_setaffinity(None, &one)?;
    let measured = std::thread::scope(|scope| {
        scope.spawn(|| {
            for (datagram, n) in datagrams.iter().cycle().zip(1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                // Lost datagrams do not matter: the sender is meant to outpace the client.
                let _ = sender.send_to(datagram, to);
                if n % TOGETHER == 0 {
                    std::thread::yield_now();
                }
            }
        });
        let measured = runtime.block_on(async {
            let client = connect(config).await?;
            // Wait until every connection attempt has failed.
            client.until(|known| known.iter().filter(|broker| broker.unready.is_some()).count() == brokers).await?;
            let (before, cpu) = (client.inspect().await?.stats.datagrams, processor_time());
            tokio::time::sleep(FOR).await;
            let heard = client.inspect().await?.stats.datagrams - before;
            Outcome::Ok(heard as f64 / (processor_time() - cpu).as_secs_f64())
        });
        is_over.store(true, Ordering::Relaxed);
        measured
    });
    sched_setaffinity(None, &cores)?;
    measured
}

/// The CPU time that this thread has used.
fn processor_time() -> Duration {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(used.tv_sec.unsigned_abs(), u32::try_from(used.tv_nsec).unwrap_or(0))
}
