//! The conformance suite for runtime adapters. Call [`conformance`] from your adapter's tests.
//!
//! The suite needs a [`Host`], which provides the runtime and two brokers, the first of which can be crashed. Every
//! check goes through the public client API. The checks detect faults such as a driver that is polled too rarely, a
//! stream that returns `Pending` without waking, a timer that fires early or never, and a dial that cannot be
//! cancelled.
//!
//! The suite passes even if the adapter omits [`configure_stream`](crate::driver::sockets::configure_stream), or if its
//! UDP socket returns `Pending` while a datagram is queued. Check the rules of [`net`](crate::driver::net) yourself.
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
use crate::driver::wakers::race;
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
    passes("messages of a key are handled in order, and a retry blocks its key", keeps_order(host).await)?;
    passes("a rejected message becomes a dead letter", dead_letters(host).await)?;
    passes("the in-flight limit holds, and settling frees capacity", limits_in_flight(host).await)?;
    passes("a dropped subscription releases its messages", releases(host).await)?;
    passes("a message dropped without a verdict is redelivered", drops_jobs(host).await)?;
    passes("timers fire, and never early", waits(host).await)?;
    passes("replies received while the thread is blocked are read before timeouts", reads_first(host).await)?;
    passes("a submitted send completes after its future is dropped", drops_sends(host).await)?;
    passes("sends wait while the backlog is full", waits_for_capacity(host).await)?;
    passes("a body larger than one socket write is sent completely", uploads(host).await)?;
    passes("cancelling a waiting send does not block later sends", cancels_waiting_sends(host).await)?;
    passes("a cancelled message is never delivered", cancels(host).await)?;
    passes("subscribers receive each broadcast once and in order", broadcasts(host).await)?;
    passes("a call gets its reply, or times out without a server", calls(host).await)?;
    passes("a list queue delivers its messages in order", pops(host).await)?;
    passes("an announced broker is used until it announces that it is leaving", discovers(host).await)?;
    passes("an idle client sleeps", idles(host).await)?;
    passes("a crashed broker is skipped, and used again after it restarts", survives_crash(host).await)?;
    passes("outstanding sends complete after the last handle is dropped", finishes(host).await)?;
    passes("a closed client rejects sends, and dropping the last handle stops the driver", ends(host).await)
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
    // A broker that falls behind during the burst gets less than half.
    ensure(brokers.len() == 2, || format!("stored by broker: {brokers:?}"))?;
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
    within(host, race(run, all)).await?.map_err(|_| "a future that never completes has completed")?.map_err(text)?;
    for (key, seen) in seen.into_inner() {
        ensure(seen.is_sorted() && seen.len() == 100 / KEYS, || format!("key {key} received {seen:?}"))?;
    }
    Ok(())
}

async fn dead_letters(host: &impl Host) -> Checked {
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
    let reason = within(host, race(dead, run)).await?.map_err(|_| "the handler loop ended unexpectedly")??;
    ensure(reason == "never", || format!("the dead letter has the reason {reason:?}"))
}

async fn limits_in_flight(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let topic = client.topic("conformance-hands");
    for stored in within(host, topic.send_all((0..10).map(|n| n.to_string()))).await? {
        stored.map_err(text)?;
    }
    let mut jobs = within(host, topic.group("four").in_flight(4).subscribe()).await?.map_err(text)?;
    let mut in_flight = Vec::new();
    for _ in 0..4 {
        in_flight.push(next(host, &mut jobs).await?);
    }
    let more = race(jobs.next(), host.sleep(Duration::from_millis(400))).await.ok();
    ensure(more.is_none(), || "a fifth message was delivered with four in flight".to_string())?;
    for _ in 4..10 {
        drop(in_flight.remove(0).done());
        in_flight.push(next(host, &mut jobs).await?);
    }
    Ok(())
}

async fn releases(host: &impl Host) -> Checked {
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
    ensure(released == Settled::Ok, || format!("a release was settled as {released:?}"))?;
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
    ensure(job.attempt() == 2, || format!("a dropped message was redelivered as attempt {}", job.attempt()))
}

