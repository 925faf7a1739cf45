//! Conversations that are too long to write down.

use super::*;
use crate::command::Arg;

#[test]
fn readers_of_lost_stores_do_not_accumulate() {
    let mut runner = Runner::default();
    let named = |lines: &[String], word: &str| {
        let found = lines.iter().rev().find_map(|line| line.strip_prefix(word)?.split(' ').next().map(String::from));
        found.unwrap_or_else(|| panic!("no {word:?} in {lines:?}"))
    };
    let mut counts = Vec::new();
    runner.say("config brokers=10.0.0.1:6379");
    let mut lines = runner.say("handshake c0 run=r0 store=s0");
    lines.extend(runner.say("subscribe orders billing in_flight=1"));
    let mut command = String::from("c0");
    for n in 1..=200 {
        let reader = named(&lines, "dial ");
        runner.say(&format!("handshake {reader}"));
        runner.say(&format!("reply {command} [:1 :1 [] :1]"));
        let read = runner.say(&format!("reply {reader} entries p0 1-1=a"));
        // The broker dies and comes back empty, as one does that saves nothing, while a message is in hand.
        runner.say(&format!("closed {command} eof"));
        runner.say(&format!("settle {} done", named(&read, "deliver ")));
        loop {
            let lines = runner.say("wait");
            if lines.iter().any(|line| line.starts_with("dial ")) {
                command = named(&lines, "dial ");
                break;
            }
        }
        lines = runner.say(&format!("handshake {command} run=r{n} store=s{n}"));
        counts.push(runner.watched().engine.consumers.reader_count());
    }
    assert!(counts[199] < 50, "{counts:?}");
}

#[test]
fn settlement_results_match_their_deliveries_after_noscript() {
    let mut runner = Runner::default();
    for line in [
        "config brokers=10.0.0.1:6379",
        "handshake c0",
        "subscribe orders billing in_flight=200 partitioned",
        "handshake c1 client=8",
        "reply c0 [:1 :1 [] :1]",
        "reply c0 [full :1 :5 :0 :1 :1 :1 :0 :0 []]",
        "at 200ms",
        "reply c0 [full :1 :6 :101 :1 :1 :1 :0 :0 [0 :101]]",
        "reply c0 claimed",
    ] {
        runner.say(line);
    }
    // More than one script is about.
    let entries: String = (1..=103).map(|n| format!(" {n}-1=a")).collect();
    runner.say(&format!("reply c1 entries p0{entries}"));
    (0..103).for_each(|n| drop(runner.say(&format!("settle d{n} done tell"))));
    runner.say("reply c0 [:1]");
    // Somebody else has it loaded again before the next one runs.
    runner.say("reply c0 -NOSCRIPT No matching script");
    let (conn, mut lines) = (runner.conns.find("c0"), Vec::new());
    while let Some(Command::Eval(eval, _)) = runner.watched().wires[&conn].unanswered.front().cloned() {
        // Only the last message is somebody else's by now.
        let ids = eval.args.iter().filter_map(|arg| if let Arg::Id(id) = arg { Some(id.ms) } else { None });
        let counts: Vec<&str> = ids.map(|id| if id == 103 { ":-1" } else { ":1" }).collect();
        lines.extend(runner.say(&format!("reply c0 [{}]", counts.join(" "))));
        if eval.script != Script::Ack {
            break;
        }
    }
    let fenced: Vec<&String> = lines.iter().filter(|line| line.ends_with(" Fenced")).collect();
    assert_eq!(fenced, ["settled d102 Fenced"], "{lines:?}");
}
