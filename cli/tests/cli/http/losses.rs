//! `--post` with requests that the application has read and never answers.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use super::application::{Action, Application, respond};
use super::outages::until_done;
use super::{at, consume, dead_letters, send};
use crate::support::{Redis, eventually, repeating, require_redis};

const DEATHS: [fn() -> Action; 2] = [|| Action::Close, || Action::Crash];

#[test]
fn other_messages_go_on_while_one_that_killed_its_process_runs_again() {
    require_redis!();
    for (death, mode) in DEATHS.into_iter().flat_map(|death| ["--track=1h", "--order=key"].map(|mode| (death, mode))) {
        let redis = Redis::start();
        let app = Application::start(move |request, earlier| match (request.text(), earlier.len()) {
            ("fatal", ..2) => death(),
            ("fatal", _) => Action::Hang,
            _ => respond("200 OK"),
        });
        at(&redis, &["send", "t", "fatal", "--key=a"], b"").succeeded();
        let worker = consume(&redis, &app.url(), &[mode, "--concurrency=2", "--handler-timeout=1h"]);
        app.until_requests(3);
        at(&redis, &["send", "t", "--key=b"], b"1\n2\n3\n").succeeded();
        until_done(&worker, 3);
        assert_eq!((app.requests().len(), app.aborted()), (6, 0), "{mode}");
    }
}

#[test]
fn max_deliveries_bounds_the_requests() {
    require_redis!();
    for (death, max) in [(DEATHS[0], 1), (DEATHS[1], 1), (DEATHS[0], 2), (DEATHS[0], 4)] {
        let redis = Redis::start();
        let app = Application::start(move |_, earlier| if earlier.is_empty() { respond("200 OK") } else { death() });
        send(&redis, "first\npay\n");
        let _worker = consume(&redis, &app.url(), &[&format!("--max-deliveries={max}")]);
        let dead = eventually(|| dead_letters(&redis), |dead| !dead.is_empty());
        assert!(dead[0]["reason"].as_str().unwrap().contains("without a response"), "{dead:?}");
        assert_eq!(app.requests().len(), 1 + max);
    }
}

#[test]
fn with_one_delivery_a_stop_releases_no_posted_message_and_a_cancel_leaves_no_dead_letter() {
    require_redis!();
    for (ending, dead) in [("application", 1), ("signal", 1), ("cancel", 0)] {
        let (redis, app) = (Redis::start(), Application::start(|_, _| Action::Hang));
        let id = at(&redis, &["send", "t", "pay", "--print-ids"], b"").succeeded().text();
        let worker = consume(&redis, &app.url(), &["--max-deliveries=1", "--handler-timeout=1h", "--track=1h"]);
        app.until_requests(1);
        worker.signal("TERM");
        match ending {
            "application" => app.kill(),
            "signal" => drop(repeating(|| worker.signal("INT"), || eventually(|| app.aborted(), |it| *it == 1))),
            _ => drop(at(&redis, &["job", "cancel", "t", id.trim()], b"").succeeded()),
        }
        let said = worker.ended();
        assert_eq!((dead_letters(&redis).len(), redis.pending("t", "g")), (dead, 0), "{ending}: {said:?}");
        assert!(dead == 1 || !said.err.contains("was aborted"), "{said:?}");
    }
}

#[test]
fn a_repeat_waits_for_the_rate_limits() {
    require_redis!();
    let limits = [&["--rate=1"][..], &["--limit=bank", "--limit-rate=1"]];
    for (death, flags) in DEATHS.into_iter().flat_map(|death| limits.map(|flags| (death, flags))) {
        let (redis, (arrived, arrivals)) = (Redis::start(), channel());
        let app = Application::start(move |_, earlier| {
            arrived.send(Instant::now()).unwrap();
            if earlier.len() < 2 { death() } else { respond("200 OK") }
        });
        send(&redis, "pay\n");
        let start = Instant::now();
        until_done(&consume(&redis, &app.url(), flags), 1);
        // A lower bound, which a busy machine cannot break.
        assert!(arrivals.iter().nth(2).unwrap() - start >= Duration::from_millis(1_900), "{flags:?}");
    }
}

#[test]
fn a_message_outlasts_ten_seconds_of_lost_requests() {
    require_redis!();
    let (redis, first) = (Redis::start(), std::sync::OnceLock::new());
    let is_over = move || first.get_or_init(Instant::now).elapsed() > Duration::from_secs(10);
    let app = Application::start(move |_, _| if is_over() { respond("200 OK") } else { Action::Close });
    send(&redis, "pay\n");
    consume(&redis, &app.url(), &[]).until(|line| line["status"] == 200);
}
