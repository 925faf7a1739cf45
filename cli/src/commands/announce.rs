//! `flota announce`: announces one broker.

mod address;
mod contents;
mod continuity;
mod destinations;
mod dns;
mod drain;
#[cfg_attr(not(feature = "kubernetes"), path = "announce/no_kubernetes.rs")]
mod kubernetes;
mod metrics;
mod monitor;
mod peers;
mod role;
mod roster;
mod server;
mod shutdown;

use std::env;
use std::pin::pin;
use std::time::Duration;

use flota_core::announce::Transport;
use flota_core::config::{Announce, Endpoint};
use flota_core::options::AnnouncePort;
use flota_tokio::{Client, Diagnostic, Options};

use self::destinations::Destinations;
use self::shutdown::Shutdown;
use crate::args::AnnounceArgs;
use crate::error::{End, Failure, Outcome};
use crate::logs::notice as log;
use crate::signal::Signals;
use crate::signatures;
use crate::variables::variable;

pub(crate) const PORT: u16 = 63000;
/// The timeout for closing an announcer. The final datagrams normally leave at once; this allows for a slow network
/// stack.
pub(crate) const CLOSE: Duration = Duration::from_secs(2);

/// The service name of the announcer's connections, which tells them apart from those of producers.
const SERVICE: &str = "flota-announce";

pub(crate) async fn run(args: &AnnounceArgs) -> Outcome {
    let mut options = args.server_options()?;
    options.config_mut().service = Some(SERVICE.into());
    let [server] = &options.config().brokers[..] else {
        return Err(Failure::usage("--redis lists more than one server").hint("run one announcer for each server"));
    };
    warn_of_image_variables(args);
    let destinations = Destinations::new(args, options.bootstrap_addresses())?;
    // Clients with the same bootstrap addresses use TLS for this broker too.
    let needs_tls =
        !destinations.sends_datagrams() && options.bootstrap_addresses().iter().any(|at| options.uses_tls(at));
    let preference = preference(variable("REDIS_BROADCAST_TLS").as_deref()).or(needs_tls.then_some(true));
    let mut signals = Signals::new()?;
    let what = tokio::select! {
        end = signals.next() => return Ok(end),
        what = announcement(args, server, &destinations, preference.unwrap_or_else(|| options.uses_tls(server))) => what?,
    };
    let port = match preference {
        _ if args.advertise.as_ref().is_some_and(|advertise| advertise.has_port) => AnnouncePort::Configured,
        Some(true) => AnnouncePort::Tls,
        Some(false) => AnnouncePort::Plain,
        None => AnnouncePort::Any,
    };
    let mut shutdown = Shutdown::prepare(args, &options, &what, &destinations).await?;
    let client = start(options.announce_port(port), what.clone()).await?;
    metrics::set_draining(false);
    let mut diagnostics = client.diagnostics();
    let mut sources = destinations.follow(&client);
    let watched = client.clone();
    let mut demotion = pin!(role::watch_for_demotion(&watched));
    let mut is_replica = false;
    let end = loop {
        tokio::select! {
            () = &mut demotion => {}
            end = signals.next() => break end,
            failure = sources.failure() => {
                shutdown.run(End::Interrupted, client, &mut signals).await?;
                return Err(failure);
            }
            next = diagnostics.next() => {
                let diagnostic = next.ok_or(flota_tokio::Stopped)?;
                if diagnostic.code() == "broker_unready" && diagnostic.message().starts_with("unready: replica") {
                    if !std::mem::replace(&mut is_replica, true) {
                        log(&format!("not announcing {}: it is a replica; waiting for its promotion", what.advertise), args.json);
                    }
                    continue;
                }
                if diagnostic.code() == "broker_ready" && std::mem::take(&mut is_replica) {
                    shutdown.on_promoted();
                }
                log_diagnostic(args, &what, &destinations, &diagnostic);
            }
        }
    };
    shutdown.run(end, client, &mut signals).await
}

/// These variables would otherwise be ignored silently by a service manager that runs the announcer directly.
fn warn_of_image_variables(args: &AnnounceArgs) {
    for (name, flag, is_given) in [
        ("FLOTA_DRAIN_ON_STOP", "--drain-on-stop", args.drain.drain_on_stop.is_some()),
        ("FLOTA_ADVERTISE", "--advertise", args.advertise.is_some()),
        ("FLOTA_ANNOUNCE_TO", "--to", !args.to.is_empty()),
        ("FLOTA_METRICS", "--metrics", args.monitoring.metrics.is_some()),
        ("FLOTA_DATA_VOLUME", "--data-volume", args.data_volume.is_some()),
        ("FLOTA_SELECTOR", "--selector", args.selector.is_some()),
    ] {
        if !is_given && variable(name).is_some() {
            tracing::warn!("ignoring {name}, which only the broker image's entrypoint reads; pass {flag} instead");
        }
    }
}

/// Starts the announcer of one broker. Closing the client announces `down`.
pub(crate) async fn start(mut options: Options, what: Announce) -> Result<Client, Failure> {
    let config = options.config_mut();
    // The announcer connects to one local server, so it can retry often. A restarted server is then announced within
    // one interval.
    config.timing.backoff_cap = what.interval.max(config.timing.backoff_base);
    config.announce = Some(what);
    let client = flota_tokio::connect_with(options).await?;
    crate::monitoring::watch(&client);
    Ok(client)
}

