//! The gauges of broker state.

use alloc::collections::BTreeMap;
use core::mem;

use metrics::Label;

use super::labels::broker_label;
use super::series::{BROKER_READY, BROKERS, GaugeShare};
use crate::config::Endpoint;
use crate::engine::Engine;

pub(super) struct Brokers {
    /// The current members. Dropping the share of a former member returns its gauge to 0.
    members: BTreeMap<Endpoint, GaugeShare>,
    ready: GaugeShare,
    unavailable: GaugeShare,
    leaving: GaugeShare,
    is_current: bool,
}

impl Brokers {
    pub(super) fn new() -> Self {
        let state = |state| BROKERS.gauge(&[Label::from_static_parts("state", state)]);
        Self {
            members: BTreeMap::new(),
            ready: state("ready"),
            unavailable: state("unavailable"),
            leaving: state("leaving"),
            is_current: false,
        }
    }

    pub(super) fn invalidate(&mut self) {
        self.is_current = false;
    }

    pub(super) fn flush(&mut self, engine: &Engine) {
        if mem::replace(&mut self.is_current, true) {
            return;
        }
        let mut before = mem::take(&mut self.members);
        let (mut ready, mut unavailable, mut leaving) = (0, 0, 0);
        // A replica and its ready primary are one broker, as in `Client::fleet`.
        for broker in engine.fleet().filter(|broker| !engine.is_spare(broker)) {
            let is_ready = engine.accepts_sends(&broker);
            match (is_ready || engine.announces_replica(&broker), broker.leaving) {
                (true, _) => ready += 1,
                (false, false) => unavailable += 1,
                (false, true) => leaving += 1,
            }
            let register = || BROKER_READY.gauge(&[broker_label(broker.address)]);
            let mut share = before.remove(broker.address).unwrap_or_else(register);
            share.set(is_ready.into());
            self.members.insert(broker.address.clone(), share);
        }
        self.ready.set(ready);
        self.unavailable.set(unavailable);
        self.leaving.set(leaving);
    }
}
