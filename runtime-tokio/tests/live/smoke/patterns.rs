//! One short use of each pattern. [`Fleet::idle`] marks the places where an idle timeout could do harm.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flota_tokio::op::{Order, Policy, Retention, Settled};
use flota_tokio::topic::When;
use flota_tokio::{CallError, Error, Job, Letters, Limit, Message, Position, Request};

use crate::smoke::fleet::Fleet;
use crate::support::{stream, within};

const SOON: Duration = Duration::from_millis(50);
const GRACE: Duration = Duration::from_secs(10);

pub(crate) async fn all(fleet: &Fleet) {
    tokio::join!(
        topics(fleet),
        exclusive_partitions(fleet),
        dedupe(fleet),
        tenants(fleet),
        broadcast(fleet),
        calls(fleet),
        lists(fleet),
        administration(fleet),
    );
    // Last, because it takes a server away from the others.
    drain(fleet).await;
}

fn text(body: &[u8]) -> String {
    String::from_utf8(body.to_vec()).unwrap()
}

async fn finish(job: Job) -> String {
    let body = text(job.body());
    assert_eq!(within(job.done()).await.unwrap(), Settled::Ok);
    body
}

/// One key whose messages have two tenants, each with limits.
async fn tenants(fleet: &Fleet) {
    let client = fleet.client().await;
    let (imports, bodies) = (client.topic("imports"), ["a1", "a2", "b1", "a3", "b2"]);
    for body in bodies {
        within(imports.send(Message::new(body).key("k").header("tenant", &body[..1]))).await.unwrap();
    }
    let limit = Limit::new("tenant").rate(5).concurrency_each(1).per_header("tenant");
    let mut jobs = within(imports.group("g").order(Order::Key).limit(limit).unwrap().subscribe()).await.unwrap();
    for body in bodies {
        assert_eq!(finish(within(jobs.next()).await.unwrap()).await, body);
    }
    within(jobs.close(GRACE)).await.unwrap();
}

/// Retries, delays, dead letters and at-most-once sends.
async fn topics(fleet: &Fleet) {
    let client = fleet.client().await;
    let orders = client.topic("orders").partitions(2).policy(Policy::AtMostOnce);
    let mut jobs = within(orders.group("g").retry(SOON, SOON).max_deliveries(3).subscribe()).await.unwrap();
    for _round in 0..2 {
        fleet.idle().await;
        for message in
            ["plain", "again", "poison", "bad"].map(Message::new).into_iter().chain([Message::new("late").delay(SOON)])
        {
            within(orders.send(message)).await.unwrap();
        }
        let mut seen = Vec::new();
        while seen.len() < 8 {
            let job = within(jobs.next()).await.unwrap();
            seen.push(format!("{} {}", text(job.body()), job.attempt()));
            let receipt = match (job.body(), job.attempt()) {
                (b"again", 1) | (b"poison", _) => job.retry("failed"),
                (b"bad", _) => job.reject("invalid"),
                _ => job.done(),
            };
            assert!(!within(receipt).await.unwrap().is_unconfirmed());
        }
        seen.sort();
        assert_eq!(seen, ["again 1", "again 2", "bad 1", "late 1", "plain 1", "poison 1", "poison 2", "poison 3"]);
    }
    let admin = client.admin();
    assert_eq!(within(admin.dead_letters("orders", Letters::all())).await.unwrap().len(), 4);
    assert_eq!(within(admin.drop("orders", Letters::all().reason("failed"))).await.unwrap().done, 2);
    assert_eq!(within(admin.replay("orders", Letters::all())).await.unwrap().done, 2);
    for _ in 0..2 {
        assert_eq!(finish(within(jobs.next()).await.unwrap()).await, "bad");
    }
    within(jobs.close(GRACE)).await.unwrap();
    let report = within(admin.topics(Some("orders"))).await.unwrap().remove(0);
    assert_eq!((report.pending, report.lag, report.dead, report.scheduled), (0, 0, 0, 0));
    client.close(&["dead_lettered"]).await;
}

