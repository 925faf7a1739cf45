//! Redis commands as typed values.
//!
//! [`Command::args`] passes a command's arguments to an [`ArgSink`]. The RESP writer, the simulator's model broker and
//! `Debug` all use this one visitor, so a simulation executes exactly what a real server would receive.

pub(crate) mod list;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use self::list::OnList;
use crate::config::Credentials;
use crate::key::{self, Key};
use crate::reply::StreamId;
use crate::script::{Lua, Script};

/// A visitor that receives the arguments of a command in order. Implement it to encode commands.
pub trait ArgSink {
    /// Receives the number of arguments, including the command name. It is called first.
    fn count(&mut self, n: usize);
    /// Receives a constant string.
    fn word(&mut self, word: &'static str);
    /// Receives arbitrary bytes.
    fn bytes(&mut self, bytes: &[u8]);
    /// Receives a message body. The default calls `bytes`; override it to keep the buffer without copying.
    fn body(&mut self, body: &Bytes) {
        self.bytes(body);
    }
    /// Receives an integer. Encode it in decimal.
    fn int(&mut self, n: i64);
    /// Receives a stream entry id. Encode it as `ms-seq`.
    fn id(&mut self, id: StreamId);
    /// Receives a UUID. Encode it in the hyphenated 36-character form.
    fn uuid(&mut self, uuid: &[u8; 16]);
}

/// A Redis command. Frequent commands are stored inline and large, rare ones are boxed, to keep the type small.
#[derive(Clone)]
pub enum Command {
    /// `HELLO 3 [AUTH …] SETNAME …`, the first command on every connection.
    Hello(Box<Hello>),
    /// `AUTH`, for a server without `HELLO`.
    Auth(Arc<Credentials>),
    /// `CLIENT SETNAME`, for a server without `HELLO`.
    SetName(Arc<str>),
    /// `CLIENT ID`. The id is needed for `CLIENT UNBLOCK` and `CLIENT KILL`.
    ClientId,
    /// `INFO`, for the run id, role, version, memory policy and persistence settings.
    Info,
    /// `PING`.
    Ping,
    /// `TIME`.
    Time,
    /// `SET streaming:mq:store … NX`, which sets the store id if the broker has none.
    NameStore(Box<[u8; 16]>),
    /// `GET streaming:mq:store`, which reads the store id.
    ReadStore,
    /// `CLIENT UNBLOCK`, which ends a blocking read without losing messages.
    Unblock(i64),
    /// `CLIENT KILL ID`, which stops a lost read connection from taking more messages.
    Kill(i64),
    /// `XADD`.
    Add(Add),
    /// `XACK`.
    Ack(Ack),
    /// `XREADGROUP … >`.
    ReadGroup(Box<ReadGroup>),
    /// `XREAD`, which waits for new entries without consuming them.
    Read(Box<Read>),
    /// `XINFO CONSUMERS`, with the stream and the group.
    Consumers(Key, Arc<str>),
    /// A list command.
    List(OnList),
    /// `EVAL` or `EVALSHA`.
    Eval(Arc<Eval>, By),
    /// Any command, as its name and arguments. It is used for administration.
    Raw(Box<[Bytes]>),
}

/// The arguments of `HELLO`.
#[derive(Clone)]
pub struct Hello {
    /// The credentials, if the broker needs any.
    pub credentials: Option<Arc<Credentials>>,
    /// The connection's name.
    pub name: Arc<str>,
}

/// The arguments of `XADD key * payload … id …`.
#[derive(Clone)]
pub struct Add {
    /// The stream key.
    pub key: Key,
    /// The message body.
    pub body: Bytes,
    /// The message id.
    pub id: [u8; 16],
    /// The message key and headers. `None` if the message has neither.
    pub extra: Option<Arc<Extra>>,
    /// The approximate maximum length of the stream (`MAXLEN ~`). `None` does not trim.
    pub keep: Option<u32>,
}

/// The optional fields of a message. They are omitted when absent, because each field costs time on client and server.
#[derive(Clone, Debug, Default)]
pub struct Extra {
    /// The message key.
    pub key: Option<Bytes>,
    /// Pairs of field name (`h:` followed by the header name) and value.
    pub headers: Vec<(Bytes, Bytes)>,
}

/// The arguments of `XACK key group id…`.
#[derive(Clone)]
pub struct Ack {
    /// The stream key.
    pub key: Key,
    /// The group name.
    pub group: Arc<str>,
    /// The ids of the entries to acknowledge.
    pub ids: Vec<StreamId>,
}

/// The arguments of `XREADGROUP GROUP group consumer COUNT count [BLOCK ms] STREAMS key… >…`.
#[derive(Clone)]
pub struct ReadGroup {
    /// The group name.
    pub group: Arc<str>,
    /// The consumer name.
    pub consumer: Arc<str>,
    /// The maximum number of entries from each stream.
    pub count: u32,
    /// How long to wait for the first entry, in milliseconds. `None` does not block.
    pub block_ms: Option<u32>,
    /// The stream keys.
    pub keys: Vec<Key>,
}

/// The arguments of `XREAD COUNT count BLOCK ms STREAMS key… id…`.
#[derive(Clone)]
pub struct Read {
    /// The maximum number of entries from each stream.
    pub count: u32,
    /// How long to wait, in milliseconds.
    pub block_ms: u32,
    /// The stream keys, each with the id after which to read.
    pub from: Vec<(Key, StreamId)>,
}

/// A script with its keys and arguments.
#[derive(Clone, Debug)]
pub struct Eval {
    /// The script to run.
    pub script: Script,
    /// `KEYS`.
    pub keys: Vec<Key>,
    /// `ARGV`.
    pub args: Vec<Arg>,
}

/// Whether a script is sent by digest or as source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    /// `EVALSHA`, for a script that the server should have cached.
    Sha1,
    /// `EVAL`, which runs the script and caches it.
    Text,
}

