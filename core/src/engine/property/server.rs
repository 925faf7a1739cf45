//! A server that answers what it is asked, and says in each answer what it answers.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::command::list::OnList;
use crate::command::{Arg, Command, Eval, ReadGroup};
use crate::config::Endpoint;
use crate::key::Key;
use crate::reply::{Kind, Reply, ReplyBuilder, StreamId, View};
use crate::script::{Lua, Script};

/// The roll that means: healthy, and nothing new.
pub(super) const CALM: u32 = u32::MAX;

pub(super) struct Server {
    pub(super) address: Endpoint,
    run: u64,
    store: u64,
    index: usize,
}

/// Everything that servers have given out.
#[derive(Default)]
pub(super) struct Served {
    last: u64,
    clients: i64,
    /// Which message each stored entry is.
    pub(super) stored: BTreeMap<StreamId, [u8; 16]>,
    /// Partition and body of each entry that was read.
    pub(super) entries: BTreeMap<StreamId, (u32, String)>,
    /// Requests that wait for their answers, as they came.
    asked: Vec<String>,
}

impl Served {
    fn next(&mut self) -> StreamId {
        self.last += 1;
        StreamId { ms: self.last, seq: 1 }
    }

    fn entry(&mut self, partition: u32) -> (StreamId, String) {
        let id = self.next();
        let body = format!("body-{partition}-{id}");
        self.entries.insert(id, (partition, body.clone()));
        (id, body)
    }
}

/// What no command can be answered with, mostly; a push.
pub(super) fn wrong(roll: u32) -> Reply {
    let mut build = ReplyBuilder::new();
    match roll % 6 {
        0 => build.int(-1),
        1 => build.status("WHAT"),
        2 => build.array(0),
        3 => build.push(1).bulk(b"news"),
        4 => build.nil(),
        _ => build.map(1).bulk(b"a").array(1).nil(),
    };
    build.finish()
}

/// The right answer, but one of its values is something else.
pub(super) fn damaged(reply: &Reply, roll: u32) -> Reply {
    let values = count(reply.view());
    let mut build = ReplyBuilder::new();
    copy(reply.view(), &mut (roll / 8 % values), roll, &mut build);
    build.finish()
}

/// Whether bytes are what damage puts in the place of others.
pub(super) fn is_damage(bytes: &[u8]) -> bool {
    bytes.is_empty() || bytes == GARBAGE
}

const GARBAGE: &[u8] = b"\xff\r\n";

fn count(view: View<'_>) -> u32 {
    1 + view.items().into_iter().flatten().map(count).sum::<u32>()
}

/// Copies a value; the one that is reached after `left` others is replaced.
fn copy(view: View<'_>, left: &mut u32, roll: u32, build: &mut ReplyBuilder) {
    let Some(more) = left.checked_sub(1) else {
        *left = u32::MAX;
        match roll % 8 {
            0 => build.nil(),
            1 => build.int(-1),
            2 => build.int(i64::MAX),
            3 => build.bulk(b""),
            4 => build.bulk(GARBAGE),
            5 => build.array(0),
            6 => build.array(1).int(0),
            _ => build.error("ERR no such thing"),
        };
        return;
    };
    *left = more;
    let items = view.items();
    let children = items.as_ref().map_or(0, |items| items.len() as u32);
    match view.kind() {
        Kind::Nil => build.nil(),
        Kind::Int => build.int(view.as_int().unwrap_or_default()),
        Kind::Status => build.status(view.as_str().unwrap_or_default()),
        Kind::Error => build.error(view.error().unwrap_or_default()),
        Kind::Map => build.map(children / 2),
        Kind::Array => build.array(children),
        Kind::Push => build.push(children),
        _ => build.bulk(view.as_bytes().unwrap_or_default()),
    };
    items.into_iter().flatten().for_each(|item| copy(item, left, roll, build));
}

