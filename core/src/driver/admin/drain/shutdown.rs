//! The drain of a broker whose server is about to stop, and its return to service.
//!
//! Its mark is the usual one, so every release honours it, but it has a lifetime. The lifetime tells it apart from an
//! operator's mark, which a restart must not remove.

use core::time::Duration;

use super::{Admin, Drain};
use crate::config::Endpoint;
use crate::driver::admin::scope::{is_outage, refusal};
use crate::driver::admin::{parse, word};
use crate::driver::client::Error;
use crate::key;
use crate::script::Lua;

impl Admin {
    /// Starts or resumes draining a broker that will be stopped whether or not the drain succeeds. It differs from
    /// [`drain`](Self::drain) in four ways:
    ///
    /// - The broker is marked even if it is the last one, so that other stopping brokers move no messages to it. The moves
    ///   then fail with [`Error::LastBroker`].
    /// - After each copy, the drain checks that the target has not started to drain. For this to be safe, take the final
    ///   [`look`](Drain::look) at least two seconds after this call.
    /// - A move returns 0 during the first 2.5 s if a target has replicas or refuses `INFO`, because a new primary may be about to
    ///   appear. The moves of other drains wait instead.
    /// - The mark ends after `lifetime`, or with [`cancel_shutdown_drain`](Self::cancel_shutdown_drain). A mark that
    ///   [`drain`](Self::drain) sets, before or after this call, is permanent.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if the broker is unknown or not ready, and when it does not respond.
    pub async fn drain_for_shutdown(&self, broker: &Endpoint, lifetime: Duration) -> Result<Drain, Error> {
        self.begin_shutdown_drain(broker, lifetime, None).await
    }

    /// With a `hold_notice`, the drain first holds the ordered groups, and waits for up to that time until their consumers know.
    pub(super) async fn begin_shutdown_drain(
        &self,
        broker: &Endpoint,
        lifetime: Duration,
        hold_notice: Option<Duration>,
    ) -> Result<Drain, Error> {
        let drain = Drain { is_for_shutdown: true, ..Drain::new(self, broker) };
        if let Some(patience) = hold_notice {
            // The broker must be marked in any case, and the next review places the holds.
            drop(drain.hold_before_mark(&drain.source().await?, patience).await);
        }
        // The server refuses an expiry that overflows its clock.
        let lifetime_ms = lifetime.as_millis().clamp(1, 1 << 50);
        let mark = Lua::MarkShutdown.call(&[key::DRAINING.into()], [word(lifetime_ms)]);
        drain.source().await?.read(mark, parse::number).await?;
        Ok(drain)
    }

    /// Returns a broker to service after [`drain_for_shutdown`](Self::drain_for_shutdown), in all its
    /// [key spaces](Self::key_spaces). Returns `false` if it had no such drain.
    ///
    /// # Errors
    ///
    /// As for [`key_spaces`](Self::key_spaces).
    pub async fn cancel_shutdown_drain(&self, broker: &Endpoint) -> Result<bool, Error> {
        let (broker, mut was_draining) = (self.broker_at(broker).await?, false);
        for space in broker.key_spaces().await? {
            let args = [space.database_arg(), word(space.key(key::DRAINING))];
            let unmark = Lua::UnmarkShutdown.call(&[], args);
            match broker.read(unmark, parse::number).await {
                Ok(deleted) => was_draining |= deleted > 0,
                // A user who may not write to a key space cannot have marked it.
                Err(error) if refusal(&error).is_some() && !is_outage(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(was_draining)
    }
}
