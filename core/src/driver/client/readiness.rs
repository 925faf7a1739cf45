//! A bounded wait for a broker, whose error explains why there is none.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use super::{BrokerInfo, Client};
use crate::diagnostic::{Diagnostic, remedy};
use crate::driver::wakers::race;

impl Client {
    /// Waits up to `timeout` until at least one broker is ready. Call it at startup, to find wrong settings at once.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use flota_core::driver::{Client, NoBrokerReady};
    /// # async fn example(client: Client) -> Result<(), NoBrokerReady> {
    /// client.ready_within(Duration::from_secs(5)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`NoBrokerReady`] with each broker's cause, such as a wrong password or a closed port. The client keeps trying.
    pub async fn ready_within(&self, timeout: Duration) -> Result<(), NoBrokerReady> {
        if let Ok(Ok(())) = race(self.ready(), self.inbox().timer(timeout)).await {
            return Ok(());
        }
        let (health, fleet) = (self.health().await, self.fleet());
        // Without members, the health says where the client listens. It also reports a closed client.
        let is_cause = |reason: &&Diagnostic| fleet.is_empty() || reason.code() == "client_stopped";
        let mut causes: Vec<Diagnostic> = health.reasons().iter().filter(is_cause).cloned().collect();
        if causes.is_empty() {
            if fleet.iter().any(|broker| broker.ready) {
                return Ok(());
            }
            causes.extend(fleet.iter().map(cause));
        }
        Err(NoBrokerReady { timeout, causes })
    }
}

fn cause(broker: &BrokerInfo) -> Diagnostic {
    let (text, remedy) = match &broker.unready {
        Some(why) if why.detail.is_empty() => (why.reason.to_string(), remedy::for_connection(why)),
        Some(why) => (why.detail.clone(), remedy::for_connection(why)),
        None => ("still connecting".to_string(), "check the network path, or wait longer"),
    };
    Diagnostic::warning("broker_unavailable", text).with_broker(broker.address.clone()).with_remedy(remedy)
}

/// The error of [`Client::ready_within`]. `Display` and `Debug` both give one line per cause, so that it is readable when
/// `main` returns it.
#[derive(Clone, PartialEq, Eq)]
pub struct NoBrokerReady {
    timeout: Duration,
    causes: Vec<Diagnostic>,
}

impl NoBrokerReady {
    /// Why each broker is not ready, or why none is known.
    #[must_use]
    pub fn causes(&self) -> &[Diagnostic] {
        &self.causes
    }
}

impl fmt::Display for NoBrokerReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no broker was ready within {:?}", self.timeout)?;
        self.causes.iter().try_for_each(|cause| write!(f, "\n  {cause}"))
    }
}

impl fmt::Debug for NoBrokerReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl core::error::Error for NoBrokerReady {}
