//! The row for pools: one worker's rate on two topics, with and without a pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flota_tokio::{Job, Message, Pool};
use tokio::task::JoinSet;

use super::{BODY, Bench, JOB, handle};
use crate::e2e::job::Outcome;
use crate::fleet::client::connected;
use crate::fleet::figure::{Aim, Figure, Unit};

const SLOTS: u32 = 32;
const TOPICS: [&str; 2] = ["urgent", "bulk"];
const PATIENCE: Duration = Duration::from_secs(120);

impl Bench {
    pub(super) fn pool(&self) -> Outcome<Vec<Figure>> {
        let figure = |(name, job, per_second): (&str, Duration, f64)| {
            let each = (per_second * self.window.as_secs_f64()) as u64 / 2 + 1;
            let rounds = self.rounds(|| Ok((self.two_topics(job, each, true)?, self.two_topics(job, each, false)?)))?;
            let title = format!("a pool of 2 topics with {SLOTS} slots, {name} / no pool");
            Ok(Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(0.8)), &rounds))
        };
        [("jobs of 10 ms", JOB, 3_000.0), ("empty jobs", Duration::ZERO, 100_000.0)].into_iter().map(figure).collect()
    }

    /// Returns the jobs per second for a backlog of `each` jobs in both topics. Without a pool, each has half of the slots.
    fn two_topics(&self, job: Duration, each: u64, has_pool: bool) -> Outcome<f64> {
        self.with_backlog(0, 0, async |ports| {
            let (client, pool) = (connected(ports).await?, Pool::weighted(SLOTS));
            for topic in TOPICS {
                let sent = client.topic(topic).send_all((0..each).map(|_| Message::new(BODY))).await;
                sent.into_iter().try_for_each(|sent| sent.map(drop))?;
            }
            let (finished, mut runners, began) = (Arc::new(AtomicU64::new(0)), JoinSet::new(), Instant::now());
            for topic in TOPICS {
                let (group, finished) = (client.topic(topic).group("g"), Arc::clone(&finished));
                let group = if has_pool { group.pool(&pool, 1)? } else { group.concurrency(SLOTS / 2) };
                runners.spawn(group.run(move |_: Job| handle(job, Arc::clone(&finished))));
            }
            while finished.load(Ordering::Relaxed) < 2 * each {
                if began.elapsed() > PATIENCE {
                    return Err(format!("the jobs have not finished; worker: {:?}", runners.try_join_next()).into());
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            Ok((2 * each) as f64 / began.elapsed().as_secs_f64())
        })
    }
}
