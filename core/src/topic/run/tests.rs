#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use flota_test_support::{Redis, require_redis};

use super::{REPLAYED, Run, SENT, SLACK_US};
use crate::driver::resp::{Limits, Scan};
use crate::key;
use crate::reply::{Entries, EntriesBuilder};
use crate::script::Lua;

const IDS: &[&str] = &[
    "55555555-5555-5555-5555-55555555abcd",
    "55555555-5555-5555-5555-55555555ABCD",
    "77777777-7777-7777-7777-777777777777",
    "55555555555555555555555555555555",
];
/// Lua represents the numbers below 2^53 exactly.
const RUNS: &[&str] = &["0", "017", "9007199254740991", "9007199254740992", "+5", "1e3"];
const ORIGINS: &[&str] =
    &["5-1002", "18446744073709551615-18446744073709551615", "18446744073709551616-0", "05-1", "5-01", "eu-1"];
const ENTRY: &str = "1700000000000-3";

#[test]
fn the_runs_of_a_process_increase_unless_the_clock_was_set_far_back() {
    assert_eq!(Run(5).next(Run(9)), Run(9));
    assert_eq!(Run(9).next(Run(5)), Run(10));
    assert_eq!(Run(SLACK_US + 6).next(Run(5)), Run(5));
}

#[test]
fn consumers_and_scripts_agree_on_the_run_of_an_entry() {
    require_redis!();
    let redis = Redis::start();
    let mut connection = redis.connect();
    let file = Lua::FindJob.files().iter().find(|file| file.contains("lib/run.")).unwrap();
    let library = std::fs::read_to_string(format!("{}/src/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let script =
        format!("{library} local id, run = job_of(ARGV, KEYS[1], '{ENTRY}') return {{ id, id and whole(run) }}");
    let sha1 = connection.ask(&["SCRIPT", "LOAD", &script]).remove(0);
    let retries = key::retry_stream("t", 0, "g");
    for stream in [key::partition("t", 0).as_str(), retries.as_str(), "adopted"] {
        for fields in all_fields() {
            let mut entries = entry(&fields);
            if stream == "adopted" {
                entries.set_adopted(0);
            }
            let job = Run::of_job(&entries, 0, stream == retries.as_str());
            let expected: Vec<_> = job.iter().flat_map(|(id, run)| [id.to_string(), run.to_string()]).collect();
            let found = connection.ask(&[&["EVALSHA", &sha1, "1", stream], &fields[..]].concat());
            assert_eq!(found, expected, "{fields:?} in {stream}");
        }
    }
}

/// Every combination of the values, in which each field may be missing, and one entry with repeated fields.
fn all_fields() -> Vec<Vec<&'static str>> {
    let mut all = alloc::vec![alloc::vec!["other", "x"]];
    for (name, values) in [("id", IDS), ("payload", &[""]), (SENT, RUNS), (REPLAYED, RUNS), ("origin", ORIGINS)] {
        for fields in all.clone() {
            all.extend(values.iter().map(|value| [&fields[..], &[name, value]].concat()));
        }
    }
    all.push(alloc::vec!["id", IDS[0], "id", IDS[2], "payload", "x", SENT, "1", SENT, "2"]);
    all
}

fn entry(fields: &[&str]) -> Entries {
    let mut text = format!("*1\r\n*2\r\n${}\r\n{ENTRY}\r\n*{}\r\n", ENTRY.len(), fields.len());
    text.extend(fields.iter().map(|field| format!("${}\r\n{field}\r\n", field.len())));
    let (reply, _) = Scan::new(Limits::default()).poll(text.as_bytes()).unwrap().unwrap();
    let mut entries = EntriesBuilder::new();
    entries.range(reply.view()).unwrap();
    entries.finish()
}