const REFUSALS: [&str; 12] = [
    "OOM command not allowed when used memory > 'maxmemory'.",
    "MISCONF Redis is configured to save RDB snapshots",
    "NOREPLICAS Not enough good replicas to write.",
    "READONLY You can't write against a read only replica.",
    "LOADING Redis is loading the dataset in memory",
    "BUSY Redis is busy running a script.",
    "NOAUTH Authentication required.",
    "NOPERM this user has no permissions",
    "NOSCRIPT No matching script. Please use EVAL.",
    "NOGROUP No such key 'stream:topic:orders:p:0' or consumer group 'billing'",
    "WRONGTYPE Operation against a key holding the wrong kind of value",
    "UNBLOCKED the stream key no longer exists",
];

impl Server {
    pub(super) fn new(index: usize) -> Self {
        let address = format!("10.0.0.{}:6379", index + 1).parse().expect("an address");
        Self { address, run: 0, store: 0, index }
    }

    pub(super) fn restart(&mut self, same_data: bool) {
        self.run += 1;
        self.store += u64::from(!same_data);
    }

    pub(super) fn answer(&mut self, command: &Command, roll: u32, served: &mut Served) -> Reply {
        let mut build = ReplyBuilder::new();
        // One in sixteen is refused.
        if roll != CALM && roll.is_multiple_of(16) {
            build.error(REFUSALS[(roll / 16) as usize % REFUSALS.len()]);
            return build.finish();
        }
        let roll = if roll == CALM { 0 } else { roll / 256 };
        match command {
            Command::Hello(_) => {
                build.map(1).bulk(b"proto").int(3);
            }
            Command::Auth(_) | Command::SetName(_) | Command::NameStore(_) => {
                build.status("OK");
            }
            Command::Ping => {
                build.status("PONG");
            }
            Command::ClientId => {
                served.clients += 1;
                build.int(served.clients);
            }
            Command::Info => {
                let run = format!("run-{}-{}", self.index, self.run);
                build.bulk(format!("run_id:{run}\r\nredis_version:7.2.0\r\nrole:master\r\nloading:0\r\n").as_bytes());
            }
            Command::ReadStore => {
                build.bulk(format!("store-{}-{}", self.index, self.store).as_bytes());
            }
            Command::Time => {
                build.array(2).bulk(b"1700000000").bulk(b"0");
            }
            Command::Unblock(_) | Command::Kill(_) => {
                build.int(i64::from(roll % 2));
            }
            Command::Add(add) => {
                let id = served.next();
                served.stored.insert(id, add.id);
                build.bulk(format!("{id}").as_bytes());
            }
            Command::Ack(ack) => {
                build.int(ack.ids.len() as i64 - i64::from(roll % 8 == 1));
            }
            Command::ReadGroup(read) => entries(read, roll, served, &mut build),
            Command::Read(read) => {
                match read.from.first().filter(|_| roll % 2 == 1) {
                    Some((key, _)) => {
                        // Of a channel so many that it is looked what was before them.
                        let count = if roll % 8 == 7 { read.count.min(120) } else { 1 };
                        build.map(1).bulk(key.as_str().as_bytes()).array(count);
                        for _ in 0..count {
                            let id = served.next();
                            entry(&format!("{id}"), "peeked", &mut build);
                        }
                    }
                    None => {
                        build.nil();
                    }
                };
            }
            Command::Consumers(..) => consumers(roll, &mut build),
            Command::List(command) => on_list(command, roll, served, &mut build),
            Command::Eval(eval, _) => script(eval, roll, served, &mut build),
            Command::Raw(words) if words.first().is_some_and(|word| word == "TYPE") => {
                build.status(if roll % 8 == 3 { "string" } else { "stream" });
            }
            Command::Raw(words) if words.first().is_some_and(|word| word == "WAIT") => {
                build.int(i64::from(roll % 4));
            }
            Command::Raw(words) if words.first().is_some_and(|word| word == "SUBSCRIBE") => {
                build.push(3).bulk(b"subscribe").bulk(&words[1]).int(1);
            }
            Command::Raw(words) if words.first().is_some_and(|word| word == "SCAN") => {
                scanned(&words[3], roll, &mut build)
            }
            Command::Raw(words) if Lua::run_by(words) == Some(Lua::Positions) => {
                let streams = words.len() as u32 - 4;
                build.array(streams);
                for n in 0..streams {
                    build.array(2).bulk(b"5-5").int(i64::from(roll >> n.min(10) & 1));
                }
            }
            Command::Raw(words) if Lua::run_by(words) == Some(Lua::Turn) => {
                let record = format!("1700000000000 {} {} 1,1,,0 1 live 0", roll % 11, roll % 3);
                build.array(3).int(1_700_000_000_000).bulk(record.as_bytes()).int(i64::from(roll % 2));
            }
            Command::Raw(words) => {
                build.bulk(words.get(1).map_or(b"", |word| word.as_ref()));
            }
        }
        build.finish()
    }
}

