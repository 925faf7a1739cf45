//! A complete service: it takes orders from a topic, reserves stock and charges the customer.
//!
//! It shows configuration from the environment, typed jobs, shared state, calls in both directions, retries, dead letters,
//! logging and a clean shutdown. To try it, start `flota dev` in another terminal, or set `FLOTA_BROKERS` to the address
//! of a Redis server. Then run:
//!
//! ```sh
//! flota serve payments --exec 'echo "{\"approved\":true}"' &    # stands in for the payment service
//! cargo run -p flota-examples --bin orders &
//!
//! flota send orders '{"id":1,"item":"apple","quantity":4}'     # completed
//! flota send orders '{"id":2,"item":"pear","quantity":50}'     # not in stock: retried, then dead-lettered
//! flota send orders '{"id":3,"item":"durian","quantity":1}'    # unknown item: dead-lettered immediately
//! flota dlq list orders
//! flota call stock apple                                       # 96
//!
//! kill $!                     # finishes the orders in progress, then exits
//! ```
//!
//! TLS needs no change to the code: build `flota-tokio` with the feature `tls`, set `FLOTA_BROKERS=rediss://HOST:PORT`
//! and, for a private certificate authority, `FLOTA_TLS_CA=ca.pem`.
//!
//! To copy this file into your own project, add these dependencies: `flota-tokio` (features `serde` and `signal`), `anyhow`,
//! `serde` (`derive`), `tokio` (`macros`, `rt-multi-thread`, `sync`), `tracing` and `tracing-subscriber`.

use std::collections::{HashMap, HashSet};
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use flota_tokio::{Client, Job, Options, Reject, Request, Service, Stopping, Worker};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tracing::{Instrument, info, info_span};

/// How long running handlers may continue after a shutdown signal. Keep it below the time after which your process
/// manager sends SIGKILL (30 s by default in Kubernetes).
const GRACE: Duration = Duration::from_secs(20);

/// The body of a message in the topic `orders`.
#[derive(Debug, Deserialize)]
struct Order {
    id: u64,
    item: String,
    quantity: u32,
}

/// A request to the service `payments`.
#[derive(Serialize)]
struct Charge {
    /// The idempotency key: the payment service charges each order once, however often it is asked.
    order: u64,
    cents: u64,
}

/// The reply of the service `payments`.
#[derive(Deserialize)]
struct Payment {
    approved: bool,
}

/// State that all handlers share. A real service would keep its database pool here.
struct App {
    inventory: Mutex<Inventory>,
    payments: Service,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Flota logs through `tracing`. Without a subscriber, lost connections and failed handlers go unnoticed.
    tracing_subscriber::fmt().with_ansi(io::stdout().is_terminal()).init();

    // Reads FLOTA_BROKERS, FLOTA_PASSWORD, FLOTA_TLS_CA and the other FLOTA_* variables. The client connects and reconnects
    // in the background. The wait reports a wrong password or address at startup.
    let client = flota_tokio::connect_with(Options::from_env()?).await?;
    client.ready_within(Duration::from_secs(10)).await?;

    // On SIGTERM or Ctrl-C, each runner fetches no more messages, returns the prefetched ones and waits for its handlers.
    worker(&client).run_until_signal().await?;

    // Flushes any remaining sends and closes the connections.
    let report = client.close(Duration::from_secs(5)).await?;
    info!(unfinished = report.failed, "stopped");
    Ok(())
}

/// Everything that the service runs. The tests in `tests/run/apps.rs` run this worker in the simulator.
pub(crate) fn worker(client: &Client) -> Worker<'static> {
    let app = Arc::new(App {
        inventory: Mutex::new(Inventory::sample()),
        payments: client.service("payments").timeout(Duration::from_secs(15)),
    });

    // Other services can ask how many of an item are left.
    let shared = Arc::clone(&app);
    let stock = client.service("stock").serve(move |request: Request| available(Arc::clone(&shared), request));

    // Every running copy of this service joins the group `fulfilment`, and the copies share the orders.
    let consumer = client
        .topic("orders")
        .group("fulfilment")
        .concurrency(16)
        // Wait up to 500 ms before the first retry, and double that for each further one, up to 30 s.
        .retry(Duration::from_millis(500), Duration::from_secs(30))
        // After the fifth failed attempt, dead-letter the order.
        .max_deliveries(5)
        .grace(GRACE)
        // A body that is not a valid `Order` is dead-lettered without a call to the handler.
        .run_json(move |order: Order, job: Job| {
            let span = info_span!("order", id = order.id, attempt = job.attempt());
            handle(Arc::clone(&app), order).instrument(span)
        });

    Worker::new().with(consumer).with(stock).with(async |stop: Stopping| {
        info!("waiting for orders");
        stop.await;
        info!("shutting down");
        Ok(())
    })
}

/// Handles one order. The result decides what happens to the message:
///
/// - `Ok` acknowledges it.
/// - An error that contains a [`Reject`] dead-letters it immediately.
/// - Any other error, a panic or a timeout retries it.
///
/// Flota logs failures and summarises repeated ones, so the handler only has to return the error.
async fn handle(app: Arc<App>, order: Order) -> anyhow::Result<()> {
    info!(item = order.item, quantity = order.quantity, "order received");
    let cents = app.inventory.lock().await.reserve(&order).context("reserving stock")?;

    // If the payment service fails or does not reply, `?` returns an ordinary error and the order is retried.
    let charge = Charge { order: order.id, cents };
    let payment: Payment = app.payments.call_json(&charge).await.context("charging the customer")?;
    if !payment.approved {
        app.inventory.lock().await.cancel(&order);
        bail!(Reject::new("the payment was declined"));
    }
    info!(cents, "order completed");
    Ok(())
}

/// Answers a call to the service `stock`. The caller receives an error as a failed call.
async fn available(app: Arc<App>, request: Request) -> anyhow::Result<String> {
    let inventory = app.inventory.lock().await;
    Ok(inventory.items.get(request.body()).context("unknown item")?.available.to_string())
}

struct Inventory {
    items: HashMap<&'static str, Item>,
    /// The ids of the orders whose stock is already reserved.
    reserved: HashSet<u64>,
}

struct Item {
    cents: u64,
    available: u32,
}

impl Inventory {
    fn sample() -> Self {
        let items = [("apple", Item { cents: 50, available: 100 }), ("pear", Item { cents: 80, available: 20 })];
        Self { items: items.into(), reserved: HashSet::new() }
    }

    /// Reserves the stock for an order and returns its price in cents.
    ///
    /// Delivery is at least once: an order arrives again after a retry or a crash. This method is therefore idempotent.
    fn reserve(&mut self, order: &Order) -> anyhow::Result<u64> {
        let Some(item) = self.items.get_mut(order.item.as_str()) else {
            // No retry can fix this order, so reject it.
            bail!(Reject::new(format!("unknown item {:?}", order.item)));
        };
        if !self.reserved.contains(&order.id) {
            if item.available < order.quantity {
                // Stock may become available, so return an ordinary error and let Flota retry.
                bail!("only {} of {:?} in stock", item.available, order.item);
            }
            item.available -= order.quantity;
            self.reserved.insert(order.id);
            info!(left = item.available, "stock reserved");
        }
        Ok(item.cents * u64::from(order.quantity))
    }

    /// Returns an order's reserved stock.
    fn cancel(&mut self, order: &Order) {
        if self.reserved.remove(&order.id)
            && let Some(item) = self.items.get_mut(order.item.as_str())
        {
            item.available += order.quantity;
        }
    }
}
