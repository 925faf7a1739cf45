//! Asks the brokers whether they would store a message, with commands that change nothing.

use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::BrokerInfo;
use flota_core::key;
use flota_core::op::OpError;
use flota_core::reply::{ErrorClass, Info};
use flota_tokio::{Client, Error};
use tokio::time::timeout;

use super::readiness::Writes;

/// A slower broker counts as accepting. The client reports one that is frozen.
const ANSWER: Duration = Duration::from_secs(2);
/// A replica confirms its offset every second.
const REPLICA_LAG_SECONDS: u64 = 5;

/// The best answer of the ready brokers. Usually only the first is asked.
pub(super) async fn check(client: &Client, replicas: u32) -> Writes {
    let mut answers = Vec::new();
    for broker in client.fleet().iter().filter(|broker| broker.ready) {
        match timeout(ANSWER, ask(client, broker, replicas)).await {
            Ok(Writes::Accepted) | Err(_) => return Writes::Accepted,
            Ok(writes) => answers.push(writes),
        }
    }
    answers.into_iter().min().unwrap_or_default()
}

async fn ask(client: &Client, broker: &BrokerInfo, replicas: u32) -> Writes {
    let run = |words: &[&str]| {
        client.command(broker.id, Command::Raw(words.iter().map(|it| it.to_string().into()).collect()))
    };
    let address = &broker.address;
    if broker.leaving || run(&["EXISTS", key::DRAINING]).await.is_ok_and(|reply| reply.view().as_int() == Some(1)) {
        return Writes::Blocked(format!("{address} is draining or has left the fleet"));
    }
    if replicas > 0
        && let Ok(info) = run(&["INFO", "replication"]).await
        && info.view().as_str().is_some_and(|info| current_replicas(info) < replicas as usize)
    {
        return Writes::Blocked(format!("{address} has too few replicas for --replicas {replicas}"));
    }
    let written = run(&["XADD", key::nothing().as_str(), "NOMKSTREAM", "*", "f", "v"]).await;
    let Err(Error::Op(OpError::Refused(refused))) = written else { return Writes::Accepted };
    let cause = format!("{address}: {}", refused.error);
    match refused.error.class() {
        ErrorClass::Oom | ErrorClass::Misconf | ErrorClass::NoReplicas | ErrorClass::ReadOnly => Writes::Blocked(cause),
        // An ACL may allow only the keys of some topics.
        ErrorClass::NoPerm if !refused.error.text().contains("command") => Writes::Accepted,
        ErrorClass::NoPerm | ErrorClass::UnknownCommand => Writes::Forbidden(cause),
        _ => Writes::Accepted,
    }
}

fn current_replicas(info: &str) -> usize {
    let lag = |line: &str| Info::part(line, "lag").and_then(|lag| lag.parse::<u64>().ok()).unwrap_or(0);
    let is_current = |line: &&str| Info::part(line, "state") == Some("online") && lag(line) <= REPLICA_LAG_SECONDS;
    Info::new(info).replicas().filter(is_current).count()
}
