//! The whole demo, once: processes, faults and the account, and an outsider's opinion of it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Mutex, PoisonError};

use serde_json::Value;

use crate::support::{assert_timing, has_program};
#[cfg(target_os = "linux")]
use crate::support::{eventually, send_signal};

/// Whether there is a server to run. Without one the test says so, or fails where it must not be skipped.
fn server() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let names = ["redis-server", "valkey-server"];
    let found = std::env::split_paths(&path).any(|folder| names.iter().any(|name| folder.join(name).is_file()));
    if !found {
        flota_test_support::report_missing("neither redis-server nor valkey-server is in PATH", "FLOTA_REQUIRE_REDIS");
    }
    found
}

/// A folder that is removed at the end.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("flota-test-{name}-{}", std::process::id()));
        // A failed run with the same process id may have left one behind.
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // What a failing test leaves is worth a look.
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

fn flota(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_flota")).args(args).stdin(Stdio::null()).output().unwrap()
}

/// Counts with a server of its own choice, or with this one.
fn outsider(folder: &Path, server: Option<&str>) -> Value {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/outsider.py");
    let output = Command::new("python3").arg(script).arg(folder).args(server).output().expect("python3 counts again");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "the outsider disagrees: {} {said}", String::from_utf8_lossy(&output.stdout));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The whole demo, and what an outsider says of it.
fn whole(name: &str, with: &[&str], server: Option<&str>) -> Value {
    // One at a time, because each demo keeps the machine busy.
    static STAGE: Mutex<()> = Mutex::new(());
    let _alone = STAGE.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = Folder::new(name);
    let output = flota(&[&["demo", "--json", "--keep", folder.0.to_str().unwrap()], with].concat());
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {said}\nleft in {}", output.status, folder.0.display());
    assert_eq!(output.stdout.iter().filter(|byte| **byte == b'\n').count(), 1, "one object");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();

    let number = |name: &str| report[name].as_u64().unwrap_or_else(|| panic!("{name} in {report}"));
    assert_eq!((number("sent"), number("handled"), number("lost")), (10_000, 10_000, 0));
    assert_eq!(report["brokers"].to_string(), r#"{"added":1,"killed":1,"restarted":1,"started":4}"#);
    assert_eq!(report["workers"].to_string(), r#"{"killed":1,"started":4}"#);
    assert!(number("held") >= 10, "{report}");
    // A broker expires after its interval, the grace period and 1 ms.
    assert!(number("evicted_ms") >= 6_001, "{report}");
    let [redelivered, joined, evicted, recovered] =
        ["redelivered", "joined_ms", "evicted_ms", "recovered_ms"].map(number);
    assert_timing!(redelivered <= 500 && joined <= 1_500 && evicted <= 6_600, "{report}");
    // The claim time of 2 s counts from the worker's last renewal, which can be long before the kill on a busy machine.
    assert_timing!((1_000..=15_000).contains(&recovered), "{report}");
    assert!(report["seconds"].as_f64().unwrap() >= 15.0, "{report}");

    if !has_program("python3", "FLOTA_REQUIRE_REDIS") {
        return report;
    }
    let counted = outsider(&folder.0, server);
    for name in ["sent", "handled", "lost", "redelivered"] {
        assert_eq!(counted[name], report[name], "{name}: {counted} {report}");
    }
    assert_eq!((&counted["brokers"], &counted["workers"]), (&4.into(), &4.into()));
    report
}

#[test]
fn the_demo_handles_every_message_despite_crashes_and_an_external_count_agrees() {
    if server() {
        let report = whole("demo", &[], None);
        assert!(["redis-server", "valkey-server"].contains(&report["server"].as_str().unwrap()), "{report}");
    }
}

#[test]
fn the_demo_handles_every_message_despite_crashes_with_embedded_brokers() {
    let report = whole("embedded", &["--embedded"], Some(env!("CARGO_BIN_EXE_flota")));
    assert_eq!(report["server"], "embedded");
}

#[test]
fn where_no_server_is_installed_the_brokers_are_embedded() {
    let calm = ["demo", "--calm", "--json", "--messages", "100", "--brokers", "2", "--workers", "1"];
    let output = Command::new(env!("CARGO_BIN_EXE_flota")).args(calm).env("PATH", "/nowhere").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["server"], &report["handled"]), (&"embedded".into(), &100.into()));
}

