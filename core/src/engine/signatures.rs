//! The keys for signed announcements, and the announcements that they made the engine refuse.

use super::Engine;
use crate::announce::Keys;
use crate::diagnostic::SignatureRefusals;

impl Engine {
    /// Sets or replaces the keys of [`Options::announce_keys`](crate::options::Options::announce_keys), for example during
    /// a rotation. Known brokers stay in the fleet, and expire if their announcements are no longer accepted.
    pub fn set_announce_keys(&mut self, keys: Keys) {
        if let Some(announcer) = &mut self.announcer {
            announcer.set_keys(keys.clone());
        }
        if let Some(bootstrap) = &mut self.bootstrap {
            bootstrap.set_keys(keys.clone());
        }
        self.brokers.fleet.set_keys(keys, &self.config.limits);
    }

    /// The announcements refused because of their signature, with one item per fault that has occurred. In
    /// [`stats`](Self::stats), they count only as `datagrams`.
    pub fn signature_refusals(&self) -> impl Iterator<Item = &SignatureRefusals> {
        self.brokers.fleet.signature_refusals()
    }
}
