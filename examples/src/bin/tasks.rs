//! A worker and a sender of one task, `double`. Programs in Node or Python can take either part.
//!
//! Start `flota dev` in another terminal, or set `FLOTA_BROKERS` to the address of a Redis server. Then run:
//!
//! ```sh
//! cargo run -p flota-examples --bin tasks -- work maths &
//! cargo run -p flota-examples --bin tasks -- send maths 1 3    # doubles 3 numbers, from 1 on
//! flota send maths '{"n": 7}' --header flota-task=double
//! kill $!
//! ```

use std::io;
use std::time::Duration;

use anyhow::bail;
use flota_tokio::{Job, Options, Task, Tasks, Worker};
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Double {
    n: i64,
}

const DOUBLE: Task<Double, i64> = Task::new("double");

async fn double(Double { n }: Double, _: Job) -> anyhow::Result<i64> {
    println!("handled {n}");
    Ok(2 * n)
}

async fn work(tasks: Tasks) -> anyhow::Result<()> {
    Ok(Worker::new().with(tasks.handler(DOUBLE, double).run()).run_until_signal().await?)
}

async fn send(tasks: Tasks, first: i64, count: usize) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for n in (first..).take(count) {
        all.push((n, tasks.send(DOUBLE, &Double { n }).await?));
    }
    for (n, sent) in all {
        println!("result {n} {}", sent.result(Duration::from_secs(300)).await?);
    }
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let client = flota_tokio::connect_with(Options::from_env()?).await?;
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["work", set] => work(client.tasks(set)).await?,
        ["send", set, first, count] => send(client.tasks(set), first.parse()?, count.parse()?).await?,
        _ => bail!("usage: tasks work SET, or tasks send SET FIRST COUNT"),
    }
    client.close(Duration::from_secs(10)).await?;
    Ok(())
}