fn partition_of(key: &str) -> u32 {
    let key = key.split_once(":retry:").map_or(key, |(partition, _)| partition);
    key.rsplit(':').next().and_then(|n| n.parse().ok()).unwrap_or(0)
}

fn entry(id: &str, body: &str, build: &mut ReplyBuilder) {
    build.array(2).bulk(id.as_bytes()).array(2).bulk(b"payload").bulk(body.as_bytes());
}

fn entries(read: &ReadGroup, roll: u32, served: &mut Served, build: &mut ReplyBuilder) {
    let counts: Vec<u32> =
        (0..read.keys.len() as u32).map(|n| (roll >> (2 * n.min(10))) % (read.count.min(5) + 1)).collect();
    let streams = counts.iter().filter(|count| **count > 0).count();
    if roll == 0 || streams == 0 {
        build.nil();
        return;
    }
    build.map(streams as u32);
    for (key, count) in read.keys.iter().zip(counts).filter(|(_, count)| *count > 0) {
        build.bulk(key.as_str().as_bytes()).array(count);
        for _ in 0..count {
            let (id, body) = served.entry(partition_of(key.as_str()));
            entry(&format!("{id}"), &body, build);
        }
    }
}

fn on_list(command: &OnList, roll: u32, served: &mut Served, build: &mut ReplyBuilder) {
    match command {
        OnList::Push(..) => build.int(1),
        OnList::Delete(keys) => build.int(keys.len() as i64 - i64::from(roll % 8 == 1)),
        OnList::Take { .. } if roll % 2 == 1 => build.bulk(item(served).as_bytes()),
        OnList::Pop { from, .. } if roll % 2 == 1 && from.as_str().ends_with(":wake") => {
            let wake_ups =
                ["watch 1700000002000", "watch 1700000002000 5-5 -", "read 0", "read 1", "read 999", "later"];
            build.array(2).bulk(from.as_str().as_bytes()).bulk(wake_ups[roll as usize / 2 % 6].as_bytes())
        }
        OnList::Pop { from, .. } if roll % 2 == 1 => {
            build.array(2).bulk(from.as_str().as_bytes()).bulk(item(served).as_bytes())
        }
        OnList::TakeLeft { .. } if roll % 2 == 1 => build.bulk(request(roll, served).as_bytes()),
        OnList::Left { from, .. } => match served.reply(from, roll) {
            Some((list, reply)) => build.array(2).bulk(list.as_str().as_bytes()).bulk(reply.as_bytes()),
            None => build.nil(),
        },
        OnList::LeftMany(list, _) => match served.reply(core::slice::from_ref(list), roll) {
            Some((_, reply)) => build.array(1).bulk(reply.as_bytes()),
            None => build.nil(),
        },
        OnList::Take { .. } | OnList::Pop { .. } | OnList::TakeLeft { .. } => build.nil(),
    };
}

fn item(served: &mut Served) -> String {
    format!("item-{}", served.next())
}

fn items<'a>(count: u32, served: &mut Served, build: &'a mut ReplyBuilder) -> &'a mut ReplyBuilder {
    build.array(count);
    for _ in 0..count {
        build.bulk(item(served).as_bytes());
    }
    build
}