async fn waits(host: &impl Host) -> Checked {
    const DELAY: Duration = Duration::from_millis(700);
    let client = client(host).await?;
    let topic = client.topic("conformance-time");
    let mut jobs = within(host, topic.group("time").subscribe()).await?.map_err(text)?;
    within(host, topic.send("x")).await?.map_err(text)?;
    let job = next(host, &mut jobs).await?;
    let before = within(host, client.inspect()).await?.map_err(text)?.at;
    within(host, job.retry_after("later", DELAY)).await?.map_err(text)?;
    let job = next(host, &mut jobs).await?;
    let waited = within(host, client.inspect()).await?.map_err(text)?.at.since(before);
    ensure(waited >= DELAY * 4 / 5, || format!("a retry with a delay of {DELAY:?} was delivered after {waited:?}"))?;
    ensure(job.attempt() == 2, || format!("the retry was delivered as attempt {}", job.attempt()))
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
    ensure(after == before, || format!("{} connections timed out with unread replies", after - before))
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
    consume_distinct(host, &topic, 50).await
}

async fn waits_for_capacity(host: &impl Host) -> Checked {
    let mut config = config(host);
    config.limits.backlog_ops = 4;
    let client = client_with(host, config).await?;
    let sent = within(host, client.topic("conformance-room").send_all((0..500).map(|n| n.to_string()))).await?;
    let failed = sent.into_iter().find_map(Result::err);
    ensure(failed.is_none(), || format!("a send that should have waited failed with {failed:?}"))
}

async fn uploads(host: &impl Host) -> Checked {
    const BODY: usize = 4 << 20;
    let client = client(host).await?;
    within(host, client.topic("conformance-large").send(Message::new(alloc::vec![b'x'; BODY]))).await?.map_err(text)?;
    Ok(())
}

async fn cancels_waiting_sends(host: &impl Host) -> Checked {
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
    consume_distinct(host, &topic, 25).await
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
    ensure(count == 0 || job.body() == b"later", || "a cancelled message was delivered".to_string())
}

async fn broadcasts(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let mut news = within(host, client.subscribe("conformance-news")).await?.map_err(text)?;
    let mut other = Some(within(host, client.subscribe("conformance-news")).await?.map_err(text)?);
    for n in 0..20 {
        // Dropping a subscriber with unread messages must not affect the other subscriber.
        if n == 10 {
            drop(other.take());
        }
        within(host, client.publish("conformance-news", n.to_string())).await?.map_err(text)?;
        let received = within(host, news.next()).await?.ok_or("a broadcast subscription ended unexpectedly")?;
        ensure(received.body() == n.to_string().as_bytes(), || format!("expected message {n}, received {received:?}"))?;
    }
    Ok(())
}

async fn calls(host: &impl Host) -> Checked {
    let client = client(host).await?;
    let service = client.service("conformance");
    let serving = service.serve(|request: Request| ready(Ok::<_, String>(request.body().to_uppercase())));
    let calling = async {
        for n in 0..20 {
            // The reply to this abandoned call must not reach another caller.
            begin(pin!(service.call("forgotten"))).await;
            let answer = within(host, service.call(format!("call {n}"))).await?.map_err(text)?;
            ensure(answer.content.body == format!("CALL {n}"), || format!("call {n} got the reply {answer:?}"))?;
        }
        Ok::<_, String>(())
    };
    race(calling, serving).await.map_err(|_| "the service ended unexpectedly")??;
    let unheard = within(host, service.timeout(Duration::from_millis(300)).call("anybody?")).await?;
    ensure(matches!(unheard, Err(Error::Call(_))), || format!("a call without a server returned {unheard:?}"))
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
        let mail = within(host, mails.next()).await?.ok_or("a list consumer ended unexpectedly")?;
        let value: i32 = mail.json().map_err(|why| why.0)?;
        ensure(value == n, || format!("expected {n}, received {value}"))?;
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
    ensure(brokers.len() == 1, || "a leaving broker received messages".to_string())
}