/// An argument of a script.
#[derive(Clone, PartialEq, Eq)]
pub enum Arg {
    /// A constant string.
    Word(&'static str),
    /// A shared string, such as a group name.
    Text(Arc<str>),
    /// Arbitrary bytes.
    Bytes(Bytes),
    /// An integer.
    Int(i64),
    /// A stream entry id.
    Id(StreamId),
}

impl From<i64> for Arg {
    fn from(n: i64) -> Self {
        Self::Int(n)
    }
}

impl From<u32> for Arg {
    fn from(n: u32) -> Self {
        Self::Int(i64::from(n))
    }
}

impl From<StreamId> for Arg {
    fn from(id: StreamId) -> Self {
        Self::Id(id)
    }
}

impl From<&Arc<str>> for Arg {
    fn from(text: &Arc<str>) -> Self {
        Self::Text(text.clone())
    }
}

impl From<&'static str> for Arg {
    fn from(word: &'static str) -> Self {
        Self::Word(word)
    }
}

impl Script {
    /// Like [`Lua::call`], with typed arguments.
    pub(crate) fn call(self, keys: Vec<Key>, args: Vec<Arg>) -> Command {
        Eval { script: self, keys, args }.into_command()
    }
}

impl Lua {
    /// The command that runs the script. The link replaces a digest with the text if the server may lack the script.
    pub(crate) fn call(self, keys: &[Key], args: impl IntoIterator<Item = Bytes>) -> Command {
        self.call_by(if self.is_sent_by_digest() { By::Sha1 } else { By::Text }, keys, args)
    }

    /// Like [`call`](Self::call), but the caller chooses between the digest and the text.
    pub(crate) fn call_by(self, by: By, keys: &[Key], args: impl IntoIterator<Item = Bytes>) -> Command {
        let head = self.head(by);
        let count = alloc::format!("{}", keys.len()).into();
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key.as_str().as_bytes()));
        Command::Raw(head.into_iter().chain([count]).chain(keys).chain(args).collect())
    }

    /// The first two words of a call.
    pub(crate) fn head(self, by: By) -> [Bytes; 2] {
        match by {
            By::Sha1 => ["EVALSHA".into(), self.sha1().into()],
            By::Text => ["EVAL".into(), self.text().into()],
        }
    }
}

