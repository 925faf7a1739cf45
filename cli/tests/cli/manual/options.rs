//! The tables of options: their names in each language, their flags and their defaults.

use std::net::TcpListener;
use std::time::Duration;

use flota_core::op::Prefetch;
use flota_tokio::{Config, Options, Schedule, connect_unspawned};
use regex::Regex;

use super::{Names, assert_lists, captures, column, files, read, rows, section, sources};
use crate::support::run;

/// A page, or one of its sections, and the Python, Node and Rust types whose options it lists. It may omit those of a
/// type with `?`. A Rust name without a type belongs to the first.
const TYPES: [(&str, &str, &str, &str); 12] = [
    ("Configuration", "connect ConnectOptions Tls", "ConnectOptions TlsOptions", "Options Tls"),
    (
        "Topics",
        "TopicOptions StreamOptions _StorageOptions _BodyOptions Retention",
        "TopicOptions StreamOptions BodyOptions Retention",
        "Topic Retention",
    ),
    ("Sends", "SendOptions MessageOptions _HeaderOptions", "SendOptions MessageOptions", "Message"),
    ("Groups", "GroupOptions _ConsumerOptions _HandlerOptions Backoff", "GroupOptions", "Group"),
    ("Limits", "Limit", "Limit", "Limit"),
    ("Pools", "pool", "pool", "Pool"),
    (
        "Tasks",
        "TaskOptions _TickOptions Backoff ?TasksOptions ?_ConsumerOptions ?_HandlerOptions",
        "TaskOptions AttemptOptions SetOptions TasksOptions ?RecurOptions",
        "Task Tasks ?Group",
    ),
    ("Recurring jobs", "RecurOptions _TickOptions", "RecurOptions", "Recurring Schedule"),
    ("Workers", "-m", "SignalOptions", "Worker"),
    ("Channels", "BroadcastOptions", "BroadcastOptions", "Broadcast"),
    (
        "Request-reply",
        "ServiceOptions _HandlerOptions CallOptions _HeaderOptions",
        "ServiceOptions CallOptions WaitOptions ?MessageOptions",
        "Service Payload",
    ),
    ("List queues", "", "", "List"),
];
/// The options of administrative calls and of tests, and a type without options of its own.
const OTHER_TYPES: &str = "DeadLetterOptions ReplayOptions TestFleetOptions EachOptions";
/// Rust functions that return `Self`, but only create it, add a handler or serve an announcer or a drain.
const NOT_OPTIONS: &str = "new text json from_env from_lookup from_url from_bootstrap announce_port key_space \
    handler with with_error_type with_group try_with_group";
const COMMANDS: [&str; 10] =
    ["send", "consume", "recur", "topic retain", "publish", "subscribe", "call", "serve", "push", "pop"];
/// Flags that name the object or the action, set the format of the input and the output, or configure the client.
const NOT_OPTION_FLAGS: &str =
    "--group --stream --list --forget --dry-run --raw --skip-blank --print-ids --fleet-name --strict";

