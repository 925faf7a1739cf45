//! Invariant 34: only messages and the metadata of the fleet, its topics and its groups stay on a broker without a TTL.

use flota_core::key;

use super::{Oracle, Scene, Verdict};
use crate::seen::{Host, Seen, What};

pub(super) struct Leftovers;

impl Oracle for Leftovers {
    fn see(&mut self, seen: &Seen, _: &Scene<'_>, verdict: &mut Verdict) {
        let (Host::Broker(_), What::Keeps(key)) = (seen.host, &seen.what) else { return };
        if !std::str::from_utf8(key).is_ok_and(is_lasting) {
            verdict.fail(34, seen.at, seen.host, || {
                format!("{} has no TTL, so it would outlive the processes that use it", String::from_utf8_lossy(key))
            });
        }
    }
}

/// Whether a key may be without a time to live.
fn is_lasting(key: &str) -> bool {
    // The last two prefixes hold list messages that are queued, in flight, delayed or rejected.
    let kinds = ["streaming:mq:topic:", "streaming:mq:retry:", "streaming:mq:delay:", "streaming:mq:list:", "imq:"];
    [key::STORE, key::DRAINING, "streaming:mq:roster"].contains(&key)
        || key::parse_partition(key).is_some()
        || key::parse_retry_stream(key).is_some()
        || key::parse_dead_letters(key).is_some()
        || key::parse_broadcast(key).is_some()
        || kinds.iter().any(|kind| key.starts_with(kind))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::testing::{Bench, NOTHING, plan};

    #[test]
    fn lease_keys_must_expire_but_topic_keys_need_not() {
        let mut bench = Bench::new(plan(1, 1, 0), |_| Box::new(Leftovers));
        let keeps = |bench: &mut Bench, key: &str| bench.see(Host::Broker(0), What::Keeps(key.to_string().into()));
        let lasting = [
            key::partition("t", 1),
            key::retry_stream("t", 1, "g"),
            key::dead_letters("t"),
            key::meta("t"),
            key::broadcast("t"),
        ];
        lasting.iter().for_each(|key| keeps(&mut bench, key.as_str()));
        assert_eq!(bench.violated(), NOTHING);
        keeps(&mut bench, key::lease("t", "g").as_str());
        assert_eq!(bench.violated(), [34]);
    }
}
