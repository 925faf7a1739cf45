//! How an announcer ends: it drains the broker if it was asked to, withdraws it, and reports the messages that stay.

use std::sync::Arc;
use std::time::Duration;

use flota_core::config::Announce;
use flota_core::driver::on_stop::{FORGOTTEN, PRODUCERS_NOTICE, StopDrain, Verdict};
use flota_tokio::{Client, Endpoint, Options};
use tokio::time::{sleep, timeout};

use super::contents::Contents;
use super::destinations::Destinations;
use super::drain::Drainer;
use super::kubernetes::Volume;
use super::monitor::Monitor;
use super::peers::Peers;
use super::role::Replica;
use super::roster::{Ending, Roster};
use super::server::Server;
use super::{CLOSE, log};
use crate::args::AnnounceArgs;
use crate::error::{End, Failure, Outcome};
use crate::output::{count, one_line};
use crate::signal::Signals;

/// The time limit of the final count.
const COUNT: Duration = Duration::from_millis(2_500);
/// The most unrecognized keys that a warning names.
const NAMED: usize = 10;

pub(super) struct Shutdown {
    server: Arc<Server>,
    monitor: Monitor,
    /// The other brokers and the time limit, with `--drain-on-stop`.
    drain: Option<(Peers, Duration)>,
    roster: Option<Roster>,
    volume: Option<Volume>,
    /// The announced address, by which operators know the broker.
    name: Endpoint,
    interval: Duration,
    json: bool,
}

impl Shutdown {
    /// `options` are those of the announcer's own connection.
    pub(super) async fn prepare(
        args: &AnnounceArgs,
        options: &Options,
        what: &Announce,
        to: &Destinations,
    ) -> Result<Self, Failure> {
        let url = flota_tokio::BrokerUrl::parse_list(args.redis.as_str())?.swap_remove(0);
        let server = Arc::new(Server::connect(url, options.clone().bootstrap_from([])).await?);
        let drain = match args.drain.drain_on_stop {
            Some(limit) => Some((Peers::connect(args, &server, what, to).await?, limit)),
            None => None,
        };
        if let Some((_, limit)) = drain.as_ref().filter(|(_, limit)| *limit < PRODUCERS_NOTICE) {
            tracing::warn!(
                "--drain-on-stop is {limit:?}, but services with a fixed broker list need {PRODUCERS_NOTICE:?} to stop \
                 sending, so the drain will close their connections; allow at least 30s"
            );
        }
        let fleet = match (&drain, to.broadcast()) {
            _ if args.no_roster => None,
            (Some((peers, _)), _) => Some(peers.client().clone()),
            (None, None) if options.bootstrap_addresses().is_empty() => None,
            (None, broadcast) => Roster::discover(args, what, broadcast).await,
        };
        let roster = fleet.map(|fleet| Roster::start(fleet, &server, what));
        let (name, json) = (what.advertise.clone(), args.json);
        let monitor = Monitor::start(server.clone(), name.clone(), json);
        if args.monitoring.metrics.is_some() {
            drop(tokio::spawn(super::metrics::follow_memory(server.clone())));
        }
        let volume =
            to.pods().zip(args.data_volume.as_deref()).map(|(pods, name)| Volume::start(pods, name)).transpose()?;
        Ok(Self { server, monitor, drain, roster, volume, name, interval: what.interval, json })
    }

    /// Ends a drain that the server has inherited from its former primary.
    pub(super) fn on_promoted(&mut self) {
        self.monitor.return_to_service(self.json);
    }

