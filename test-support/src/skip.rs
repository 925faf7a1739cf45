//! Skips tests whose programs are missing, and isolates tests that need a process of their own.

use std::fmt::Display;
use std::io::{Write, stderr};
use std::process::{Command, Stdio};
use std::{env, thread};

use crate::versions;

/// Returns from the test unless a Redis server is installed and every further condition holds.
///
/// A condition that is false reports the skip itself, as [`has_program`] does.
#[macro_export]
macro_rules! require_redis {
    ($($condition:expr),*) => {
        if !$crate::has_redis() $(|| !$condition)* {
            return;
        }
    };
}

/// Whether the default server is installed. If not, the test reports a skip, or fails if `FLOTA_REQUIRE_REDIS` is set.
pub fn has_redis() -> bool {
    has_program(&versions::default_program(), "FLOTA_REQUIRE_REDIS")
}

/// Whether `program --version` succeeds. If not, calls [`report_missing`].
pub fn has_program(program: &str, required_by: &str) -> bool {
    let is_installed = Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success());
    if !is_installed {
        report_missing(format_args!("{program} is not installed"), required_by);
    }
    is_installed
}

/// Reports a skip, or fails the test if the environment variable `required_by` is set.
pub fn report_missing(reason: impl Display, required_by: &str) {
    assert!(env::var_os(required_by).is_none(), "{required_by} is set, but {reason}");
    report_skip(reason);
}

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
