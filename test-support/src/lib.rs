//! Helpers shared by the integration tests of several crates.

use std::fmt::Display;
use std::io::{Write, stderr};
use std::process::{Command, Stdio};
use std::{env, thread};

/// Reports that the current test is skipped, and why.
///
/// The test harness hides the output of a passing test, so this function writes to standard error directly.
pub fn report_skip(reason: impl Display) {
    let line = format!("SKIPPED {}: {reason}\n", thread::current().name().unwrap_or("a test"));
    // A closed standard error is no reason to fail the test.
    let _ = stderr().write_all(line.as_bytes());
}

/// Isolates a test that measures or stops its whole process. `test` is the test's full name, such as `leaks::count`.
///
/// In the shared test process, this function runs the test alone in a child process and returns `false`; the caller then
/// returns. In that child it returns `true`.
///
/// # Panics
///
/// If the test fails in the child, or no test has that name.
pub fn is_own_process(test: &str) -> bool {
    const MARKER: &str = "FLOTA_ISOLATED_TEST";
    if env::var(MARKER).is_ok_and(|name| name == test) {
        return true;
    }
    let mut child = Command::new(env::current_exe().expect("the path of the test binary"));
    child.args(["--exact", test]).env(MARKER, test).stdin(Stdio::null()).stderr(Stdio::inherit());
    let output = child.output().expect("the test binary starts");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed;"), "{report}");
    false
}
