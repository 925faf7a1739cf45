//! The descriptions that reports show for coverage marks.

use super::Marks;

/// Each mark's name and description. The name is a key in the `--json` output, so it must not change.
const DESCRIPTIONS: &[(&str, &str)] = &[
    ("NOGROUP answered and the group made again", "a group was recreated after NOGROUP"),
    ("NOSCRIPT answered and the script sent again", "a script was resent after NOSCRIPT"),
    ("a backlog was consumed beside a slow broker", "a backlog was consumed at full speed beside a slow broker"),
    ("a broker expired with sends in flight", "a broker expired with sends in flight"),
    ("a broker kept refusing read connections", "a broker kept refusing read connections"),
    (
        "a broker lost what a listener may not have heard",
        "a broker lost messages that a subscriber may not have received",
    ),
    ("a broker said goodbye and was back within a second", "a broker withdrew and rejoined within a second"),
    ("a broker stayed down", "a broker stayed down"),
    ("a broker was emptied", "a broker was drained"),
    ("a broker's memory stayed limited", "a broker's memory stayed limited"),
    ("a call ended with its broker", "a call ended as ambiguous because its broker was lost"),
    ("a call was answered", "a call was answered"),
    ("a call was answered despite a permanent fault", "a call was answered despite a permanent fault"),
    ("a cap removed what somebody had not handled", "a cap removed an unhandled message"),
    ("a claim in a crowd was prompt", "a claim in a crowd was prompt"),
    ("a consumer was told that a message is due", "a list consumer was notified of a due message"),
    ("a copy was not handled", "a duplicate was skipped"),
    ("a crowd's cost per message was measured", "a crowd's cost per message was measured"),
    ("a crowd's idle cost was measured", "a crowd's idle cost was measured"),
    ("a damaged datagram was admitted", "a corrupted datagram was accepted"),
    ("a delayed list message in a crowd was prompt", "a delayed list message in a crowd was prompt"),
    ("a duplicate was skipped after a drain", "a duplicate was skipped after a drain"),
    ("a failover lost a message that was not confirmed", "a failover lost a message that was not confirmed"),
    ("a failover lost a plain send", "a failover lost a plain send"),
    ("a forged datagram arrived", "a forged datagram arrived"),
    ("a full broker was probed", "a broker with full memory was probed"),
    ("a full fleet refused a newcomer", "a full fleet rejected a new broker"),
    ("a group was paused", "a group was paused"),
    ("a healthy worker finished what a broken one failed", "a healthy worker finished what a broken one failed"),
    ("a job ran through an outage", "a job ran through an outage"),
    ("a job that a stop interrupted was finished", "a job that a stop interrupted was finished"),
    ("a key moved to another broker", "a key moved to another broker"),
    ("a key stayed on a slow broker", "a keyed message was sent to its slow broker"),
    ("a key's order was checked after a drain", "a key's order was checked after a drain"),
    ("a known GUID spoke for another address", "a known GUID announced another address"),
    ("a lane was at its limit", "a connection reached its pipeline limit"),
    ("a listener was trimmed past", "messages were trimmed before a subscriber read them"),
    ("a message expired", "a message expired"),
    ("a message in hand was fenced", "an in-flight message was fenced"),
    ("a message outlived its broker's disk", "a message outlived its broker's disk"),
    ("a message that all had done with was trimmed", "an acknowledged message was trimmed"),
    ("a message that crashes every worker was dead-lettered", "a message that crashes every worker was dead-lettered"),
    ("a message that had waited for its time was taken", "a delayed list message was delivered"),
    ("a message waited for a crowd to recover", "a message waited for a crowd to recover"),
    ("a message was moved to another broker", "a message was moved to another broker"),
    ("a message was read promptly beside an idle worker", "a message was read promptly beside an idle worker"),
    ("a message was stored twice", "a message was stored twice"),
    ("a message was taken from its queue again", "a list message was redelivered"),
    ("a moved message kept its attempt number", "a moved message kept its attempt number"),
    ("a permanent fault was reported", "a permanent fault was reported"),
    ("a recovered broker regained its share", "a recovered broker regained its share"),
    ("a released entry was claimed within a second", "a released entry was claimed within a second"),
    ("a replayed datagram arrived", "a replayed datagram arrived"),
    ("a replica was promoted", "a replica was promoted"),
    ("a replicated send was confirmed", "a replicated send was confirmed"),
    ("a request was served again", "a request was redelivered"),
    ("a send gave up", "a send failed for lack of a broker"),
    ("a send waited and was placed", "a send waited for a broker and was then written"),
    ("a send was stored during a shutdown", "a send was stored during a shutdown"),
    ("a short delay in a crowd was prompt", "a short delay in a crowd was prompt"),
    ("a slow broker got a small share", "a slow broker got a small share"),
    ("a store was cloned", "a store was cloned"),
    ("a takeover in a crowd was prompt", "a takeover in a crowd was prompt"),
    ("a verdict came too late", "a verdict on an exclusive partition was fenced"),
    ("a worker failed often enough to slow down", "a worker failed often enough to slow down"),
    ("acknowledgement of an entry that was elsewhere already", "an acknowledgement was fenced"),
    ("an acknowledged stream was emptied", "a fully acknowledged stream was trimmed to empty"),
    ("an ambiguous send was executed", "an ambiguous send was executed"),
    ("an ambiguous send was not executed", "an ambiguous send was not executed"),
    ("an answer came too late", "a call timed out after a server received it"),
    ("another GUID spoke for a known address", "another GUID announced a known address"),
    ("body trimmed while it was pending", "a pending entry was trimmed"),
    ("calls were prompt beside a slow broker", "calls were prompt beside a slow broker"),
    ("capped brokers were used to capacity", "capped brokers were used to capacity"),
    ("claimed from a dead consumer", "an entry was claimed from a dead consumer"),
    ("clock skew was reported", "clock skew was reported"),
    ("dead letters were replayed", "dead letters were replayed"),
    ("delivery claimed while its handler still runs", "an entry was claimed while its handler was running"),
    ("entry recovered by its own name", "a consumer reclaimed its own pending entry"),
    (
        "liveness entered with pending entries on two brokers",
        "faults healed with entries pending on two or more brokers",
    ),
    ("missing replicas were reported", "missing replicas were reported"),
    ("one of many brokers got several messages", "a broker in a large fleet received several unkeyed messages"),
    ("pending entry without a body acknowledged", "a trimmed pending entry was acknowledged"),
    ("poison sent to the dead letters by a claim", "a claim dead-lettered a poison message"),
    ("read by who had lost the partition", "a former owner read from a partition"),
    ("recorded inputs gave the same outputs again", "replayed inputs gave the same outputs"),
    ("released entry taken by another", "a released entry went to another consumer"),
    ("retry due and delivered again", "a due retry was moved to its retry stream"),
    ("scheduled message due and moved", "a due scheduled message was moved to its partition"),
    ("sequential sends rotated", "sequential sends rotated over equal brokers"),
    ("short write", "a socket accepted only part of a write"),
    ("suspect claimed to run alone", "a suspected poison message was claimed"),
    ("taken over from a former owner", "an entry was claimed from a partition's former owner"),
    ("the backlog was full", "the send backlog was full"),
    ("two dials of one address raced", "two connection attempts to one address overlapped"),
    ("unsubscribed while handlers were running", "a consumer unsubscribed while handlers were running"),
];

