//! Feeds the same pairs of records to [`Record::best`] and to the scripts, on a real server.

#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use flota_test_support::{Connection, Redis, require_redis};

use super::Record;
use super::TrackedState::{self, *};
use crate::key;
use crate::name::MessageId;
use crate::script::Lua;
use crate::topic::run::{Run, is_reusable};

const HOUR_MS: u64 = 3_600_000;
const NAMED: MessageId = MessageId([0x55; 16]);
const UNNAMED: MessageId = MessageId([0x77; 16]);
/// The states that consumers write.
const STATES: [TrackedState; 7] = [Waiting, Running, Retrying, Done, Dead, Cancelled, Expired];

#[test]
fn a_drain_keeps_the_record_that_a_lookup_chooses() {
    require_redis!();
    let mut server = Server::start();
    let cases = server.cases(&STATES);
    for id in [NAMED, UNNAMED] {
        for old in &cases {
            let kept = server.drain(id, old, &cases);
            for (new, kept) in cases.iter().zip(kept) {
                assert_eq!(kept, server.lookup(id, old, new), "{id}: {new:?} over {old:?} at {}", server.now_ms);
            }
        }
    }
}

#[test]
fn a_drain_keeps_the_ending_that_a_lookup_chooses() {
    require_redis!();
    let mut server = Server::start();
    let cases: Vec<Case> = server.cases(&[Cancelled, Replaced]).into_iter().filter(|case| case.attempt == 1).collect();
    let key = String::from(key::endings("t").as_str());
    for (id, field) in [(NAMED, format!("{NAMED}")), (UNNAMED, format!("{UNNAMED}:g"))] {
        for (old, new) in cases.iter().flat_map(|old| cases.iter().map(move |new| (old, new))) {
            server.connection.ask(&["HSET", &key, &field, &old.ending()]);
            server.put(core::slice::from_ref(&key), &[field.clone(), new.ending()]);
            let both = [new, old].map(|case| Record::parse_ending(&case.ending().into(), server.now_ms).unwrap());
            let best = Record::best(&both, is_reusable(id), server.now_ms).unwrap();
            let expected = if core::ptr::eq(best, &both[0]) { new } else { old };
            assert_eq!(
                server.connection.ask(&["HGETALL", &key]),
                [field.clone(), expected.ending()],
                "{new:?} over {old:?}"
            );
        }
        server.connection.ask(&["DEL", &key]);
    }
}

/// A drain copies records in several passes. If it ranked them as a lookup does, this job would stay stalled.
#[test]
fn only_a_lookup_prefers_a_running_job_to_a_later_retry() {
    require_redis!();
    let mut server = Server::start();
    let running = Case { state: Running, run: Run::FIRST, attempt: 1, written_ms: server.now_ms - 1_000 };
    let retrying = Case { state: Retrying, written_ms: server.now_ms, ..running };
    for (now_ms, expected) in [(server.now_ms, Running), (server.now_ms + super::STALLED_MS, Retrying)] {
        let both = [running, retrying].map(|case| case.record("", now_ms));
        assert_eq!(Record::best(&both, false, now_ms).unwrap().state, expected);
    }
    assert_eq!(server.drain(UNNAMED, &running, &[retrying]), ["new"]);
}

