//! How an announcer ends: it drains the broker if it was asked to, withdraws it, and reports the messages that stay.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flota_core::config::Announce;
use flota_tokio::{Client, Endpoint, Options};
use tokio::time::{sleep, timeout};

use super::contents::Contents;
use super::destinations::Destinations;
use super::drain::{Drainer, PRODUCERS_NOTICE};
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
/// The time after `down` at which services have stopped sending, and other drains have stopped moving messages here.
const FORGOTTEN: Duration = Duration::from_secs(2);
/// The most unrecognized keys that a warning names.
const NAMED: usize = 10;

pub(super) struct Shutdown {
    server: Arc<Server>,
    monitor: Monitor,
    /// The other brokers and the time limit, with `--drain-on-stop`.
    drain: Option<(Peers, Duration)>,
    roster: Option<Roster>,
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
        Ok(Self { server, monitor, drain, roster, name, interval: what.interval, json })
    }

    /// Ends a drain that the server has inherited from its former primary.
    pub(super) fn on_promoted(&mut self) {
        self.monitor.return_to_service(self.json);
    }

    /// Ends the announcer `client` after the signal `end`.
    pub(super) async fn run(self, end: End, client: Client, signals: &mut Signals) -> Outcome {
        // The announcer's view can be a second old, and a promotion in that second must not skip the drain.
        let replica = if Replica::of(&client.fleet()).is_some() { self.server.as_replica().await } else { None };
        let mut announcer = Announcer { client: Some(client), withdrawn_at: None };
        if let Some(replica) = replica {
            announcer.withdraw().await;
            return self.stop_replica(end, &replica).await;
        }
        if let (End::Done, Some((peers, limit))) = (end, &self.drain) {
            self.monitor.keep_drain_marks();
            // A supervisor may repeat SIGTERM, so only SIGINT cuts the drain short.
            let interrupted = async { while signals.next().await != End::Interrupted {} };
            tokio::select! {
                outcome = self.drain(peers, *limit, &mut announcer) => return outcome,
                () = interrupted => {}
            }
            self.stop(&mut announcer).await;
            return Ok(End::Interrupted);
        }
        self.stop(&mut announcer).await;
        Ok(end)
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

    async fn drain(&self, peers: &Peers, limit: Duration, announcer: &mut Announcer) -> Outcome {
        let (name, log) = (&self.name, |line: &str| log(line, self.json));
        log(&format!("draining {name} for up to {limit:?}"));
        super::metrics::set_draining(true);
        self.roster.iter().for_each(|roster| roster.start_stopping(limit));
        let mut drainer = Drainer::new(&self.server, peers, limit, self.interval);
        let result = timeout(limit, drainer.run(announcer, log)).await;
        let at_least = if result.is_err() && drainer.moved() > 0 { "at least " } else { "" };
        let moved = format!("{at_least}{}", count(drainer.moved(), "message"));
        let late = format!("the drain did not finish in {limit:?}, so allow more time with --drain-on-stop");
        let reason = result.map_or_else(|_| Some(drainer.last_error().map_or(late, String::from)), Result::err);
        let doubt = reason.as_ref().and_then(|_| drainer.doubt());
        announcer.withdraw().await;
        sleep(announcer.time_until_forgotten()).await;
        let failure = match self.count().await {
            Ok(contents) if contents.is_empty() => {
                self.warn_of_other_data(&contents);
                doubt.map(|doubt| format!("{name} is empty, but {doubt}"))
            }
            Ok(contents) => Some(format!("{name} stops with {contents}")),
            // The drain has just found the broker empty, without a time limit on that count.
            Err(_) if reason.is_none() => None,
            Err(error) => {
                self.monitor.report_last_count(&error);
                Some(format!("cannot confirm that {name} is empty"))
            }
        };
        self.finish_roster(if failure.is_none() { Ending::Drained } else { Ending::Uncounted }).await;
        let Some(failure) = failure.map(|message| Failure::new("not_empty", message)) else {
            log(&format!("{name} is empty ({moved} moved): the server can be stopped"));
            return Ok(End::Done);
        };
        let failure = reason.into_iter().fold(failure, Failure::detail).detail(format!("{moved} moved"));
        Err(failure.hint("keep the broker's data: its messages are delivered when it is started again"))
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
    withdrawn_at: Option<Instant>,
}

impl Announcer {
    /// Announces `down`. Later calls do nothing.
    pub(super) async fn withdraw(&mut self) {
        if let Some(client) = self.client.take() {
            self.withdrawn_at = Some(Instant::now());
            if let Err(error) = client.close(CLOSE).await {
                tracing::warn!("cannot announce `down`: {error}; the broker will expire instead");
            }
        }
    }

    /// Whether services have had time to act on the `down`.
    pub(super) fn is_forgotten(&self) -> bool {
        self.time_until_forgotten().is_zero()
    }

    fn time_until_forgotten(&self) -> Duration {
        self.withdrawn_at.map_or(FORGOTTEN, |at| FORGOTTEN.saturating_sub(at.elapsed()))
    }
}
