//! Checks that a primary accepts writes and has its replicas, and that each replica could take over.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::pin::Pin;
use core::time::Duration;

use super::Finding;
use super::probes::within;
use super::settings::{self, field, number};
use super::text::{count, duration};
use crate::config::Endpoint;
use crate::diagnostic::Level;
use crate::driver::admin::drain::Replicas;
use crate::driver::admin::scope::{cause, join_all};
use crate::driver::admin::{Admin, Broker, BrokerSnapshot, Snapshot};
use crate::driver::client::Client;
use crate::driver::connect::ConnectError;
use crate::options::Options;
use crate::reply::{Info, Reply};
use crate::script::Lua;

/// A replica reports its offset every second.
const SILENT_S: u64 = 10;
/// How long a replica's settings are reused.
const FRESH_MS: u64 = 10_000;

/// Starts a client on some runtime.
pub(super) type Connect = fn(Options) -> Pin<Box<dyn Future<Output = Result<Client, ConnectError>> + Send>>;

/// Checks one primary. Without replication it sends no command, unless `INFO` is denied.
pub(super) async fn check_primary(broker: &Broker, state: &BrokerSnapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    if within(&broker.admin, refuses_writes(broker, state)).await == Some(true) {
        let message = "the broker has fewer good replicas than min-replicas-to-write, so it refuses every send and every \
                       read of a group (NOREPLICAS)";
        let hint = "bring its replicas back, or run `CONFIG SET min-replicas-to-write 0` on the broker";
        findings.push(Finding::new(Level::Error, "writes_refused", message, hint));
    }
    if Info::count_replicas(fields(state)) == Some(0) && field(state, "repl_backlog_active") == Some("1") {
        let is_promoted = field(state, "master_replid2").is_some_and(|id| id.contains(|digit| digit != '0'));
        let has_lost_all = async { Replicas::of(broker, None).await.is_ok_and(Replicas::has_lost_all) };
        if is_promoted || within(&broker.admin, has_lost_all).await == Some(true) {
            let message = "the broker has lost its last replica, so it cannot fail over, and replicated sends avoid it";
            let hint = "start the replica, or read its log; if it was removed on purpose, this warning ends after \
                        repl-backlog-ttl, an hour by default";
            findings.push(Finding::new(Level::Warn, "replica_missing", message, hint));
        }
    }
    for (replica, line) in replicas(state) {
        let silent_s = Info::part(line, "lag").and_then(|lag| lag.parse::<u64>().ok()).filter(|lag| *lag >= SILENT_S);
        if let Some(silent_s) = silent_s.filter(|_| Info::part(line, "state") == Some("online")) {
            let silent = duration(silent_s.saturating_mul(1_000));
            let message =
                format!("the replica {replica} has confirmed nothing for {silent}, so a failover loses messages");
            let hint = "check whether the replica is frozen or overloaded, and the network path to it";
            findings.push(Finding::new(Level::Warn, "replica_lagging", message, hint));
        }
    }
    findings.into_iter().map(|finding| finding.on(state)).collect()
}

/// A plain write would make the client treat the broker as unavailable, and so hide its messages.
async fn refuses_writes(broker: &Broker, state: &BrokerSnapshot) -> bool {
    match number(state, "min_slaves_good_slaves") {
        Some(0) => true,
        None if !state.info.is_empty() => false,
        _ => {
            let probe = Lua::CheckWrite.call(&["streaming:mq:probe:@doctor".into()], None);
            let is_refused = |reply: &Reply| Some(reply.view().as_str()?.contains("NOREPLICAS"));
            broker.read(probe, is_refused).await.unwrap_or_else(|error| cause(&error).contains("NOREPLICAS"))
        }
    }
}

/// The connected replicas, each with its line of `INFO`.
fn replicas(primary: &BrokerSnapshot) -> impl Iterator<Item = (Endpoint, &str)> {
    fields(primary).filter_map(Info::replica).filter_map(|line| {
        let (host, port) = (Info::part(line, "ip")?, Info::part(line, "port")?);
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        Some((address.parse().ok()?, line))
    })
}

fn fields(server: &BrokerSnapshot) -> impl Iterator<Item = (&str, &str)> {
    server.info.iter().map(|(name, value)| (name.as_str(), value.as_str()))
}

/// Reads the replicas themselves, on connections of their own, because a client uses only primaries.
#[derive(Debug, Default)]
pub(super) struct ReplicaChecks {
    connect: Option<Connect>,
    taken_ms: u64,
    findings: Vec<Finding>,
}

