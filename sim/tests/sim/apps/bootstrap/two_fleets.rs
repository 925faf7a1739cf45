//! Two fleets on one pool of addresses. Servers change hands, are wiped, move, and start from the other fleet's snapshots.
//!
//! Each fleet keeps its bootstrap address, and no copy takes the address of its original, because those cases cannot be decided.
//! The oracles are in `pool`.

mod pool;

use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::app::{Client, HandlerResult, Job};
use flota_core::reply::Reply;
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use self::pool::{FLEETS, Pool, SERVERS};
use super::model::address;
use super::{CONVERGENCE_S, SECOND, announcer, seeds};

const ROUNDS: u32 = 5;
/// Keeps the namespace out of the roster's key.
const ON_ROSTER: [&str; 3] = ["EVAL", "return redis.call(ARGV[1], 'streaming:mq:roster', unpack(ARGV, 2))", "0"];
const STORE: &str = "streaming:mq:store";

#[test]
fn no_message_or_listing_crosses_and_each_fleet_converges() {
    check(seeds(), |seed| scenario(&Pool::new(seed))).unwrap();
}

/// In the first, a copy of one member takes another's address, and its original is replaced later. In the second, an announcer
/// visits its own restored server before it has checked it. In the third, a server is copied soon after `FLUSHALL`.
#[test]
fn seeds_with_rare_faults_pass() {
    for seed in [29, 37, 85_100_319] {
        scenario(&Pool::new(seed)).run().unwrap();
    }
}

#[cfg(feature = "mutants")]
#[test]
fn each_rule_is_needed() {
    use flota_core::mutant::Mutant::{
        DepartedStoreUnchecked, InheritedRosterFollowed, InheritedRosterKept, StrangerAdmitted,
    };
    for mutant in [StrangerAdmitted, InheritedRosterFollowed, InheritedRosterKept, DepartedStoreUnchecked] {
        let is_caught = |seed| {
            let pool = Pool::new(seed);
            let apps = scenario(&pool).options(move |options| {
                let mut options = pool.options(options);
                options.config_mut().mutant = Some(mutant);
                options
            });
            apps.run().is_err_and(|failure| failure.reason().contains("has crossed"))
        };
        super::super::hints::assert_some_seed(mutant, is_caught);
    }
}

fn scenario(pool: &Pool) -> Apps {
    let (for_options, for_operator) = (pool.clone(), pool.clone());
    let mut apps = Apps::new(pool.seed()).brokers(SERVERS).options(move |options| for_options.options(options));
    for server in 0..SERVERS {
        apps = apps.service(&announcer(server), 1, async |client: Client, env: Env| {
            env.stopping().await;
            client.close(2 * SECOND).await.map(drop)
        });
    }
    for fleet in FLEETS {
        let (for_worker, for_producer) = (pool.clone(), pool.clone());
        let [worker, producer] = clients(fleet);
        apps = apps.service(&worker, 1, move |client, _| work(client, fleet, for_worker));
        apps = apps.service(&producer, 1, move |client, env| produce(client, env, fleet, for_producer));
    }
    apps.test(|client, env| Operator { client, env, pool: for_operator }.run())
}

fn clients(fleet: u32) -> [String; 2] {
    [format!("worker-{fleet}"), format!("producer-{fleet}")]
}

async fn work(client: Client, fleet: u32, pool: Pool) -> HandlerResult {
    pool.watch("worker", fleet, &client);
    let group = client.topic("orders").group("billing");
    Ok(group.run(move |job: Job| std::future::ready(job.text().map(|text| pool.on_handled(fleet, text)))).await?)
}

async fn produce(client: Client, env: Env, fleet: u32, pool: Pool) -> HandlerResult {
    pool.watch("producer", fleet, &client);
    loop {
        let (body, before) = (pool.on_sending(fleet, env.random()), client.fleet());
        if let Ok(stored) = client.topic("orders").send(body.clone()).await {
            let after = client.fleet();
            // A broker that has joined and left during the send has lost its data too.
            pool.on_stored(&body, after.iter().chain(&*before).find(|it| it.id == stored.broker).map(|it| &it.address));
        }
        sleep(SECOND / 2).await;
    }
}

/// A server's store id and roster.
type Snapshot = (String, Vec<String>);

/// Its client has a fixed list of all servers.
struct Operator {
    client: Client,
    env: Env,
    pool: Pool,
}

impl Operator {
    async fn run(self) -> HandlerResult {
        self.converge().await;
        for _ in 0..ROUNDS {
            // The servers 0 and 1 are the bootstrap servers of the fleets 0 and 1.
            let (server, seed) = (2 + self.below(SERVERS - 2), self.below(2));
            match (self.below(7), self.pool.owner(server)) {
                (0, _) => self.restore_bootstrap_server(seed).await,
                (1, _) => self.wipe(self.below(SERVERS)).await,
                (2, Some(fleet)) => self.move_to_free_address(server, fleet).await,
                (3, Some(fleet)) => self.hand_over_running(server, fleet).await,
                (_, owner) => self.replace(server, owner.map_or(seed, |fleet| 1 - fleet)).await,
            }
            if self.below(2) == 0 {
                self.restart_client(self.below(2));
            }
            self.converge().await;
        }
        Ok(())
    }

    /// Another machine takes the address: a broker of `fleet`, which may start from a snapshot, or a cache.
    async fn replace(&self, server: u32, fleet: u32) {
        let snapshot = if self.below(2) == 0 { self.copy_for(fleet, server).await } else { None };
        self.end_announcer(server).await;
        self.restart(server, snapshot).await;
        if self.below(6) > 0 {
            self.start_announcer(server, fleet).await;
        }
    }

