//! Recognizing list queues on a draining broker.
//!
//! Queues are not registered anywhere, and other applications may keep lists on the same server. A key belongs to a queue if
//! it is named like one, and either has a known prefix or holds message envelopes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::inventory::Probe;
use super::{Broker, Left, LeftKind, SOON_MS};
use crate::driver::admin::PAGE;
use crate::driver::admin::queues::Lies;
use crate::driver::admin::scope::is_denied;
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::list::{Holds, ListSpec, PREFIX, parse_list};
use crate::script::Lua;

/// The list queues of a broker.
#[derive(Default)]
pub(super) struct Queues {
    /// By the key of the queue's main list.
    pub(super) found: BTreeMap<String, Queue>,
    /// Lists and delayed sets that do not appear to belong to a queue.
    pub(super) unrecognized: Vec<String>,
}

#[derive(Default)]
pub(super) struct Queue {
    /// `None` for a queue of another client under a name that Flota does not accept. It is counted but not moved.
    pub(super) spec: Option<Arc<ListSpec>>,
    pub(super) counts: Lies,
    /// The lists that hold in-flight messages, each with the deadline of its lease.
    pub(super) leases: Vec<(Key, u64)>,
    pub(super) has_consumer: bool,
}

/// A key that is named like part of a queue.
struct Candidate<'a> {
    key: &'a str,
    queue: &'a str,
    /// `None` for the delayed set.
    holds: Option<Holds>,
}

impl<'a> Candidate<'a> {
    fn of_list(key: &'a str) -> Option<Self> {
        let public = key.strip_prefix(key::APART).unwrap_or(key);
        let (prefix, _) = public.split_once(':')?;
        let (name, holds) = parse_list(key, prefix)?;
        Some(Self { key, queue: public.get(..prefix.len() + 1 + name.len())?, holds: Some(holds) })
    }

    fn of_set(key: &'a str) -> Option<Self> {
        Some(Self { key, queue: key.strip_suffix(":delayed").filter(|queue| queue.contains(':'))?, holds: None })
    }

    fn has_known_prefix(&self, prefixes: &[String]) -> bool {
        self.key.starts_with(key::APART) || prefixes.iter().any(|prefix| name_under(prefix, self.queue).is_some())
    }
}

impl Queues {
    pub(super) async fn find(
        broker: &Broker,
        lists: &BTreeSet<String>,
        sets: &BTreeSet<String>,
        prefixes: &[String],
    ) -> Result<Self, Error> {
        let mut queues = Self::default();
        let is_eligible = |key: &&String| key::may_be_of_queue(key);
        let mut candidates: Vec<_> = sets.iter().filter(is_eligible).filter_map(|key| Candidate::of_set(key)).collect();
        for key in lists.iter().filter(is_eligible) {
            match Candidate::of_list(key) {
                Some(candidate) => candidates.push(candidate),
                None => queues.unrecognized.push(key.clone()),
            }
        }
        for page in candidates.chunks(PAGE) {
            match probe(broker, page).await {
                Ok(probes) => queues.add(page, &probes, prefixes),
                // SCAN also lists keys that the ACL user may not read, and one of them fails the whole page.
                Err(error) if is_denied(&error) => {
                    for candidate in page {
                        let single = core::slice::from_ref(candidate);
                        match probe(broker, single).await {
                            Err(error) if is_denied(&error) && !candidate.has_known_prefix(prefixes) => {
                                queues.unrecognized.push(candidate.key.into());
                            }
                            probes => queues.add(single, &probes?, prefixes),
                        }
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(queues)
    }

    fn add(&mut self, candidates: &[Candidate<'_>], probes: &[Probe], prefixes: &[String]) {
        for (candidate, probe) in candidates.iter().zip(probes).filter(|(_, probe)| probe.length > 0) {
            if !probe.matches && !candidate.has_known_prefix(prefixes) {
                self.unrecognized.push(candidate.key.into());
                continue;
            }
            let new = || Queue { spec: spec_of(candidate.queue), ..Queue::default() };
            let queue = self.found.entry(candidate.queue.into()).or_insert_with(new);
            let count = match candidate.holds {
                None => &mut queue.counts.scheduled,
                Some(Holds::Waiting) => &mut queue.counts.length,
                Some(Holds::Rejected) => &mut queue.counts.rejected,
                Some(Holds::InHand) => {
                    let deadline_ms = candidate.key.rsplit(':').next().and_then(|ms| ms.parse::<u64>().ok());
                    queue.leases.extend(deadline_ms.map(|ms| (candidate.key.into(), ms)));
                    &mut queue.counts.in_hand
                }
            };
            *count = count.saturating_add(probe.length);
        }
    }

    /// Detects consumers by their connection names or, where `CLIENT LIST` is denied, by their leases.
    pub(super) fn find_consumers(&mut self, connections: Option<&[(String, u32, u32)]>, now_ms: u64) {
        let Some(connections) = connections else {
            for queue in self.found.values_mut() {
                queue.has_consumer = queue.leases.iter().any(|(_, deadline_ms)| *deadline_ms > now_ms);
            }
            return;
        };
        for (name, ..) in connections {
            if let Some(queue) = name.rsplit_once(":reader:").and_then(|(key, _)| self.found.get_mut(key)) {
                queue.has_consumer = true;
            }
        }
    }

    /// The messages that remain in the queues.
    pub(super) async fn left(&self, broker: &Broker, now_ms: u64) -> Result<Vec<Left>, Error> {
        let mut left = Vec::new();
        for (key, Queue { counts, has_consumer, leases, .. }) in &self.found {
            // Either its consumer finishes a message in flight, or the lease expires and the message can be moved.
            let has_lease = leases.iter().any(|(_, deadline_ms)| *deadline_ms > now_ms);
            let delayed = Key::from(alloc::format!("{key}:delayed"));
            let is_soon = *has_consumer
                && counts.scheduled > 0
                && broker.last_due(&delayed).await? < now_ms.saturating_add(SOON_MS);
            for (kind, messages, consumed) in [
                (LeftKind::Queue, counts.length.saturating_add(counts.in_hand), *has_consumer || has_lease),
                (LeftKind::Scheduled, counts.scheduled, is_soon),
                (LeftKind::Dead, counts.rejected, false),
            ] {
                if messages > 0 {
                    let topic = name_under(PREFIX, key).unwrap_or(key).into();
                    left.push(Left { topic, group: None, kind, messages, consumed });
                }
            }
        }
        Ok(left)
    }
}

async fn probe(broker: &Broker, candidates: &[Candidate<'_>]) -> Result<Vec<Probe>, Error> {
    let keys: Vec<[Key; 1]> = candidates.iter().map(|candidate| [candidate.key.into()]).collect();
    broker.probe(Lua::ProbeQueues, &keys).await
}

fn name_under<'a>(prefix: &str, queue: &'a str) -> Option<&'a str> {
    queue.strip_prefix(prefix)?.strip_prefix(':')
}

/// Prefix and name may both contain colons. Every valid split gives the same keys.
fn spec_of(queue: &str) -> Option<Arc<ListSpec>> {
    queue.match_indices(':').find_map(|(at, _)| ListSpec::new(queue.get(..at)?, queue.get(at + 1..)?).ok())
}
