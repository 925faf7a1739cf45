//! `flota watch` and `flota announce` with a real server.

use crate::support::{
    Redis, Running, announcement, assert_timing, broadcast, broadcast_address, eventually, flota, free_tcp_port,
    free_udp_port, require_redis,
};

fn announcer(redis: &Redis, port: u16) -> Running {
    let address = redis.address();
    let to = broadcast_address(port);
    Running::start(&["announce", "--redis", &address, "--advertise", &address, "--interval", "0.2", "--to", &to])
}

#[test]
fn watch_reports_announced_ready_withdrawn_and_expired_brokers() {
    require_redis!();
    let port = free_udp_port();
    let redis = Redis::start();
    let watch = Running::watching(flota(&["watch", "--json", "--discover", &broadcast_address(port)]), port);
    let first = announcer(&redis, port);
    let announced = watch.until(|line| line["event"] == "announced");
    assert_eq!(announced["address"], redis.address());
    let run_id = redis.text(&["INFO", "server"]);
    let run_id = run_id.lines().find_map(|line| line.strip_prefix("run_id:")).unwrap();
    let guid = announced["guid"].as_str().unwrap();
    assert_eq!(guid.get(..8), run_id.get(..8), "made from the run id");
    watch.until(|line| line["event"] == "ready" && line["guid"] == guid);

    first.until_said("announcing");
    first.signal("TERM");
    first.ended().succeeded();
    watch.until(|line| line["event"] == "withdrawn" && line["guid"] == guid);

    // One announcement of a second, and then silence.
    let silent = Redis::start();
    broadcast(port, &announcement(silent.address, 1));
    let address = silent.address();
    watch.until(|line| line["event"] == "ready" && line["address"] == address);
    let expired = watch.until(|line| line["event"] == "expired" && line["address"] == address);
    let silence = expired["silent_ms"].as_u64().unwrap();
    assert!(silence >= 6_001, "{expired}");
    assert_timing!(silence < 7_000, "{expired}");

    watch.signal("TERM");
    watch.ended().succeeded();
}

#[test]
fn a_dead_server_is_withdrawn_by_its_announcer_and_returns_as_a_new_process() {
    require_redis!();
    let port = free_udp_port();
    let server_port = free_tcp_port();
    let redis = Redis::on_port(server_port, &[]);
    let watch = Running::start(&["watch", "--json", "--discover", &broadcast_address(port)]);
    let announcer = announcer(&redis, port);
    let ready = watch.until(|line| line["event"] == "ready");
    drop(redis);
    announcer.until_said("not announcing");
    watch.until(|line| line["event"] == "withdrawn" && line["guid"] == ready["guid"]);
    let _redis = Redis::on_port(server_port, &[]);
    watch.until(|line| line["event"] == "ready" && line["guid"] != ready["guid"]);
    announcer.signal("INT");
    assert_eq!(announcer.ended().code(), 130);
}

#[test]
fn an_announced_host_name_is_warned_of() {
    let (port, closed) = (free_udp_port(), format!("127.0.0.1:{}", free_tcp_port()));
    let to = broadcast_address(port);
    let announcer = ["announce", "--json", "--redis", &closed, "--advertise", "localhost:7401", "--to", &to];
    let announcer = Running::start(&announcer);
    announcer.until_said("localhost:7401 is a host name");
    announcer.until_said("not announcing");
    announcer.signal("TERM");
    let said = announcer.ended().succeeded();
    let object = |line: &str| serde_json::from_str::<serde_json::Value>(line).is_ok_and(|line| line["log"].is_object());
    assert!(said.err.lines().all(object), "{said:?}");
}

#[test]
fn watch_lists_existing_brokers_first() {
    require_redis!();
    let redis = Redis::start();
    let watch = Running::start(&["watch", "--json", "--broker", &redis.address()]);
    let first = watch.until(|_| true);
    assert_eq!((&first["address"], &first["guid"]), (&redis.address().into(), &serde_json::Value::Null));
    watch.until(|line| line["event"] == "ready");
    drop(redis);
    watch.until(|line| line["event"] == "unready" && line["reason"].is_string());
    let lines = watch.lines();
    let announced = lines.iter().filter(|line| line.contains("\"announced\"")).count();
    assert!(announced <= 1, "{lines:?}");
    watch.signal("INT");
    assert_eq!(watch.ended().code(), 130);
}

#[test]
fn watch_prints_one_text_line_per_event_without_json() {
    let port = free_udp_port();
    let watch = Running::start(&["watch", "--discover", &broadcast_address(port)]);
    let lines_about = |server: std::net::SocketAddr, wanted: usize| {
        let look = || {
            broadcast(port, &announcement(server, 1));
            watch.lines().into_iter().filter(|line| line.starts_with(&format!("{server} "))).collect::<Vec<_>>()
        };
        eventually(look, |lines| lines.len() >= wanted)
    };
    // A broker that joins while the command starts gets one line with its state, so the test uses a second one.
    let [early, closed] = [(); 2].map(|()| ([127, 0, 0, 1], free_tcp_port()).into());
    lines_about(early, 1);
    let lines = lines_about(closed, 2);
    assert_eq!(lines[0], format!("{closed} announced"));
    assert!(lines[1].starts_with(&format!("{closed} unready: refused")), "{lines:?}");
}
