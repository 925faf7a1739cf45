//! The conformance suite for runtime adapters. Call [`conformance`] from your adapter's tests.
//!
//! The suite needs a [`Host`], which provides the runtime and two brokers, the first of which can be crashed. Every
//! check goes through the public client API. The checks detect faults such as a driver that is polled too rarely, a
//! stream that returns `Pending` without waking, a timer that fires early or never, and a dial that cannot be
//! cancelled.
//!
//! The suite uses only the host's clock, threads and sockets, and spawns no tasks.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::fmt;
use core::future::{Future, poll_fn, ready};
use core::net::SocketAddr;
use core::pin::{Pin, pin};
use core::task::Poll;
use core::time::Duration;

use bytes::Bytes;

use crate::announce::Transport;
use crate::command::Command;
use crate::config::{Announce, Config, Discovery, Endpoint};
use crate::driver::{Client, ConnectError, Error, Job, Letters, Reject, Request, Subscription, Topic};
use crate::id::BrokerId;
use crate::op::{Order, Retry, Settled};
use crate::reply::Reply;
use crate::topic::Message;

/// The runtime under test, and two brokers reserved for the suite.
pub trait Host {
    /// Starts a client, with its driver running on the runtime.
    fn connect(&self, config: Config) -> impl Future<Output = Result<Client, ConnectError>>;

    /// Completes after `time` has elapsed.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()>;

    /// Blocks the calling thread for `time`, like a CPU-bound handler.
    fn hold_up(&self, time: Duration);

    /// The addresses of the two brokers.
    fn brokers(&self) -> [Endpoint; 2];

    /// An unused UDP address on which one client can receive another client's announcements.
    fn announcements(&self) -> SocketAddr;

    /// Kills the first broker. It may lose its data.
    fn crash(&mut self);

    /// Restarts the first broker at the same address.
    fn restart(&mut self);
}

/// A failed conformance check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The behaviour that the check expects.
    pub check: &'static str,
    /// The behaviour that was observed.
    pub seen: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.seen)
    }
}

impl core::error::Error for Failure {}

type Checked = Result<(), String>;

/// Runs all checks in sequence. This takes about twenty seconds.
///
/// # Errors
///
/// The first check that fails.
pub async fn conformance(host: &mut impl Host) -> Result<(), Failure> {
    passes("every message is stored once and handled once, on both brokers", handles_all(host).await)?;
    passes("messages of a key are handled in order, and a retry holds up its key", keeps_order(host).await)?;
    passes("what a handler refuses is a dead letter", refuses(host).await)?;
    passes("no more is in hand than may be, and a settled message makes room", bounds_hands(host).await)?;
    passes("what a dropped subscription held goes to the next one", gives_back(host).await)?;
    passes("a message that is dropped without a verdict comes again", drops_jobs(host).await)?;
    passes("timers ring, and not early", waits(host).await)?;
    passes("what arrives while a thread is busy is read before time passes", reads_first(host).await)?;
    passes("a dropped send takes its course", drops_sends(host).await)?;
    passes("more sends than there is room for wait for it", waits_for_room(host).await)?;
    passes("a body arrives that is larger than what a stream takes at once", uploads(host).await)?;
    passes("a send that gives up its place in the line lets the next one through", leaves_the_line(host).await)?;
    passes("a cancelled message never comes", cancels(host).await)?;
    passes("who listens hears what is published, once and in order", hears(host).await)?;
    passes("a call is answered, and one that nobody answers ends in time", answers(host).await)?;
    passes("a list queue gives what was put into it, in order", pops(host).await)?;
    passes("a broker that is announced is used, and one that says goodbye is not", discovers(host).await)?;
    passes("an idle client sleeps", idles(host).await)?;
    passes("a broker that crashes is left out, and used again when it is back", outlives(host).await)?;
    passes("what is under way when the last handle is dropped is done", finishes(host).await)?;
    passes("a closed client refuses, and the last handle ends the driver", ends(host).await)
}

fn passes(check: &'static str, outcome: Checked) -> Result<(), Failure> {
    outcome.map_err(|seen| Failure { check, seen })
}