impl ReplicaChecks {
    pub(super) fn new(connect: Connect) -> Self {
        Self { connect: Some(connect), ..Self::default() }
    }

    pub(super) async fn check(&mut self, admin: &Admin, snapshot: &Snapshot) -> &[Finding] {
        let Some(connect) = self.connect.filter(|_| snapshot.taken_ms.abs_diff(self.taken_ms) >= FRESH_MS) else {
            return &self.findings;
        };
        let options = admin.client.options();
        // Each address with the one whose URL applies to it. The fleet omits a listed replica while its primary is ready.
        let mut targets: BTreeMap<Endpoint, &Endpoint> = BTreeMap::new();
        for primary in snapshot.brokers.iter().filter(|broker| broker.state.was_read()) {
            targets.extend(replicas(primary).map(|(replica, _)| (replica, &primary.address)));
        }
        // A name that stands for several servers is no member, because their addresses have replaced it.
        let members = admin.client.inspect().await.map(|state| state.fleet).unwrap_or_default();
        let is_omitted = |listed: &&Endpoint| {
            members.iter().any(|member| member.address == **listed && !member.leaving)
                && snapshot.brokers.iter().all(|broker| broker.address != **listed)
        };
        targets.extend(options.config().brokers.iter().filter(is_omitted).map(|listed| (listed.clone(), listed)));
        let read = async |(address, like): (&Endpoint, &&Endpoint)| {
            let read = within(admin, read_replica(connect, options.for_replica(like, address), address)).await;
            read.unwrap_or_else(|| Err("it did not answer in time".into())).map_err(|why| (address.clone(), why))
        };
        let mut by_process = BTreeMap::new();
        self.findings.clear();
        for result in join_all(targets.iter().map(read).collect()).await {
            match result {
                Ok(server) => drop(by_process.insert(field(&server, "run_id").map(String::from), server)),
                Err((address, why)) => {
                    let hint = "check there that maxmemory-policy is noeviction and persistence is on";
                    self.findings.push(Finding::skipped(&format!("the replica {address}"), &why, hint));
                }
            }
        }
        let replicas = by_process.values().filter(|server| field(server, "role") == Some("slave"));
        self.findings.extend(replicas.flat_map(|replica| check_replica(replica, snapshot)));
        self.taken_ms = snapshot.taken_ms;
        &self.findings
    }
}

async fn read_replica(connect: Connect, options: Options, address: &Endpoint) -> Result<BrokerSnapshot, String> {
    let client = connect(options).await.map_err(|error| error.to_string())?;
    let has_answered = client.until(|fleet| fleet.iter().any(|info| info.ready || info.unready.is_some())).await;
    let info = has_answered.ok().and_then(|()| client.fleet().first().cloned()).ok_or("the client stopped")?;
    if let Some(why) = &info.unready {
        return Err(format!("{}: {}", why.reason, why.detail));
    }
    let (broker, mut server) = (Broker { admin: client.admin(), info }, BrokerSnapshot::at(address.clone()));
    let read = server.read_server(&broker).await.map(drop).map_err(|error| cause(&error));
    let _ = client.close(Duration::ZERO).await;
    read.map(|()| server)
}

fn check_replica(replica: &BrokerSnapshot, snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = settings::check_replica(replica);
    if field(replica, "master_link_status") == Some("down") && field(replica, "master_sync_in_progress") != Some("1") {
        let message = "the replica is not connected to its primary, so a failover to it loses messages";
        let hint = "read the replica's log, and check its masterauth and the network path to the primary";
        findings.push(Finding::new(Level::Warn, "replica_missing", message, hint));
    }
    let lineage = field(replica, "master_replid");
    let primary = snapshot.brokers.iter().find(|broker| lineage.is_some() && field(broker, "master_replid") == lineage);
    if let Some((needed, limit)) = primary.and_then(|primary| primary.used_memory).zip(replica.max_memory)
        && needed >= limit
    {
        let message = format!("the replica's maxmemory is {}, which its primary's data exceeds", count(limit, "byte"));
        let size = primary.and_then(|primary| primary.max_memory).unwrap_or(needed.saturating_mul(2));
        findings.push(Finding::new(
            Level::Warn,
            "memory_nearly_full",
            message,
            settings::config_hint(&format!("maxmemory {size}")),
        ));
    }
    findings.into_iter().map(|finding| finding.on(replica)).collect()
}
