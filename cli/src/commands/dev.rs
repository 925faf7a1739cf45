//! `flota dev`: runs embedded brokers and announces them on this machine.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flota_core::announce::Transport;
use flota_core::config::Announce;
use flota_model::embedded::{Embedded, Options};
use flota_tokio::Client;
use serde::Serialize;

use crate::args::DevArgs;
use crate::commands::announce;
use crate::commands::demo::Ports;
use crate::error::{End, Failure, Outcome};
use crate::loopback;
use crate::output;
use crate::signal::Signals;

/// The default number of brokers.
const BROKERS: u16 = 3;
/// The announcement interval, as in `flota announce`.
const INTERVAL: Duration = Duration::from_secs(1);
/// How many ports to try. Another process may take a free port before the broker binds it.
const TRIES: u32 = 5;
/// How often to check whether a broker has stopped, for example because the disk is full.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The file in a broker's directory that stores its address.
const ADDRESS: &str = "address";

/// A line of `--json`.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Event<'a> {
    Listening {
        address: SocketAddr,
        #[serde(skip_serializing_if = "Option::is_none")]
        dir: Option<&'a Path>,
        /// The number of writes restored from the broker's log.
        #[serde(skip_serializing_if = "Option::is_none")]
        replayed: Option<u64>,
    },
    Announced {
        to: SocketAddr,
        name: &'a str,
    },
}

/// A broker and its announcer.
struct Member {
    broker: Embedded,
    announcer: Client,
}

pub(crate) async fn run(args: &DevArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let mut members = Vec::new();
    let end = tokio::select! {
        // `members` outlives this future, so the brokers are stopped cleanly below even if a signal cancels it.
        result = serve(args, &mut members) => result.map(|never| match never {}),
        end = signals.next() => Ok(end),
    };
    // Withdraw all brokers before stopping any, so that clients do not fail over to one that is about to stop.
    let withdraw = |member: &Member| tokio::spawn(member.announcer.clone().close(announce::CLOSE));
    for closed in members.iter().map(withdraw).collect::<Vec<_>>() {
        // If the `down` announcement is lost, the broker expires instead.
        let _ = closed.await;
    }
    let stopped = members.into_iter().map(|member| member.broker.stop()).collect::<Vec<_>>();
    let end = end?;
    for result in stopped {
        result.map_err(|why| failed(&why))?;
    }
    Ok(end)
}

