//! Listing the contents of a broker without draining it.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Admin, Broker, Drain, Drained, HEARD, Inventory, Settings, Targets};
use crate::config::Endpoint;
use crate::driver::client::Error;

/// The contents of a broker that a drain would wait for or move.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DrainPreview {
    /// The result that the first [`Drain::look`] would have.
    pub contents: Drained,
    /// The keys that the drain would leave behind. See [`Drain::unrecognized_keys`].
    pub unrecognized_keys: Vec<String>,
    /// Whether some of the messages belong to list queues.
    pub has_list_queues: bool,
}

impl Admin {
    /// Lists the contents of a broker without marking it as draining. `prefixes` are as in [`Drain::with_prefix`].
    ///
    /// # Errors
    ///
    /// As [`drain`](Self::drain).
    pub async fn preview_drain(&self, broker: &Endpoint, prefixes: &[String]) -> Result<DrainPreview, Error> {
        let drain = prefixes.iter().fold(Drain::new(self, broker), Drain::with_prefix);
        let source = drain.source().await?;
        let targets = Targets::find(&drain, &source).await?;
        drain.preview(&source, Some(&targets)).await
    }

    /// Lists the unprocessed messages on a broker. Unlike [`preview_drain`](Self::preview_drain), this needs no other
    /// broker.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if the broker is unknown or not ready, and when it does not respond.
    pub async fn broker_contents(&self, broker: &Endpoint) -> Result<DrainPreview, Error> {
        let drain = Drain::new(self, broker);
        drain.preview(&drain.source().await?, None).await
    }
}

impl Drain {
    async fn preview(&self, source: &Broker, targets: Option<&Targets>) -> Result<DrainPreview, Error> {
        let now_ms = source.now_ms().await?;
        let inventory = Inventory::take(self, source, now_ms).await?;
        if let Some(targets) = targets.filter(|_| inventory.has_data()) {
            self.check_fit(source, targets, &inventory, now_ms).await;
        }
        let has_list_queues = !inventory.queues.found.is_empty();
        let contents =
            Drained { unheard: HEARD, ..self.contents(source, inventory, &Settings::default(), now_ms).await? };
        Ok(DrainPreview { contents, unrecognized_keys: self.unrecognized_keys(), has_list_queues })
    }
}