impl Command {
    /// Checks whether a broker is marked as draining. The reply is 1 or 0.
    pub(crate) fn is_draining() -> Self {
        Self::Raw(["EXISTS", key::DRAINING].map(|word| Bytes::from_static(word.as_bytes())).into())
    }

    /// A command that has no variant of its own.
    pub(crate) fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Self {
        Self::Raw(words.into_iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
    }

    /// Like [`Lua::call`], for arguments that are text.
    pub(crate) fn script(script: Lua, keys: &[Key], args: &[&str]) -> Self {
        script.call(keys, args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes())))
    }

    /// The script that the command runs, if it is one of Flota's, and how it is sent.
    pub(crate) fn lua(&self) -> Option<(Lua, By)> {
        match self {
            Self::Eval(eval, by) => Some((eval.script.into(), *by)),
            Self::Raw(words) => Some((Lua::run_by(words)?, if words[0] == "EVAL" { By::Text } else { By::Sha1 })),
            _ => None,
        }
    }

    /// Passes the command name and its arguments to `sink`.
    pub fn args(&self, sink: &mut impl ArgSink) {
        match self {
            Self::Add(add) => add.args(sink),
            Self::Ack(ack) => ack.args(sink),
            Self::ReadGroup(read) => read.args(sink),
            Self::Read(read) => read.args(sink),
            Self::List(command) => command.args(sink),
            Self::Eval(eval, by) => eval.args(*by, sink),
            Self::Hello(hello) => hello.args(sink),
            Self::Auth(credentials) => auth(credentials, sink),
            Self::SetName(name) => {
                words(sink, 3, &["CLIENT", "SETNAME"]);
                sink.bytes(name.as_bytes());
            }
            Self::ClientId => words(sink, 2, &["CLIENT", "ID"]),
            Self::Info => words(sink, 1, &["INFO"]),
            Self::Ping => words(sink, 1, &["PING"]),
            Self::Time => words(sink, 1, &["TIME"]),
            Self::NameStore(id) => {
                words(sink, 4, &["SET", key::STORE]);
                sink.uuid(id);
                sink.word("NX");
            }
            Self::ReadStore => words(sink, 2, &["GET", key::STORE]),
            Self::Unblock(client) => {
                words(sink, 3, &["CLIENT", "UNBLOCK"]);
                sink.int(*client);
            }
            Self::Kill(client) => {
                words(sink, 4, &["CLIENT", "KILL", "ID"]);
                sink.int(*client);
            }
            Self::Consumers(key, group) => {
                words(sink, 4, &["XINFO", "CONSUMERS"]);
                sink.bytes(key.as_str().as_bytes());
                sink.bytes(group.as_bytes());
            }
            Self::Raw(all) => {
                sink.count(all.len());
                all.iter().for_each(|word| sink.bytes(word));
            }
        }
    }

    /// How long the server may block on this command, in milliseconds. `None` for a non-blocking or raw command. The
    /// reply timeout is extended by this time.
    #[must_use]
    pub fn block_ms(&self) -> Option<u32> {
        match self {
            Self::ReadGroup(read) => read.block_ms,
            Self::Read(read) => Some(read.block_ms),
            Self::List(command) => command.block_ms(),
            Self::Hello(_)
            | Self::Auth(_)
            | Self::SetName(_)
            | Self::ClientId
            | Self::Info
            | Self::Ping
            | Self::Time
            | Self::NameStore(_)
            | Self::ReadStore
            | Self::Unblock(_)
            | Self::Kill(_)
            | Self::Add(_)
            | Self::Ack(_)
            | Self::Consumers(..)
            | Self::Eval(..)
            | Self::Raw(_) => None,
        }
    }
}

