//! The benchmark commands run against real servers and print a result for each row. No test asserts a speed.

use std::process::Command;

#[test]
fn every_row_is_measured_for_raw_redis_and_flota() {
    if !has_redis() {
        return;
    }
    // Without those that take a second or more, however few messages there are.
    let rows = ["send", "consume", "both", "broadcast", "call", "hold"];
    let output = Command::new(env!("CARGO_BIN_EXE_flota-benches"))
        .args(["e2e", "--quick", "--json", "--rounds", "1", "--messages", "1000", "--rows", &rows.join(",")])
        .output()
        .expect("the program starts");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    for row in rows {
        for contender in ["raw", "flota"] {
            let of = |line: &&str| {
                line.contains(&format!(r#""what":"{row}""#)) && line.contains(&format!(r#""contender":"{contender}""#))
            };
            let line = said.lines().find(of).unwrap_or_else(|| panic!("{contender} has no {row} in\n{said}"));
            assert!(!line.contains(r#""per_second":0.0"#), "{line}");
        }
    }
}

#[test]
fn controls_prints_a_ratio_for_each_limit_and_pool() {
    if !has_redis() {
        return;
    }
    let output = Command::new(env!("CARGO_BIN_EXE_flota-benches"))
        .args([
            "controls",
            "--json",
            "--rounds",
            "1",
            "--seconds",
            "0.5",
            "--workers",
            "3",
            "--rows",
            "binding-200,loose-1,pool",
        ])
        .output()
        .expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let figures: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(figures.iter().filter(|figure| figure["met"].is_boolean()).count(), 6, "{text}");
}

#[test]
fn fleet_prints_a_ratio_and_a_verdict_for_each_row() {
    if !has_redis() {
        return;
    }
    // `cpu-64` runs the code of `cpu-16` with more servers.
    let output = Command::new(env!("CARGO_BIN_EXE_flota-benches"))
        .args([
            "fleet",
            "--json",
            "--rounds",
            "1",
            "--pairs",
            "2",
            "--seconds",
            "0.01",
            "--rows",
            "late,equal-send,mixed-consume,cpu-16,replicas,idle",
        ])
        .output()
        .expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let figures: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for figure in &figures {
        assert!(figure["ratio"].as_f64().is_some_and(|ratio| ratio > 0.0), "{figure}");
    }
    let judged = figures.iter().filter(|figure| figure["met"].is_boolean());
    let rows: Vec<&str> = judged.filter_map(|figure| figure["row"].as_str()).collect();
    let late = "late-send late-send-all late-push late-consume late-pop late-call late-p99";
    assert_eq!(rows.join(" "), format!("{late} equal-send mixed-consume cpu-16 replicas idle-list"));
}

#[test]
fn crowd_prints_a_verdict_for_each_row() {
    if !has_redis() {
        return;
    }
    // The other rows run the same code with more workers or partitions.
    let output = Command::new(env!("CARGO_BIN_EXE_flota-benches"))
        .args(["crowd", "--json", "--commands", "--seconds", "0.05", "--max-workers", "3"])
        .args(["--rows", "topic-50,list-50,call,idle-60,p99,capped,cpu"])
        .output()
        .expect("the program starts");
    let (text, commands) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{text}{commands}");
    let figures: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for figure in &figures {
        assert!(figure["value"].is_number() && figure["met"].is_boolean(), "{figure}");
    }
    let rows: Vec<&str> = figures.iter().filter_map(|figure| figure["row"].as_str()).collect();
    let idle = "idle-60 idle-60 idle-60 idle-60";
    assert_eq!(rows.join(" "), format!("topic-50 topic-50 list-50 list-50 call {idle} p99 p99 p99 capped cpu"));
    let topic = commands.lines().find(|line| line.starts_with("3 workers, topic, 4 brokers, per message"));
    assert!(topic.is_some_and(|line| line.contains("xadd 1.00")), "{commands}");
}

fn has_redis() -> bool {
    flota_test_support::has_program("redis-server", "FLOTA_REQUIRE_REDIS")
}
