//! A fleet without datagrams. Each server has the real announcer, and clients know one bootstrap address.
//!
//! Three rounds replace the three first brokers, beside partitions, wiped and stale rosters, restarts and failovers. The oracles
//! are in `model`.

mod model;
mod two_fleets;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::app::{Client, HandlerResult, Job};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use self::model::{BROKERS, Model, address};
use super::{Log, SECOND, seeds};

const CLIENTS: [(&str, u32); 3] = [("worker", 0), ("worker", 1), ("producer", 0)];
/// The longest wait for the fleet after a round's faults have ended: a drain, and the longest backoff.
const CONVERGENCE_S: u32 = 75;

#[test]
fn a_changing_fleet_converges_and_strands_no_message() {
    check(seeds(), |seed| scenario(&Model::new(seed))).unwrap();
}

/// In the first, a reply is lost from a broker that the worker then forgets. In the second, a withdrawn broker returns without
/// its data, and no other process has its address as a bootstrap address. The third ends with a demotion. In the
/// fourth, the producer forgets a broker before its send returns. In the fifth, a broker joins while the bootstrap server is
/// withdrawn and wiped.
#[test]
fn seeds_with_rare_faults_pass() {
    for seed in [1_210, 2_248, 59_001_794, 59_003_449, 17_995_803_300_261] {
        scenario(&Model::new(seed)).run().unwrap();
    }
}

