//! The brokers that an admin call runs on: waiting for them, querying them concurrently, and reporting those it missed.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::future::poll_fn;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::Poll;
use core::time::Duration;

use super::drain::{PROMOTION_NOTICE_MS, Replicas};
use super::roster::Roster;
use super::{Admin, Broker};
use crate::config::{Endpoint, Timing};
use crate::diagnostic::Diagnostic;
use crate::driver::ErrorKind;
use crate::driver::client::{BrokerInfo, Error};
use crate::driver::controls::DISCOVERY;
use crate::driver::wakers::race;
use crate::id::BrokerId;
use crate::op::OpError;
use crate::reply::ErrorClass;
use crate::send::NotSent;
use crate::sync::{Arc, Mutex};
use crate::time::Mono;

/// State common to all admin handles of a client.
pub(super) struct Shared {
    pub(super) has_awaited_roster: AtomicBool,
    /// The roster, and when the lookup of a job has read it.
    pub(super) roster: Mutex<Option<(Mono, Arc<Roster>)>>,
    /// The primaries that had lost their replicas, and whose failover a call has already awaited.
    pub(super) unreplicated: Mutex<Vec<Replicas>>,
    /// Brokers whose current outage has been reported, so that polling does not repeat the warning.
    reported: Mutex<BTreeSet<BrokerId>>,
    /// The markers of the adopted streams whose refusal has been reported.
    pub(super) forbidden_streams: Mutex<BTreeSet<String>>,
}

/// Whether a call modifies the brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Change,
}

/// The brokers of one call. A broker that becomes unavailable is left out of the remaining steps.
#[derive(Debug)]
pub(super) struct Scope {
    admin: Admin,
    access: Access,
    brokers: Vec<Broker>,
    missed: Option<Endpoint>,
}

impl Admin {
    pub(super) fn shared(&self) -> &Shared {
        self.client.extension(|| Shared {
            has_awaited_roster: AtomicBool::new(false),
            roster: Mutex::new(None),
            unreplicated: Mutex::new(Vec::new()),
            reported: Mutex::new(BTreeSet::new()),
            forbidden_streams: Mutex::new(BTreeSet::new()),
        })
    }

    /// Waits for the fleet and records the members that are not ready.
    pub(super) async fn scope(&self, access: Access) -> Result<Scope, Error> {
        self.wait_for_fleet().await?;
        let fleet = self.client.fleet();
        let mut scope = Scope { admin: self.clone(), access, brokers: self.ready_in(&fleet), missed: None };
        if scope.brokers.is_empty() {
            return Err(NO_BROKER);
        }
        self.shared().reported.lock().retain(|id| fleet.iter().any(|info| info.id == *id));
        for info in fleet.iter().filter(|info| !info.ready) {
            match &info.unready {
                Some(why) => scope.miss(info, &why.reason.to_string()),
                None if info.leaving => {}
                None => scope.miss(info, "still connecting"),
            }
        }
        Ok(scope)
    }

    /// Waits up to `timing.send_init` for the first broker, then briefly for the others of a client that has just started.
    pub(super) async fn wait_for_fleet(&self) -> Result<(), Error> {
        if !self.wait(self.timing().send_init, |fleet| fleet.iter().any(|info| info.ready)).await? {
            return Err(NO_BROKER);
        }
        self.wait_for_others().await
    }

    /// Waits briefly for the members of a client that has just started. Succeeds if there are none.
    pub(super) async fn wait_for_members(&self) -> Result<(), Error> {
        let limit = if self.client.options().bootstraps() { self.connect_limit() } else { DISCOVERY };
        self.wait(limit.min(self.timing().send_init), |fleet| !fleet.is_empty()).await?;
        self.wait_for_others().await
    }

    async fn wait_for_others(&self) -> Result<(), Error> {
        let is_announced = |info: &&BrokerInfo| !info.is_static && self.client.options().config().discovery.is_some();
        if let Some(joined) = self.client.fleet().iter().filter(is_announced).map(|info| info.joined).min() {
            let listened = self.client.inspect().await?.at.since(joined);
            self.wait(DISCOVERY.min(self.timing().send_init).saturating_sub(listened), |_| false).await?;
        }
        if !self.shared().has_awaited_roster.load(Ordering::Relaxed) {
            self.wait_for_roster(self.timing().send_init).await?;
        }
        let is_known = |info: &BrokerInfo| info.ready || info.leaving || info.unready.is_some();
        self.wait(self.connect_limit(), |fleet| fleet.iter().all(is_known)).await.map(drop)
    }