    async fn restore_bootstrap_server(&self, fleet: u32) {
        let (snapshot, keeps_announcer) = (self.copy_for(fleet, fleet).await, self.below(3) == 0);
        if !keeps_announcer {
            self.end_announcer(fleet).await;
        }
        self.restart(fleet, snapshot).await;
        if !keeps_announcer {
            self.restart_client(fleet);
            self.start_announcer(fleet, fleet).await;
        }
    }

    async fn wipe(&self, server: u32) {
        if self.below(2) == 0 {
            return self.restart(server, None).await;
        }
        self.flush(server).await;
    }

    async fn move_to_free_address(&self, server: u32, fleet: u32) {
        let Some(free) = (2..SERVERS).find(|it| self.pool.owner(*it).is_none()) else { return };
        if self.pool.claim_snapshot(server) {
            let snapshot = self.snapshot(server).await;
            self.end_announcer(server).await;
            self.restart(server, None).await;
            self.restart(free, snapshot).await;
            self.start_announcer(free, fleet).await;
        }
    }

    /// The server keeps its connections.
    async fn hand_over_running(&self, server: u32, fleet: u32) {
        self.pool.set_owner(server, None);
        self.env.stop(&announcer(server), 0, Duration::ZERO);
        sleep(5 * SECOND).await;
        self.flush(server).await;
        self.start_announcer(server, 1 - fleet).await;
    }

    async fn end_announcer(&self, server: u32) {
        self.pool.set_owner(server, None);
        if self.below(2) == 0 {
            return self.env.kill(&announcer(server), 0, Duration::ZERO);
        }
        self.env.stop(&announcer(server), 0, Duration::ZERO);
        sleep(self.up_to(3)).await;
    }

    async fn start_announcer(&self, server: u32, fleet: u32) {
        sleep(if self.below(2) == 0 { self.up_to(12) } else { Duration::ZERO }).await;
        self.pool.set_owner(server, Some(fleet));
        self.env.kill(&announcer(server), 0, Duration::ZERO);
    }

    fn restart_client(&self, fleet: u32) {
        self.env.kill(&clients(fleet)[self.below(2) as usize], 0, self.up_to(2));
    }

    /// Replaces the server's process and data. No service sees the new data on an old connection.
    async fn restart(&self, server: u32, snapshot: Option<Snapshot>) {
        let services = (0..SERVERS).map(announcer).chain(FLEETS.into_iter().flat_map(clients));
        services.for_each(|service| self.env.partition_from(&service, 0, server, SECOND));
        sleep(SECOND / 4).await;
        self.flush(server).await;
        if let Some((store, roster)) = snapshot {
            self.pool.claim_snapshot(server);
            self.command(server, &["SET", STORE, &store]).await;
            let fields = roster.iter().map(String::as_str);
            self.command(server, &ON_ROSTER.into_iter().chain(["HSET"]).chain(fields).collect::<Vec<_>>()).await;
        }
        let down = SECOND + if self.below(2) == 0 { self.up_to(15) } else { Duration::ZERO };
        self.env.crash_broker(server, down);
        sleep(down).await;
    }

    async fn flush(&self, server: u32) {
        self.pool.on_data_lost(server);
        self.command(server, &["FLUSHALL"]).await;
        self.pool.on_data_lost(server);
    }

    /// A snapshot of a broker of the other fleet, for `fleet`'s server `target`.
    async fn copy_for(&self, fleet: u32, target: u32) -> Option<Snapshot> {
        let mut sources = self.pool.members(1 - fleet);
        sources.sort_by_cached_key(|_| self.env.random());
        self.snapshot(sources.into_iter().find(|it| *it != target && self.pool.claim_snapshot(*it))?).await
    }

    async fn snapshot(&self, server: u32) -> Option<Snapshot> {
        let store = self.command(server, &["GET", STORE]).await.view().as_str()?.into();
        Some((store, self.roster_on(server).await))
    }

    /// Waits until every client and every copy of the roster has exactly its fleet's members, and earlier messages are handled.
    async fn converge(&self) {
        let mut problems = Vec::new();
        for _ in 0..CONVERGENCE_S {
            sleep(SECOND).await;
            problems = self.pool.wrong_views();
            for server in FLEETS.into_iter().flat_map(|fleet| self.pool.members(fleet)) {
                let (store, roster) = self.snapshot(server).await.unwrap_or_default();
                problems.extend(self.pool.wrong_roster(server, &roster));
                let is_listed = roster.iter().any(|entry| entry.contains(&format!(" up {store} ")));
                problems.extend((!is_listed).then(|| format!("server {server} is not listed with its store id")));
            }
            problems.extend(self.pool.stranded());
            if problems.is_empty() {
                return self.pool.on_converged();
            }
        }
        panic!("{}", problems.join("; "));
    }

    async fn roster_on(&self, server: u32) -> Vec<String> {
        let reply = self.command(server, &[&ON_ROSTER[..], &["HGETALL"]].concat()).await;
        reply.view().items().unwrap().map(|item| item.as_str().unwrap().into()).collect()
    }

    /// Waits for the server.
    async fn command(&self, server: u32, words: &[&str]) -> Reply {
        let broker = self.client.fleet().iter().find(|it| it.address == address(server)).unwrap().id;
        let command = Command::Raw(words.iter().map(|word| word.to_string().into()).collect());
        for _ in 0..500 {
            if let Ok(reply) = self.client.command(broker, command.clone()).await {
                return reply;
            }
            sleep(SECOND / 50).await;
        }
        panic!("server {server} does not run {words:?}");
    }

    fn below(&self, limit: u32) -> u32 {
        (self.env.random() % u64::from(limit)) as u32
    }

    fn up_to(&self, seconds: u32) -> Duration {
        Duration::from_millis(self.below(seconds * 1_000).into())
    }
}
