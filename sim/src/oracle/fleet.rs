//! Fleet membership and admission: invariants 9 to 15.
//!
//! Each process's fleet events are compared with a reference [`Model`] of the datagrams that it received. The model's
//! documentation lists the decisions that it takes from the engine without checking them.

mod few;
mod model;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use flota_core::config::Endpoint;
use flota_core::id::BrokerId;
use flota_core::output::{BrokerChange, NotAdmitted};

use super::address::Address;
use super::track::{News, RESUMED_US, TURN_US, mono_us, seconds};
use super::{Oracle, Scene, Verdict};
use crate::plan::{Fidelity, Plan};
use crate::seen::{Host, Line, Seen, What, Word};
use crate::world::{broker_address, broker_at};
use model::{Expiry, Late, Model, Overdue, Owed, Rules, Taken};

pub(super) struct Fleet {
    rules: Rules,
    configured: Vec<Address>,
    services: Vec<Listener>,
}

/// A process that receives announcements.
#[derive(Default)]
struct Listener {
    /// `None` while the process is not running.
    model: Option<Model>,
    /// Subscriptions that have not ended.
    subs: u64,
    /// The members that are ready, or were until the process itself disconnected to forget them.
    reachable: BTreeSet<BrokerId>,
    /// Connections that are not closed.
    lines: u64,
    /// The reason that the last datagram was rejected, if it was.
    refused: Option<NotAdmitted>,
    /// The datagrams rejected in this turn, with their reasons.
    refused_now: Vec<(NotAdmitted, String)>,
    /// The time of the last rejected datagram, on the service's clock.
    refused_us: Option<u64>,
    paused: bool,
    resumed_at: u64,
}

impl Fleet {
    pub(super) fn new(plan: &Plan) -> Self {
        let fixed = plan.brokers.iter().zip(0u32..).filter(|(broker, _)| broker.interval_ms == 0);
        Self {
            rules: Rules::new(&plan.knobs, plan.brokers.len()),
            configured: fixed.map(|(_, index)| Address::from(&Endpoint::Ip(broker_address(index, false)))).collect(),
            services: plan.services.iter().map(|_| Listener::default()).collect(),
        }
    }
}

impl Oracle for Fleet {
    /// The reference model must not receive the datagram.
    fn see_refused(&mut self, _: &Seen, _: &Scene<'_>, _: &mut Verdict) {}

    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Host::Service(service) = seen.host else { return };
        let Some(listener) = self.services.get_mut(service as usize) else { return };
        match scene.lines.news() {
            // In full fidelity a message is written slightly after it is routed, and a `down` may arrive in between.
            News::Wrote(_, Word::Add(_)) if scene.plan.fidelity == Fidelity::Full => {}
            News::Wrote(line, word) => listener.wrote(*line, *word, &self.rules, seen, scene, verdict),
            News::Gone(_) => listener.lines = listener.lines.saturating_sub(1),
            News::Answered(..) | News::Nothing => {}
        }
        match &seen.what {
            What::Born(_) => {
                *listener =
                    Listener { model: Some(Model::new(self.configured.iter().copied())), ..Listener::default() };
            }
            What::Died(_) | What::Stopped => listener.model = None,
            What::Paused => listener.paused = true,
            What::Resumed => (listener.paused, listener.resumed_at) = (false, seen.at),
            What::Subscribed(_) => listener.subs += 1,
            What::Unsubscribed(_) => listener.subs = listener.subs.saturating_sub(1),
            What::Heard { from, datagram } => {
                let now_us = mono_us(scene.plan, service, seen.at);
                listener.hear(now_us, from.ip(), datagram, &self.rules, scene, verdict);
            }
            What::Looked { before, after } if before != after => {
                if let Some(why) = listener.refused.filter(|_| listener.model.is_some()) {
                    verdict.fail(13, seen.at, seen.host, || {
                        format!("a rejected datagram ({why}) changed the fleet; it may change only counters")
                    });
                }
            }
            What::Fleet { id, address, change } => {
                listener.told(service, *id, address, change, &self.rules, seen, scene, verdict);
            }
            What::Dialled { to, .. } => {
                let dials = scene.lines.to(service, to.into()).filter(|wire| !wire.connected).count();
                if dials > 1 {
                    verdict.mark("two dials of one address raced");
                }
                listener.dialled(to, &self.rules, seen, scene, verdict);
            }
            What::Turn { time_passed, .. } => listener.turn(service, *time_passed, seen, scene, verdict),
            _ => {}
        }
    }
}