async fn idles(host: &impl Host) -> Checked {
    /// Allows for each broker's periodic memory check, and for this check's own calls.
    const TURNS: u64 = 24;
    let client = client(host).await?;
    let before = within(host, client.inspect()).await?.map_err(text)?;
    // An alarm that fires early makes the driver spin, but only before a timer.
    within(host, client.sleep(Duration::from_secs(1))).await?.map_err(text)?;
    host.sleep(Duration::from_secs(2)).await;
    let after = within(host, client.inspect()).await?.map_err(text)?;
    let turns = after.turns - before.turns;
    ensure(turns <= TURNS, || format!("the idle driver was polled {turns} times in 3 s; the limit is {TURNS}"))
}

async fn survives_crash(host: &mut impl Host) -> Checked {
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
    ensure(brokers.len() == 2, || "the restarted broker received no messages".to_string())?;
    receive_distinct(host, &mut jobs, 200).await?;
    for n in 0..20 {
        within(host, client.publish("conformance-crash", n.to_string())).await?.map_err(text)?;
        let received = within(host, news.next()).await?.ok_or("a broadcast subscription ended unexpectedly")?;
        ensure(received.body() == n.to_string().as_bytes(), || format!("expected message {n}, received {received:?}"))?;
    }
    Ok(())
}

async fn finishes(host: &impl Host) -> Checked {
    let (watcher, dropped) = (client(host).await?, client(host).await?);
    for n in 0..50 {
        begin(pin!(dropped.topic("conformance-last").send(n.to_string()))).await;
    }
    drop(dropped);
    consume_distinct(host, &watcher.topic("conformance-last"), 50).await
}

async fn ends(host: &impl Host) -> Checked {
    let watcher = client(host).await?;
    let broker = watcher.fleet().first().map(|broker| broker.id).ok_or("there is no broker")?;
    // Clients of earlier checks may still be shutting down.
    wait_for_disconnects(host, &watcher, broker).await?;

    let closed = client(host).await?;
    let topic = closed.topic("conformance-end");
    within(host, topic.send("x")).await?.map_err(text)?;
    within(host, closed.close(Duration::from_secs(5))).await?.map_err(text)?;
    let refused = within(host, topic.send("y")).await?;
    ensure(refused == Err(Error::Stopped), || format!("a send on a closed client returned {refused:?}"))?;

    let dropped = client(host).await?;
    let jobs = within(host, dropped.topic("conformance-end").group("end").subscribe()).await?.map_err(text)?;
    ensure(connections(host, &watcher, broker).await? > 1, || "a client has no connection".to_string())?;
    drop((dropped, jobs, topic));
    // Clients that are dropped immediately still have a dial in progress.
    for _ in 0..20 {
        drop(within(host, host.connect(config(host))).await?.map_err(text)?);
    }
    wait_for_disconnects(host, &watcher, broker).await
}

/// Waits until `watcher` has the broker's only connection. It polls, because brokers do not report disconnects.
async fn wait_for_disconnects(host: &impl Host, watcher: &Client, broker: BrokerId) -> Checked {
    for _ in 0..100 {
        if connections(host, watcher, broker).await? == 1 {
            return Ok(());
        }
        host.sleep(Duration::from_millis(100)).await;
    }
    Err("connections were still open 10 s after the last handle was dropped".to_string())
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
    within(host, jobs.next()).await?.ok_or_else(|| "a subscription ended unexpectedly".to_string())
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
async fn consume_distinct(host: &impl Host, topic: &Topic, messages: usize) -> Checked {
    let mut jobs = within(host, topic.group("all").subscribe()).await?.map_err(text)?;
    receive_distinct(host, &mut jobs, messages).await
}

async fn receive_distinct(host: &impl Host, jobs: &mut Subscription, messages: usize) -> Checked {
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
    race(future, host.sleep(PATIENCE)).await.map_err(|_| format!("timed out after {PATIENCE:?}"))
}

fn ensure(holds: bool, seen: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(seen()) }
}

fn text(error: impl fmt::Display) -> String {
    error.to_string()
}
