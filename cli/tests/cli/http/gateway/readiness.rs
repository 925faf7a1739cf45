//! `/readyz` while the brokers are connected and refuse messages.

use super::*;
use crate::http::outages::readiness;

fn until_ready(gateway: &Gateway) {
    eventually(|| get(&gateway.address, "/readyz"), |response| response.status() == 200);
}

fn until_refusing(gateway: &Gateway, cause: &str) {
    let has_cause = |text: &str| text.starts_with("not ready") && text.contains(cause);
    eventually(|| get(&gateway.address, "/readyz"), |it| it.status() == 503 && has_cause(it.text()));
}

#[test]
fn the_gateway_is_not_ready_while_sends_are_refused_and_recovers_without_traffic() {
    require_redis!();
    let faults = [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "OOM"),
        ("CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0", "NOREPLICAS"),
        ("ACL SETUSER default -xadd", "ACL SETUSER default +xadd", "NOPERM"),
        ("ACL SETUSER default resetkeys ~eu:streaming:*", "ACL SETUSER default allkeys", "NOPERM"),
        ("SET eu:streaming:mq:draining 1", "DEL eu:streaming:mq:draining", "draining"),
        ("SET eu:stream:topic:t:p:0 x", "DEL eu:stream:topic:t:p:0", "WRONGTYPE"),
    ];
    let check = |(fault, repair, cause): (&str, &str, &str)| {
        let redis = Redis::start();
        let gateway = Gateway::start(&redis.address(), &["--wait=1s", "--namespace=eu", "--metrics=127.0.0.1:0"]);
        until_ready(&gateway);
        redis.ask(&Vec::from_iter(fault.split(' ')));
        let refuse = || assert_eq!(gateway.post("/topics/t", &[], b"x").status(), 503, "{fault}");
        crate::support::repeating(refuse, || until_refusing(&gateway, cause));
        until_refusing(&gateway, cause);
        eventually(|| readiness(&gateway.process), |text| text.starts_with("not ready"));
        assert_eq!(get(&gateway.address, "/healthz").status(), 200);
        redis.ask(&Vec::from_iter(repair.split(' ')));
        until_ready(&gateway);
        eventually(|| gateway.post("/topics/t", &[], b"x").status(), |status| *status == 200);
        assert_eq!(redis.count(&["EXISTS", "eu:streaming:mq:nothing"]), 0);
    };
    std::thread::scope(|scope| drop(faults.map(|fault| scope.spawn(move || check(fault)))));
}

#[test]
fn one_broker_with_enough_replicas_makes_the_gateway_ready() {
    require_redis!();
    let servers = Redis::several(2, &["--repl-diskless-sync-delay", "0"]);
    let gateway = Gateway::start(&format!("{},{}", servers[0].address(), servers[1].address()), &["--replicas=1"]);
    until_refusing(&gateway, "too few replicas");
    let _replica = Redis::with(&["--replicaof", "127.0.0.1", servers[1].address().rsplit(':').next().unwrap()]);
    until_ready(&gateway);
}