impl Listener {
    fn hear(
        &mut self,
        now_us: u64,
        from: std::net::IpAddr,
        datagram: &[u8],
        rules: &Rules,
        scene: &Scene<'_>,
        verdict: &mut Verdict,
    ) {
        let Some(model) = &mut self.model else { return };
        let admitted = rules.admit(datagram);
        let place = admitted.as_ref().ok().map(|(_, address)| *address);
        let heard = admitted.and_then(|(said, address)| model.hear(now_us, from, &said, address, rules));
        self.refused = heard.as_ref().err().copied();
        match heard {
            Err(why) => {
                if why == NotAdmitted::FleetFull {
                    verdict.mark("a full fleet refused a newcomer");
                }
                self.refused_us = Some(now_us);
                self.refused_now.push((why, String::from_utf8_lossy(datagram).into_owned()));
            }
            Ok(taken) => {
                let speaker = broker_at(&Endpoint::Ip((from, 6379).into()), scene.plan.brokers.len());
                let is_own = place.and_then(Address::v4).is_some_and(|at| *at.ip() == from);
                if speaker.is_some() && !is_own {
                    verdict.mark("a damaged datagram was admitted");
                }
                match taken {
                    Taken::Alias => verdict.mark("another GUID spoke for a known address"),
                    Taken::Alternative => verdict.mark("a known GUID spoke for another address"),
                    Taken::Rejoined(Some(gone_us)) if gone_us < 1_000_000 => {
                        verdict.mark("a broker said goodbye and was back within a second");
                    }
                    Taken::Known | Taken::Joined | Taken::Rejoined(_) | Taken::Withdrawn => {}
                }
            }
        }
    }

    /// Checks a fleet event (9, 12, 13 and 15).
    #[allow(clippy::too_many_arguments, reason = "an event, and everything it is judged by")]
    fn told(
        &mut self,
        service: u32,
        id: BrokerId,
        address: &Endpoint,
        change: &BrokerChange,
        rules: &Rules,
        seen: &Seen,
        scene: &Scene<'_>,
        verdict: &mut Verdict,
    ) {
        let is_read = self.track_reachability(id, change) && self.subs > 0;
        let Some(model) = &mut self.model else { return };
        let now_us = mono_us(scene.plan, service, seen.at);
        let wrong = match change {
            BrokerChange::Announced => {
                model.admit_newcomer(now_us, address.into(), rules);
                model.announced(id, address.into())
            }
            BrokerChange::Withdrawn => model.withdrawn(id),
            BrokerChange::Forgotten if is_read && !model.is_dispensable(id, rules) => {
                model.forgotten(id, rules).and(Err("it is reachable, and the service has a subscription"))
            }
            BrokerChange::Forgotten => model.forgotten(id, rules),
            BrokerChange::Expired { .. } => match model.expired(id, now_us) {
                Expiry::Right => {
                    let sends = |word: &Word| matches!(word, Word::Add(Some(_)));
                    if scene.lines.to(service, address.into()).any(|wire| wire.unanswered.iter().any(sends)) {
                        verdict.mark("a broker expired with sends in flight");
                    }
                    Ok(())
                }
                Expiry::Wrong(why) => Err(why),
                Expiry::Early(us, true) => {
                    verdict.fail(9, seen.at, seen.host, || {
                        format!(
                            "{address} expired {} too early by the service's clock; a broker expires 5.001 s after \
                             the interval of its last announcement",
                            seconds(us)
                        )
                    });
                    Ok(())
                }
                Expiry::Early(_, false) => Err("the broker has another live address and should have moved there"),
            },
            BrokerChange::Ready | BrokerChange::Unready(_) | BrokerChange::Restarted => Ok(()),
        };
        // Which of its two addresses identifies a server depends on the order of the engine's outputs within a turn,
        // and a driver exposes only part of that order.
        if let Err(why) = wrong
            && scene.plan.fidelity == Fidelity::Fast
        {
            let text = address.to_string();
            let refused = self.refused_now.iter().find(|(_, datagram)| datagram.contains(&text));
            let invariant = if refused.is_some() { 13 } else { 12 };
            verdict.fail(invariant, seen.at, seen.host, || match refused {
                Some((reason, _)) => {
                    format!(
                        "{address} was reported as {change:?} after a rejected datagram for it ({reason}), but {why}"
                    )
                }
                None => format!("{address} was reported as {change:?}, but {why}"),
            });
        }
        let members = scene.ledger.services.get(service as usize).map_or(0, |state| state.fleet.len());
        let most = (scene.plan.knobs.fleet_max as usize).max(scene.plan.brokers.len());
        if members > most {
            verdict.fail(15, seen.at, seen.host, || format!("the fleet has {members} members; its limit is {most}"));
        }
    }