/// Each key stays in order while its partition passes from one consumer to the next.
async fn exclusive_partitions(fleet: &Fleet) {
    let client = fleet.client().await;
    let ledger = client.topic("ledger").partitions(2);
    let mut handled: BTreeMap<Vec<u8>, Vec<String>> = BTreeMap::new();
    for numbers in [0..3, 3..6] {
        let mut jobs = within(ledger.group("g").order(Order::Key).subscribe()).await.unwrap();
        fleet.idle().await;
        for (n, key) in numbers.flat_map(|n| ["a", "b", "c", "d"].map(|key| (n, key))) {
            within(ledger.send(Message::new(n.to_string()).key(key))).await.unwrap();
        }
        for _ in 0..12 {
            let job = within(jobs.next()).await.unwrap();
            assert!(job.fence().is_some());
            handled.entry(job.key().unwrap().to_vec()).or_default().push(finish(job).await);
        }
        within(jobs.close(GRACE)).await.unwrap();
    }
    assert!(handled.values().all(|bodies| *bodies == ["0", "1", "2", "3", "4", "5"]), "{handled:?}");
    client.close(&[]).await;
}

async fn dedupe(fleet: &Fleet) {
    let client = fleet.client().await;
    let payments = client.topic("payments");
    let mut jobs = within(payments.group("g").dedupe(Duration::from_secs(600)).subscribe()).await.unwrap();
    let payment = |name: &'static str| Message::new(name).key("k").unique(name);
    within(payments.send(payment("first"))).await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    // A slow handler.
    fleet.idle().await;
    assert_eq!(finish(job).await, "first");
    // One key is one stream, so the duplicate would come first.
    for name in ["first", "second"] {
        within(payments.send(payment(name))).await.unwrap();
    }
    assert_eq!(finish(within(jobs.next()).await.unwrap()).await, "second");
    within(jobs.close(GRACE)).await.unwrap();
    client.close(&[]).await;
}

async fn broadcast(fleet: &Fleet) {
    let (publisher, client) = tokio::join!(fleet.client(), fleet.client());
    let mut listeners = Vec::new();
    // The second channel joins a read that is blocked on the first.
    for channel in ["news", "prices"] {
        listeners.push((channel, within(client.broadcast(channel).buffer(2).subscribe()).await.unwrap()));
        for (channel, listener) in &mut listeners {
            let sent: BTreeSet<String> = (0..6).map(|n| format!("{channel} {n}")).collect();
            for body in &sent {
                within(publisher.publish(channel, body.clone())).await.unwrap();
            }
            // The buffer is full, so nothing is read meanwhile.
            fleet.idle().await;
            let mut heard = BTreeSet::new();
            for _ in &sent {
                heard.insert(text(within(listener.next()).await.unwrap().body()));
            }
            assert_eq!((heard, listener.gaps(), listener.dropped()), (sent, 0, 0));
        }
    }
    tokio::join!(publisher.close(&[]), client.close(&[]));
}

async fn calls(fleet: &Fleet) {
    let (caller, server) = tokio::join!(fleet.client(), fleet.client());
    let serving = server.service("upper").serve(|request: Request| async move {
        match request.body() {
            "fail" => return Err("refused"),
            "slow" => fleet.idle().await,
            _ => {}
        }
        Ok(request.body().to_uppercase())
    });
    let stopper = serving.stopper();
    let calling = async {
        let upper = caller.service("upper").timeout(Duration::from_secs(25));
        // This caller has not met the idle timeout yet.
        let newcomer = fleet.client_with(fleet.config()).await;
        let slow = newcomer.service("upper").timeout(Duration::from_secs(25));
        assert_eq!(within(slow.call("slow")).await.unwrap().content.body, "SLOW");
        newcomer.close(&[]).await;
        for service in [upper.clone(), upper.compatible()] {
            fleet.idle().await;
            for body in ["a", "b"] {
                assert_eq!(within(service.call(body)).await.unwrap().content.body, body.to_uppercase());
            }
            assert!(matches!(within(service.call("fail")).await, Err(Error::Call(CallError::Failed(_)))));
        }
        stopper.stop();
    };
    tokio::join!(serving, calling).0.unwrap();
    tokio::join!(caller.close(&[]), server.close(&["handler_failed"]));
}