    /// How long a new client may take to try a broker. With bootstrap addresses, it can wait for the roster too.
    fn connect_limit(&self) -> Duration {
        let roster = if self.client.options().bootstraps() { DISCOVERY } else { Duration::ZERO };
        self.timing().connect.saturating_add(roster).min(self.timing().send_init)
    }

    fn timing(&self) -> &Timing {
        &self.client.options().config().timing
    }

    /// Waits until the fleet satisfies `wanted`. Returns false on timeout.
    pub(super) async fn wait(&self, timeout: Duration, wanted: impl Fn(&[BrokerInfo]) -> bool) -> Result<bool, Error> {
        let satisfied = wanted(&self.client.fleet());
        if satisfied || timeout.is_zero() {
            return Ok(satisfied);
        }
        Ok(self.within(timeout, self.client.until(wanted)).await.transpose()?.is_some())
    }

    /// `None` if `work` takes longer than `timeout`.
    pub(super) async fn within<T>(&self, timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
        race(work, self.client.inbox().timer(timeout)).await.ok()
    }

    /// Waits for the fleet and returns the ready broker with this address.
    pub(super) async fn broker_at(&self, address: &Endpoint) -> Result<Broker, Error> {
        self.wait_for_fleet().await?;
        if let Some(first) =
            self.client.fleet().iter().map(|info| info.joined).min().filter(|_| self.client.options().bootstraps())
        {
            // A lost or drained broker joins a new client only after it has answered.
            let left = (first + self.timing().connect).since(self.client.now().await?.mono);
            let is_tried = |info: &BrokerInfo| info.address == *address && (info.ready || info.unready.is_some());
            self.wait(left, |fleet| fleet.iter().any(is_tried)).await?;
        }
        let found = self.ready_in(&self.client.fleet()).into_iter().find(|broker| broker.info.address == *address);
        found.ok_or_else(|| Error::NoSuchBroker(address.clone()))
    }

    pub(super) fn ready_in(&self, fleet: &[BrokerInfo]) -> Vec<Broker> {
        fleet.iter().filter(|info| info.ready).map(|info| Broker { admin: self.clone(), info: info.clone() }).collect()
    }
}

const NO_BROKER: Error = Error::Op(OpError::NotSent(NotSent::NoBroker));

impl Scope {
    pub(super) fn brokers(&self) -> &[Broker] {
        &self.brokers
    }

