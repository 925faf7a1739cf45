//! Broadcast: subscribers receive every message published while they are subscribed (31), once and in each broker's
//! order (58), and are told about gaps (59). A broker keeps no more of a channel than its cap (35).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::ears::{Ears, Gone, Lying, channel_of};
use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::seen::{Broadcast, Host, Phase, Seen, What};

#[derive(Default)]
pub(crate) struct Broadcasting {
    /// The storage position of the last message received, by service, subscriber and broker.
    last: BTreeMap<(u32, u32, u32), u64>,
    /// The length of each channel's stream, by broker and channel.
    lengths: BTreeMap<(u32, String), u64>,
}

/// How far a stream may exceed its cap, because approximate trimming removes whole nodes.
const NODE: u64 = 100;

impl Oracle for Broadcasting {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let service = match (seen.host, &seen.what) {
            (Host::Service(service), _) => service,
            (Host::Broker(broker), What::Forgot(_)) => return self.lengths.retain(|(of, _), _| *of != broker),
            (Host::Broker(broker), What::Changed(change)) => return self.changes(broker, change, seen, scene, verdict),
            (_, What::Phase(Phase::Quiesce)) => {
                let ears = &scene.ledger.ears;
                verdict.exempts(
                    ears.has_unheard(Ears::is_passed_over),
                    "exempt from 31: an id was reissued after FLUSHALL",
                );
                verdict.exempts(ears.has_unheard(Ears::is_trim_erased), "exempt from 59: FLUSHALL erased a trim");
                return;
            }
            _ => return,
        };
        match &seen.what {
            What::Born(_) => self.last.retain(|(of, ..), _| *of != service),
            What::Unlistening(ear) => self.last.retain(|(of, which, _), _| (*of, *which) != (service, *ear)),
            What::Broadcast(heard) => self.hears(service, heard, seen, scene, verdict),
            What::Missed(missed) if missed.forgotten => {
                verdict.mark("a broker lost what a listener may not have heard")
            }
            What::Missed(_) => verdict.mark("a listener was trimmed past"),
            _ => {}
        }
    }

    fn late(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(owed) = scene.ledger.ears.owed() else { return };
        let (item, entry, broker) = (owed.lying.item, owed.lying.id, owed.broker);
        let (number, what) = match owed.lying.gone {
            None => (31, "but was still not delivered long after all faults healed"),
            Some(Gone::Trimmed | Gone::Forgotten) => {
                (59, "but was trimmed before it was read, and no gap was reported")
            }
        };
        verdict.fail(number, scene.at, Host::Service(owed.service), || {
            format!(
                "{item} (entry {entry} on broker {broker}) was published while subscriber {} was subscribed, {what}",
                owed.ear
            )
        });
    }
}

impl Broadcasting {
    fn changes(&mut self, broker: u32, change: &Change, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let (Change::Added { key, .. } | Change::Removed { key, .. } | Change::StreamGone { key }) = change else {
            return;
        };
        let Some(channel) = channel_of(key) else { return };
        let length = self.lengths.entry((broker, channel.to_string())).or_default();
        *length = match change {
            Change::Added { .. } => *length + 1,
            Change::Removed { .. } => length.saturating_sub(1),
            _ => 0,
        };
        // Publishers send the cap with every message, and no cap is effectively smaller than one node.
        let most = u64::from(scene.plan.knobs.keep).max(NODE) + NODE;
        if *length > most {
            let length = *length;
            verdict.fail(35, seen.at, seen.host, || {
                format!("the broker holds {length} messages of channel {channel}; the cap allows {most}")
            });
        }
    }

    fn hears(&mut self, service: u32, heard: &Broadcast, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(item) = heard.item.filter(|_| heard.intact) else {
            return verdict.fail(5, seen.at, seen.host, || {
                format!("a subscriber received entry {} with a body that was never published", heard.entry)
            });
        };
        let ears = &scene.ledger.ears;
        let Some(state) = ears.get(service, heard.ear) else { return };
        // The ledger has already counted this delivery.
        if state.heard.get(&item).is_some_and(|times| *times > 1) {
            verdict.fail(58, seen.at, seen.host, || format!("subscriber {} received {item} twice", heard.ear));
        }
        let Some(broker) = heard.broker else { return };
        // Messages from before the subscription may arrive from a broker on which the cursor became invalid.
        let is_new = |at| state.since.is_some_and(|since| at >= since);
        let mut lying = ears.lying(broker, &state.channel).iter().rev();
        let lying = lying.find(|one| one.id == heard.entry && one.item == item && is_new(one.at));
        // A subscriber cannot have read a message while it was gone.
        let lying =
            lying.filter(|one| !verdict.exempts(one.is_back, "exempt from 58: a crash restored a removed message"));
        let Some(one @ &Lying { place, .. }) = lying else { return };
        let last = self.last.entry((service, heard.ear, broker)).or_insert(place);
        if *last > place {
            // The subscriber finds such an entry when it reads the stream again, after the broker's next restart.
            if verdict
                .exempts(ears.is_passed_over(state, broker, one), "exempt from 58: an id was reissued after FLUSHALL")
            {
                return;
            }
            verdict.fail(58, seen.at, seen.host, || {
                format!("subscriber {} received {item} after a message that broker {broker} stored later", heard.ear)
            });
        }
        *last = place;
    }
}
