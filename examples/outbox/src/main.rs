//! Relays the committed rows of the table in `schema.sql` to a topic. `docs/recipes.md` has the limits.
//!
//! ```sh
//! cargo run -- postgres://app@127.0.0.1/shop 127.0.0.1:6379 orders
//! ```

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use flota_tokio::{Client, Message};
use tokio_postgres::{NoTls, Transaction};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, database, brokers, topic] = &args[..] else { bail!("usage: flota-outbox DATABASE_URL BROKERS TOPIC") };
    let (mut database, connection) = tokio_postgres::connect(database, NoTls).await?;
    tokio::spawn(connection);
    let fleet = flota_tokio::connect_url(brokers).await?;
    loop {
        if relay(database.transaction().await?, &fleet, topic).await? == 0 {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Sends and deletes up to 100 rows, and returns their number. After an error or a crash, the rows remain.
async fn relay(transaction: Transaction<'_>, fleet: &Client, topic: &str) -> Result<usize> {
    let rows = transaction.query("SELECT * FROM outbox ORDER BY id LIMIT 100 FOR UPDATE SKIP LOCKED", &[]).await?;
    if rows.is_empty() {
        return Ok(0);
    }
    let messages = rows.iter().map(|row| Message::text(row.get("body")).unique(row.get::<_, &str>("name")));
    for stored in fleet.topic(topic).send_all(messages).await {
        stored?;
    }
    ensure!(fleet.verify_sends().await?.possibly_lost() == 0, "a failover may have lost sends; restart the relay");
    let ids: Vec<i64> = rows.iter().map(|row| row.get("id")).collect();
    transaction.execute("DELETE FROM outbox WHERE id = ANY($1)", &[&ids]).await?;
    transaction.commit().await?;
    Ok(rows.len())
}