/// Starts the brokers and runs until one of them stops.
async fn serve(args: &DevArgs, members: &mut Vec<Member>) -> Result<std::convert::Infallible, Failure> {
    let name = announce::fleet_name(args.name.as_deref());
    let lacks_broadcast = args.to.is_none_or(|to| to.ip() == loopback::BROADCAST) && !loopback::has_broadcast();
    let host = if lacks_broadcast { Ipv4Addr::LOCALHOST } else { loopback::BROADCAST };
    let to = args.to.unwrap_or((host, announce::PORT).into());
    // Users then copy the addresses into FLOTA_BROKERS, which should stay valid when this command is restarted.
    let mut ports = if lacks_broadcast { Ports::repeatable() } else { Ports::new() };
    for number in 1..=count(args)? {
        let folder = args.dir.as_deref().map(|dir| dir.join(format!("broker-{number}")));
        let broker = match &folder {
            Some(folder) => start_persistent(folder, &mut ports).await?,
            None => start_on_free_port(None, &mut ports).await?,
        };
        print_listening(args, &broker, folder.as_deref())?;
        let what = Announce {
            name: name.clone(),
            advertise: broker.address().into(),
            interval: INTERVAL,
            to: vec![to],
            transport: Transport::Plain,
        };
        let config = flota_tokio::Config { brokers: vec![broker.address().into()], ..Default::default() };
        let first = members.first().map_or(&broker, |first: &Member| &first.broker).address();
        let mut options = flota_tokio::Options::from(config).bootstrap_from([first.into()]);
        if let Some(file) = crate::signatures::key_file(args.announce_key_file.as_deref()) {
            options = options.announce_key_file(file);
        }
        let announcer = announce::start(options, what).await?;
        crate::logs::follow(announcer.events());
        members.push(Member { broker, announcer });
    }
    if args.json {
        output::json(&Event::Announced { to, name: &name })?;
    } else {
        output::line(&format!("announced to {to} as {name:?}; press Ctrl-C to stop"))?;
    }
    if lacks_broadcast {
        warn_no_broadcast(to, members);
    }
    loop {
        if let Some(index) = members.iter().position(|member| !member.broker.is_running()) {
            let member = members.remove(index);
            // The broker's failure matters more than an error in closing its announcer.
            let _ = member.announcer.close(announce::CLOSE).await;
            let address = member.broker.address();
            let why = member.broker.stop().err();
            let why =
                why.map_or_else(|| failed(&io::Error::other("a broker stopped unexpectedly")), |why| failed(&why));
            return Err(why.detail(format!("broker address: {address}")));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Tells the user how to connect without loopback broadcast. A fixed broker list works for any number of processes.
fn warn_no_broadcast(to: SocketAddr, members: &[Member]) {
    let brokers: Vec<String> = members.iter().map(|member| member.broker.address().to_string()).collect();
    let effect = if to.ip() == loopback::BROADCAST {
        "discovery may not work. Instead"
    } else {
        "only one process at a time can discover the brokers. To use several"
    };
    tracing::warn!(
        "loopback broadcast is unavailable, so {effect}, run this in each shell: export FLOTA_BROKERS={}",
        brokers.join(",")
    );
}

/// How many brokers to start.
fn count(args: &DevArgs) -> Result<u16, Failure> {
    let there = match &args.dir {
        Some(dir) => (1..=u16::MAX).take_while(|number| dir.join(format!("broker-{number}")).is_dir()).last(),
        None => None,
    };
    match (args.brokers, there) {
        (Some(wanted), Some(there)) if wanted < there => {
            let dir = args.dir.as_deref().unwrap_or(Path::new("")).display();
            Err(Failure::usage(format!("--brokers {wanted} is too few: {dir} holds the data of {there} brokers"))
                .hint("omit --brokers, or use another directory"))
        }
        (wanted, there) => Ok(wanted.or(there).unwrap_or(BROKERS)),
    }
}

/// Starts a broker that has a data directory, on its stored address if there is one.
async fn start_persistent(folder: &Path, ports: &mut Ports) -> Result<Embedded, Failure> {
    let file = folder.join(ADDRESS);
    match crate::input::value_in(&file) {
        Ok(text) => {
            let address = flota_core::parse::listen_address(&text).map_err(|_| {
                Failure::new("dev", format!("{} does not contain a valid address: {text:?}", file.display()))
                    .hint("write ADDR:PORT to the file, or delete it to get a new address")
            })?;
            let hint = format!(
                "check whether `flota dev` is already running on this directory; to give the broker a new address, delete {}",
                file.display()
            );
            let options = Options { address, dir: Some(folder.to_path_buf()), ..Options::default() };
            start(options).await.map_err(|why| match why.kind() {
                io::ErrorKind::AddrInUse => failed(&why).hint(hint),
                _ => failed(&why),
            })
        }
        Err(why) if why.kind() == io::ErrorKind::NotFound => {
            let broker = start_on_free_port(Some(folder.to_path_buf()), ports).await?;
            fs::write(&file, format!("{}\n", broker.address()))
                .map_err(|why| Failure::io(format!("cannot write {}", file.display()), &why))?;
            Ok(broker)
        }
        Err(why) => Err(Failure::io(format!("cannot read {}", file.display()), &why)),
    }
}

/// Starts a broker on a free port.
async fn start_on_free_port(dir: Option<PathBuf>, ports: &mut Ports) -> Result<Embedded, Failure> {
    let mut tries = 0;
    loop {
        tries += 1;
        let address = SocketAddr::from(([127, 0, 0, 1], ports.next()?));
        match start(Options { address, dir: dir.clone(), ..Options::default() }).await {
            Err(why) if why.kind() == io::ErrorKind::AddrInUse && tries < TRIES => {}
            result => return result.map_err(|why| failed(&why)),
        }
    }
}

/// Starts a broker on a blocking thread, because replaying a long log takes time.
async fn start(options: Options) -> io::Result<Embedded> {
    tokio::task::spawn_blocking(|| Embedded::start(options)).await.map_err(io::Error::other)?
}

fn print_listening(args: &DevArgs, broker: &Embedded, dir: Option<&Path>) -> Result<(), Failure> {
    let (address, replayed) = (broker.address(), broker.replayed());
    if broker.torn() > 0 {
        tracing::warn!(
            "{address}: discarded an incomplete write at the end of its log ({}); the write was never confirmed",
            output::count(broker.torn(), "byte")
        );
    }
    if args.json {
        return output::json(&Event::Listening { address, dir, replayed: dir.map(|_| replayed) });
    }
    let data = match dir {
        Some(dir) => format!(", data in {} ({} restored)", dir.display(), output::count(replayed, "write")),
        None => String::new(),
    };
    output::line(&format!("listening on {address}{data}"))
}

fn failed(why: &io::Error) -> Failure {
    Failure::new("dev", why.to_string())
}

/// Runs one embedded broker for `flota demo` until a signal arrives or the broker stops.
pub(crate) async fn run_single(options: Options) -> Outcome {
    let mut signals = Signals::new()?;
    let broker = start(options).await.map_err(|why| failed(&why))?;
    if broker.torn() > 0 {
        tracing::warn!(
            "discarded an incomplete write at the end of the log ({})",
            output::count(broker.torn(), "byte")
        );
    }
    let ended = async {
        while broker.is_running() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = signals.next() => {}
        () = ended => {}
    }
    broker.stop().map_err(|why| failed(&why))?;
    Ok(End::Done)
}
