//! A primary is killed under load and its disk is deleted. Sentinel promotes the replica.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_core::config::{Config, Discovery};
use flota_core::op::Policy;
use flota_tokio::Options;
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::delayed_link::DelayedLink;
use super::sentinel::Sentinel;
use super::{Network, STORE_ID, replica_of, server};
use crate::support::wait::within;
use crate::support::{Folder, Redis, Running, eventually, require_redis, run, stream_of};

const TOPIC: &str = "payments";
const TASKS: usize = 64;
const REPLICATION_DELAY: Duration = Duration::from_millis(100);

#[test]
fn replicated_sends_survive_the_loss_of_the_primary_and_its_disk() {
    require_redis!();
    let lost = confirmed_but_lost(1, Policy::AtMostOnce);
    assert!(lost.is_empty(), "{} confirmed messages are lost, including {}", lost.len(), lost[0]);
}

#[test]
fn plain_sends_are_lost_with_the_primary_if_they_may_not_be_sent_again() {
    require_redis!();
    assert!(!confirmed_but_lost(0, Policy::AtMostOnce).is_empty());
}

#[test]
fn a_running_producer_sends_again_what_the_promoted_replica_lacks() {
    require_redis!();
    assert_eq!(confirmed_but_lost(0, Policy::AtLeastOnce), [""; 0]);
}

/// Runs the failover, and returns the confirmed messages that a consumer does not receive afterwards.
fn confirmed_but_lost(replicas: u32, policy: Policy) -> Vec<String> {
    let (network, disk) = (Network::new(), Folder::new());
    let primary = server(&["--appendonly", "yes", "--dir", disk.path().to_str().unwrap()]);
    let link = DelayedLink::to(primary.address, REPLICATION_DELAY);
    let replica = replica_of(link.address);
    let sentinel = Sentinel::monitor(&primary);
    let _announcers = [network.announce(&primary, &[]), network.announce_replica(&replica, &[])];

    let load = Load::start(&network, replicas, policy);
    load.wait_for_more(10 * TASKS);
    eventually(|| length(&replica), |length| *length > 0);
    let store_id = primary.text(&["GET", STORE_ID]);

    // The primary must die with messages that the replica lacks, however the processes are scheduled. Either sends that
    // began after `hold` are confirmed, or the primary makes them wait.
    link.hold();
    let before = load.confirmed();
    let is_waiting = || !primary.text(&["INFO", "clients"]).contains("blocked_clients:0");
    let is_ahead = || length(&primary) > length(&replica);
    eventually(|| is_ahead() && (load.confirmed() > before + 2 * TASKS || is_waiting()), |is_ahead| *is_ahead);
    drop(primary);
    std::fs::remove_dir_all(disk.path()).unwrap();

    sentinel.detect_failure();
    // Polling the replica would race with Sentinel, which closes its client connections when it promotes it.
    network.wait_for("ready", &replica);
    let _replacement = replica_of(replica.address);
    load.wait_for_more(10 * TASKS);
    let confirmed = load.stop();

    assert_eq!(replica.text(&["GET", STORE_ID]), store_id);
    let received = consume_all(&network);
    confirmed.into_iter().filter(|body| !received.contains(body)).collect()
}

fn length(server: &Redis) -> u64 {
    server.text(&["XLEN", &stream_of(TOPIC)]).parse().unwrap()
}

/// The bodies of all messages in the fleet, which has one broker and therefore delivers them in order.
fn consume_all(network: &Network) -> BTreeSet<String> {
    run(&["send", TOPIC, "last", "--discover", &network.to], b"").succeeded();
    let consumer = Running::start(&["consume", TOPIC, "--group", "audit", "--json", "--discover", &network.to]);
    consumer.until(|message| message["body"] == "last");
    let body = |line: &String| serde_json::from_str::<Value>(line).unwrap()["body"].as_str().unwrap().to_string();
    consumer.lines().iter().map(body).collect()
}

/// One client whose tasks send numbered messages, each task one at a time.
struct Load {
    confirmed: Arc<Mutex<Vec<String>>>,
    is_stopped: Arc<AtomicBool>,
    tasks: JoinSet<()>,
    runtime: Runtime,
}

impl Load {
    fn start(network: &Network, replicas: u32, policy: Policy) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let discovery = Discovery { listen: network.to.parse().unwrap(), ..Discovery::default() };
        let options = Options::new(Config { discovery: Some(discovery), ..Config::default() });
        let client = runtime.block_on(flota_tokio::connect_with(options)).unwrap();
        let mut load = Self { confirmed: Arc::default(), is_stopped: Arc::default(), tasks: JoinSet::new(), runtime };
        for task in 0..TASKS {
            let topic = client.topic(TOPIC).replicas(replicas).policy(policy);
            let (confirmed, is_stopped) = (load.confirmed.clone(), load.is_stopped.clone());
            let send = async move {
                for number in (0..u64::MAX).take_while(|_| !is_stopped.load(Ordering::SeqCst)) {
                    let body = format!("{task}-{number}");
                    if topic.send(body.clone()).await.is_ok() {
                        confirmed.lock().unwrap().push(body);
                    }
                    // Bounds the number of messages that the consumer must read.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            load.tasks.spawn_on(send, load.runtime.handle());
        }
        load
    }

    fn confirmed(&self) -> usize {
        self.confirmed.lock().unwrap().len()
    }

    fn wait_for_more(&self, count: usize) {
        let wanted = self.confirmed() + count;
        eventually(|| self.confirmed(), |confirmed| *confirmed >= wanted);
    }

    /// Returns the bodies of the confirmed messages.
    fn stop(self) -> Vec<String> {
        self.is_stopped.store(true, Ordering::SeqCst);
        let tasks = self.tasks;
        self.runtime.block_on(within(tasks.join_all()));
        std::mem::take(&mut self.confirmed.lock().unwrap())
    }
}