fn words(sink: &mut impl ArgSink, count: usize, words: &[&'static str]) {
    sink.count(count);
    words.iter().for_each(|word| sink.word(word));
}

fn auth(credentials: &Credentials, sink: &mut impl ArgSink) {
    if credentials.user.is_empty() {
        words(sink, 2, &["AUTH"]);
    } else {
        words(sink, 3, &["AUTH"]);
        sink.bytes(credentials.user.as_bytes());
    }
    sink.bytes(credentials.password.as_bytes());
}

impl Hello {
    fn args(&self, sink: &mut impl ArgSink) {
        words(sink, 4 + if self.credentials.is_some() { 3 } else { 0 }, &["HELLO", "3"]);
        if let Some(credentials) = &self.credentials {
            sink.word("AUTH");
            // `HELLO` needs a user name, and `requirepass` sets the password of the user "default".
            let user = if credentials.user.is_empty() { "default" } else { &credentials.user };
            sink.bytes(user.as_bytes());
            sink.bytes(credentials.password.as_bytes());
        }
        sink.word("SETNAME");
        sink.bytes(self.name.as_bytes());
    }
}

impl Add {
    fn args(&self, sink: &mut impl ArgSink) {
        let extra = self.extra.as_deref();
        let more = extra.map_or(0, |e| 2 * (usize::from(e.key.is_some()) + e.headers.len()));
        sink.count(7 + more + if self.keep.is_some() { 3 } else { 0 });
        sink.word("XADD");
        sink.bytes(self.key.as_str().as_bytes());
        if let Some(keep) = self.keep {
            sink.word("MAXLEN");
            sink.word("~");
            sink.int(i64::from(keep));
        }
        sink.word("*");
        sink.word("payload");
        sink.body(&self.body);
        sink.word("id");
        sink.uuid(&self.id);
        if let Some(extra) = extra {
            if let Some(key) = &extra.key {
                sink.word("key");
                sink.bytes(key);
            }
            for (name, value) in &extra.headers {
                sink.bytes(name);
                sink.bytes(value);
            }
        }
    }
}

impl Ack {
    fn args(&self, sink: &mut impl ArgSink) {
        sink.count(3 + self.ids.len());
        sink.word("XACK");
        sink.bytes(self.key.as_str().as_bytes());
        sink.bytes(self.group.as_bytes());
        self.ids.iter().for_each(|id| sink.id(*id));
    }
}

impl ReadGroup {
    fn args(&self, sink: &mut impl ArgSink) {
        sink.count(7 + if self.block_ms.is_some() { 2 } else { 0 } + 2 * self.keys.len());
        sink.word("XREADGROUP");
        sink.word("GROUP");
        sink.bytes(self.group.as_bytes());
        sink.bytes(self.consumer.as_bytes());
        sink.word("COUNT");
        sink.int(i64::from(self.count));
        if let Some(ms) = self.block_ms {
            sink.word("BLOCK");
            sink.int(i64::from(ms));
        }
        sink.word("STREAMS");
        self.keys.iter().for_each(|key| sink.bytes(key.as_str().as_bytes()));
        self.keys.iter().for_each(|_| sink.word(">"));
    }
}

impl Read {
    fn args(&self, sink: &mut impl ArgSink) {
        sink.count(6 + 2 * self.from.len());
        sink.word("XREAD");
        sink.word("COUNT");
        sink.int(i64::from(self.count));
        sink.word("BLOCK");
        sink.int(i64::from(self.block_ms));
        sink.word("STREAMS");
        self.from.iter().for_each(|(key, _)| sink.bytes(key.as_str().as_bytes()));
        self.from.iter().for_each(|(_, id)| sink.id(*id));
    }
}

impl Eval {
    pub(crate) fn into_command(self) -> Command {
        Command::Eval(self.into(), By::Sha1)
    }

    /// The call to send after an attempt that was refused or lost, and that later commands may have overtaken.
    ///
    /// A debounced send may then be older than the waiting message of its key, so it replaces only an earlier run of its own id.
    pub(crate) fn repeated(mut self) -> Self {
        if self.script == Script::Schedule && self.keys.len() == 4 {
            self.keys.pop();
            self.args.push("latest".into());
        }
        self
    }

    fn args(&self, by: By, sink: &mut impl ArgSink) {
        sink.count(3 + self.keys.len() + self.args.len());
        match by {
            By::Sha1 => {
                sink.word("EVALSHA");
                sink.word(self.script.sha1());
            }
            By::Text => {
                sink.word("EVAL");
                sink.word(self.script.text());
            }
        }
        sink.int(i64::try_from(self.keys.len()).unwrap_or(i64::MAX));
        self.keys.iter().for_each(|key| sink.bytes(key.as_str().as_bytes()));
        for arg in &self.args {
            match arg {
                Arg::Word(word) => sink.word(word),
                Arg::Text(text) => sink.bytes(text.as_bytes()),
                Arg::Bytes(bytes) => sink.body(bytes),
                Arg::Int(n) => sink.int(*n),
                Arg::Id(id) => sink.id(*id),
            }
        }
    }
}

impl fmt::Debug for Arg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word) => f.write_str(word),
            Self::Text(text) => f.write_str(text),
            Self::Bytes(bytes) => write!(f, "{} bytes", bytes.len()),
            Self::Int(n) => n.fmt(f),
            Self::Id(id) => id.fmt(f),
        }
    }
}

