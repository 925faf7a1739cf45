//! Sends per second of one client that 1, 2, 4 and 8 threads share.
//!
//! The threads, the driver and the server share two cores, so this shows the cost of contention and not the gain from
//! more cores.
//!
//! This test measures only the cost of passing messages to the driver:
//!
//! ```sh
//! cargo test --release -p flota-core --features std --lib cost_of_sharing_the_inbox -- --ignored --nocapture
//! ```

use std::thread;
use std::time::Instant;

use clap::Args;
use flota_benches::server::Server;
use flota_tokio::{Config, Message, connect};
use tokio::runtime::Builder;

use crate::e2e::job::Outcome;

/// The options of `producers`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Messages per thread; each thread keeps up to 256 in flight
    #[arg(long, default_value_t = 200_000)]
    messages: u32,
}

pub(crate) fn run(options: &Options) -> Outcome<()> {
    // The driver runs on its own thread.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    println!("{:>7}  {:>10}", "threads", "sends/s");
    for threads in [1, 2, 4, 8] {
        // Start a new server for each run, because stored messages use memory.
        let server = Server::start(0)?;
        let client = runtime.block_on(connect(Config::brokers([format!("127.0.0.1:{}", server.port)])?))?;
        runtime.block_on(client.ready())?;
        let topic = client.topic("bench");
        let messages = || (0..options.messages).map(|n| Message::new(n.to_string()));
        let produce = || runtime.block_on(topic.send_all(messages())).into_iter().find_map(Result::err);
        let began = Instant::now();
        let failed = thread::scope(|scope| {
            let producers: Vec<_> = (0..threads).map(|_| scope.spawn(produce)).collect();
            producers.into_iter().find_map(|producer| producer.join().expect("a producer ends"))
        });
        if let Some(error) = failed {
            return Err(error.into());
        }
        let rate = f64::from(threads) * f64::from(options.messages) / began.elapsed().as_secs_f64();
        println!("{threads:>7}  {rate:>10.0}");
    }
    Ok(())
}
