//! The tables of error kinds, and of the error codes of the command and the gateway.

use regex::Regex;

use super::{Names, assert_lists, captures, column, read, rows, section, sources};

const PAGE: &str = "docs/errors.md";
const PYTHON: &str = "bindings/python/src/flota/_errors.py";
const NODE: &str = "bindings/node/src/errors.ts";

#[test]
fn the_reference_lists_every_kind_with_its_code() {
    let arms = captures(r#"Self::(\w+ => "\w+)","#, &read("core/src/driver/error.rs"));
    let kinds: Names = arms.iter().map(|arm| arm.replace(" => \"", " ")).collect();
    let rows = rows(&read(PAGE));
    let listed = rows.iter().filter_map(|row| Some(format!("{} {}", row.get("kind")?, row["code"]).replace('`', "")));
    assert_lists(PAGE, &listed.collect(), &kinds, &kinds);
}

#[test]
fn the_reference_lists_every_code_and_class_of_the_packages() {
    let text = section(PAGE, "Errors of a client");
    let codes = captures(r"'(\w+)'", captures("type ErrorCode =([^;]*)", &read(NODE)).first().unwrap());
    assert_lists(PAGE, &column(&text, "code"), &codes, &codes);

    // `BulkError` has the code of another error, so it has no row.
    let mut listed = column(&text, "class");
    listed.extend(captures("`(BulkError)`", &text));
    for code in [read(PYTHON), read(NODE)] {
        let classes = captures(r"(?m)^(?:export )?class (\w+)", &code);
        assert_lists(PAGE, &listed, &classes, &classes);
        for class in ["InvalidInput", "CallFailed"] {
            let condition = captures(&format!(r"if (.*code (?:==|in).*)\s+return (?:new )?{class}\(code"), &code);
            let codes = captures(r#"["'](\w+)["']"#, condition.first().unwrap());
            let rows = rows(&text).into_iter().filter(|row| row["class"].contains(class));
            assert_lists(class, &rows.map(|row| row["code"].replace('`', "")).collect(), &codes, &codes);
        }
    }
}

#[test]
fn the_reference_lists_every_code_of_the_command() {
    let mut codes = captures(r#"Failure::(?:new|of_system)\(\s*"(\w+)""#, &sources(&["cli/src"]).concat());
    codes.extend(captures(r#"Self::(?:new|of_system)\(\s*"(\w+)""#, &read("cli/src/error.rs")));
    codes.extend(captures(r#"=> "(kubernetes_\w+)""#, &read("cli/src/commands/announce/kubernetes/problem.rs")));
    // An announcer only logs these failures.
    codes.retain(|code| code != "count" && code != "kubernetes_unavailable");
    assert_lists(PAGE, &column(&section(PAGE, "Errors of the command"), "code"), &codes, &codes);
}

#[test]
fn the_reference_lists_every_code_of_the_gateway_with_its_status() {
    let code = sources(&["cli/src/commands/gateway", "cli/src/server"]).concat();
    let refusal = Regex::new(r#"(?:StatusCode::(\w+),|\b(unavailable|conflict)\()\s*"(\w+)""#).unwrap();
    let with_status = |found: regex::Captures| {
        let status = match found.get(1).or(found.get(2)).unwrap().as_str() {
            "BAD_REQUEST" => 400,
            "UNAUTHORIZED" => 401,
            "FORBIDDEN" => 403,
            "NOT_FOUND" => 404,
            "METHOD_NOT_ALLOWED" => 405,
            "REQUEST_TIMEOUT" => 408,
            "conflict" => 409,
            "PAYLOAD_TOO_LARGE" => 413,
            "BAD_GATEWAY" => 502,
            "SERVICE_UNAVAILABLE" | "unavailable" => 503,
            "GATEWAY_TIMEOUT" => 504,
            other => panic!("add the number of {other} here"),
        };
        format!("{status} {}", &found[3])
    };
    let codes: Names = refusal.captures_iter(&code).map(with_status).collect();
    let mut listed = Names::new();
    for row in rows(&section(PAGE, "Errors of the HTTP gateway")) {
        listed.extend(captures(r"`(\w+)`", &row["code"]).iter().map(|code| format!("{} {code}", row["status"])));
    }
    assert_lists(PAGE, &listed, &codes, &codes);
}
