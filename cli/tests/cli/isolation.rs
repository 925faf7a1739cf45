//! Runs a test again inside namespaces of its own, or skips it where the system does not allow them.

#![cfg(target_os = "linux")]

use std::process::Command;

use flota_test_support::report_skip;

/// Set for the inner run of a test.
const INSIDE: &str = "TEST_IN_NETWORK_NAMESPACE";

/// Runs `body` in network and mount namespaces prepared by the shell command `setup`. Call it once, on the test's own
/// thread.
pub(crate) fn in_namespace(setup: &str, body: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        return body();
    }
    let test = std::thread::current().name().unwrap().to_string();
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rnm", "sh", "-c", &format!("PATH=$PATH:/usr/sbin:/sbin; {script}")]);
        command
    };
    let obstacle = match unshare(setup).output() {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(String::from_utf8_lossy(&output.stderr).trim().to_string()),
        Err(why) => Some(format!("unshare: {why}")),
    };
    if let Some(why) = obstacle {
        return report_skip(format_args!("cannot set up a network namespace: {why}"));
    }
    let mut inner = unshare(&format!(r#"{setup} && exec "$0" --exact "$1""#));
    let output = inner.arg(std::env::current_exe().unwrap()).arg(&test).env(INSIDE, "1").output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && out.contains(" 1 passed;"), "{out}{err}");
}
