//! The status of jobs that have no record, and of cancelled jobs that a worker without `--track` runs.

use super::*;

impl Fleet {
    /// Creates the group with a worker that handles one job and stops.
    fn with_group(brokers: usize, flags: &str) -> Self {
        let fleet = Self::new(brokers);
        fleet.send("first");
        fleet.run(&format!("consume t -g g --max 1 {flags}")).succeeded();
        fleet
    }

    fn cancel(&self, id: &str) -> Said {
        self.run(&format!("job cancel t {id}"))
    }
}

#[test]
fn a_cancel_fails_for_a_stopped_group_that_has_never_tracked() {
    require_redis!();
    let fleet = Fleet::with_group(2, "");
    for (words, state) in [("x", "unknown"), ("x --unique name", "waiting")] {
        let id = fleet.send(words);
        assert_eq!(fleet.cancel(&id).code(), 1);
        assert_eq!(fleet.show(&id)["state"], state);
        fleet.run("consume t -g g --max 1").succeeded();
        assert_eq!(fleet.show(&id)["state"], "unknown");
    }
    let id = fleet.send("x");
    assert_eq!(fleet.cancel(&id).code(), 1);
    let _worker = fleet.start("consume t -g g --track 1h");
    eventually(|| fleet.show(&id), |job| job["state"] == "cancelled" && job["attempt"] == 1);
}

#[test]
fn a_job_is_no_longer_cancelled_once_an_untracked_worker_has_run_it() {
    require_redis!();
    for (words, has_record) in [("x", false), ("x", true), ("x --unique name", false), ("x --unique name", true)] {
        let fleet = Fleet::with_group(2, "--track 1h");
        let id = fleet.send(words);
        if has_record {
            let worker = fleet.start("consume t -g g --track 1h --snooze-exit 1 --snooze-for 1h --exec false");
            eventually(|| fleet.show(&id), |job| job["state"] == "retrying");
            worker.signal("TERM");
            worker.ended().succeeded();
        }
        fleet.cancel(&id).succeeded();
        assert_eq!(fleet.show(&id)["state"], "cancelled");
        if has_record {
            fleet.run(&format!("jobs run t {id}")).succeeded();
        }
        fleet.run("consume t -g g --max 1").succeeded();
        assert_eq!(fleet.show(&id)["state"], "unknown", "{words} {has_record}");
    }
}

#[test]
fn a_deleted_name_is_no_longer_cancelled_once_an_untracked_worker_has_run_it_again() {
    require_redis!();
    let fleet = Fleet::with_group(2, "");
    let id = fleet.send("x --unique name --delay 1h");
    fleet.cancel(&id).succeeded();
    assert_eq!(fleet.show(&id)["state"], "cancelled");
    fleet.send("x --unique name");
    fleet.run("consume t -g g --max 1").succeeded();
    assert_eq!(fleet.show(&id)["state"], "unknown");
}

#[test]
fn the_backlog_of_a_stopped_tracking_group_is_waiting_also_after_a_drain() {
    require_redis!();
    let mut fleet = Fleet::with_group(1, "--track 1h");
    fleet.0.extend(Redis::several(2, &[]));
    let named = fleet.send("x --unique name");
    let ids = fleet.feed("send t --print-ids", &"x\n".repeat(9_000)).succeeded().text();
    let check = |fleet: &Fleet| {
        // The lookup of the name leaves an index without the other jobs.
        for id in [named.as_str()].into_iter().chain(ids.lines().rev().step_by(1_499)) {
            assert_eq!(fleet.show(id)["state"], "waiting");
        }
        assert_eq!(fleet.show("01900000-0000-7000-8000-000000000000")["state"], "unknown");
    };
    check(&fleet);
    fleet.run(&format!("drain {} --move", fleet.0[0].address())).succeeded();
    fleet.0.remove(0);
    check(&fleet);
}

#[test]
fn the_jobs_of_a_waiting_tenant_are_waiting() {
    require_redis!();
    let fleet = Fleet::new(2);
    let ids = fleet.feed("send t --key k --print-ids", &"x\n".repeat(200)).succeeded().text();
    let _worker = fleet.start("consume t -g g --track 1h --fair key --limit l --limit-per key --limit-rate 0.001");
    fleet.run(&format!("job wait t {}", fleet.send("x --key other"))).succeeded();
    let last = ids.lines().last().unwrap();
    assert_eq!(fleet.show(last)["state"], "waiting");
    fleet.cancel(last).succeeded();
    assert_eq!(fleet.show(last)["state"], "cancelled");
}