/// The wiped server and the newcomer look like another fleet, and no live bootstrap address can say otherwise.
#[test]
fn a_join_through_a_wiped_and_withdrawn_broker_is_reported_if_the_old_bootstrap_address_is_dead() {
    let (model, codes) = (Model::new(1), Log::default());
    let for_watcher = codes.clone();
    model.choose_bootstrap_address(0);
    let apps = fleet(&model).service("watcher", 1, async move |client: Client, _| {
        let mut diagnostics = client.diagnostics();
        while let Some(diagnostic) = diagnostics.next().await {
            for_watcher.add(diagnostic.code());
        }
        HandlerResult::Ok(())
    });
    let apps = apps.test(async move |client, env| {
        let operator = Operator { client, env, model };
        let Operator { env, model, .. } = &operator;
        sleep(5 * SECOND).await;
        assert!(model.disturb(0) && model.disturb(1));
        env.crash_broker(0, Duration::MAX);
        env.stop(&announcer(1), 0, 10 * SECOND);
        sleep(3 * SECOND).await;
        operator.command(1, &["FLUSHALL"]).await;
        model.choose_bootstrap_address(1);
        env.kill(&announcer(3), 0, Duration::ZERO);
        env.start_broker(3);
        sleep(30 * SECOND).await;
        assert!(codes.count("address_reused") > 0, "{:?}", codes.lines());
        env.kill(&announcer(2), 0, Duration::ZERO);
        model.on_removed(0);
        model.on_joined(3);
        sleep(30 * SECOND).await;
        assert_eq!(model.wrong_views(), [""; 0]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_new_process_avoids_a_primary_whose_successor_is_not_listed_yet() {
    check(seeds(), |seed| short_process_after_failover(&Model::with_replicas(seed))).unwrap();
}

#[test]
fn a_large_fleet_starts_without_a_visit_for_each_pair_and_a_join_reaches_every_server() {
    check(seeds().take(3), |seed| large_fleet(&Model::new(seed))).unwrap();
}

#[cfg(feature = "mutants")]
#[test]
fn each_oracle_catches_its_mutants() {
    use flota_core::mutant::Mutant::{
        CopyReplacesRoster, ExpiredNotVisited, MissingReplicaIgnored, OnlySeedsPolled, RosterUnrepaired,
    };
    for (mutant, text) in [
        (CopyReplacesRoster, "removed a reachable broker"),
        (RosterUnrepaired, "the roster on"),
        (ExpiredNotVisited, "has not converged"),
        (OnlySeedsPolled, "stranded"),
        (MissingReplicaIgnored, "stranded"),
    ] {
        let is_caught = |seed| {
            let fails_over = mutant == MissingReplicaIgnored;
            let model = if fails_over { Model::with_replicas(seed) } else { Model::new(seed) };
            let build = if fails_over { short_process_after_failover } else { scenario };
            let apps = build(&model).options(move |options| {
                let mut options = model.options(options);
                // Messages are stranded only if the producer knows more brokers than the workers.
                let is_spared = text == "stranded" && options.config().service.as_deref() == Some("producer");
                options.config_mut().mutant = (!is_spared).then_some(mutant);
                options
            });
            apps.run().is_err_and(|failure| failure.reason().contains(text))
        };
        super::hints::assert_some_seed(mutant, is_caught);
    }
}

/// A process starts just after a promotion, sends and exits. The old primary would confirm its messages, and discard them.
fn short_process_after_failover(model: &Model) -> Apps {
    let (sender, model) = (model.clone(), model.clone());
    let send = async move |client: Client, env: Env| {
        sleep(SECOND / 50).await;
        for _ in 0..3 {
            send_one(&client, &env, &sender).await;
        }
        client.close(SECOND).await.map(drop)
    };
    fleet(&model).service("cron", 1, send).test(async move |_, env| {
        sleep(2 * SECOND + Duration::from_millis(env.random() % 1_000)).await;
        env.kill("worker", 0, 15 * SECOND);
        env.kill("worker", 1, 15 * SECOND);
        assert!(model.may_fail_over(0));
        env.fail_over(0);
        env.kill("cron", 0, Duration::from_millis(env.random() % 1_000));
        sleep(20 * SECOND).await;
        assert_eq!(model.stranded(), None);
        Ok(())
    })
}

/// No client follows the roster, so only the announcers repair it.
fn large_fleet(model: &Model) -> Apps {
    const SIZE: u32 = 48;
    let (for_options, model, dials) = (model.clone(), model.clone(), Arc::new(AtomicU64::new(0)));
    model.choose_bootstrap_address(0);
    let mut apps = Apps::new(model.seed()).brokers(SIZE).spare_brokers(1).options(move |options| {
        let mut options = for_options.options(options);
        if options.config().announce.is_none() {
            options.config_mut().brokers = (0..=SIZE).map(address).collect();
        }
        options
    });
    for server in 0..=SIZE {
        let dials = dials.clone();
        apps = apps.service(&announcer(server), 1, async move |client: Client, env: Env| {
            sleep(9 * SECOND).await;
            dials.fetch_add(client.inspect().await?.stats.dials, Ordering::Relaxed);
            env.stopping().await;
            client.close(SECOND).await.map(drop)
        });
    }
    apps.test(async move |client, env| {
        let operator = Operator { client, env, model };
        let assert_listed = async |brokers: u32| {
            for server in 0..SIZE {
                let roster = operator.roster_on(server).await.unwrap();
                assert_eq!(roster.iter().filter(|it| it.contains(" up ")).count(), brokers as usize, "server {server}");
            }
        };
        sleep(10 * SECOND).await;
        assert_listed(SIZE).await;
        let dials = dials.load(Ordering::Relaxed);
        assert!((SIZE..SIZE * SIZE * 3 / 4).contains(&(dials as u32)), "{dials} connections");
        operator.env.start_broker(SIZE);
        operator.env.kill(&announcer(SIZE), 0, Duration::ZERO);
        sleep(SECOND / 2).await;
        assert_listed(SIZE + 1).await;
        Ok(())
    })
}

fn scenario(model: &Model) -> Apps {
    let (for_producer, model) = (model.clone(), model.clone());
    let apps = fleet(&model).service("producer", 1, |client, env| produce(client, env, for_producer));
    apps.test(|client, env| Operator { client, env, model }.run())
}

/// The servers, their announcers and two workers.
fn fleet(model: &Model) -> Apps {
    let (for_options, for_worker) = (model.clone(), model.clone());
    let apps = Apps::new(model.seed()).brokers(3).spare_brokers(BROKERS - 3);
    let mut apps = if model.has_replicas() { apps.replicas() } else { apps };
    for server in model.servers() {
        apps = apps.service(&announcer(server), 1, async |client: Client, env: Env| {
            env.stopping().await;
            client.close(2 * SECOND).await.map(drop)
        });
    }
    apps.options(move |options| for_options.options(options))
        .service("worker", 2, |client, env| work(client, env, for_worker))
}

async fn work(client: Client, env: Env, model: Model) -> HandlerResult {
    model.watch(format!("worker {}", env.instance()), &client);
    let group = client.topic("orders").group("billing");
    Ok(group.run(move |job: Job| std::future::ready(job.text().map(|text| model.on_handled(text)))).await?)
}

async fn produce(client: Client, env: Env, model: Model) -> HandlerResult {
    model.watch("producer 0".into(), &client);
    loop {
        send_one(&client, &env, &model).await;
        sleep(SECOND / 3).await;
    }
}

async fn send_one(client: &Client, env: &Env, model: &Model) {
    let body = env.random().to_string();
    model.on_sending(&body);
    // The client can forget an old primary as soon as that has replied.
    let before = client.fleet();
    if let Ok(stored) = client.topic("orders").send(body.clone()).await {
        let fleet = client.fleet();
        model.on_stored(&body, &fleet.iter().chain(&*before).find(|it| it.id == stored.broker).unwrap().address);
    }
}

fn announcer(server: u32) -> String {
    format!("announcer-{server}")
}

/// Its client has a fixed list of all servers.
struct Operator {
    client: Client,
    env: Env,
    model: Model,
}

impl Operator {
    async fn run(self) -> HandlerResult {
        self.converge().await;
        let first_roster = self.roster_on(0).await.unwrap();
        for old in 0..3 {
            self.model.choose_bootstrap_address(old + 1);
            let (mut steps, mut longest) = ([0, 1, 2, 3, 4], Duration::ZERO);
            steps.sort_by_cached_key(|_| self.env.random());
            for step in steps {
                match step {
                    0 => self.join(old + 3).await?,
                    1 => self.remove(old),
                    _ => longest = longest.max(self.inject_fault(old, &first_roster).await),
                }
                sleep(self.up_to(2)).await;
            }
            sleep(longest).await;
            self.converge().await;
        }
        // The last round can end with the demotion of an old primary, which running clients see at their next poll.
        sleep(2 * SECOND).await;
        // A new process finds the whole fleet at once, from any broker.
        self.model.choose_bootstrap_address(3 + self.below(3));
        self.env.kill("worker", 0, Duration::ZERO);
        sleep(SECOND / 4).await;
        assert_eq!(self.model.wrong_views(), [""; 0]);
        Ok(())
    }

    async fn join(&self, broker: u32) -> HandlerResult {
        // Only an announcer lists a dead broker as lost, so one remains.
        let is_managed = broker != 3 && !self.model.has_replicas() && self.below(3) == 0;
        // Behind such a server, the newcomer would found a second fleet, which dead bootstrap addresses cannot heal.
        if self.model.is_wiped_and_disturbed(broker - 2) {
            self.model.choose_bootstrap_address(broker - 1);
        }
        self.model.on_joined(broker);
        self.env.kill(&announcer(broker), 0, if is_managed { Duration::MAX } else { Duration::ZERO });
        self.env.start_broker(broker);
        if is_managed {
            // An operator repeats a command that has missed the fleet.
            let is_needed = |at| self.client.fleet().iter().any(|it| it.address == address(at) && !it.ready);
            while is_needed(broker) || is_needed(broker - 1) || is_needed(broker - 2) {
                sleep(SECOND / 4).await;
            }
            self.client.admin().add_to_roster(&address(broker)).await?;
            sleep(2 * SECOND).await;
        }
        Ok(())
    }

    fn remove(&self, broker: u32) {
        let server = self.model.on_removed(broker);
        if self.below(3) == 0 {
            return self.env.drain(broker);
        }
        self.model.on_data_lost(broker);
        self.env.crash_broker(broker, Duration::MAX);
        if self.below(2) == 0 {
            self.env.kill(&announcer(server), 0, Duration::MAX);
        }
    }

    /// Hits a broker that outlives the round. Returns how long the fault lasts.
    async fn inject_fault(&self, old: u32, first_roster: &[String]) -> Duration {
        let (broker, duration) = (old + 1 + self.below(2), self.up_to(16));
        let server = self.model.primary(broker);
        match self.below(9) {
            0 | 1 => self.split(duration),
            2 if !self.model.has_replicas() => {
                self.model.on_data_lost(broker);
                self.command(server, &["FLUSHALL"]).await;
                self.model.on_data_lost(broker);
            }
            2 | 3 if self.model.may_fail_over(broker) => self.env.fail_over(broker),
            3 => drop(self.on_roster(server, "DEL", &[]).await),
            4 => {
                self.on_roster(server, "DEL", &[]).await;
                self.on_roster(server, "HSET", first_roster).await;
            }
            5 if self.model.disturb(broker) => self.env.crash_broker(broker, duration),
            6 if self.model.disturb(broker) => self.env.stop(&announcer(server), 0, duration),
            7 => self.env.kill("worker", 0, duration),
            _ => drop(self.on_roster(server, "HSET", &self.model.forged_entries()).await),
        }
        duration
    }

    /// Divides the brokers, with their announcers, and the clients into two parts that cannot reach each other.
    fn split(&self, duration: Duration) {
        let sides: Vec<u32> = (0..BROKERS).map(|_| self.below(2)).collect();
        let announcers = self.model.servers().map(|server| (announcer(server), 0, sides[(server % BROKERS) as usize]));
        let clients = CLIENTS.map(|(service, instance)| (service.to_string(), instance, self.below(2)));
        for (service, instance, side) in announcers.chain(clients) {
            for broker in (0..BROKERS).filter(|broker| sides[*broker as usize] != side) {
                self.model.on_cut(format!("{service} {instance}"), broker);
                self.env.partition_from(&service, instance, broker, duration);
            }
        }
    }

    /// Waits until every client and every copy of the roster has exactly the members, and earlier messages have been handled.
    async fn converge(&self) {
        let mut problems = Vec::new();
        for _ in 0..CONVERGENCE_S {
            sleep(SECOND).await;
            problems = self.model.wrong_views();
            for server in self.model.members() {
                problems.extend(self.model.wrong_roster(server, &self.roster_on(server).await.unwrap_or_default()));
            }
            problems.extend(self.model.stranded());
            if problems.is_empty() {
                return self.model.on_converged();
            }
        }
        panic!("{}", problems.join("; "));
    }

    async fn roster_on(&self, server: u32) -> Option<Vec<String>> {
        self.on_roster(server, "HGETALL", &[]).await
    }

    /// A script keeps the namespace out of the key.
    async fn on_roster(&self, server: u32, command: &str, args: &[String]) -> Option<Vec<String>> {
        let head = ["EVAL", "return redis.call(unpack(ARGV))", "0", command, "streaming:mq:roster"];
        self.command(server, &head.into_iter().chain(args.iter().map(String::as_str)).collect::<Vec<_>>()).await
    }

    async fn command(&self, server: u32, words: &[&str]) -> Option<Vec<String>> {
        let broker = self.client.fleet().iter().find(|it| it.address == address(server))?.id;
        let command = Command::Raw(words.iter().map(|word| word.to_string().into()).collect());
        let reply = self.client.command(broker, command).await.ok()?;
        reply.view().items()?.map(|item| item.as_str().map(String::from)).collect()
    }

    fn below(&self, limit: u32) -> u32 {
        (self.env.random() % u64::from(limit)) as u32
    }

    fn up_to(&self, seconds: u32) -> Duration {
        Duration::from_millis(self.below(seconds * 1_000).into())
    }
}