/// What callers say: now and then something that cannot be answered.
fn request(roll: u32, served: &mut Served) -> String {
    let (reply_to, n) = (["chan:1", "chan:2", "other"][roll as usize / 2 % 3], served.next());
    if roll % 32 == 9 {
        "[]".into()
    } else {
        format!(r#"{{"date":1700000000000,"reply_to":"{reply_to}","body":"ask-{n}"}}"#)
    }
}

impl Served {
    /// An answer to something that was asked for there. Some come twice, some never.
    fn reply(&mut self, lists: &[Key], roll: u32) -> Option<(Key, String)> {
        let fits = |(_, asked): &(usize, &String)| lists.iter().any(|list| asked.contains(list.as_str()));
        let (at, asked) = self.asked.iter().enumerate().find(fits).filter(|_| roll % 4 != 3)?;
        let list = lists.iter().find(|list| asked.contains(list.as_str()))?.clone();
        let value = |name: &str| asked.split_once(name)?.1.split('"').next().map(String::from);
        let id = value("\"id\":\"").map(|id| format!(r#""id":"{id}","#)).unwrap_or_default();
        let reply = format!(r#"{{{id}"server_id":"x","body":"{}"}}"#, value("\"body\":\"")?);
        if roll % 4 != 2 {
            self.asked.remove(at);
        }
        Some((list, reply))
    }
}

/// Two holders of messages, one of whom is dead.
fn scanned(pattern: &[u8], roll: u32, build: &mut ReplyBuilder) {
    let keys = pattern.strip_prefix(b"*").unwrap_or(pattern).strip_suffix(b"*").unwrap_or(pattern);
    let keys = String::from_utf8_lossy(keys);
    let held: &[&str] = if roll % 4 == 1 { &["u1:5", "u2:9999999999999"] } else { &[] };
    build.array(2).bulk(if roll % 8 == 5 { b"17" } else { b"0" }).array(held.len() as u32);
    for held in held {
        build.bulk(format!("{keys}{held}").as_bytes());
    }
}

fn consumers(roll: u32, build: &mut ReplyBuilder) {
    let names = ["dead.1", "@free", "dead.2", "alive.1"];
    let all: Vec<&str> =
        names.into_iter().enumerate().filter(|(n, _)| roll >> n & 1 == 1).map(|(_, name)| name).collect();
    // Enough idle consumers to make the group a crowd.
    let idle = if roll >> 4 & 1 == 1 { 5 } else { 0 };
    build.array(all.len() as u32 + idle);
    for n in 0..idle {
        build.map(3).bulk(b"name").bulk(format!("idle.{n}").as_bytes()).bulk(b"pending").int(0).bulk(b"idle").int(10);
    }
    for name in all {
        build.map(3).bulk(b"name").bulk(name.as_bytes());
        build.bulk(b"pending").int(3).bulk(b"idle").int(if name == "alive.1" { 10 } else { 100_000 });
    }
}

fn script(eval: &Eval, roll: u32, served: &mut Served, build: &mut ReplyBuilder) {
    let ids = eval.args.iter().filter(|arg| matches!(arg, Arg::Id(_))).count() as u32;
    match eval.script {
        Script::Claim => claimed(eval, roll, served, build),
        Script::Dead if roll % 4 == 1 => {
            build.array(1).bulk(b"oom");
        }
        Script::Dead => {
            build.array(ids);
            for n in 0..ids {
                build.bulk(if (roll + n) % 4 == 3 { b"gone" } else { b"9-9" });
            }
        }
        Script::Retry if roll % 4 == 1 => {
            build.array(1).bulk(b"oom");
        }
        Script::Retry => {
            build.array(ids);
            for n in 0..ids {
                build.bulk([b"1700000000000".as_slice(), b"1700000000001", b"gone", b"lost"][(roll + n) as usize % 4]);
            }
        }
        Script::Due => due(eval, roll, build),
        Script::Move => {
            let next = [-1, -1, 0, 30][roll as usize % 4];
            build.array(4).int(i64::from(roll / 4 % 2)).int(next).int(0).int(i64::from(next >= 0));
        }
        Script::Ensure => {
            build.array(4).int(i64::from(1 + roll % 3)).int(0);
            build.array(0).int(i64::from(1 + roll % 2));
        }
        // No engine sends most of them.
        Script::Renew | Script::Replay | Script::Put | Script::Skip | Script::Take | Script::Waits => {
            build.array(0);
        }
        Script::Once => {
            build.array(eval.keys.len() as u32);
            for n in 0..eval.keys.len() as u32 {
                build.int([0, 0, -1, 500][(roll + n) as usize % 4]);
            }
        }
        Script::Ack => {
            build.array(eval.keys.len() as u32 - 1);
            for n in 1..eval.keys.len() as u32 {
                build.int(if (roll + n) % 8 == 5 { -1 } else { i64::from(ids) });
            }
        }
        Script::Tick => tick(eval, roll, build),
        Script::CallAsk => {
            for arg in &eval.args {
                if let Arg::Bytes(request) = arg {
                    served.asked.push(String::from_utf8_lossy(request).into());
                }
            }
            build.int(1);
        }
        Script::CallTake => {
            let Some(Arg::Int(most)) = eval.args.get(1) else { panic!("how many: {eval:?}") };
            let count = (roll / 2 % 4).min(*most as u32);
            build.array(1 + count).bulk(if roll % 8 == 5 { b"dead.1" } else { b"" });
            for n in 0..count {
                build.bulk(request(roll + n, served).as_bytes());
            }
        }
        Script::CallAnswer | Script::CallRecover => {
            build.int(1);
        }
        Script::ListTake => {
            let Some(Arg::Int(most)) = eval.args.get(1) else { panic!("how many: {eval:?}") };
            items(roll % (1 + *most as u32), served, build);
        }
        Script::ListBack => {
            build.int(eval.keys.len() as i64 - 1);
        }
        Script::ListHold => {
            build.array(eval.keys.len() as u32 / 2);
            for n in 0..eval.keys.len() as u32 / 2 {
                build.int(i64::from((roll + n) % 8 != 3));
            }
        }
        Script::ListDelay => {
            let all: [&[&[u8]]; 4] = [&[b"ok", b"1700000060000"], &[b"oom"], &[b"gone"], &[b"ok", b"1700000000000"]];
            let parts = all[roll as usize % 4];
            build.array(parts.len() as u32);
            for part in parts {
                build.bulk(part);
            }
        }
        Script::ListDue => {
            build.array(2).int(i64::from(roll % 3)).int([-1, -1, 0, 300][roll as usize % 4]);
        }
        Script::Start => {
            build.array(eval.keys.len() as u32 + 1).bulk(b"1700000000000");
            (0..eval.keys.len() as u32).for_each(|n| ends(roll + n, served, build));
        }
        Script::Tail => {
            build.array(eval.keys.len() as u32);
            for _ in &eval.keys {
                build.bulk(b"5-5");
            }
        }
        Script::Trim if roll % 4 == 1 => {
            build.array(2).bulk(b"missing").array(1).bulk(b"other");
        }
        Script::Trim => {
            build.array(2).bulk(b"ok").int(if roll % 16 == 2 { 10_000 } else { i64::from(roll % 3) });
        }
        Script::Schedule if roll % 4 == 1 => {
            build.array(1).bulk(b"oom");
        }
        Script::Schedule => {
            build.array(2).bulk(if roll % 4 == 2 { b"known" } else { b"ok" }).bulk(b"1700000060000");
        }
        Script::Cancel | Script::Leave | Script::Note | Script::Reap | Script::Rejoin => {
            build.int(i64::from(roll % 2));
        }
        Script::Release => {
            build.int(i64::from(ids));
        }
    }
}

/// Where a channel ends: nowhere, as before, trimmed, gone back, or it is none.
fn ends(roll: u32, served: &Served, build: &mut ReplyBuilder) {
    if roll % 16 == 9 {
        build.array(2).bulk(b"err").bulk(b"WRONGTYPE Operation against a key holding the wrong kind of value");
        return;
    }
    let (last, first) = (served.last.saturating_sub(u64::from(roll % 5)), served.last.saturating_sub(10));
    let (last, first) = if roll.is_multiple_of(4) {
        ("0-0".into(), String::new())
    } else {
        (format!("{last}-1"), format!("{first}-1"))
    };
    let added = if roll % 8 > 4 { -1 } else { i64::from(roll % 1_000) };
    build.array(7).bulk(last.as_bytes()).int(added).int(i64::from(roll % 100)).bulk(first.as_bytes());
    for n in 0..3 {
        build.bulk(if (roll + n).is_multiple_of(3) { b"?" } else { b"" });
    }
}

/// What is presented is kept, mostly, and what is free is given.
fn tick(eval: &Eval, roll: u32, build: &mut ReplyBuilder) {
    let number = |at: usize| if let Some(Arg::Int(n)) = eval.args.get(at) { *n } else { 0 };
    if roll % 8 == 5 {
        build.array(1).bulk(b"stale");
        return;
    }
    let wants = eval.args.get(3).is_some_and(|mode| matches!(mode, Arg::Word("run")));
    let (newest, count) = (number(6), number(7).max(1));
    let mut mine: Vec<(i64, i64)> =
        (0..number(12)).map(|n| (number(13 + 2 * n as usize), number(14 + 2 * n as usize))).collect();
    mine.retain(|(partition, _)| roll % 8 != 6 || (i64::from(roll / 8) + partition) % 3 != 0);
    for partition in 0..count {
        let free = mine.iter().all(|(held, _)| *held != partition);
        if wants && free && (roll % 8 != 4 || (i64::from(roll / 8) + partition) % 2 == 0) {
            mine.push((partition, newest + 1 + partition));
        }
    }
    let share = if roll % 8 == 3 { count / 2 } else { count };
    build.array(10).bulk(b"full").int(1).int(i64::from(roll % 3)).int(newest + count).int(count).int(share);
    build.int(2).int(0).int(0).array(2 * mine.len() as u32);
    for (partition, token) in mine {
        build.int(partition).int(token);
    }
}

fn due(eval: &Eval, roll: u32, build: &mut ReplyBuilder) {
    build.array(4);
    for kind in 0..2 {
        let waits = (roll >> kind) % 4;
        build.array(2).int([-1, -1, 0, 700][waits as usize]).array(u32::from(waits == 2));
        if waits == 2 {
            build.bulk(b"0");
        }
    }
    let there: Vec<i64> = (0..eval.keys.len() as i64 - 3).filter(|place| roll >> (4 + place % 8) & 1 == 1).collect();
    build.array(there.len() as u32);
    for place in there {
        build.int(place);
    }
    // The group as it is mostly; forgotten, deleted, begun anew, and for a while paused.
    let entries = ["1 live 0", "1 live 0 2", "", "2 gone 0", "3 live 7-0", "1 live 0 1"];
    // At rest it has been resumed.
    let entry = if roll == 0 { 1 } else { (roll >> 12) as usize % entries.len() };
    build.bulk(entries[entry].as_bytes());
}

fn claimed(eval: &Eval, roll: u32, served: &mut Served, build: &mut ReplyBuilder) {
    let page = match eval.args.get(7) {
        Some(Arg::Int(page)) => u32::try_from(*page).unwrap_or(0),
        _ => 0,
    };
    let suspects_allowed = matches!(eval.args.get(10), Some(Arg::Int(allowed)) if *allowed > 0);
    let count = roll % (page.min(4) + 1);
    build.array(4).bulk(if roll % 8 == 5 { b"(1-1" } else { b"" }).array(count);
    for n in 0..count {
        let partition = eval.keys.first().map_or(0, |key| partition_of(key.as_str()));
        let (id, body) = served.entry(partition);
        let deliveries = if n == 0 && suspects_allowed { 3 } else { 1 };
        build.array(3).bulk(format!("{id}").as_bytes()).int(deliveries);
        build.array(2).bulk(b"payload").bulk(body.as_bytes());
    }
    build.array(u32::from(roll % 16 == 7));
    if roll % 16 == 7 {
        build.bulk(b"1-1");
    }
    build.array(0);
}