async fn lists(fleet: &Fleet) {
    let client = fleet.client().await;
    for list in [client.list("mail"), client.list("pings").at_most_once()] {
        let mut mails = within(list.subscribe()).await.unwrap();
        fleet.idle().await;
        within(list.push(&1)).await.unwrap();
        within(list.push(&2)).await.unwrap();
        within(list.push_when(&3, When::After(SOON))).await.unwrap();
        let mut taken = BTreeSet::new();
        for _ in 0..3 {
            let mail = within(mails.next()).await.unwrap();
            taken.insert(mail.json::<u32>().unwrap());
            mail.done();
        }
        within(mails.close(GRACE)).await.unwrap();
        assert_eq!((taken, within(list.length()).await.unwrap()), ([1, 2, 3].into(), 0));
    }
    assert!(fleet.servers.iter().all(|server| server.ask(&["KEYS", "imq:*:worker:*"]).is_empty()));
    client.close(&[]).await;
}

async fn administration(fleet: &Fleet) {
    let client = fleet.client().await;
    let (audit, admin) = (client.topic("audit").retention(Retention::forever()), client.admin());
    let mut jobs = within(audit.group("g").subscribe()).await.unwrap();
    fleet.idle().await;
    for body in ["a", "b"] {
        within(audit.send(body)).await.unwrap();
        finish(within(jobs.next()).await.unwrap()).await;
    }
    assert_eq!(within(admin.groups("audit")).await.unwrap()[0].consumers.len(), 1);
    assert!(matches!(within(admin.delete_group("audit", "g", false)).await, Err(Error::InUse(_))));
    within(jobs.close(GRACE)).await.unwrap();

    assert_eq!(within(admin.peek("audit", 10)).await.unwrap().len(), 2);
    assert!(within(admin.pause_group("audit", "g")).await.unwrap());
    assert!(within(admin.resume_group("audit", "g")).await.unwrap());
    within(admin.reset_group("audit", "g", Position::Start, false)).await.unwrap();
    assert_eq!(within(admin.groups("audit")).await.unwrap()[0].lag, 2);
    assert_eq!(within(admin.grow("audit", 2)).await.unwrap().brokers.len(), 2);
    within(admin.retain("audit", Retention::max_len(100))).await.unwrap();
    let later = within(audit.send(Message::new("later").delay(Duration::from_secs(600)))).await.unwrap();
    assert_eq!(within(admin.cancel("audit", &[later.id])).await.unwrap(), 1);
    within(admin.delete_group("audit", "g", false)).await.unwrap();
    within(admin.delete_topic("audit", false)).await.unwrap();
    assert_eq!(fleet.total(&["EXISTS", &stream("audit", 0)]), 0);
    client.close(&["topic_grown"]).await;
}

async fn drain(fleet: &Fleet) {
    let client = fleet.client().await;
    let admin = client.admin();
    for body in ["a", "b", "c", "d"] {
        within(client.topic("backlog").send(body)).await.unwrap();
    }
    let leaving = client.fleet()[0].address.clone();
    let drain = within(admin.drain(&leaving)).await.unwrap();
    while within(drain.move_idle()).await.unwrap() > 0 {}
    assert_eq!(within(drain.look()).await.unwrap().left, []);
    let report = within(admin.topics(Some("backlog"))).await.unwrap().remove(0);
    assert_eq!(report.length, 4);
    assert!(report.brokers.iter().all(|broker| broker.address != leaving || broker.partitions[0].length == 0));
    assert!(within(admin.cancel_drain(&leaving)).await.unwrap());
    client.close(&[]).await;
}