    /// Ends the announcer `client` after the signal `end`.
    pub(super) async fn run(self, end: End, client: Client, signals: &mut Signals) -> Outcome {
        // `Client::fleet` can lag behind the diagnostic that has reported a replica.
        let fleet = client.inspect().await.map(|inspection| inspection.fleet).unwrap_or_default();
        // The announcer's view can be a second old, and a promotion in that second must not skip the drain.
        let replica = if Replica::of(&fleet).is_some() { self.server.as_replica().await } else { None };
        let mut announcer = Announcer { client: Some(client) };
        if let Some(replica) = replica {
            announcer.withdraw().await;
            return self.stop_replica(end, &replica).await;
        }
        if end == End::Done && self.is_restart().await {
            self.restart(&mut announcer).await;
            return Ok(end);
        }
        let (End::Done, Some((peers, limit))) = (end, &self.drain) else {
            self.stop(&mut announcer).await;
            return Ok(end);
        };
        self.monitor.yield_to_drain();
        // A supervisor may repeat SIGTERM, so only SIGINT cuts the drain short.
        let interrupted = async { while signals.next().await != End::Interrupted {} };
        let result = tokio::select! {
            result = self.drain(peers, *limit, &mut announcer) => result,
            () = interrupted => {
                self.stop(&mut announcer).await;
                return Ok(End::Interrupted);
            }
        };
        self.finish_roster(if result.is_ok() { Ending::Drained } else { Ending::Uncounted }).await;
        if let Some(volume) = &self.volume {
            let text = result.as_ref().map_or_else(Failure::in_one_line, String::clone);
            volume.record(result.is_ok(), &text, result.is_err()).await;
        }
        log(&format!("{}: the server can be stopped", result?), self.json);
        Ok(End::Done)
    }

    async fn is_restart(&self) -> bool {
        let Some(volume) = &self.volume else { return false };
        let report = |doubt: &String| log(&format!("the pod may not return to its volume: {doubt}"), self.json);
        volume.check_restart().await.inspect_err(report).is_ok()
    }

    /// Leaves the messages on the broker, which will be back with them.
    async fn restart(&self, announcer: &mut Announcer) {
        let contents = self.count().await;
        // After a `down`, `@imqueue` version 2 would delete its queues while the server still runs.
        if contents.as_ref().is_ok_and(|contents| !contents.has_list_queues()) {
            announcer.withdraw().await;
            sleep(FORGOTTEN).await;
        } else {
            announcer.vanish();
        }
        self.finish_roster(Ending::Uncounted).await;
        let kept = contents.map_or("its messages".into(), |contents| contents.to_string());
        log(&format!("{} restarts with its volume and keeps {kept}, so it is not drained", self.name), self.json);
    }

    /// A replica has no messages of its own, so it is neither drained nor counted.
    async fn stop_replica(&self, end: End, replica: &Replica) -> Outcome {
        let (End::Done, Some((peers, _))) = (end, &self.drain) else { return Ok(end) };
        let (name, mut state) = (&self.name, replica.description().to_string());
        if let Some(primary) = replica.primary() {
            if peers.is_primary(&primary).await {
                log(&format!("nothing to drain on {name}: {state}"), self.json);
                return Ok(End::Done);
            }
            state = format!("the server is a replica, and its primary {primary} does not answer");
        }
        Err(Failure::new("not_empty", format!("cannot drain {name}: {state}"))
            .hint("keep the replica's data, which may be the only copy of its primary's messages"))
    }

    async fn stop(&self, announcer: &mut Announcer) {
        // The server may have received the same signal, so the count does not wait for the announcements.
        let (contents, ()) = tokio::join!(self.count(), announcer.withdraw());
        self.finish_roster(if contents.is_ok() { Ending::Counted } else { Ending::Uncounted }).await;
        if let Some(volume) = &self.volume {
            let held = contents.as_ref().map_or("an unknown number of messages".into(), Contents::to_string);
            volume.record(false, &format!("{} stopped without a drain, with {held}", self.name), false).await;
        }
        match contents {
            Ok(contents) if contents.is_empty() => tracing::info!("{} stops with no messages", self.name),
            Ok(contents) => tracing::warn!(
                code = "messages_stranded",
                "{} leaves the fleet with {contents}; keep its data and start it again, or use --drain-on-stop",
                self.name
            ),
            Err(error) => self.monitor.report_last_count(&error),
        }
    }

