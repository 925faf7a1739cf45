//! Request-reply: each call ends once and with its own reply (32). Without faults, every call gets a reply (33) and
//! each request is served once (65).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use flota_core::output::{BrokerChange, Unready, UnreadyReason};

use super::routing::broker_of;
use super::{Oracle, Scene, Verdict};
use crate::plan::{CALM_MS, Trouble};
use crate::seen::{CallEnd, Host, Phase, Seen, What};

#[derive(Default)]
pub(crate) struct Calling {
    /// Calls in progress, by calling service and number.
    open: BTreeMap<(u32, u64), Call>,
    /// For each call that a server received, the last process that received it, and when.
    served: BTreeMap<(u32, u64), ((u32, u32), u64)>,
    /// Each service's newest process.
    lives: BTreeMap<u32, u32>,
    /// The end of each stopping process's grace period.
    graces: BTreeMap<(u32, u32), u64>,
    /// When each process last left a broker for the address in a damaged announcement. Its heartbeats there stop.
    misled: BTreeMap<(u32, u32), u64>,
    /// Whether a fault has occurred that could make a server lose a request or appear dead.
    troubled: bool,
    healed_at: Option<u64>,
}

struct Call {
    at: u64,
    to: u8,
    /// Whether the call has the usual timeout rather than a short one.
    patient: bool,
}

impl Oracle for Calling {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::World, What::Phase(Phase::Liveness)) => self.healed_at = Some(seen.at),
            (Host::World, What::Phase(Phase::Quiesce)) => self.healed_at = None,
            (Host::World, What::FaultBegins(index)) => {
                let fault = scene.plan.faults.get(*index as usize);
                self.troubled |= fault.is_none_or(|fault| !matches!(fault.what, Trouble::ServiceStop { .. }));
            }
            // A restored or cloned disk may hold requests that were already taken.
            (Host::Broker(_), What::Forgot(_)) => self.troubled = true,
            (Host::Service(service), What::Born(life)) => drop(self.lives.insert(service, *life)),
            (Host::Service(service), What::Stopping { grace_us }) => {
                // Allow for a service clock that runs fast.
                self.graces.insert(self.process(service), seen.at + grace_us / 10 * 9);
            }
            (
                Host::Service(service),
                What::Fleet {
                    address,
                    change: BrokerChange::Unready(Unready { reason: UnreadyReason::Closed, .. }),
                    ..
                },
            ) if broker_of(address.into(), scene.plan).is_none() => {
                self.misled.insert(self.process(service), seen.at);
            }
            // The calls of a killed process never get a result.
            (Host::Service(service), What::Died(_)) => {
                self.open.retain(|(of, _), _| *of != service);
                self.graces.insert(self.process(service), seen.at);
            }
            (Host::Service(service), What::Called { number, patient, to }) => {
                let call = Call { at: seen.at, to: *to, patient: *patient };
                self.open.insert((service, *number), call);
            }
            (Host::Service(service), What::Requested(call)) => match call {
                Some(call) => self.requested(service, *call, seen, verdict),
                None => verdict
                    .fail(32, seen.at, seen.host, || "a server received a request that was never sent".to_string()),
            },
            (Host::Service(service), What::CallEnded { number, end }) => {
                let Some(call) = self.open.remove(&(service, *number)) else {
                    return verdict.fail(32, seen.at, seen.host, || {
                        format!("call {number} ended as {end:?}, but it had already ended or never started")
                    });
                };
                self.judge((service, *number), &call, *end, seen, verdict);
            }
            _ => {}
        }
    }

    fn late(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        if let Some(((service, number), call)) = self.open.iter().find(|(_, call)| call.at + CALM_MS * 1_000 < scene.at)
        {
            let ms = (scene.at - call.at) / 1_000;
            let text = || format!("call {number} has neither a reply nor an error after {ms} ms");
            verdict.fail(32, scene.at, Host::Service(*service), text);
        }
    }
}

impl Calling {
    fn process(&self, service: u32) -> (u32, u32) {
        (service, self.lives.get(&service).copied().unwrap_or_default())
    }

    fn requested(&mut self, service: u32, call: (u32, u64), seen: &Seen, verdict: &mut Verdict) {
        let Some((first, since)) = self.served.insert(call, (self.process(service), seen.at)) else { return };
        verdict.mark("a request was served again");
        let was_misled = self.misled.get(&first).is_some_and(|at| *at >= since);
        if !self.troubled
            && self.graces.get(&first).is_none_or(|until| seen.at < *until)
            && !verdict.exempts(was_misled, "exempt from 65: a damaged announcement moved the broker")
        {
            verdict.fail(65, seen.at, seen.host, || {
                format!(
                    "call {} from service {} was delivered again while service {} may still be handling it",
                    call.1, call.0, first.0
                )
            });
        }
    }

    fn judge(&self, who: (u32, u64), call: &Call, end: CallEnd, seen: &Seen, verdict: &mut Verdict) {
        let number = who.1;
        match end {
            CallEnd::Answered(of) if of != Some(who) => verdict
                .fail(32, seen.at, seen.host, || format!("call {number} received the reply to (service, call) {of:?}")),
            CallEnd::Answered(_) | CallEnd::Failed if !self.served.contains_key(&who) => {
                verdict.fail(32, seen.at, seen.host, || {
                    format!("call {number} received a reply, but no server received the request")
                });
            }
            CallEnd::Answered(_) | CallEnd::Failed => verdict.mark("a call was answered"),
            CallEnd::Ambiguous => verdict.mark("a call ended with its broker"),
            CallEnd::Timeout if self.served.contains_key(&who) => verdict.mark("an answer came too late"),
            _ => {}
        }
        let calm = self.healed_at.is_some_and(|healed| call.at > healed + CALM_MS * 1_000);
        if calm && call.patient && !matches!(end, CallEnd::Answered(_) | CallEnd::Failed) {
            verdict.fail(33, seen.at, seen.host, || {
                let (seen_by, to) =
                    (if self.served.contains_key(&who) { "was served" } else { "was not served" }, call.to);
                let ms = (seen.at - call.at) / 1_000;
                format!(
                    "call {number} to service {to} {seen_by} and ended as {end:?} after {ms} ms, although no fault \
                     was active"
                )
            });
        }
    }
}
