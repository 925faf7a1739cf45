//! Runs the client on smol or any other executor. The driver is a future built on `async-io`, polled here on its own
//! thread.
//!
//! ```sh
//! cargo run -p flota-examples --bin smol 127.0.0.1:6379
//! ```

use std::error::Error;
use std::time::Duration;

use flota_async_std::{Config, start};

fn main() -> Result<(), Box<dyn Error>> {
    let (driver, client) = start(Config::brokers(std::env::args().skip(1))?)?;
    // With smol: `smol::spawn(driver).detach()`.
    let driving = std::thread::spawn(|| async_io::block_on(driver));
    async_io::block_on(async {
        let topic = client.topic("greetings");
        let stored = topic.send_all((0..100).map(|n| format!("hello {n}"))).await;
        let mut jobs = topic.group("smol").subscribe().await?;
        for _ in 0..100 {
            let job = jobs.next().await.ok_or("the client was closed")?;
            job.done().await?;
        }
        println!("stored {}, handled 100", stored.iter().filter(|stored| stored.is_ok()).count());
        jobs.close(Duration::from_secs(5)).await?;
        client.close(Duration::from_secs(5)).await?;
        Ok::<_, Box<dyn Error>>(())
    })?;
    driving.join().map_err(|_| "the driver panicked")?;
    Ok(())
}