    /// Succeeds, with a description, if the broker's disk may be deleted.
    async fn drain(&self, peers: &Peers, limit: Duration, announcer: &mut Announcer) -> Result<String, Failure> {
        let name = &self.name;
        log(&format!("draining {name} for up to {limit:?}"), self.json);
        super::metrics::set_draining(true);
        self.roster.iter().for_each(|roster| roster.start_stopping(limit));
        let mut drain = StopDrain::new(self.server.address().clone(), limit, self.interval);
        let mut host = Drainer::new(&self.server, peers, announcer, self.json);
        let is_late = timeout(limit, drain.run(&mut host)).await.is_err();
        let at_least = if is_late && drain.moved() > 0 { "at least " } else { "" };
        let moved = format!("{at_least}{}", count(drain.moved(), "message"));
        let late = || match drain.lack_of_room() {
            Some(fit) => format!("the drain did not finish in {limit:?}, and needs more room: {}", fit.describe()),
            None => format!("the drain did not finish in {limit:?}, so allow more time with --drain-on-stop"),
        };
        let (reason, are_peers_silent) = (host.explain(&drain).or_else(|| is_late.then(late)), peers.are_silent());
        let verdict = drain.finish(&mut host).await;
        if is_late && !drain.is_ordered() {
            tracing::warn!(
                code = "order_at_risk",
                "the drain ran out of time, so some moved messages may follow newer ones of their keys"
            );
        }
        let doubt = match verdict {
            Verdict::Keep(doubt) => Some(doubt),
            Verdict::IfEmptyAndLast if are_peers_silent => {
                Some("its groups could not be compared with those of another broker")
            }
            _ => None,
        };
        // The last round of a drain that has ended by itself has counted, without a time limit.
        let has_counted = verdict == Verdict::Empty || (verdict == Verdict::IfEmptyAndLast && !is_late);
        let counted = Some(Contents::of(&drain)).filter(|contents| has_counted && contents.is_empty());
        let message = match if let Some(contents) = counted { Ok(contents) } else { self.count().await } {
            Ok(contents) if contents.is_empty() => {
                self.warn_of_other_data(&contents);
                if verdict == Verdict::IfEmptyAndLast && doubt.is_none() {
                    tracing::warn!(
                        "{name} is the last broker, so only its disk has the groups and any job or deduplication records"
                    );
                }
                let Some(doubt) = doubt else { return Ok(format!("{name} is empty ({moved} moved)")) };
                format!("{name} is empty, but {doubt}")
            }
            Ok(contents) => format!("{name} stops with {contents}"),
            Err(error) => {
                self.monitor.report_last_count(&error);
                format!("cannot confirm that {name} is empty")
            }
        };
        let failure = reason.into_iter().fold(Failure::new("not_empty", message), Failure::detail);
        Err(failure
            .detail(format!("{moved} moved"))
            .hint("keep the broker's data: its messages are delivered when it is started again"))
    }

    async fn finish_roster(&self, ending: Ending) {
        if let Some(roster) = &self.roster {
            roster.finish(ending).await;
        }
    }

    async fn count(&self) -> Result<Contents, String> {
        let counted = timeout(COUNT, self.monitor.count_now()).await;
        counted.unwrap_or_else(|_| Err(format!("counting took longer than {COUNT:?}")))
    }

    /// Warns about the data that a drain does not move.
    fn warn_of_other_data(&self, contents: &Contents) {
        if contents.retained() > 0 {
            let retained = count(contents.retained(), "processed or moved message");
            let name = &self.name;
            tracing::warn!(
                "retention keeps {retained} on {name}; without its data, new groups cannot read this history"
            );
        }
        if let Some(named) = contents.unrecognized().chunks(NAMED).next() {
            let (keys, named) = (count(contents.unrecognized().len() as u64, "key"), one_line(&named.join(", ")));
            tracing::warn!("left {keys} on {}, not recognized as list queues, including {named}", self.name);
        }
    }
}

/// The client that announces the broker, until it is withdrawn.
pub(super) struct Announcer {
    client: Option<Client>,
}

impl Announcer {
    /// Announces `down`. Later calls do nothing.
    pub(super) async fn withdraw(&mut self) {
        if let Some(client) = self.client.take()
            && let Err(error) = client.close(CLOSE).await
        {
            tracing::warn!("cannot announce `down`: {error}; the broker will expire instead");
        }
    }

    /// Lets the process end without a `down`.
    fn vanish(&mut self) {
        std::mem::forget(self.client.take());
    }
}
