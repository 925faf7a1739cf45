//! The dry run of a drain.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Admin, Drain, Drained, HEARD, Targets};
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
        Targets::find(&drain, &source).await?;
        let contents = drain.contents(&source, source.now_ms().await?, HEARD).await?;
        Ok(DrainPreview { contents, unrecognized_keys: drain.unrecognized_keys() })
    }
}
