//! Namespaces: a prefix on every key and connection name, so that applications can share a server.
//!
//! The state machines and the admin API use the names of [`crate::key`] and never see the prefix. The connection layer
//! adds it to each outgoing command (`commands`, `raw`) and removes it from each reply that names keys (`replies`).
//! Scripts that use a key with a constant name take the prefix from their keys (`scripts/lib/namespace.lua`). The key of
//! an adopted stream gets no prefix (`adopted`).

mod adopted;
mod commands;
mod raw;
mod replies;
#[cfg(test)]
mod tests;

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

pub(crate) use self::adopted::redirect;
pub(crate) use self::replies::Names;
use crate::config::ConfigError;
use crate::options::Options;

/// The longest name, in bytes.
const MAX_LENGTH: usize = 100;
/// The first parts of the keys inside a namespace. A name with such a part would overlap the keys of an enclosing
/// namespace, and scripts could not tell where the prefix ends.
const RESERVED: [&str; 5] = ["stream", "streaming", "req", "chan", crate::list::PREFIX];

impl Options {
    /// Starts every key and connection name with `name` and a colon. By default there is no namespace.
    ///
    /// Use it to share a server between applications or environments, or with an ACL user limited to `~NAME:*`. Clients
    /// exchange messages only within their namespace, and admin calls, including a drain, affect only that namespace.
    /// Existing keys are not renamed.
    ///
    /// The name has up to 100 printable ASCII characters, without spaces and without the glob characters `* ? [ ] \`.
    /// Colons may separate parts, as in `shop:prod`, and a final colon is optional. No part may be `stream`, `streaming`,
    /// `req`, `chan` or `imq`. Creating the engine or client fails with a [`ConfigError`] if the name is invalid.
    ///
    /// The prefix also applies to the keys of a [`Call`](crate::op::Call), so pass those without it.
    ///
    /// ```
    /// use flota_core::{config::Config, options::Options};
    ///
    /// // Partition 0 of the topic `orders` is the stream `shop:prod:stream:topic:orders:p:0`.
    /// let options = Options::from(Config::brokers(["10.0.0.5:6379"])?).namespace("shop:prod");
    /// # Ok::<(), flota_core::config::ConfigError>(())
    /// ```
    pub fn namespace(mut self, name: impl Into<String>) -> Self {
        self.settings_mut().namespace = Some(name.into());
        self
    }
}

/// A valid namespace.
#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    prefix: Arc<str>,
    /// Reused to build prefixed names, so that each takes a single allocation.
    buffer: String,
}

impl Namespace {
    pub(crate) fn new(name: &str) -> Result<Self, ConfigError> {
        let bare = name.strip_suffix(':').unwrap_or(name);
        let must = if bare.is_empty() {
            "must not be empty; leave it unset to use no namespace"
        } else if !bare.bytes().all(|byte| byte.is_ascii_graphic()) {
            "must be printable ASCII without spaces"
        } else if bare.contains(['*', '?', '[', ']', '\\']) {
            "must not contain the glob characters * ? [ ] \\; for the ACL pattern ~shop:* use shop"
        } else if bare.len() > MAX_LENGTH {
            "must have at most 100 characters"
        } else if bare.split(':').any(str::is_empty) {
            "must not start with a colon or have two colons in a row"
        } else if bare.split(':').any(|part| RESERVED.contains(&part)) {
            "must not be or have a part stream, streaming, req, chan or imq, because Flota's own keys start with those"
        } else {
            return Ok(Self { prefix: format!("{bare}:").into(), buffer: String::new() });
        };
        Err(ConfigError::new("namespace", name, must))
    }

    /// The length of the [prefix](Self::prefix).
    pub(crate) fn len(&self) -> usize {
        self.prefix.len()
    }

    /// The name and a colon.
    pub(crate) fn prefix(&self) -> Arc<str> {
        self.prefix.clone()
    }

    fn prefixed(&mut self, name: &str) -> &str {
        self.buffer.clear();
        self.buffer.push_str(&self.prefix);
        self.buffer.push_str(name);
        &self.buffer
    }
}
