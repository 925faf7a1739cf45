//! What the project's own scripts do, where a conversation with an engine shows only that they are sent.

use flota_core::script::Script;

use super::*;

const STREAM: &str = "stream:topic:orders:p:0";
const META: &str = "streaming:mq:topic:orders:meta";
const GROUPS: &str = "streaming:mq:topic:orders:groups";

impl Bench {
    fn eval(&mut self, script: Script, keys: &[&str], args: &[&str]) -> Value {
        let count = keys.len().to_string();
        let words = ["EVAL", script.text(), &count].into_iter().chain(keys.iter().copied()).chain(args.iter().copied());
        let words: Vec<Bytes> = words.map(|word| Bytes::from(word.to_string())).collect();
        self.broker.execute(self.at, ClientId(1), &words, &mut self.out);
        self.answer(1).expect("an answer")
    }

    /// Claims for `me` what `from` left, or whoever it was. The ids and counts of what it gets, and how many are dead.
    fn claim(&mut self, from: &str, max: &str, suspects: &str) -> (Vec<(String, Value)>, usize) {
        let keys = [STREAM, "stream:topic:orders:dlq", "streaming:mq:lease:orders:billing:own"];
        let args = ["billing", "me", "0", "", from, "0", "-", "100", max, "2", suspects, ""];
        let answer = self.eval(Script::Claim, &keys, &args);
        let Value::Array(parts) = answer else { panic!("{answer:?}") };
        let [_, Value::Array(got), Value::Array(dead), _] = parts.as_slice() else { panic!("{parts:?}") };
        let one = |entry: &Value| match entry {
            Value::Array(parts) => (text(&parts[0]), parts[1].clone()),
            other => panic!("{other:?}"),
        };
        (got.iter().map(one).collect(), dead.len())
    }
}

fn got(entries: &[(&str, i64)]) -> Vec<(String, Value)> {
    entries.iter().map(|(id, count)| (id.to_string(), Value::Int(*count))).collect()
}

#[test]
fn reclaiming_after_a_lost_reply_does_not_count_a_delivery() {
    for from in ["me", ""] {
        let mut bench = Bench::new();
        bench.ask(1, &format!("XGROUP CREATE {STREAM} billing 0 MKSTREAM"));
        bench.ask(1, &format!("XADD {STREAM} 1-1 payload a"));
        bench.ask(1, &format!("XREADGROUP GROUP billing me STREAMS {STREAM} >"));
        assert_eq!(bench.claim(from, "1", "1"), (got(&[("1-1", 1)]), 0), "from {from:?}");
    }
}

#[test]
fn claiming_from_another_consumer_counts_a_delivery() {
    let mut bench = Bench::new();
    bench.ask(1, &format!("XGROUP CREATE {STREAM} billing 0 MKSTREAM"));
    bench.ask(1, &format!("XADD {STREAM} 1-1 payload a"));
    bench.ask(1, &format!("XREADGROUP GROUP billing dead STREAMS {STREAM} >"));
    assert_eq!(bench.claim("dead", "2", "0"), (got(&[("1-1", 2)]), 0));
    // The answer to this claim is lost: it comes again, and nothing says that it kills who handles it.
    assert_eq!(bench.claim("me", "2", "0"), (got(&[("1-1", 2)]), 0));
    assert_eq!(bench.claim("me", "1", "0"), (got(&[]), 1));
}

#[test]
fn a_group_that_starts_now_by_a_clock_that_was_set_back_misses_nothing() {
    let mut bench = Bench::new();
    bench.ask(1, &format!("XADD {STREAM} * payload before"));
    let start = format!("1 live {}-0", bench.at.0 / 1_000 + 1);
    bench.at.0 -= 60_000_000;
    bench.eval(Script::Ensure, &[META, GROUPS, STREAM], &["1", "1", "billing", &start]);
    bench.ask(1, &format!("XADD {STREAM} * payload after"));
    let read = format!("{:?}", bench.ask(1, &format!("XREADGROUP GROUP billing me STREAMS {STREAM} >")));
    assert!(read.contains("after") && !read.contains("before"), "{read}");
}

