//! The record of a job that ends while its broker fails over or refuses writes.

use super::sentinel::Sentinel;
use super::{replica_of, replicate, server, wait_for_info};
use crate::support::{Folder, Redis, Running, eventually, require_redis, run};

/// Runs `fault` on a primary and its replica during a job, with a function that lets the job end. The first attempt must
/// then be recorded as done.
fn assert_recorded(fault: impl FnOnce(&Redis, &Redis, &Running, &dyn Fn())) {
    let (primary, folder) = (server(&[]), Folder::new());
    let (replica, gate) = (replica_of(primary.address), folder.path().join("gate"));
    let both = format!("{},{}", primary.address(), replica.address());
    let handler = format!("until [ -e '{}' ]; do sleep 0.01; done; printf 7.pdf", gate.display());
    let fleet = ["--broker", &both, "--namespace", "shop"];
    let consume = ["consume", "t", "-g", "g", "-v", "--track", "1h", "--claim-after", "5m", "--exec", &handler];
    let worker = Running::start(&[&consume[..], &fleet].concat());
    let flota = |args: &[&str]| run(&[args, &fleet, &["--json"]].concat(), b"");
    flota(&["send", "t", "x", "--unique", "report"]).succeeded();
    let id = flota_tokio::MessageId::of(b"report").to_string();
    let status = |state: &str| {
        let show = || flota(&["job", "show", "t", &id, "-g", "g"]).json().pop().unwrap_or_default();
        eventually(show, |status| status["state"] == state)
    };
    status("running");
    replicate(&primary, &replica);
    fault(&primary, &replica, &worker, &|| std::fs::write(&gate, "").unwrap());
    let done = status("done");
    assert!(done["attempt"] == 1 && done["result"] == "7.pdf", "{done}");
}

#[test]
fn a_result_reaches_the_primary_that_sentinel_has_promoted() {
    require_redis!();
    assert_recorded(|primary, _, worker, end_job| {
        let sentinel = Sentinel::monitor(primary);
        sentinel.fail_over();
        worker.until_said("replaced by");
        end_job();
    });
}

#[test]
fn a_result_that_a_demoted_primary_refuses_reaches_its_successor() {
    require_redis!();
    assert_recorded(|primary, replica, _, end_job| {
        assert_eq!(primary.text(&["FAILOVER"]), "OK");
        end_job();
        wait_for_info(replica, "role:master");
    });
}

#[test]
fn a_result_is_recorded_once_its_broker_accepts_writes_again() {
    require_redis!();
    assert_recorded(|primary, _, worker, end_job| {
        primary.text(&["CONFIG", "SET", "min-replicas-to-write", "2"]);
        end_job();
        worker.until_said("NOREPLICAS");
        primary.text(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    });
}
