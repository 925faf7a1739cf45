//! The [`Options`] for signed announcements.

use super::Options;
use crate::announce::Keys;
use crate::config::ConfigError;

/// Where the keys for announcements come from.
#[derive(Clone)]
pub(crate) enum KeySource {
    Keys(Keys),
    #[cfg(feature = "std")]
    File(std::path::PathBuf),
}

impl Options {
    /// Signs the announcements that this process sends, and accepts only fresh announcements that one of the keys has
    /// signed. The default is to send unsigned announcements and to accept any.
    ///
    /// The clocks of announcers and listeners must agree to within [`SIGNATURE_WINDOW`](crate::announce::SIGNATURE_WINDOW).
    /// This replaces an earlier `announce_key_file`.
    ///
    /// A copy that arrives within 2 s of its original is dropped without a report. To detect replays, a listener remembers each
    /// address for at least 60 s. It refuses addresses beyond `limits.brokers` × (`limits.alternatives` + 1), or 1,024 if that
    /// is more.
    pub fn announce_keys(mut self, keys: Keys) -> Self {
        self.settings.announce_keys = Some(KeySource::Keys(keys));
        self
    }

    /// Like [`announce_keys`](Self::announce_keys), with the keys in a file as described for [`Keys::parse`].
    ///
    /// The driver rereads the file at most once a second, so a rotation needs no restart. If the file becomes invalid, the
    /// driver warns and keeps the previous keys. A client with only fixed brokers reads the file only to change the roster.
    #[cfg(feature = "std")]
    pub fn announce_key_file(mut self, path: impl Into<std::path::PathBuf>) -> Self {
        self.settings.announce_keys = Some(KeySource::File(path.into()));
        self
    }

    /// The source of the keys, if this process finds or announces brokers.
    pub(crate) fn key_source(&self) -> Option<&KeySource> {
        let is_used = self.finds_brokers() || self.config.announce.is_some();
        self.settings.announce_keys.as_ref().filter(|_| is_used)
    }
}

impl KeySource {
    /// The keys for an engine, which reads no files. Ignoring a file would silently turn signatures off.
    pub(crate) fn for_engine(&self) -> Result<Keys, ConfigError> {
        match self {
            Self::Keys(keys) => Ok(keys.clone()),
            #[cfg(feature = "std")]
            Self::File(_) => Err(ConfigError::new(
                "announce_key_file",
                "",
                "an Engine reads no files; pass the result of Keys::from_file to Options::announce_keys",
            )),
        }
    }
}

/// Hides the path, which may be a key that was given in its place.
impl core::fmt::Debug for KeySource {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Keys(keys) => keys.fmt(f),
            #[cfg(feature = "std")]
            Self::File(_) => f.write_str("File(..)"),
        }
    }
}
