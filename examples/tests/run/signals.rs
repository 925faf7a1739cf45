//! `Worker::run_until_signal` in a process of its own, which is this test binary.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use flota_tokio::{Stopping, Worker};

/// Selects what the child does: `handler` blocks in the worker, and `cleanup` blocks after it.
const BLOCKS_IN: &str = "FLOTA_TEST_BLOCKS_IN";

#[tokio::test]
async fn a_later_signal_ends_a_process_that_blocks() {
    if let Ok(place) = std::env::var(BLOCKS_IN) {
        return child(&place).await;
    }
    for place in ["handler", "cleanup"] {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "signals::a_later_signal_ends_a_process_that_blocks", "--nocapture"])
            .env(BLOCKS_IN, place)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().ends_with("working")));

        let first = Instant::now();
        let status = loop {
            let signal = if first.elapsed().as_secs() < 120 { "TERM" } else { "KILL" };
            assert!(
                Command::new("sh").args(["-c", &format!("kill -{signal} {}", child.id())]).status().unwrap().success()
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
        };
        assert_eq!(status.code(), Some(143), "{place}");
        assert!(first.elapsed().as_secs() >= 1, "the signals of the first second are copies");
    }
}

async fn child(place: &str) {
    let work = async |stop: Stopping| {
        println!("working");
        if place == "handler" {
            block();
        }
        stop.await;
        Ok(())
    };
    Worker::new().with(work).run_until_signal().await.unwrap();
    block();
}

fn block() {
    loop {
        std::thread::park();
    }
}