#[test]
fn the_reference_lists_every_python_option() {
    let package = |file: &str| read(&format!("bindings/python/src/flota/{file}.py"));
    let code = Regex::new(r#"(?s)""".*?""""#)
        .unwrap()
        .replace_all(&(package("options") + &package("_fleet")), "")
        .into_owned();
    assert_types_are_listed(&captures(r"class (\w+Options)\(", &code), |types| types.1);
    for (heading, types, ..) in TYPES {
        assert_options(heading, "python", types, |name| match name {
            "-m" => captures(r#"add_argument\(\s*"(--[\w-]+)""#, &(package("__main__") + &package("_flags"))),
            _ => fields(&format!(r"(?m)^class {name}\(.*\n(?: .*\n|\n)*|def {name}\(.*\)"), r"(?:    |\(|, )", &code),
        });
    }
}

#[test]
fn the_reference_lists_every_node_option() {
    let code: String = files("bindings/node/src", ".ts").iter().map(|file| read(file)).collect();
    let code = Regex::new(r"(?s)/\*\*.*?\*/").unwrap().replace_all(&code, "");
    assert_types_are_listed(&captures(r"type (\w+Options)\b.* = ", &code), |types| types.2);
    for (heading, _, types, _) in TYPES {
        assert_options(heading, "node", types, |name| {
            let declaration = format!(r"(?m)^(?:export )?type {name}\b.*\n(?: .*\n)*|^  {name}\(options.*");
            fields(&declaration, r"(?:  |\{ |; |readonly )", &code)
        });
    }
}

#[test]
fn the_reference_lists_every_rust_option() {
    let code = sources(&["core/src"]).concat();
    let code = Regex::new(r"#\[doc\(hidden\)\]\s*(#.*\s*)*pub").unwrap().replace_all(&code, "");
    for (heading, .., types) in TYPES {
        assert_options(heading, "rust", types, |name| {
            let blocks = captures(&format!(r"(?ms)^impl(?:<[^>]*>)? {name}(?:<[^{{]*)? \{{(.*?)^\}}"), &code);
            let builder = r"(?m)^    pub (?:const )?fn (\w+)[^{]*\) -> (?:Result<)?Self\b";
            let methods = blocks.iter().flat_map(|block| captures(builder, block));
            // A limit's name is an option in the other languages.
            let is_option = |method: &String| !has(NOT_OPTIONS, method) || (name, method.as_str()) == ("Limit", "new");
            let prefix = if types.split(' ').next() == Some(name) { String::new() } else { format!("{name}::") };
            methods.filter(is_option).map(|method| format!("{prefix}{method}")).collect()
        });
    }
}

#[test]
fn the_reference_lists_every_flag_with_its_default() {
    let page = read("docs/options.md");
    let help = |command: &str| run(&command.split(' ').chain(["--help"]).collect::<Vec<_>>(), b"").succeeded().text();
    let definition = Regex::new(r"(?m)^  (?:-\w,|   ) --").unwrap();
    // `flags.rs` checks the flags that all commands share.
    let shared = captures(r"(?m)^  (?:-\w,|   ) (--[\w-]+)", &help("groups"));
    let mut flags = Names::new();
    for command in COMMANDS {
        for entry in definition.split(&help(command)).skip(1) {
            let flag = format!("--{}", entry.split([' ', '[', '.', '\n']).next().unwrap());
            if shared.contains(&flag) || has(NOT_OPTION_FLAGS, &flag) {
                continue;
            }
            let flag = format!("{command} {flag}");
            for default in captures(r"\[default:\s+(\d\w*)", entry) {
                let stated = defaults(&page, "flag", &flag);
                assert!(stated.contains(&quantities(&default)[0]), "the default of `{flag}` is {default}");
            }
            flags.insert(flag);
        }
    }
    assert_lists("docs/options.md", &column(&page, "flag"), &flags, &flags);
}

/// The `Debug` form of a handle has most defaults. The others are constants.
#[tokio::test]
async fn the_reference_states_the_defaults_of_the_client() {
    let unused = TcpListener::bind("127.0.0.1:0").unwrap();
    let (fleet, _driver) =
        connect_unspawned(Options::from_url(&unused.local_addr().unwrap().to_string()).unwrap()).unwrap();
    let topic = fleet.topic("orders");
    let recurring = topic.recur("report", Schedule::every(Duration::from_secs(1)).unwrap()).unwrap();
    let constants =
        sources(&["core/src/driver/client", "core/src/options.rs", "bindings/bridge/src/sends.rs"]).concat();
    let group = format!("{:?} {:?}", topic.group("billing"), Prefetch::eager(1));
    let tasks = format!("{:?}", topic.tasks().into_group());
    for (heading, real, options) in [
        ("Groups", &group, "max_deliveries handler_timeout claim_period claim_after=claim_idle prefetch_bytes=bytes"),
        ("Groups", &group, "retry.base=retry_base retry.cap=retry_cap"),
        ("Groups", &constants, "concurrency=RUN_IN_FLIGHT grace=GRACE"),
        ("Tasks", &tasks, "max_deliveries track handler_timeout=timeout retry.base=retry_base retry.cap=retry_cap"),
        ("Tasks", &constants, "concurrency=TASKS_AT_ONCE"),
        ("Recurring jobs", &format!("{recurring:?}"), "catch_up"),
        ("Channels", &constants, "keep=KEPT buffer=BUFFER"),
        ("Request-reply", &format!("{:?}", fleet.service("prices")), "timeout"),
        ("Request-reply", &constants, "concurrency=RUN_IN_FLIGHT grace=GRACE"),
        ("List queues", &constants, "concurrency=RUN_IN_FLIGHT grace=GRACE"),
        ("List queues", &read("core/src/list.rs"), "handler_timeout retry_after"),
        ("Configuration", &constants, "stall_after max_poll_interval"),
    ] {
        for option in options.split(' ') {
            let (option, field) = option.split_once('=').unwrap_or((option, option));
            assert_default(heading, option, real, field);
        }
    }
    let config = format!("{:?}", Config::default());
    for option in captures(r"`(config\.(?:timing|limits)\.\w+)`", &text_of("Configuration")) {
        assert_default("Configuration", &option, &config, option.rsplit('.').next().unwrap());
    }
}

fn text_of(heading: &str) -> String {
    if heading == "Configuration" { read("docs/configuration.md") } else { section("docs/options.md", heading) }
}

fn has(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|it| it.trim_start_matches('?') == word)
}

/// The names after `lead` and before a type annotation, in the first match of `declaration`.
fn fields(declaration: &str, lead: &str, code: &str) -> Names {
    let found = Regex::new(declaration).unwrap().find(code).unwrap_or_else(|| panic!("nothing matches {declaration}"));
    captures(&format!(r"{lead}(\w+)\??: "), found.as_str())
}

fn assert_types_are_listed(declared: &Names, of: fn(&(&str, &'static str, &'static str, &str)) -> &'static str) {
    for name in declared {
        assert!(has(OTHER_TYPES, name) || TYPES.iter().any(|types| has(of(types), name)), "TYPES omits {name}");
    }
}

fn assert_options(heading: &str, language: &str, types: &str, options_of: impl Fn(&str) -> Names) {
    let (mut required, mut known) = (Names::new(), Names::new());
    for name in types.split_whitespace() {
        let options = options_of(name.trim_start_matches('?'));
        required.extend(options.iter().filter(|_| !name.starts_with('?')).cloned());
        known.extend(options);
    }
    let mut listed = Names::new();
    for name in column(&text_of(heading), language) {
        match name.strip_prefix("config.") {
            Some(path) => {
                let public = captures(r"pub (\w+):", &read("core/src/config.rs"));
                assert!(path.split('.').all(|field| public.contains(field)), "`Config` has no field {path}");
            }
            None => listed.extend(name.split('.').map(String::from)),
        }
    }
    if !(required.is_empty() && listed.is_empty()) {
        assert_lists(&format!("the {language} column of {heading}"), &listed, &required, &known);
    }
}

#[track_caller]
fn assert_default(heading: &str, option: &str, real: &str, field: &str) {
    let value = format!(r"\b{field}(?:: \w+ =|:) (?:Some\(|Duration::from_secs\()?(\d\w*)");
    let value = Regex::new(&value).unwrap().captures(real).unwrap_or_else(|| panic!("found no value of {field}"));
    let text = text_of(heading);
    let stated = [defaults(&text, "python", option), defaults(&text, "rust", option)].concat();
    assert_eq!(stated.first(), quantities(&value[1]).first(), "the default of `{option}` in {heading}");
}

/// The quantities in the default of the rows that have `name` in a column.
fn defaults(text: &str, column: &str, name: &str) -> Vec<u64> {
    let rows = rows(text);
    let named = rows.iter().filter(|row| row.get(column).is_some_and(|cell| cell.contains(&format!("`{name}`"))));
    named.flat_map(|row| quantities(&row["default"])).collect()
}

/// Each number of a text, in seconds or bytes if it has a unit.
fn quantities(text: &str) -> Vec<u64> {
    let quantity = |found: regex::Captures| {
        let unit = match &found[2] {
            "m" | "min" => 60,
            "h" => 3_600,
            "MiB" => 1 << 20,
            _ => 1,
        };
        found[1].replace([',', '_'], "").parse::<u64>().unwrap() * unit
    };
    Regex::new(r"(\d[\d,_]*) ?([A-Za-z]*)").unwrap().captures_iter(text).map(quantity).collect()
}