async fn handles_all(host: &impl Host) -> Checked {
    const MESSAGES: usize = 2_000;
    let client = client(host).await?;
    let topic = client.topic("conformance-all").partitions(2);
    let mut jobs = within(host, topic.group("all").subscribe()).await?.map_err(text)?;
    let sent = within(host, topic.send_all((0..MESSAGES).map(|n| Message::new(n.to_string())))).await?;
    let mut brokers = BTreeMap::new();
    for stored in sent {
        *brokers.entry(stored.map_err(text)?.broker).or_insert(0) += 1;
    }
    let mut seen = BTreeMap::new();
    let mut receipts = Vec::new();
    for _ in 0..MESSAGES {
        let job = next(host, &mut jobs).await?;
        *seen.entry(job.body().to_vec()).or_insert(0) += 1;
        receipts.push(job.done());
    }
    for receipt in receipts {
        let settled = within(host, receipt).await?.map_err(text)?;
        ensure(settled == Settled::Ok, || format!("a message was settled as {settled:?}"))?;
    }
    ensure(brokers.values().all(|count| *count == MESSAGES / 2), || format!("stored by broker: {brokers:?}"))?;
    ensure(seen.len() == MESSAGES, || format!("{} of {MESSAGES} messages were handled", seen.len()))
}

async fn keeps_order(host: &impl Host) -> Checked {
    const KEYS: usize = 5;
    let client = client(host).await?;
    let topic = client.topic("conformance-order").partitions(4);
    let message = |n: usize| Message::new(n.to_string()).key((n % KEYS).to_string());
    for stored in within(host, topic.send_all((0..100).map(message))).await? {
        stored.map_err(text)?;
    }
    let seen = RefCell::new(BTreeMap::new());
    let group = topic.group("order").order(Order::Key).on_retry(Retry::Block);
    let group = group.retry(Duration::from_millis(20), Duration::from_millis(40));
    let run = group.run(|job: Job| {
        let is_first = job.attempt() == 1;
        let n: usize = core::str::from_utf8(job.body()).ok().and_then(|n| n.parse().ok()).unwrap_or(usize::MAX);
        if n.is_multiple_of(10) && is_first {
            return ready(Err("not yet"));
        }
        seen.borrow_mut().entry(n % KEYS).or_insert_with(Vec::new).push(n);
        ready(Ok(()))
    });
    let stopper = run.stopper();
    let all = async {
        while seen.borrow().values().map(Vec::len).sum::<usize>() < 100 {
            host.sleep(Duration::from_millis(10)).await;
        }
        stopper.stop();
        // Stopping the run ends the race.
        core::future::pending::<()>().await;
    };
    within(host, race(run, all)).await?.ok_or("a race without an end has ended")?.map_err(text)?;
    for (key, seen) in seen.into_inner() {
        ensure(seen.is_sorted() && seen.len() == 100 / KEYS, || format!("of key {key} came {seen:?}"))?;
    }
    Ok(())
}

