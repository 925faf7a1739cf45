//! A fleet whose brokers all have replicas shrinks under load, while a source and the target fail over.

use std::sync::Mutex;
use std::time::Duration;

use super::feed::{Feed, assert_consumed};
use super::sentinel::Sentinel;
use super::{Network, replica_of, server};
use crate::support::{Redis, Running, create_group, eventually, repeating, require_redis, stream_of};

const TOPICS: [&str; 2] = ["plain", "replicated"];
/// A drain logs nothing while it waits for producers or for a failover.
const SILENT_DRAIN: Duration = Duration::from_secs(50);

struct Broker {
    primary: Redis,
    replica: Redis,
    _announcers: [Running; 2],
}

impl Broker {
    fn start(network: &Network) -> Self {
        let primary = server(&[]);
        let replica = replica_of(primary.address);
        TOPICS.iter().for_each(|topic| create_group(&[&primary], topic, "absent"));
        let announcers = [network.announce(&primary, &[]), network.announce_replica(&replica, &[])];
        network.wait_for("ready", &primary);
        Self { primary, replica, _announcers: announcers }
    }
}

#[test]
fn four_brokers_become_one_and_no_confirmed_message_is_lost() {
    require_redis!();
    let network = Network::new();
    let [target, sources @ ..] = [(); 4].map(|()| Broker::start(&network));
    let failing = [&target, &sources[0]].map(|broker| (Sentinel::monitor(&broker.primary), &broker.replica));
    let find = ["--discover", &network.to, "--wait", "5m"];
    let feeds = Mutex::new([
        Feed::start(&[&["send", TOPICS[0]], &find[..]].concat()),
        Feed::start(&[&["send", TOPICS[1], "--replicas", "1"], &find[..]].concat()),
    ]);
    let write = || feeds.lock().unwrap().iter_mut().for_each(|feed| feed.write(1));
    let _running = TOPICS.map(|topic| Running::start(&["consume", topic, "-g", "running", "--discover", &network.to]));

    repeating(write, || {
        for source in &sources {
            eventually(|| source.primary.count(&["XLEN", &stream_of(TOPICS[1])]), |length| *length >= 10);
        }
        let drain = |source: &Broker| {
            Running::start(&["drain", &source.primary.address(), "--move", "--discover", &network.to])
        };
        let drains = sources.each_ref().map(drain);
        eventually(|| sources[0].replica.text(&["EXISTS", "streaming:mq:draining"]), |marked| marked == "1");
        for (sentinel, replica) in &failing {
            sentinel.fail_over();
            network.wait_for("ready", replica);
        }
        for drain in drains {
            drain.ended_after(SILENT_DRAIN).succeeded();
        }
    });
    // The old primary of the target confirms the last replicated sends, once Sentinel has made it a replica.
    let sent = feeds.into_inner().unwrap().map(Feed::end);
    drop(failing);
    drop(sources);

    for (topic, (lines, said)) in TOPICS.into_iter().zip(sent) {
        said.succeeded();
        assert_consumed(&["consume", topic, "-g", "absent", "--broker", &target.replica.address()], lines);
    }
}