#[test]
fn a_consumer_overwrites_the_record_that_a_lookup_would_ignore() {
    require_redis!();
    let mut server = Server::start();
    let cases = server.cases(&STATES);
    for id in [NAMED, UNNAMED] {
        // A consumer states the run of every job with a name.
        let writes: Vec<Case> = cases.iter().copied().filter(|new| id == UNNAMED || new.run > Run::FIRST).collect();
        for old in &cases {
            for (new, kept) in writes.iter().zip(server.track(id, old, &writes)) {
                // On one broker, the order of the writes is known, whatever its clock says.
                let new = &Case { written_ms: old.written_ms + 1, ..*new };
                // Only that order shows that an older release has replayed a dead run.
                let is_replay = old.state == Dead && old.run > Run::FIRST && new.run == Run::FIRST;
                let expected = if is_replay { "new".into() } else { server.lookup(id, old, new) };
                assert_eq!(kept, expected, "{id}: {new:?} over {old:?} at {}", server.now_ms);
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Case {
    state: TrackedState,
    run: Run,
    attempt: u32,
    written_ms: u64,
}

impl Case {
    /// The fields and values of the record of the group `g`.
    fn fields(&self, text: &str) -> Vec<String> {
        let mut fields = alloc::vec!["g".into(), format!("{} {} - {}{text}", self.state, self.attempt, self.times())];
        if self.run > Run::FIRST {
            fields.extend(["g:run".into(), format!("run 2 {} {}", self.run, self.times())]);
        }
        fields
    }

    fn ending(&self) -> String {
        format!("{} 0 {} {}", self.state, self.run, self.times())
    }

    fn times(&self) -> String {
        format!("{} {}\n", self.written_ms, self.written_ms + 24 * HOUR_MS)
    }

    fn record(&self, text: &str, now_ms: u64) -> Record {
        let fields = self.fields(text);
        Record::parse(&fields[1].clone().into(), fields.get(3).map_or(&[], String::as_bytes), now_ms).unwrap()
    }
}

struct Server {
    connection: Connection,
    now_ms: u64,
    _process: Redis,
}

impl Server {
    fn start() -> Self {
        let process = Redis::start();
        let now_ms = process.ask(&["TIME"])[0].parse::<u64>().unwrap() * 1_000;
        Self { connection: process.connect(), now_ms, _process: process }
    }

    fn ceiling(&self) -> Run {
        Run(self.now_ms * 1_000).ceiling()
    }

    /// The last two runs and the last time are from a clock that has been set back.
    fn cases(&self, states: &[TrackedState]) -> Vec<Case> {
        let Run(ceiling) = self.ceiling();
        let mut cases = Vec::new();
        for run in [0, (self.now_ms - HOUR_MS) * 1_000, ceiling, ceiling + 1, ceiling + HOUR_MS * 1_000].map(Run) {
            for written_ms in [self.now_ms - 10_000, self.now_ms, self.now_ms + HOUR_MS] {
                cases.extend(
                    states.iter().flat_map(|&state| [1, 2].map(|attempt| Case { state, run, attempt, written_ms })),
                );
            }
        }
        cases
    }

    /// Whether a lookup chooses `old` or `new`, once no consumer refreshes either. `old` wins a tie.
    fn lookup(&self, id: MessageId, old: &Case, new: &Case) -> String {
        let both = [new.record("new", self.now_ms), old.record("old", self.now_ms)];
        let both =
            both.map(|record| if record.state == Running { Record { state: Stalled, ..record } } else { record });
        let best = Record::best(&both, is_reusable(id), self.now_ms).unwrap();
        String::from_utf8_lossy(best.text.as_ref().unwrap()).into()
    }

    /// For each of `new`, which record remains after a drain has copied it over `old`.
    fn drain(&mut self, id: MessageId, old: &Case, new: &[Case]) -> Vec<String> {
        let keys = self.store(id, old, new.len());
        let mut names = Vec::new();
        let mut fields = Vec::new();
        for (key, case) in keys.iter().zip(new) {
            fields.extend(case.fields("new"));
            names.resize(fields.len() / 2, key.clone());
        }
        self.put(&names, &fields);
        self.texts(&keys)
    }

    fn put(&mut self, keys: &[String], fields: &[String]) {
        let args = [&["0".into()], fields, &[self.ceiling().to_string()]].concat();
        assert_eq!(self.eval(Lua::RecordsPut.text(), keys, &args), ["1"]);
    }

    /// For each of `new`, which record remains after a consumer has written it over `old`.
    fn track(&mut self, id: MessageId, old: &Case, new: &[Case]) -> Vec<String> {
        let keys = self.store(id, old, new.len());
        let mut args = alloc::vec!["g".into(), self.ceiling().to_string(), "2".into(), format!("{}000", self.now_ms)];
        for Case { state, run, attempt, .. } in new {
            args.extend([format!("{run} {HOUR_MS} {state} {attempt} -"), "new".into()]);
        }
        let all = [&[key::cancel_marks("t").as_str().into()], &keys[..]].concat();
        assert_eq!(self.eval(Lua::Track.text(), &all, &args), ["0"]);
        self.texts(&keys)
    }

    /// Stores a record in `count` topics, and returns the keys.
    fn store(&mut self, id: MessageId, old: &Case, count: usize) -> Vec<String> {
        let keys: Vec<String> = (0..count).map(|topic| key::job(&format!("t{topic}"), id).as_str().into()).collect();
        let store = "for _, key in ipairs(KEYS) do redis.call('DEL', key) redis.call('HSET', key, unpack(ARGV)) end";
        assert_eq!(self.eval(store, &keys, &old.fields("old")), [""]);
        keys
    }

    fn texts(&mut self, keys: &[String]) -> Vec<String> {
        let read =
            "local all = {} for i, key in ipairs(KEYS) do all[i] = redis.call('HGET', key, 'g'):sub(-3) end return all";
        self.eval(read, keys, &[])
    }

    fn eval(&mut self, script: &str, keys: &[String], args: &[String]) -> Vec<String> {
        let count = keys.len().to_string();
        let words = ["EVAL", script, &count].into_iter().chain(keys.iter().chain(args).map(String::as_str));
        self.connection.ask(&words.collect::<Vec<_>>())
    }
}