/// A key of another type is somebody's mistake. It costs no request that a script moves before it meets the key.
#[test]
fn no_request_is_lost_to_a_key_of_another_type() {
    let mut bench = Bench::new();
    let [a, b, c] = ["a", "b", "c"].map(|body| format!("{{\"date\":1700000000000,\"body\":\"{body}\"}}"));
    bench.ask(1, &format!("RPUSH r:1 {a} {b}"));
    bench.ask(1, "SET r:2 text");
    bench.ask(1, &format!("RPUSH r:3 {c}"));
    let keys = ["held", "holders", "r:1", "r:2", "r:3"];
    let taken = bench.eval(Script::CallTake, &keys, &["me", "9", "5000", "90000", "1000"]);
    assert_eq!(taken, Value::Array(vec![bulk(""), bulk(&a), bulk(&b), bulk(&c)]));

    let is_held = |bench: &mut Bench| {
        let Value::Array(held) = bench.ask(1, "LRANGE held 0 -1") else { panic!("no list") };
        [&a, &b, &c].map(|of| held.contains(&bulk(of)))
    };
    bench.eval(Script::CallAnswer, &["held", "r:2", "held"], &["30000", "90000", "back", &a, ""]);
    assert_eq!(is_held(&mut bench), [true; 3]);
    bench.eval(Script::CallRecover, &["holders", "held", "r:2"], &["lost", "me", "90000", "90000"]);
    assert_eq!(is_held(&mut bench), [true; 3]);
    bench.eval(Script::CallRecover, &["holders", "held", "r:3"], &["lost", "me", "90000", "90000"]);
    assert_eq!((is_held(&mut bench), bench.ask(1, "LLEN r:3")), ([false; 3], Value::Int(3)));
}

/// The index is of another type, and is deleted. A message that was refused meanwhile has no time there: it gets one.
#[test]
fn a_refused_scheduled_message_is_accepted_when_sent_again() {
    let mut bench = Bench::new();
    bench.ask(1, "SET index text");
    let mut schedule = || {
        let answer =
            bench.eval(Script::Schedule, &["index", "bodies", "buckets"], &["0", "m1", "1000", "payload", "a"]);
        bench.ask(1, "DEL index");
        answer
    };
    assert!(matches!(schedule(), Value::Error(_)));
    let Value::Array(answer) = schedule() else { panic!("refused") };
    assert_eq!(answer[0], bulk("ok"));
}

/// Nobody can put it away where the dead letters are of another type. What was claimed before it has its answer.
#[test]
fn a_message_that_cannot_become_a_dead_letter_holds_up_no_other() {
    let mut bench = Bench::new();
    bench.ask(1, &format!("XGROUP CREATE {STREAM} billing 0 MKSTREAM"));
    bench.ask(1, &format!("XADD {STREAM} 1-1 payload a"));
    bench.ask(1, &format!("XADD {STREAM} 2-1 payload b attempt 9"));
    bench.ask(1, &format!("XREADGROUP GROUP billing dead STREAMS {STREAM} >"));
    bench.ask(1, "SET stream:topic:orders:dlq text");
    assert_eq!(bench.claim("dead", "5", "9"), (got(&[("1-1", 2)]), 0));
}

/// Whoever puts a group back to a time puts it behind the last id that the millisecond before may have.
#[test]
fn a_group_reset_to_a_timestamp_does_not_block_trimming() {
    let mut bench = Bench::new();
    (1..=300).for_each(|n| drop(bench.ask(1, &format!("XADD {STREAM} {n}-0 payload a"))));
    bench.ask(1, &format!("XGROUP CREATE {STREAM} billing 50-{}", u64::MAX));
    let answer = bench.eval(Script::Trim, &[STREAM, GROUPS, META], &["1", "100", "-1", "10000", "0", "1"]);
    assert!(matches!(&answer, Value::Array(parts) if parts[0] == bulk("ok")), "{answer:?}");
    assert_eq!(bench.ask(1, &format!("XLEN {STREAM}")), Value::Int(100));
}