impl fmt::Debug for Command {
    /// Formats the command as it would be typed. Scripts appear by name, and passwords are omitted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hello(hello) => write!(f, "HELLO 3 … SETNAME {}", hello.name),
            Self::Auth(_) => f.write_str("AUTH …"),
            Self::Eval(eval, by) => {
                let verb = if *by == By::Sha1 { "EVALSHA" } else { "EVAL" };
                write!(f, "{verb} {:?} {:?} {:?}", eval.script, eval.keys, eval.args)
            }
            other => {
                let mut line = Line { f, first: true, result: Ok(()) };
                match (other, other.lua()) {
                    (Self::Raw(words), Some((script, _))) => {
                        line.bytes(&words[0]);
                        line.word(script.name());
                        words[2..].iter().for_each(|word| line.bytes(word));
                    }
                    _ => other.args(&mut line),
                }
                line.result
            }
        }
    }
}

/// Prints arguments on one line.
struct Line<'a, 'f> {
    f: &'a mut fmt::Formatter<'f>,
    first: bool,
    result: fmt::Result,
}

impl Line<'_, '_> {
    fn put(&mut self, arg: fmt::Arguments<'_>) {
        if self.result.is_ok() {
            let space = if core::mem::take(&mut self.first) { "" } else { " " };
            self.result = write!(self.f, "{space}{arg}");
        }
    }
}

