//! Two instances of a service cache prices, and evict an entry when any instance changes it.
//!
//! The code is the same for every backend. Only the URL differs:
//!
//! ```sh
//! cargo run --example cache_invalidation -- memory://
//! cargo run --example cache_invalidation --features nats -- nats://127.0.0.1
//! ```

use std::collections::HashMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use flota_broadcast::{Channel, Gap, Handler, HandlerResult, Message, Outcome, Subscription};
use tokio::sync::Mutex;

type Prices = Arc<Mutex<HashMap<String, u32>>>;

/// Keeps one instance's cache in step with the database.
struct Evict {
    cache: Prices,
}

impl Handler for Evict {
    async fn on_message(&mut self, message: Message) -> HandlerResult {
        self.cache.lock().await.remove(message.text()?);
        Ok(Outcome::Done)
    }

    /// Any entry may be stale after a gap.
    async fn on_gap(&mut self, _: Gap) -> HandlerResult {
        self.cache.lock().await.clear();
        Ok(Outcome::Done)
    }
}

struct Service {
    database: Prices,
    cache: Prices,
    invalidations: Channel,
    subscription: Subscription,
}

impl Service {
    async fn start(url: &str, database: Prices) -> Result<Self, flota_broadcast::Error> {
        let invalidations = flota_broadcast::connect(url).await?.channel("price-invalidations").await?;
        let cache = Prices::default();
        // Subscribe before filling the cache, so that no change falls in between.
        let subscription = invalidations.subscribe(Evict { cache: Arc::clone(&cache) }).await?;
        Ok(Self { database, cache, invalidations, subscription })
    }

    async fn price(&self, product: &str) -> Option<u32> {
        // The lock is held during the load, so that an eviction cannot overtake the old value.
        let mut cache = self.cache.lock().await;
        // No invalidations arrive during an outage, so the cache is bypassed.
        if let Some(price) = cache.get(product).filter(|_| self.subscription.stats().connected) {
            return Some(*price);
        }
        let price = *self.database.lock().await.get(product)?;
        cache.insert(product.into(), price);
        Some(price)
    }

    async fn set_price(&self, product: &str, price: u32) -> Result<(), flota_broadcast::Error> {
        self.database.lock().await.insert(product.into(), price);
        self.invalidations.publish_text(product).await
    }
}

async fn run(url: &str) -> Result<(), Box<dyn std::error::Error>> {
    let database = Arc::new(Mutex::new(HashMap::from([("apples".to_owned(), 3)])));
    let a = Service::start(url, Arc::clone(&database)).await?;
    let b = Service::start(url, database).await?;
    println!("b caches apples at {}", b.price("apples").await.ok_or("no price")?);

    a.set_price("apples", 4).await?;
    println!("a changes apples to 4");
    tokio::time::timeout(Duration::from_secs(10), b.subscription.until(|stats| stats.handled > 0)).await?;
    println!("b reads apples at {}", b.price("apples").await.ok_or("no price")?);

    a.subscription.stop().await;
    b.subscription.stop().await;
    Ok(())
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    let Some(url) = std::env::args().nth(1) else {
        eprintln!("usage: cache_invalidation URL, such as memory:// or nats://127.0.0.1");
        return ExitCode::from(2);
    };
    match run(&url).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