#[test]
fn a_calm_demo_has_nothing_to_recover_from() {
    if !server() {
        return;
    }
    let output = flota(&["demo", "--calm", "--json", "--messages", "500", "--brokers", "2", "--workers", "1"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["sent"], &report["handled"], &report["lost"]), (&500.into(), &500.into(), &0.into()));
    assert_eq!(report["redelivered"], 0);
    assert_eq!(report["joined_ms"], Value::Null);
    assert_eq!(report["brokers"].to_string(), r#"{"added":0,"killed":0,"restarted":0,"started":2}"#);
}

#[test]
fn invalid_demo_options_are_refused_before_startup() {
    let output = flota(&["demo", "--messages", "10"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("--calm"));
    let folder = Folder::new("full");
    std::fs::write(folder.0.join("mine"), "precious").unwrap();
    let output = flota(&["demo", "--keep", folder.0.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(std::fs::read_to_string(folder.0.join("mine")).unwrap(), "precious");
}

/// Starts a demo, ends it by a signal in the middle of its flow, and answers how it ended and which processes it had.
#[cfg(target_os = "linux")]
fn end_by(signal: &str) -> (u32, ExitStatus, Vec<u32>) {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_flota"))
        .args(["demo", "--json"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(demo.stderr.take().unwrap()).lines();
    // Progress lines also appear while the processes are still starting.
    let has_sent = |line: String| line.contains(" sent ") && !line.contains(" sent 0 ");
    assert!(lines.any(|line| has_sent(line.unwrap())), "messages flow");
    let children = children(&demo);
    assert!(children.len() >= 9, "three brokers, announcers and workers: {children:?}");
    send_signal(signal, demo.id());
    (demo.id(), demo.wait().unwrap(), children)
}

#[cfg(target_os = "linux")]
fn children(of: &Child) -> Vec<u32> {
    let all = std::fs::read_dir("/proc").unwrap().filter_map(|entry| entry.unwrap().file_name().to_str()?.parse().ok());
    all.filter(|process| stat(*process).is_some_and(|(_, parent)| parent == of.id())).collect()
}

/// Gone, or dead and not yet asked after by whoever has inherited it.
#[cfg(target_os = "linux")]
fn is_dead(process: u32) -> bool {
    stat(process).is_none_or(|(state, _)| matches!(state, 'Z' | 'X'))
}

/// A process's state and parent, if there is such a process.
#[cfg(target_os = "linux")]
fn stat(process: u32) -> Option<(char, u32)> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}

#[cfg(target_os = "linux")]
#[test]
fn an_interrupted_demo_leaves_no_process_behind() {
    if !server() {
        return;
    }
    for signal in ["INT", "TERM"] {
        let (id, status, children) = end_by(signal);
        assert_eq!(status.code(), Some(130), "{signal}");
        let left: Vec<_> = children.into_iter().filter(|child| !is_dead(*child)).collect();
        assert!(left.is_empty(), "{signal} has left {left:?}");
        assert!(!std::env::temp_dir().join(format!("flota-demo-{id}")).exists(), "{signal} has left its folder");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_killed_demo_leaves_no_process_behind() {
    if !server() {
        return;
    }
    let (id, status, children) = end_by("KILL");
    assert_eq!(status.code(), None);
    eventually(|| children.iter().filter(|child| !is_dead(**child)).collect::<Vec<_>>(), Vec::is_empty);
    std::fs::remove_dir_all(std::env::temp_dir().join(format!("flota-demo-{id}"))).unwrap();
}
