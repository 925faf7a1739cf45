//! The part of a drain on stop that covers one database and namespace.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use core::mem::take;
use core::sync::atomic::AtomicU64;
use core::time::Duration;

use super::policy::Orders;
use super::{Count, FORGOTTEN};
use crate::config::Endpoint;
use crate::driver::admin::drain::order::Unordered;
use crate::driver::admin::drain::records::Copied;
use crate::driver::admin::drain::targets::Targets;
use crate::driver::admin::{Admin, Drain, Fit};
use crate::driver::client::Error;
use crate::mutant::Mutant;
use crate::output::UnreadyReason;

#[derive(Debug, Default)]
pub(super) struct Space {
    admin: Option<Admin>,
    /// `None` until the broker is marked, and after it has lost the mark.
    drain: Option<Arc<Drain>>,
    /// The work that one `drain` has left to the next.
    unordered: Unordered,
    count: Option<Count>,
    /// Whether every producer has noticed the mark, or must read it before its next send.
    is_quiet: bool,
    has_copied_settings: bool,
    records: Option<Copied>,
    /// Whether the settings and records were copied after the last message had left.
    is_saved: bool,
}

impl Space {
    pub(super) fn is_connected(&self) -> bool {
        self.admin.is_some()
    }

    pub(super) fn connect(&mut self, admin: Admin) {
        self.admin = Some(admin);
    }

    pub(super) fn disconnect(&mut self) {
        *self = Self { records: self.records.take(), unordered: self.take_unordered(), ..Self::default() };
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    pub(super) fn is_saved(&self) -> bool {
        self.is_saved
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.unordered.is_empty() && self.drain.as_ref().is_none_or(|drain| drain.unordered.lock().is_empty())
    }

    pub(super) fn count(&self) -> Option<&Count> {
        self.count.as_ref()
    }

    pub(super) fn pages(&self) -> u32 {
        self.drain.as_ref().map_or(0, |drain| drain.walks.pages())
    }

    pub(super) fn fit(&self) -> Option<Fit> {
        *self.drain.as_ref()?.fit.lock()
    }

    pub(super) fn failover_of(&self, address: &Endpoint) -> Option<String> {
        let fleet = self.admin.as_ref()?.client.fleet();
        let why = fleet.iter().find(|broker| broker.address == *address)?.unready.as_ref()?;
        (why.reason == UnreadyReason::Replica).then(|| why.detail.to_string())
    }

    pub(super) fn drain(&self) -> Option<Arc<Drain>> {
        self.drain.clone()
    }

    /// Begins a drain that counts its messages in `moved`, unless there is one.
    pub(super) async fn mark(
        &mut self,
        address: &Endpoint,
        (lifetime, hold_notice): (Duration, Duration),
        moved: &Arc<AtomicU64>,
    ) -> Result<(), Error> {
        if let (Some(admin), None) = (&self.admin, &self.drain) {
            let mut drain = admin.begin_shutdown_drain(address, lifetime, Some(hold_notice)).await?;
            drain.walks.reuse();
            drain.moved = Arc::clone(moved);
            drain.unordered.lock().extend(take(&mut self.unordered));
            self.drain = Some(Arc::new(drain));
        }
        Ok(())
    }

    pub(super) async fn disconnect_producers(&self) -> Result<(), Error> {
        match &self.drain {
            Some(drain) if !self.is_quiet => drain.disconnect_producers().await.map(drop),
            _ => Ok(()),
        }
    }

    /// Moves and counts once. Without any target, it fails but still counts.
    pub(super) async fn step(&mut self, orders: Orders) -> Result<(), Error> {
        let Some(drain) = &self.drain else { return Ok(()) };
        if orders.lists_keys {
            drain.forget_keys();
        }
        let result = drain.move_selected(orders.selection).await;
        self.is_saved &= !matches!(result, Ok(1..));
        let contents = match drain.count().await {
            Err(error @ Error::NotDraining(_)) => {
                *self = Self { admin: self.admin.take(), unordered: self.take_unordered(), ..Self::default() };
                return Err(error);
            }
            contents => contents?,
        };
        self.is_quiet = contents.unheard.is_zero() || drain.is_mutant(Mutant::DrainIgnoresProducers);
        let is_empty = self.is_quiet && contents.left.is_empty();
        // Messages come first, so the early copies wait until only consumers have work left.
        let only_waits = contents.left.iter().all(|left| left.consumed);
        let (coverage, unrecognized_keys) = (drain.admin.take_coverage(), drain.unrecognized_keys());
        self.count = Some(Count { contents, coverage, unrecognized_keys });
        self.is_saved &= is_empty;
        result?;
        let is_early = orders.copies_early && only_waits && self.is_quiet && self.records.is_none();
        if is_early || (is_empty && !self.is_saved) {
            if !is_empty {
                drain.forget_keys();
            }
            self.records = Some(drain.copy_settings(self.records.as_ref().or(Some(&Copied::default()))).await?);
            (self.has_copied_settings, self.is_saved) = (true, is_empty);
        } else if only_waits && !self.has_copied_settings {
            drain.copy_settings(None).await?;
            self.has_copied_settings = true;
        }
        Ok(())
    }

    /// Restores the order of keys after an interrupted move and releases the held groups, because no later drain may do so.
    /// [`is_ordered`](Self::is_ordered) gives the result.
    pub(super) async fn finish(&self) {
        let Some(drain) = &self.drain else { return };
        let work = async {
            let source = drain.source().await?;
            let mut targets = Targets::find_writable(drain, &source, true).await?.ok_or_else(|| source.unexpected())?;
            targets.hurry();
            drain.restore_order(&source, &targets, None).await
        };
        if !self.is_ordered() {
            drop(drain.admin.within(FORGOTTEN * 3 / 4, work).await);
        }
        drop(
            drain
                .admin
                .within(FORGOTTEN / 4, drain.release_holds("the drain has ended before its backlog was moved"))
                .await,
        );
    }

    fn take_unordered(&mut self) -> Unordered {
        self.drain.as_ref().map_or_else(|| take(&mut self.unordered), |drain| take(&mut *drain.unordered.lock()))
    }
}
