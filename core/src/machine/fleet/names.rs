//! Configured host names that stand for several brokers. Their addresses count as configured while DNS lists them.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::net::SocketAddr;

use super::Fleet;
use super::member::Source;
use crate::config::{Endpoint, Placement};
use crate::diagnostic::Diagnostic;
use crate::effect::Cx;
use crate::output::BrokerChange;

/// The addresses of each expanded name.
#[derive(Default)]
pub(super) struct Names(BTreeMap<Endpoint, Addresses>);

#[derive(Default)]
struct Addresses {
    listed: Vec<Endpoint>,
    /// Addresses that DNS no longer lists but that are still read.
    departed: Vec<Endpoint>,
    limit_reported: bool,
}

impl Fleet {
    pub(crate) fn on_resolved(&mut self, name: &Endpoint, addresses: &[SocketAddr], cx: &mut Cx<'_>) {
        let mut listed: Vec<Endpoint> = addresses.iter().copied().map(Endpoint::Ip).collect();
        listed.sort();
        listed.dedup();
        let before = self.names.0.remove(name);
        if cx.config.placement == Placement::Strict && before.as_ref().is_some_and(|before| before.listed != listed) {
            let message =
                "the name's addresses have changed, so keys move between brokers and may be handled out of order";
            let remedy = "with strict placement, configure one stable name or address per server";
            cx.report(
                Diagnostic::warning("strict_fleet_changed", message).with_broker(name.clone()).with_remedy(remedy),
            );
        }
        let Addresses { listed: before, mut departed, limit_reported } = before.unwrap_or_default();
        let left_out = listed.iter().filter(|address| !self.pin(address, Source::Configuration, cx)).count();
        if left_out > 0 && !limit_reported {
            let message = format!(
                "{left_out} of the name's addresses are not used: the fleet is limited to {} brokers",
                cx.config.limits.brokers
            );
            cx.report(
                Diagnostic::warning("too_many_addresses", message)
                    .with_broker(name.clone())
                    .with_remedy("raise Limits::brokers"),
            );
        }
        self.unpin(name, Source::Configuration, BrokerChange::Withdrawn, cx);
        for address in before.into_iter().filter(|address| !listed.contains(address)) {
            let is_listed_elsewhere = self.names.0.values().any(|other| other.listed.contains(&address));
            if !is_listed_elsewhere && !cx.config.brokers.contains(&address) {
                self.unpin(&address, Source::Configuration, BrokerChange::Withdrawn, cx);
                departed.push(address);
            }
        }
        departed.retain(|address| {
            !listed.contains(address) && self.index.by_address(address.into(), &self.members).is_some()
        });
        self.names.0.insert(name.clone(), Addresses { listed, departed, limit_reported: left_out > 0 });
    }

    pub(crate) fn configured_name(&self, address: &Endpoint) -> Option<&Endpoint> {
        let has_it = |of: &Addresses| of.listed.contains(address) || of.departed.contains(address);
        self.names.0.iter().find_map(|(name, addresses)| has_it(addresses).then_some(name))
    }
}
