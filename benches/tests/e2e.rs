//! The end-to-end measurements run, and say something about everybody.

use std::process::Command;

#[test]
fn every_row_is_measured_for_everybody() {
    if Command::new("redis-server").arg("--version").output().is_err() {
        assert!(std::env::var_os("FLOTA_REQUIRE_REDIS").is_none(), "redis-server is not installed");
        flota_test_support::report_skip("redis-server is not installed");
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