async fn refuses(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let topic = client.topic("conformance-dead");
    within(host, topic.send("bad")).await?.map_err(text)?;
    let run = topic.group("dead").run(|_| ready(Err::<(), _>(Reject::new("never"))));
    let dead = async {
        loop {
            let letters = client.admin().dead_letters("conformance-dead", Letters::all()).await.map_err(text)?;
            match letters.first() {
                Some(letter) => return Ok::<_, String>(letter.reason.clone()),
                None => host.sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let reason = within(host, race(dead, run)).await?.ok_or("a handler's loop has ended by itself")??;
    ensure(reason == "never", || format!("the reason of a dead letter is {reason:?}"))
}

async fn bounds_hands(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let topic = client.topic("conformance-hands");
    for stored in within(host, topic.send_all((0..10).map(|n| n.to_string()))).await? {
        stored.map_err(text)?;
    }
    let mut jobs = within(host, topic.group("four").in_flight(4).subscribe()).await?.map_err(text)?;
    let mut hands = Vec::new();
    for _ in 0..4 {
        hands.push(next(host, &mut jobs).await?);
    }
    let more = race(jobs.next(), host.sleep(Duration::from_millis(400))).await;
    ensure(more.is_none(), || "a fifth message came although four were in hand".to_string())?;
    for _ in 4..10 {
        drop(hands.remove(0).done());
        hands.push(next(host, &mut jobs).await?);
    }
    Ok(())
}

async fn gives_back(host: &impl Host) -> Checked {
    // Disable claiming, so that only released messages can be redelivered.
    const NEVER: Duration = Duration::from_secs(3_600);
    let client = client(host).await?;
    let topic = client.topic("conformance-back");
    for stored in within(host, topic.send_all((0..20).map(|n| n.to_string()))).await? {
        stored.map_err(text)?;
    }
    let group = topic.group("back").claim_after(NEVER);
    let mut jobs = within(host, group.subscribe()).await?.map_err(text)?;
    let first = next(host, &mut jobs).await?;
    let released = within(host, first.release()).await?.map_err(text)?;
    ensure(released == Settled::Ok, || format!("a message was given back as {released:?}"))?;
    drop(jobs);
    let mut jobs = within(host, group.subscribe()).await?.map_err(text)?;
    let mut seen = BTreeMap::new();
    while seen.len() < 20 {
        let job = next(host, &mut jobs).await?;
        seen.insert(job.body().to_vec(), ());
        drop(job.done());
    }
    Ok(())
}

async fn drops_jobs(host: &impl Host) -> Checked {
    const SOON: Duration = Duration::from_millis(20);
    let client = client(host).await?;
    let topic = client.topic("conformance-dropped");
    let mut jobs = within(host, topic.group("dropped").retry(SOON, SOON).subscribe()).await?.map_err(text)?;
    within(host, topic.send("x")).await?.map_err(text)?;
    drop(next(host, &mut jobs).await?);
    let job = next(host, &mut jobs).await?;
    ensure(job.attempt() == 2, || format!("after a message was dropped came attempt {}", job.attempt()))
}

async fn waits(host: &impl Host) -> Checked {
    const DELAY: Duration = Duration::from_millis(700);
    let client = client(host).await?;
    let topic = client.topic("conformance-time");
    let mut jobs = within(host, topic.group("time").subscribe()).await?.map_err(text)?;
    within(host, topic.send("x")).await?.map_err(text)?;
    let job = next(host, &mut jobs).await?;
    within(host, job.retry_after("later", DELAY)).await?.map_err(text)?;
    let early = race(jobs.next(), host.sleep(DELAY * 4 / 5)).await;
    ensure(early.is_none(), || format!("a retry that was due after {DELAY:?} came before"))?;
    let job = next(host, &mut jobs).await?;
    ensure(job.attempt() == 2, || format!("a retry was attempt {}", job.attempt()))
}

async fn reads_first(host: &impl Host) -> Checked {
    let mut config = config(host);
    // An empty read returns after 0.5 s, and times out after 1.5 s.
    config.timing.block = Duration::from_millis(500);
    let client = client_with(host, config).await?;
    let topic = client.topic("conformance-busy");
    let mut jobs = within(host, topic.group("busy").subscribe()).await?.map_err(text)?;
    within(host, topic.send("x")).await?.map_err(text)?;
    drop(next(host, &mut jobs).await?.done());
    let before = dials(host, &client).await?;
    host.hold_up(Duration::from_secs(2));
    // This may wake the driver before the runtime has polled its sockets.
    within(host, topic.send("y")).await?.map_err(text)?;
    let after = dials(host, &client).await?;
    ensure(after == before, || format!("{} connections were given up whose answers had arrived", after - before))
}

/// The client's number of dials, after allowing time for a reconnect.
async fn dials(host: &impl Host, client: &Client) -> Result<u64, String> {
    host.sleep(Duration::from_millis(300)).await;
    Ok(within(host, client.inspect()).await?.map_err(text)?.stats.dials)
}

async fn drops_sends(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let topic = client.topic("conformance-drop");
    for n in 0..50 {
        begin(pin!(topic.send(n.to_string()))).await;
    }
    takes_different(host, &topic, 50).await
}

async fn waits_for_room(host: &impl Host) -> Checked {
    let mut config = config(host);
    config.limits.backlog_ops = 4;
    let client = client_with(host, config).await?;
    let sent = within(host, client.topic("conformance-room").send_all((0..500).map(|n| n.to_string()))).await?;
    let failed = sent.into_iter().find_map(Result::err);
    ensure(failed.is_none(), || format!("a send that should have waited ended with {failed:?}"))
}

async fn uploads(host: &impl Host) -> Checked {
    const BODY: usize = 4 << 20;
    let client = client(host).await?;
    within(host, client.topic("conformance-large").send(Message::new(alloc::vec![b'x'; BODY]))).await?.map_err(text)?;
    Ok(())
}

async fn leaves_the_line(host: &impl Host) -> Checked {
    let mut config = config(host);
    config.limits.backlog_ops = 2;
    let client = client_with(host, config).await?;
    let topic = client.topic("conformance-line");
    let mut sends: Vec<_> = (0..50).map(|n| Box::pin(topic.send(n.to_string()))).collect();
    for send in &mut sends {
        begin(send.as_mut()).await;
    }
    // Cancel every second send. The first few have been submitted, and the rest are waiting for capacity.
    let wanted: Vec<_> = sends.into_iter().skip(1).step_by(2).collect();
    for send in wanted {
        within(host, send).await?.map_err(text)?;
    }
    takes_different(host, &topic, 25).await
}

async fn cancels(host: &impl Host) -> Checked {
    const DELAY: Duration = Duration::from_millis(500);
    let client = client(host).await?;
    let topic = client.topic("conformance-cancel");
    let mut jobs = within(host, topic.group("cancel").subscribe()).await?.map_err(text)?;
    let cancelled = within(host, topic.send(Message::new("never").delay(DELAY))).await?.map_err(text)?;
    let count = within(host, client.admin().cancel("conformance-cancel", &[cancelled.id])).await?.map_err(text)?;
    // On a slow machine, the message may be due before it is cancelled.
    ensure(count <= 1, || format!("{count} messages were cancelled instead of one"))?;
    within(host, topic.send(Message::new("later").delay(DELAY * 2))).await?.map_err(text)?;
    let job = next(host, &mut jobs).await?;
    ensure(count == 0 || job.body() == b"later", || "a cancelled message came".to_string())
}

async fn hears(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let mut news = within(host, client.subscribe("conformance-news")).await?.map_err(text)?;
    let mut other = Some(within(host, client.subscribe("conformance-news")).await?.map_err(text)?);
    for n in 0..20 {
        // Dropping a subscriber with unread messages must not affect the other subscriber.
        if n == 10 {
            drop(other.take());
        }
        within(host, client.publish("conformance-news", n.to_string())).await?.map_err(text)?;
        let heard = within(host, news.next()).await?.ok_or("a listener has ended by itself")?;
        ensure(heard.body() == n.to_string().as_bytes(), || format!("{heard:?} came instead of message {n}"))?;
    }
    Ok(())
}

async fn answers(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let service = client.service("conformance");
    let serving = service.serve(|request: Request| ready(Ok::<_, String>(request.body().to_uppercase())));
    let calling = async {
        for n in 0..20 {
            // The reply to this abandoned call must not reach another caller.
            begin(pin!(service.call("forgotten"))).await;
            let answer = within(host, service.call(format!("call {n}"))).await?.map_err(text)?;
            ensure(answer.content.body == format!("CALL {n}"), || format!("call {n} has the answer {answer:?}"))?;
        }
        Ok::<_, String>(())
    };
    race(calling, serving).await.ok_or("a server has ended by itself")??;
    let unheard = within(host, service.timeout(Duration::from_millis(300)).call("anybody?")).await?;
    ensure(matches!(unheard, Err(Error::Call(_))), || format!("without a server the answer is {unheard:?}"))
}

async fn pops(host: &impl Host) -> Checked {
    // Use one broker, because order is guaranteed only within one list.
    let [_, second] = host.brokers();
    let client = client_with(host, Config { brokers: Vec::from([second]), ..Config::default() }).await?;
    let list = client.list("conformance");
    for n in 0..20 {
        within(host, list.push(&n)).await?.map_err(text)?;
    }
    let mut mails = within(host, list.subscribe()).await?.map_err(text)?;
    for n in 0..20 {
        let mail = within(host, mails.next()).await?.ok_or("a consumer of a list has ended by itself")?;
        let value: i32 = mail.json().map_err(|why| why.0)?;
        ensure(value == n, || format!("{value} came instead of {n}"))?;
        drop(mail.done());
    }
    Ok(())
}

async fn discovers(host: &impl Host) -> Checked {
    let port = host.announcements();
    let discovery = Some(Discovery { listen: port, ..Discovery::default() });
    let client = within(host, host.connect(Config { discovery, ..Config::default() })).await?.map_err(text)?;
    let mut announcers = Vec::new();
    for broker in host.brokers() {
        let announce = Announce {
            name: "imq-broker".to_string(),
            advertise: broker.clone(),
            interval: Duration::from_secs(1),
            to: Vec::from([port]),
            transport: Transport::Plain,
        };
        let config = Config { brokers: Vec::from([broker]), announce: Some(announce), ..Config::default() };
        announcers.push(within(host, host.connect(config)).await?.map_err(text)?);
    }
    let both = client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == 2);
    within(host, both).await?.map_err(text)?;
    let topic = client.topic("conformance-announced");
    within(host, topic.send("x")).await?.map_err(text)?;

    let [first, _] = host.brokers();
    within(host, announcers.remove(0).close(Duration::from_secs(5))).await?.map_err(text)?;
    let one = client.until(|fleet| fleet.iter().all(|broker| broker.leaving == (broker.address == first)));
    within(host, one).await?.map_err(text)?;
    let mut brokers = BTreeMap::new();
    for stored in within(host, topic.send_all((0..10).map(|n| n.to_string()))).await? {
        brokers.insert(stored.map_err(text)?.broker, ());
    }
    ensure(brokers.len() == 1, || "a broker that has said goodbye gets messages".to_string())
}

async fn idles(host: &impl Host) -> Checked {
    /// Allows for each broker's periodic memory check, and for this check's own calls.
    const TURNS: u64 = 20;
    let client = client(host).await?;
    let before = within(host, client.inspect()).await?.map_err(text)?;
    host.sleep(Duration::from_secs(3)).await;
    let after = within(host, client.inspect()).await?.map_err(text)?;
    let turns = after.turns - before.turns;
    ensure(turns <= TURNS, || format!("{turns} turns of the driver in three idle seconds, more than {TURNS}"))
}

async fn outlives(host: &mut impl Host) -> Checked {
    let client = client(host).await?;
    let [first, _] = host.brokers();
    let topic = client.topic("conformance-crash");
    let mut jobs = within(host, topic.group("crash").subscribe()).await?.map_err(text)?;
    let mut news = within(host, client.subscribe("conformance-crash")).await?.map_err(text)?;
    host.crash();
    let away = client.until(|fleet| fleet.iter().any(|broker| broker.address == first && !broker.ready));
    within(host, away).await?.map_err(text)?;
    for stored in within(host, topic.send_all((0..100).map(|n| n.to_string()))).await? {
        stored.map_err(text)?;
    }
    host.restart();
    let back = client.until(|fleet| fleet.iter().all(|broker| broker.ready));
    within(host, back).await?.map_err(text)?;
    let mut brokers = BTreeMap::new();
    for stored in within(host, topic.send_all((100..200).map(|n| n.to_string()))).await? {
        *brokers.entry(stored.map_err(text)?.broker).or_insert(0) += 1;
    }
    ensure(brokers.len() == 2, || "the broker that is back gets no messages".to_string())?;
    take_different(host, &mut jobs, 200).await?;
    for n in 0..20 {
        within(host, client.publish("conformance-crash", n.to_string())).await?.map_err(text)?;
        let heard = within(host, news.next()).await?.ok_or("a listener has ended by itself")?;
        ensure(heard.body() == n.to_string().as_bytes(), || format!("{heard:?} came instead of message {n}"))?;
    }
    Ok(())
}

async fn finishes(host: &impl Host) -> Checked {
    let (watcher, dropped) = (client(host).await?, client(host).await?);
    for n in 0..50 {
        begin(pin!(dropped.topic("conformance-last").send(n.to_string()))).await;
    }
    drop(dropped);
    takes_different(host, &watcher.topic("conformance-last"), 50).await
}

async fn ends(host: &impl Host) -> Checked {
    let watcher = client(host).await?;
    let broker = watcher.fleet().first().map(|broker| broker.id).ok_or("there is no broker")?;
    // Clients of earlier checks may still be shutting down.
    stays_alone(host, &watcher, broker).await?;

    let closed = client(host).await?;
    let topic = closed.topic("conformance-end");
    within(host, topic.send("x")).await?.map_err(text)?;
    within(host, closed.close(Duration::from_secs(5))).await?.map_err(text)?;
    let refused = within(host, topic.send("y")).await?;
    ensure(refused == Err(Error::Stopped), || format!("a closed client answered a send with {refused:?}"))?;

    let dropped = client(host).await?;
    let jobs = within(host, dropped.topic("conformance-end").group("end").subscribe()).await?.map_err(text)?;
    ensure(connections(host, &watcher, broker).await? > 1, || "a client has no connection".to_string())?;
    drop((dropped, jobs, topic));
    // Clients that are dropped immediately still have a dial in progress.
    for _ in 0..20 {
        drop(within(host, host.connect(config(host))).await?.map_err(text)?);
    }
    stays_alone(host, &watcher, broker).await
}

/// Waits until `watcher` has the broker's only connection. It polls, because brokers do not report disconnects.
async fn stays_alone(host: &impl Host, watcher: &Client, broker: BrokerId) -> Checked {
    for _ in 0..100 {
        if connections(host, watcher, broker).await? == 1 {
            return Ok(());
        }
        host.sleep(Duration::from_millis(100)).await;
    }
    Err("connections stay open ten seconds after the last handle is gone".to_string())
}

async fn connections(host: &impl Host, client: &Client, broker: BrokerId) -> Result<usize, String> {
    let words = ["CLIENT", "LIST"].map(|word| Bytes::from_static(word.as_bytes()));
    let reply = within(host, client.command(broker, Command::Raw(words.into()))).await?.map_err(text)?;
    match &reply {
        Reply::Error(error) => Err(error.text().to_string()),
        reply => Ok(reply.view().as_str().map_or(0, |list| list.lines().filter(|line| !line.is_empty()).count())),
    }
}

// Helpers.

fn config(host: &impl Host) -> Config {
    Config { brokers: host.brokers().into(), ..Config::default() }
}

/// A client for which both brokers are ready.
async fn client(host: &impl Host) -> Result<Client, String> {
    client_with(host, config(host)).await
}

/// A client for which all configured brokers are ready.
async fn client_with(host: &impl Host, config: Config) -> Result<Client, String> {
    let brokers = config.brokers.len();
    let client = within(host, host.connect(config)).await?.map_err(text)?;
    let ready = client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() == brokers);
    within(host, ready).await?.map_err(text)?;
    Ok(client)
}

async fn next(host: &impl Host, jobs: &mut Subscription) -> Result<Job, String> {
    within(host, jobs.next()).await?.ok_or_else(|| "a subscription has ended by itself".to_string())
}

/// Polls a future once, to start it.
async fn begin(mut what: Pin<&mut impl Future>) {
    poll_fn(|cx| {
        let _ = what.as_mut().poll(cx);
        Poll::Ready(())
    })
    .await;
}

/// Consumes from a topic until `messages` distinct messages have arrived.
async fn takes_different(host: &impl Host, topic: &Topic, messages: usize) -> Checked {
    let mut jobs = within(host, topic.group("all").subscribe()).await?.map_err(text)?;
    take_different(host, &mut jobs, messages).await
}

async fn take_different(host: &impl Host, jobs: &mut Subscription, messages: usize) -> Checked {
    let mut seen = BTreeMap::new();
    while seen.len() < messages {
        let job = next(host, jobs).await?;
        seen.insert(job.body().to_vec(), ());
        drop(job.done());
    }
    Ok(())
}

async fn within<T>(host: &impl Host, future: impl Future<Output = T>) -> Result<T, String> {
    /// Longer than any step takes, so that only a hang fails.
    const PATIENCE: Duration = Duration::from_secs(30);
    race(future, host.sleep(PATIENCE)).await.ok_or_else(|| format!("nothing has happened within {PATIENCE:?}"))
}

/// The output of `future`, or `None` if `other` completes first.
async fn race<T, U>(future: impl Future<Output = T>, other: impl Future<Output = U>) -> Option<T> {
    let (mut future, mut other) = (pin!(future), pin!(other));
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => other.as_mut().poll(cx).map(|_| None),
    })
    .await
}

fn ensure(holds: bool, seen: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(seen()) }
}

fn text(error: impl fmt::Display) -> String {
    error.to_string()
}