    /// Applies a fleet event to `reachable`. Returns whether it forgets a reachable member.
    fn track_reachability(&mut self, id: BrokerId, change: &BrokerChange) -> bool {
        match change {
            BrokerChange::Ready => _ = self.reachable.insert(id),
            BrokerChange::Unready(why) if why.detail != "the broker left the fleet" => _ = self.reachable.remove(&id),
            BrokerChange::Forgotten => return self.reachable.remove(&id),
            _ => {}
        }
        false
    }

    /// Checks a connection attempt (13 and 14).
    fn dialled(&mut self, to: &Endpoint, rules: &Rules, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.lines += 1;
        let Some(model) = &mut self.model else { return };
        if !rules.allows(to.into()) {
            verdict.fail(14, seen.at, seen.host, || {
                format!("the service connected to {to}, outside the allowed networks")
            });
        }
        if !model.dialled(to.into()) && scene.plan.fidelity == Fidelity::Fast {
            let text = to.to_string();
            let refused = self.refused_now.iter().any(|(_, datagram)| datagram.contains(&text));
            verdict.fail(if refused { 13 } else { 12 }, seen.at, seen.host, || {
                format!("the service connected to {to}, which no accepted announcement named")
            });
        }
    }

    /// Checks a written command (11 and 14).
    fn wrote(&mut self, line: Line, word: Word, rules: &Rules, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(wire) = scene.lines.get(line) else { return };
        if word == Word::Auth && !rules.allows(wire.to) {
            verdict.fail(14, seen.at, seen.host, || {
                format!("credentials were sent to {}, outside the allowed networks", wire.to)
            });
        }
        let Word::Add(Some(item)) = word else { return };
        if self.model.as_ref().is_some_and(|model| model.has_withdrawn(wire.to)) {
            verdict.fail(11, seen.at, seen.host, || {
                format!("{item} was sent to {}, which has withdrawn and has not been announced since", wire.to)
            });
        }
    }

    /// Checks the state at the end of a turn (10, 12 and 15).
    fn turn(&mut self, service: u32, time_passed: bool, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(model) = &mut self.model else { return };
        let now_us = mono_us(scene.plan, service, seen.at);
        if let Some((what, address)) = model.unpaid() {
            verdict.fail(12, seen.at, seen.host, || match what {
                Owed::Announced => {
                    format!("{address} was announced or configured, but the turn ended without an Announced event")
                }
                Owed::Withdrawn => format!("{address} announced `down`, but the turn ended without a Withdrawn event"),
            });
        }
        if let Some(address) = model.unexplained() {
            verdict.fail(12, seen.at, seen.host, || {
                format!("{address} rejoined the fleet without an accepted announcement")
            });
        }
        let just_resumed = self.paused || (self.resumed_at > 0 && seen.at <= self.resumed_at + RESUMED_US);
        let late = if time_passed {
            model.lapse(now_us)
        } else if just_resumed {
            None
        } else {
            model.overdue(now_us, TURN_US).map(Late::Alive)
        };
        match late {
            Some(Late::Alive(overdue)) => self.expired_late(&overdue, now_us, seen, verdict),
            Some(Late::Unmoved(address)) => verdict.fail(12, seen.at, seen.host, || {
                format!("{address} has expired, but the service did not move to the broker's other live address")
            }),
            None => {}
        }
        self.refused_now.clear();
        let members = scene.ledger.services.get(service as usize).map_or(0, |state| state.fleet.len()) as u64;
        let shared = 1 + u64::from(scene.plan.listens(service)) + u64::from(scene.ledger.has_replicas());
        let most = members * (shared + self.subs + scene.plan.takers(service) as u64);
        if self.lines > most {
            let (lines, subs) = (self.lines, self.subs);
            verdict.fail(15, seen.at, seen.host, || {
                format!(
                    "{lines} connections are open to {members} brokers for {subs} subscriptions; the limit per broker \
                     is one, plus one for each subscription"
                )
            });
        }
    }

    fn expired_late(&self, overdue: &Overdue, now_us: u64, seen: &Seen, verdict: &mut Verdict) {
        let text = || {
            format!(
                "{} should have expired {} ago by the service's clock, but is still a member",
                overdue.address,
                seconds(overdue.late_us)
            )
        };
        verdict.fail(10, seen.at, seen.host, text);
        // A datagram that should have been ignored may have kept the member alive.
        if let Some(refused) = self.refused_us.filter(|refused| *refused >= overdue.last_up_us) {
            verdict.fail(13, seen.at, seen.host, || {
                format!(
                    "{}; a rejected datagram arrived {} ago and may have kept it alive",
                    text(),
                    seconds(now_us - refused)
                )
            });
        }
    }
}
