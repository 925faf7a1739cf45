//! Async applications in the simulator. `.ci/apps` also runs these tests in a project outside the checkout, which is built
//! with `--cfg tokio_unstable`.

mod adopted;
mod application;
mod bootstrap;
mod bugs;
mod controls;
mod costs;
mod debounce;
mod dedupe;
mod determinism;
mod faults;
mod grace;
#[cfg(feature = "mutants")]
mod hints;
mod history;
mod java;
mod order;
mod reports;
mod tasks;
mod time;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_core::driver::app::{Client, Error, HandlerResult, Job, Worker};
use flota_sim::apps::Env;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// A list that all processes share, and that survives their crashes.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    fn add(&self, line: impl ToString) {
        self.0.lock().unwrap().push(line.to_string());
    }

    fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    fn count(&self, line: &str) -> usize {
        self.lines().iter().filter(|other| *other == line).count()
    }
}

/// Consumes `orders` until the stop signal. Each takes `takes`, and is then logged.
async fn worker(client: Client, env: Env, log: Log, takes: Duration) -> Result<(), Error> {
    let runner = client.topic("orders").group("billing").run(move |job: Job| {
        let log = log.clone();
        async move {
            tokio::time::sleep(takes).await;
            log.add(job.text()?);
            HandlerResult::Ok(())
        }
    });
    Worker::new().with(runner).run_until(env.stopping()).await
}

/// Sends `order 0`, `order 1` and so on, ten per second.
async fn send_orders(client: &Client, count: u32) -> Result<(), Error> {
    for order in 0..count {
        client.topic("orders").send(format!("order {order}")).await?;
        tokio::time::sleep(SECOND / 10).await;
    }
    Ok(())
}

/// The seeds that correct applications must pass. The nightly run asks for more.
fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |number| number.parse().unwrap());
    let first = number("FLOTA_APPS_FIRST_SEED", 0);
    first..first + number("FLOTA_APPS_SEEDS", 3)
}

/// Runs an ignored test of this program in a new process, and returns its output.
fn in_new_process(test: &str, variables: &[(&str, &str)]) -> String {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args(["--ignored", "--nocapture", "--exact", test]).env("CARGO_PKG_NAME", env!("CARGO_PKG_NAME"));
    let output = command.envs(variables.iter().copied()).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}