impl Marks {
    /// Returns a plain description of the mark `name`, or `name` itself if no oracle records that mark.
    #[must_use]
    pub fn describe(name: &str) -> &str {
        DESCRIPTIONS.iter().find(|(mark, _)| *mark == name).map_or(name, |(_, description)| description)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    /// Collects the string argument of every call to `Verdict::mark` in the source files under `path`.
    fn collect_marks(path: &Path, marks: &mut BTreeSet<String>) {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().for_each(|entry| collect_marks(&entry.unwrap().path(), marks));
        }
        let source = fs::read_to_string(path).unwrap();
        // Spelled in two parts so that this line is not itself a match.
        for call in source.split(concat!(".mark", "(")).skip(1) {
            let literal = call.trim_start().strip_prefix('"').and_then(|rest| rest.split('"').next());
            marks.insert(literal.expect("a mark is a string literal").to_string());
        }
    }

    #[test]
    fn the_table_describes_exactly_the_marks_that_oracles_record() {
        let mut recorded = BTreeSet::new();
        for path in ["src/oracle.rs", "src/oracle"] {
            collect_marks(&Path::new(env!("CARGO_MANIFEST_DIR")).join(path), &mut recorded);
        }
        let described: Vec<&str> = DESCRIPTIONS.iter().map(|(mark, _)| *mark).collect();
        assert_eq!(described, recorded.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(Marks::describe("a copy was not handled"), "a duplicate was skipped");
    }
}
