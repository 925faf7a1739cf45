//! The rows for fairness: what sorting a backlog by tenant costs, and what a small tenant gains.

use std::process::Command;
use std::time::{Duration, Instant};

use flota_tokio::{Group, Job, Message};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;

use super::{Bench, JOB, Load, fill};
use crate::e2e::job::Outcome;
use crate::fleet::client::connected;
use crate::fleet::figure::{Aim, Figure, Unit};

/// The body and the tenant of the jobs whose ends are awaited.
const SMALL: &str = "small";
const SAMPLES: usize = 300;
const PATIENCE: Duration = Duration::from_secs(120);
const BURST: u64 = 100_000;

impl Bench {
    pub(super) fn fair_throughput(&self, handlers: u32) -> Outcome<Vec<Figure>> {
        let figure = |tenants: u64| {
            let load = Load { handlers, job: JOB, most: 100 * handlers * self.workers, tenants };
            let rounds = self.rounds(|| Ok((self.turn(load, &fair)?, self.turn(load, &Ok)?)))?;
            let title = format!("{} × {handlers} handlers, fair for {tenants} tenants / not fair", self.workers);
            Ok(Figure::new(title, Unit::PerSecond, (handlers == 1).then_some(Aim::AtLeast(0.8)), &rounds))
        };
        [1, 100, 100_000].into_iter().map(figure).collect()
    }

    pub(super) fn fair_latency(&self) -> Outcome<Vec<Figure>> {
        let p99_us = |backlog| {
            self.with_backlog(backlog, 1, async |ports| {
                let (_, mut workers) = Workers::past_backlog(ports, self.groups(ports, 1, &fair).await?, JOB).await?;
                let (topic, mut times) = (connected(ports).await?.topic("bench"), Vec::new());
                for _ in 0..SAMPLES {
                    let began = Instant::now();
                    topic.send(small()).await?;
                    workers.small_job_ended().await?;
                    times.push(began.elapsed());
                }
                times.sort_unstable();
                Ok(times[SAMPLES * 99 / 100].as_secs_f64() * 1e6)
            })
        };
        let rounds = self.rounds(|| Ok((p99_us(1_000_000)?, p99_us(0)?)))?;
        let title = "p99 of a small tenant beside 1,000,000 jobs / beside none".to_string();
        Ok(vec![Figure::new(title, Unit::Micros, Some(Aim::AtMost(5.0)), &rounds)])
    }

    pub(super) fn fair_sort(&self) -> Outcome<Vec<Figure>> {
        let time_us = |handlers, configure: &dyn Fn(Group) -> Outcome<Group>, job| {
            self.with_backlog(BURST, 1, async |ports| {
                let (time, _) =
                    Workers::past_backlog(ports, self.groups(ports, handlers, configure).await?, job).await?;
                Ok(time.as_secs_f64() * 1e6)
            })
        };
        let rounds = self.rounds(|| Ok((time_us(1, &fair, JOB)?, time_us(256, &Ok, Duration::ZERO)?)))?;
        let title = "sorting 100,000 jobs / reading and acknowledging them".to_string();
        Ok(vec![Figure::new(title, Unit::Micros, Some(Aim::AtMost(3.0)), &rounds)])
    }

    pub(super) fn fair_memory(&self) -> Outcome<Vec<Figure>> {
        let mebibytes = |backlog, tenants| {
            self.with_backlog(backlog, tenants, async |ports| {
                let ports = ports.iter().map(|port| format!("--memory-of={port}"));
                let worker = Command::new(std::env::current_exe()?).arg("controls").args(ports).output()?;
                let peak = String::from_utf8_lossy(&worker.stdout).trim().parse::<f64>();
                Ok(peak.map_err(|_| format!("the worker failed: {worker:?}"))? / 1024.0)
            })
        };
        let figure = |(what, backlog, tenants)| {
            let rounds = self.rounds(|| Ok((mebibytes(backlog, tenants)?, mebibytes(BURST, 1_001)?)))?;
            let title = format!("a worker's memory, ten times the {what} / 100,000 jobs");
            Ok(Figure::new(title, Unit::Mebibytes, Some(Aim::AtMost(1.2)), &rounds))
        };
        [("backlog", 10 * BURST, 1_001), ("tenants", BURST, 10_010)].into_iter().map(figure).collect()
    }
}

/// Runs one worker until it has sorted the backlog and served every tenant, and prints its peak memory in KiB.
pub(super) fn print_memory(ports: &[u16]) -> Outcome<()> {
    Runtime::new()?.block_on(async {
        let group = fair(connected(ports).await?.topic("bench").group("g").concurrency(64))?;
        Workers::past_backlog(ports, vec![group], JOB).await.map(drop)
    })?;
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    println!("{}", peak.ok_or("the kernel reports no peak memory")?);
    Ok(())
}

struct Workers {
    runners: JoinSet<String>,
    small_jobs: UnboundedReceiver<()>,
}

impl Workers {
    /// Stores a small tenant's job behind each broker's backlog, starts the workers, and measures when those jobs have ended.
    async fn past_backlog(ports: &[u16], groups: Vec<Group>, takes: Duration) -> Outcome<(Duration, Self)> {
        for port in ports {
            fill(&[*port], [small()].into_iter()).await?;
        }
        let (began, (ended, small_jobs)) = (Instant::now(), unbounded_channel());
        let mut workers = Self { runners: JoinSet::new(), small_jobs };
        for group in groups {
            let ended = ended.clone();
            let runner = group.run(move |job: Job| {
                let ended = (job.body() == SMALL.as_bytes()).then(|| ended.clone());
                async move {
                    super::work(takes).await;
                    // The receiver is gone when the measurement has ended.
                    ended.into_iter().for_each(|ended| _ = ended.send(()));
                }
            });
            workers.runners.spawn(async { format!("{:?}", runner.await) });
        }
        for _ in ports {
            workers.small_job_ended().await?;
        }
        Ok((began.elapsed(), workers))
    }

    async fn small_job_ended(&mut self) -> Outcome<()> {
        let ended = tokio::time::timeout(PATIENCE, self.small_jobs.recv()).await.ok().flatten();
        Ok(ended.ok_or_else(|| format!("a job did not end; stopped worker: {:?}", self.runners.try_join_next()))?)
    }
}

fn fair(group: Group) -> Outcome<Group> {
    Ok(group.fair_by_header("tenant")?)
}

fn small() -> Message {
    Message::new(SMALL).header("tenant", SMALL)
}