/// Logs when announcing starts or stops, and why.
fn log_diagnostic(args: &AnnounceArgs, what: &Announce, to: &Destinations, diagnostic: &Diagnostic) {
    let log = |line: &str| log(line, args.json);
    match diagnostic.code() {
        "announcing" => {
            let address = diagnostic.broker().unwrap_or(&what.advertise);
            let every =
                if to.sends_datagrams() { format!(" every {} s", what.interval.as_secs_f64()) } else { String::new() };
            let has_key = signatures::key_file(args.connection.announce_key_file.as_deref()).is_some();
            let signed = if has_key { "signed" } else { "unsigned" };
            let drain =
                args.drain.drain_on_stop.map_or("no drain".into(), |limit| format!("a drain of up to {limit:?}"));
            let (name, to) = (&what.name, to.describe());
            log(&format!("announcing {address} as {name:?} to {to}{every}, {signed}, with {drain} on SIGTERM"));
            if let Endpoint::Ip(advertised) = address {
                drop(tokio::spawn(address::check(*advertised, what.transport)));
            }
        }
        "broker_unready" if diagnostic.message().contains(": auth") => tracing::warn!(
            code = "broker_unready",
            "not announcing: {diagnostic}; check --password-file, FLOTA_PASSWORD and the URL in --redis"
        ),
        "broker_unready" => log(&format!("not announcing: {diagnostic}")),
        "risky_setting" => tracing::warn!(code = diagnostic.code(), "{diagnostic}"),
        "roster_discarded" => log(&diagnostic.to_string()),
        _ => {}
    }
}

async fn announcement(
    args: &AnnounceArgs,
    server: &Endpoint,
    to: &Destinations,
    is_tls: bool,
) -> Result<Announce, Failure> {
    let name = fleet_name(args.name.as_deref());
    let advertise = match &args.advertise {
        Some(advertise) if advertise.has_port => advertise.address.clone(),
        Some(advertise) => advertise.address.with_port(server.port()),
        None => address::choose(server, to, args.json).await?,
    };
    if matches!(advertise, Endpoint::Name(..)) && to.sends_datagrams() {
        tracing::warn!(
            "{advertise} is a host name, and services ignore announced host names unless they set \
             `discovery.host_names`; advertise an IP address instead"
        );
    }
    let interval = args.interval.unwrap_or_else(|| interval(variable("REDIS_BROADCAST_INTERVAL").as_deref()));
    let transport = if is_tls { Transport::Tls } else { Transport::Plain };
    Ok(Announce { name, advertise, interval, to: to.fixed(), transport })
}

/// The fleet name: `given`, then `REDIS_BROADCAST_NAME`, then the default. Quotes stay, because older services with the
/// same variable expect them; current services ignore them.
pub(crate) fn fleet_name(given: Option<&str>) -> String {
    let literal = || variable("REDIS_BROADCAST_NAME").and(env::var("REDIS_BROADCAST_NAME").ok());
    given.map(str::to_string).or_else(literal).unwrap_or("imq-broker".to_string())
}

/// Parses the interval as existing announcers do: a whole number of seconds, or 1 s if the value is invalid or zero.
fn interval(text: Option<&str>) -> Duration {
    Duration::from_secs(text.and_then(whole).filter(|seconds| *seconds >= 1).unwrap_or(1))
}

fn port(text: Option<&str>) -> u16 {
    text.and_then(whole).and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0).unwrap_or(PORT)
}

/// Parses a whole number. Like `strtol`, it accepts leading white space and a plus sign.
fn whole(text: &str) -> Option<u64> {
    let digits = text.trim_start();
    let digits = digits.strip_prefix('+').unwrap_or(digits);
    if digits.bytes().all(|b| b.is_ascii_digit()) { digits.parse().ok() } else { None }
}

/// Whether `REDIS_BROADCAST_TLS` asks for the TLS listener or the plaintext one.
fn preference(text: Option<&str>) -> Option<bool> {
    let preference = flota_core::parse::boolean(text?);
    if preference.is_none() {
        tracing::warn!("ignoring REDIS_BROADCAST_TLS={:?}: use 1 or 0", text?);
    }
    preference
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_interval_falls_back_to_one_second() {
        let seconds = |text| interval(Some(text)).as_secs();
        for one in ["0", "-4", "1.5", "abc", "", "1e3", "99999999999999999999", " + 1"] {
            assert_eq!(seconds(one), 1, "{one:?}");
        }
        assert_eq!((seconds("3"), seconds(" +2"), interval(None).as_secs()), (3, 2, 1));
    }

    #[test]
    fn an_invalid_port_falls_back_to_the_default() {
        for usual in ["0", "65536", "-1", "x", "1.5"] {
            assert_eq!(port(Some(usual)), 63000, "{usual:?}");
        }
        assert_eq!((port(Some("6300")), port(None)), (6300, 63000));
    }

    #[test]
    fn the_tls_preference_is_parsed_as_a_boolean() {
        for yes in ["1", "YES", "true", "On"] {
            assert_eq!(preference(Some(yes)), Some(true));
        }
        for no in ["0", "no", "FALSE", "off"] {
            assert_eq!(preference(Some(no)), Some(false));
        }
        assert_eq!((preference(None), preference(Some("maybe"))), (None, None));
    }
}