impl ArgSink for Line<'_, '_> {
    fn count(&mut self, _: usize) {}
    fn word(&mut self, word: &'static str) {
        self.put(format_args!("{word}"));
    }
    fn bytes(&mut self, bytes: &[u8]) {
        const SHOWN: usize = 64;
        let more = if bytes.len() > SHOWN { "…" } else { "" };
        let shown = bytes.get(..bytes.len().min(SHOWN)).unwrap_or(bytes);
        self.put(format_args!("{}{more}", shown.escape_ascii()));
    }
    fn int(&mut self, n: i64) {
        self.put(format_args!("{n}"));
    }
    fn id(&mut self, id: StreamId) {
        self.put(format_args!("{id}"));
    }
    fn uuid(&mut self, uuid: &[u8; 16]) {
        self.put(format_args!("{}", uuid::Uuid::from_bytes(*uuid).as_hyphenated()));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use alloc::format;

    /// Compares the argument count that a command declares with the arguments that it passes.
    #[derive(Default)]
    struct Counter {
        announced: usize,
        walked: usize,
    }

    impl ArgSink for Counter {
        fn count(&mut self, n: usize) {
            self.announced = n;
        }
        fn word(&mut self, _: &'static str) {
            self.walked += 1;
        }
        fn bytes(&mut self, _: &[u8]) {
            self.walked += 1;
        }
        fn int(&mut self, _: i64) {
            self.walked += 1;
        }
        fn id(&mut self, _: StreamId) {
            self.walked += 1;
        }
        fn uuid(&mut self, _: &[u8; 16]) {
            self.walked += 1;
        }
    }

    pub(crate) fn every_kind() -> Vec<Command> {
        let key = key::partition("t", 0);
        let id = StreamId { ms: 1, seq: 2 };
        let credentials = Arc::new(Credentials { user: "u".into(), password: "p".into() });
        let extra = Extra { key: Some("k".into()), headers: alloc::vec![("h:a".into(), "1".into())] };
        let add = Add { key: key.clone(), body: "b".into(), id: [7; 16], extra: None, keep: None };
        let read = ReadGroup {
            group: "g".into(),
            consumer: "c".into(),
            count: 3,
            block_ms: Some(10),
            keys: alloc::vec![key.clone(), key.clone()],
        };
        let eval =
            Arc::new(Eval { script: Script::Renew, keys: alloc::vec![key.clone()], args: alloc::vec![id.into()] });
        alloc::vec![
            Command::Hello(Box::new(Hello { credentials: None, name: "n".into() })),
            Command::Hello(Box::new(Hello { credentials: Some(credentials.clone()), name: "n".into() })),
            Command::Auth(credentials),
            Command::Auth(Arc::new(Credentials { user: "".into(), password: "p".into() })),
            Command::SetName("n".into()),
            Command::ClientId,
            Command::Info,
            Command::Ping,
            Command::Time,
            Command::NameStore(Box::new([1; 16])),
            Command::ReadStore,
            Command::Unblock(5),
            Command::Kill(5),
            Command::Add(Add { extra: Some(Arc::new(extra)), ..add.clone() }),
            Command::Add(Add { keep: Some(100), ..add.clone() }),
            Command::Add(add),
            Command::Ack(Ack { key: key.clone(), group: "g".into(), ids: alloc::vec![id, id] }),
            Command::ReadGroup(Box::new(ReadGroup { block_ms: None, ..read.clone() })),
            Command::ReadGroup(Box::new(read)),
            Command::Read(Box::new(Read { count: 1, block_ms: 5, from: alloc::vec![(key.clone(), id)] })),
            Command::Consumers(key.clone(), "g".into()),
            Command::List(OnList::Push(key.clone(), Bytes::from("a"))),
            Command::List(OnList::Pop { from: key.clone(), block_ms: 2_050 }),
            Command::List(OnList::Take { from: key.clone(), to: key.clone(), block_ms: 2_000 }),
            Command::List(OnList::TakeLeft { from: key.clone(), to: key.clone(), block_ms: 2_000 }),
            Command::List(OnList::Left { from: alloc::vec![key.clone(), key.clone()], block_ms: 2_000 }),
            Command::List(OnList::LeftMany(key.clone(), 5)),
            Command::List(OnList::Delete(alloc::vec![key.clone(), key])),
            Command::Eval(eval.clone(), By::Sha1),
            Command::Eval(eval, By::Text),
            Command::Raw(alloc::vec![Bytes::from("DBSIZE")].into()),
        ]
    }

    #[test]
    fn every_command_writes_as_many_arguments_as_it_declares() {
        for command in every_kind() {
            let mut counter = Counter::default();
            command.args(&mut counter);
            assert_eq!(counter.announced, counter.walked, "{command:?}");
        }
    }

    #[test]
    fn debug_prints_a_command_line_and_hides_secrets() {
        let shown: Vec<_> = every_kind().iter().map(|command| format!("{command:?}")).collect();
        assert!(shown.contains(&"XACK stream:topic:t:p:0 g 1-2 1-2".into()), "{shown:?}");
        assert!(shown.iter().all(|line| !line.contains(" p ")), "{shown:?}");
    }

    #[test]
    fn a_command_stays_small() {
        assert!(size_of::<Command>() <= 128, "{}", size_of::<Command>());
    }
}