    /// Runs `step` on all brokers concurrently and returns the results in the order of [`brokers`](Self::brokers).
    pub(super) async fn each<T, F>(&mut self, step: impl FnMut(Broker) -> F) -> Result<Vec<T>, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let steps: Vec<F> = self.brokers.iter().cloned().map(step).collect();
        let mut values = Vec::new();
        for result in join_all(steps).await {
            match result {
                Ok(value) => values.push(value),
                Err(error) => self.exclude(values.len(), error)?,
            }
        }
        self.brokers.iter().for_each(|broker| self.reached(&broker.info));
        Ok(values)
    }

    pub(super) fn is_partial(&self) -> bool {
        self.missed.is_some()
    }

    /// Records that a broker replied, so that its next outage is reported again.
    pub(super) fn reached(&self, broker: &BrokerInfo) {
        self.admin.shared().reported.lock().remove(&broker.id);
    }

    /// Removes the broker at `index` after it failed. Returns the error unless it is an outage and another broker remains.
    pub(super) fn exclude(&mut self, index: usize, error: Error) -> Result<(), Error> {
        if !is_outage(&error) || self.brokers.len() == 1 {
            return Err(error);
        }
        let broker = self.brokers.remove(index);
        self.miss(&broker.info, &cause(&error));
        Ok(())
    }

    /// Records that the call does not cover a broker.
    pub(super) fn miss(&mut self, broker: &BrokerInfo, cause: &str) {
        let (admin, address) = (&self.admin, &broker.address);
        self.missed.get_or_insert_with(|| address.clone());
        admin.coverage.lock().add_unavailable(address, cause);
        let diagnostic = match self.access {
            _ if admin.allows_partial => return,
            Access::Read if !admin.shared().reported.lock().insert(broker.id) => return,
            Access::Read => Diagnostic::warning("partial_result", format!("admin results omit {address}: {cause}")),
            Access::Change => {
                Diagnostic::warning("partial_change", format!("an admin change missed {address}: {cause}"))
            }
        };
        admin
            .client
            .report(diagnostic.with_broker(address.clone()).with_remedy("repeat the call when the broker is back"));
    }

    /// Records that the call does not cover the brokers that discovery has already forgotten.
    pub(super) async fn miss_vanished(&mut self) -> Result<(), Error> {
        for address in self.admin.vanished().await? {
            self.admin.coverage.lock().add_unavailable(&address, "it is no longer announced");
            self.missed.get_or_insert(address);
        }
        Ok(())
    }

    /// Waits for up to a second after a failover, which hides the last sends until their producers repeat them.
    pub(super) async fn await_resends(&self) -> Result<(), Error> {
        let client = &self.admin.client;
        let now = client.now().await?.mono;
        let left = client.view().stores.lock().incomplete_for(now);
        if left.is_zero() { Ok(()) } else { Ok(client.sleep(left).await?) }
    }

    /// Waits for the new primaries if `least` brokers, or all, may be failing over and would discard a change. Returns whether
    /// it has waited, in which case the caller needs a new scope.
    pub(super) async fn await_failovers(&mut self, least: usize) -> Result<bool, Error> {
        let mut lost =
            self.each(|broker| async move { Replicas::of(&broker, Some(Replicas::default())).await }).await?;
        lost.retain(|replicas| replicas.has_lost_all());
        let awaited = &self.admin.shared().unreplicated;
        if lost.len() < self.brokers.len().min(least) || *awaited.lock() == lost {
            return Ok(false);
        }
        self.admin.client.sleep(Duration::from_millis(PROMOTION_NOTICE_MS)).await?;
        *awaited.lock() = lost;
        Ok(true)
    }

    /// Fails if a broker was missed. For changes that services do not propagate to a returning broker.
    pub(super) fn require_all(&self) -> Result<(), Error> {
        match &self.missed {
            Some(broker) if !self.admin.allows_partial => Err(Error::NoSuchBroker(broker.clone())),
            _ => Ok(()),
        }
    }
}

/// Whether a command has failed because its broker is out of service, and not because the whole fleet is.
pub(super) fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Op(_) | Error::Rejected(_))
        && error.kind().is_outage()
        && error.kind() != ErrorKind::NoBroker
}

/// The class of the server's error reply, if the error is one.
pub(super) fn refusal(error: &Error) -> Option<ErrorClass> {
    if let Error::Op(OpError::Refused(refused)) = error { Some(refused.error.class()) } else { None }
}

/// Turns the refusal of an optional command into `None`.
pub(super) fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if refusal(&error).is_some() && !is_outage(&error) => Ok(None),
        other => other.map(Some),
    }
}

pub(super) fn cause(error: &Error) -> String {
    match error {
        Error::Op(OpError::Refused(refused)) => refused.error.text().into(),
        _ if is_outage(error) => "the connection was lost or timed out".into(),
        _ => error.to_string(),
    }
}

/// Runs futures concurrently and returns their outputs in order.
pub(super) async fn join_all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut slots: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    poll_fn(|cx| {
        let mut all = Poll::Ready(());
        for (future, output) in slots.iter_mut().filter(|(_, output)| output.is_none()) {
            match future.as_mut().poll(cx) {
                Poll::Ready(value) => *output = Some(value),
                Poll::Pending => all = Poll::Pending,
            }
        }
        all
    })
    .await;
    slots.into_iter().filter_map(|(_, output)| output).collect()
}

/// Whether the ACL forbids the command or one of its keys.
pub(super) fn is_denied(error: &Error) -> bool {
    refusal(error) == Some(ErrorClass::NoPerm)
}
