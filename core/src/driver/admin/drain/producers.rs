//! Closing the connections on which a producer could still send to the draining broker.
//!
//! On a new connection, a producer reads the drain mark before its first send.

use core::sync::atomic::Ordering;

use super::{Broker, Drain};
use crate::driver::admin::scope::unless_refused;
use crate::driver::admin::{parse, words};
use crate::driver::client::Error;
use crate::reply::Reply;

/// A producer that last read the mark before the drain began may send for 12 s more. So one that has been silent for the rest
/// of the time to notice may be suspended, with such a send not yet written.
const SILENT_S: u64 = 8;
/// A connection whose query buffer holds more than this is uploading a large message.
const UPLOAD_BYTES: u64 = 16 * 1024;

impl Drain {
    /// Closes the connections on which services send to the broker, so that the drain need not wait for producers to notice
    /// it: [`Drained::unheard`](super::Drained::unheard) becomes zero. A send that is under way can be stored twice. If this client
    /// has a [service name](crate::config::Config::service), the connections of that service stay open.
    ///
    /// Returns `false` if the user may not run `CLIENT LIST` and `CLIENT KILL`.
    ///
    /// # Errors
    ///
    /// When the broker is unavailable.
    pub async fn disconnect_producers(&self) -> Result<bool, Error> {
        let is_done = self.close_connections(&self.source().await?, |_| true).await?;
        self.has_disconnected.fetch_or(is_done, Ordering::Relaxed);
        Ok(is_done)
    }

    /// Closes the connections that may hold a send from before the drain, once.
    pub(super) async fn disconnect_stragglers(&self) -> Result<(), Error> {
        if !self.has_disconnected.load(Ordering::Relaxed) {
            let is_late = |line: &str| {
                let number = |name| field(line, name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
                number("idle=") >= SILENT_S || number("qbuf=").max(number("argv-mem=")) > UPLOAD_BYTES
            };
            self.close_connections(&self.source().await?, is_late).await?;
            self.has_disconnected.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn close_connections(&self, source: &Broker, is_selected: impl Fn(&str) -> bool) -> Result<bool, Error> {
        let own = self.admin.client.options().config().service.as_deref();
        let closed = async {
            let list = source.read(words(["CLIENT", "LIST"]), |reply: &Reply| Some(reply.clone())).await?;
            for line in list.view().as_str().unwrap_or_default().lines().filter(|line| is_selected(line)) {
                if let Some(id) =
                    field(line, "id=").filter(|_| sender_of(line).is_some_and(|service| Some(service) != own))
                {
                    source.read(words(["CLIENT", "KILL", "ID", id]), parse::any).await?;
                }
            }
            Ok(())
        };
        Ok(unless_refused(closed.await)?.is_some())
    }
}

/// The service of a connection in `CLIENT LIST`, if it can send on that connection: see `docs/wire.md`, section 4.
fn sender_of(line: &str) -> Option<&str> {
    let name = field(line, "name=")?.strip_prefix("flota.")?;
    let sends = name.split_once(':').is_none_or(|(_, purpose)| purpose.starts_with("replicas-"));
    Some(name.rsplit_once('.').filter(|_| sends)?.0)
}

fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(' ').find_map(|word| word.strip_prefix(name))
}
