//! Checks every row of the script catalogue, on the model broker and on each installed server.
//!
//! # Cases
//!
//! The files in `scripts/cases` run single scripts. They are read at run time, so a new case needs no build. Write the
//! steps, run these tests with `FLOTA_BLESS=1` to fill in the indented lines, and review those.
//!
//! ```text
//! case the first drain sets the mark
//! run Mark {mq}:draining ,
//!   = 1
//!   + {mq}:draining {T}
//! again
//!   = 0
//! ```
//!
//! | Line | Meaning |
//! | --- | --- |
//! | `case TITLE` | Starts a case on an empty server. The steps before a file's first case begin each of its cases. |
//! | `only TAG…` | Limits the case to runs with all these tags: `model` or `real`, `6.2` or `7+`, `namespace` or `plain`. |
//! | `let NAME TEXT` | Defines `{NAME}`. `scripts/names.txt` has the names that all files share. |
//! | `COMMAND ARG…` | Prepares data with a Redis command, in capitals. The command must succeed. |
//! | `repeat N COMMAND ARG…` | Runs the command with `{i}` from `0001` to N. |
//! | `run ROW KEY… , ARG…` | Runs a script. `run-sorted` also sorts the reply's lists of strings, for `SCAN` and `HGETALL`. |
//! | `again` | Runs the last script again, as a client does after a lost reply. |
//! | `wait MS` | Advances the clock. |
//! | `server full`, `server read-only`, `server healthy` | Makes the server refuse writes with `OOM`, with `NOREPLICAS`, or not. |
//! | `# TEXT` | A comment. |
//!
//! After a script, `=` gives its reply, or the code of its error. `-` and `+` list *all* data that it removed and added,
//! including lifetimes, groups, consumers and pending entries. Long output ends with a digest of the whole.
//!
//! A word in single quotes may be empty, or contain spaces, `\n` and `\0`. `[ WORD… ]` is one word, in MessagePack.
//! `{T}` is the start of the case in milliseconds and `{U}` in microseconds; both take an offset, as in `{T-500}`.
//!
//! Each case runs with and without a namespace, which is `{ns}`, and must give the same lines on every server. Large cases
//! have `only namespace` to save time. Give a key with `{ns}` a name, because the lines show names in place of their text.
//!
//! # Time
//!
//! Only `wait` advances the clock, so all comparisons are exact. The model takes the time as an argument, and runs each
//! script unchanged. On a real server, `scripts/clock.lua` is prepended to give the script the same clock.

mod case;
mod globals;
mod notation;
mod runner;
mod servers;

use std::sync::LazyLock;

use bytes::Bytes;
use flota_core::script::Lua;
use flota_test_support::{report_skip, require_redis, versions};

use crate::differential::generator::Trouble;
use crate::differential::wire::Wire;
use case::{Case, CaseFile};
use servers::Server;

/// All cases. Blessing happens here, so that no test reads a file while another writes it.
static CASES: LazyLock<Vec<Case>> = LazyLock::new(|| {
    if std::env::var_os("FLOTA_BLESS").is_some_and(|value| value == "1") {
        let mut servers: Vec<_> = servers::models().chain(servers::installed()).collect();
        for file in CaseFile::all() {
            file.rewrite(|case| Some(runner::first_outcome(case, &mut servers)?.output));
        }
    }
    CaseFile::all().iter().flat_map(CaseFile::cases).collect()
});

#[test]
fn every_row_compiles_and_has_its_digest() {
    for mut server in servers::models().chain(servers::installed()) {
        for row in Lua::ALL {
            let reply = server.send(&["SCRIPT", "LOAD", row.text()].map(Bytes::from));
            assert_eq!(reply, Wire::Bulk(row.sha1().into()), "{} on {}", row.name(), server.name());
        }
    }
}

#[test]
fn every_row_has_a_case_in_which_it_succeeds() {
    let models: Vec<_> = servers::models().collect();
    let on_model = |case: &&Case| models.iter().any(|model| !runner::namespaces(case, &**model).is_empty());
    let covered: Vec<_> = CASES.iter().filter(on_model).flat_map(Case::successful_rows).collect();
    let missing: Vec<_> = Lua::ALL.iter().map(|row| row.name()).filter(|name| !covered.contains(name)).collect();
    assert!(missing.is_empty(), "add a case to sim/tests/sim/scripts/cases for {missing:?}");
}

#[test]
fn the_cases_pass_on_the_model() {
    assert_cases_pass(servers::models());
}

#[test]
fn the_cases_pass_on_real_servers() {
    require_redis!();
    for name in versions::missing() {
        report_skip(format_args!("{name} is not installed; run sim/servers.sh FOLDER and set FLOTA_SERVERS=FOLDER"));
    }
    assert_cases_pass(servers::installed());
}

#[test]
fn a_wrong_reply_lifetime_or_delivery_count_fails_a_case() {
    for (row, from, to) in [
        (Lua::Permits, "total > limit and 2", "total >= limit and 2"),
        (Lua::Track, "whole(left + 1000)", "whole(left + 1001)"),
        (Lua::TakeBacklog, "'RETRYCOUNT', 0,", "'RETRYCOUNT', 1,"),
    ] {
        assert!(row.text().contains(from), "{} no longer contains {from}", row.name());
        for server in servers::models().take(1).chain(servers::installed().take(1)) {
            let mut server = Patched { server, from, to };
            let mut cases = CASES.iter().filter(|case| case.successful_rows().any(|name| name == row.name()));
            assert!(cases.any(|case| runner::check(case, &mut server, &mut None).is_err()), "no case notices {to}");
        }
    }
}

fn assert_cases_pass(servers: impl Iterator<Item = Box<dyn Server>>) {
    let mut servers: Vec<_> = servers.collect();
    let mut models: Vec<_> = servers::models().collect();
    let mut failures = Vec::new();
    for case in &*CASES {
        let mut data = runner::first_outcome(case, &mut models).map(|outcome| outcome.data);
        failures.extend(servers.iter_mut().find_map(|server| runner::check(case, &mut **server, &mut data).err()));
    }
    assert!(failures.is_empty(), "{}\n\nFLOTA_BLESS=1 rewrites the expected lines.", failures.join("\n\n"));
}

/// A server that runs scripts with a deliberate bug.
struct Patched {
    server: Box<dyn Server>,
    from: &'static str,
    to: &'static str,
}

impl Server for Patched {
    fn name(&self) -> String {
        self.server.name()
    }

    fn tags(&self) -> [&'static str; 2] {
        self.server.tags()
    }

    fn reset(&mut self) {
        self.server.reset();
    }

    fn set_trouble(&mut self, trouble: Trouble) {
        self.server.set_trouble(trouble);
    }

    fn wait(&mut self, ms: u64) {
        self.server.wait(ms);
    }

    fn send(&mut self, command: &[Bytes]) -> Wire {
        self.server.send(command)
    }

    fn source(&self, script: &'static str) -> Bytes {
        String::from_utf8_lossy(&self.server.source(script)).replace(self.from, self.to).into()
    }
}
