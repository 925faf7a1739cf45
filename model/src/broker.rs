//! The model broker: a deterministic, in-memory model of a Redis or Valkey server.
//!
//! The model has no clock, socket or thread. The caller supplies the time with each command and delivers the replies,
//! so the same calls always produce the same replies and state.
//!
//! A command that the model does not implement gets an `unknown command` error, and is recorded as a
//! [gap](Broker::gaps). A gap fails a simulation, because the run would no longer show how a real server behaves.
//!
//! # Differences from a real server
//!
//! The model covers Redis 6.2, Redis 7.0 and Valkey 8.1. Each version difference that it reproduces has a test in
//! `src/broker/tests/versions.rs`. It does not model:
//!
//! - TLS, Redis Cluster, client-side caching, databases other than 0 and users other than `default`.
//! - The replication protocol and Sentinel's election. `WAIT` exists only in runs that have replicas, and the
//!   replication offsets in `INFO` count commands instead of bytes.
//! - Keyspace notifications other than key expiry, and commands and options that Flota does not use.
//! - Memory overhead: only keys and values count.
//! - `SUBSCRIBE`, `UNSUBSCRIBE` and `HELLO` inside `MULTI`, and a subscriber publishing to itself there.
//! - The order of a `SCAN` over several pages, and of unsubscribing from all channels.
//! - Valkey's formatting of large whole scores: the model uses an exponent.
//! - In scripts: MessagePack other than strings and arrays of strings, RESP3 replies other than numbers, `#!lua` flags,
//!   and languages other than Lua. Time stands still during a script, although it advances on servers before 7.2.

// Hidden items serve `flota-sim`, which requires the same version of this crate. They are not part of the API.

mod blocking;
mod call;
mod client;
mod commands;
pub mod convert;
mod db;
mod execute;
pub mod msgpack;
pub(crate) mod number;
mod profile;
mod retell;
mod script;
mod stream;
mod value;
mod zset;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

pub use call::{Block, Call, Reaction, Stop};
use client::Client;
pub use db::{Change, Db, Item, Object, Why};
pub use profile::{Memory, Profile};
pub use stream::{Consumer, Group, Pending, Stream};
pub use value::Value;

/// A connection id, chosen by the caller. An id must not be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// The server's wall clock, in microseconds since 1970-01-01.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerTime(pub u64);

impl ServerTime {
    /// The time in whole milliseconds, the unit of expiries, idle times and generated stream ids.
    #[must_use]
    pub fn ms(self) -> i64 {
        i64::try_from(self.0 / 1000).unwrap_or(i64::MAX)
    }
}

/// An action that the caller must carry out on a connection. Actions must be carried out in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Out {
    /// Send this reply.
    Reply(ClientId, Value),
    /// Close the connection once all earlier replies have been sent.
    Close(ClientId),
}

/// A write command and its time. Applying the logged commands in order to an empty broker restores the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    /// The server time at which the command took effect.
    pub at: ServerTime,
    /// The command and its arguments. A blocking command is logged when it is served, in its non-blocking form.
    pub args: Vec<Bytes>,
}

/// The abnormal states of a server. The default is a healthy server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// The server is loading its data, and refuses most commands with `LOADING`.
    pub loading: bool,
    /// The server is a replica: it reports `role:slave` and refuses writes with `READONLY`.
    pub read_only: bool,
    /// The server failed to save its data, and refuses writes with `MISCONF`.
    pub misconf: bool,
    /// The server has too few replicas, and refuses writes with `NOREPLICAS`.
    pub no_replicas: bool,
}

/// What `INFO` reports about replication. The model does not replicate; its caller does.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct ReplicationInfo {
    /// `master_replid`.
    pub id: u64,
    /// `master_replid2` and `second_repl_offset`.
    pub predecessor: Option<(u64, u64)>,
    pub offset: u64,
    pub has_backlog: bool,
    /// The acknowledged offset of each connected replica.
    pub replicas: [Option<u64>; 2],
    /// `sync_full`.
    pub syncs: u64,
}

/// One modelled server: its data, connections and script cache.
#[derive(Clone, Debug)]
pub struct Broker {
    db: Db,
    profile: Profile,
    condition: Condition,
    replication: Option<ReplicationInfo>,
    /// `run_id`: one per process.
    run_id: String,
    /// When the process started: at the first thing it is told.
    started: Option<ServerTime>,
    clients: BTreeMap<ClientId, Box<Client>>,
    /// The number the next connection gets: what `CLIENT ID` answers.
    next_number: i64,
    /// Who waits for a key, the first one first.
    waiting: BTreeMap<Bytes, VecDeque<ClientId>>,
    /// When waits end that do not last for ever, in microseconds of server time.
    deadlines: BTreeSet<(u64, ClientId)>,
    channels: BTreeMap<Bytes, BTreeSet<ClientId>>,
    patterns: BTreeMap<Bytes, BTreeSet<ClientId>>,
    /// Scripts by the SHA-1 of their text, in hexadecimal.
    scripts: BTreeMap<String, Bytes>,
    /// Of the script that runs now: what it may do.
    script: ScriptState,
    /// What goes to connections before the reply to the command that runs now.
    pending: Vec<Out>,
    /// What goes to the connection after that reply.
    after_reply: Vec<Out>,
    /// Who is to be closed once the command that runs now has been answered.
    closing: Vec<ClientId>,
    /// The writes of the command, script or transaction that runs now.
    effects: Vec<Vec<Bytes>>,
    log: Option<Vec<Logged>>,
    gaps: Vec<String>,
    /// The size of the data as of this number of changes.
    measured: Option<(u64, u64)>,
    commands_processed: u64,
    connections_received: u64,
}

/// Of the script that runs now.
#[derive(Clone, Copy, Debug, Default)]
struct ScriptState {
    /// The memory was over its limit when it started.
    out_of_memory: bool,
    /// It changed something: from then on it may use more memory, so that it is not cut in two.
    wrote: bool,
}

/// Who replays a log.
const INTERNAL: ClientId = ClientId(u64::MAX);

impl Broker {
    /// Creates an empty server. `run_id` should be 40 hexadecimal digits.
    #[must_use]
    pub fn new(profile: Profile, run_id: &str) -> Self {
        Self {
            db: Db::default(),
            profile,
            condition: Condition::default(),
            replication: None,
            run_id: run_id.to_string(),
            started: None,
            clients: BTreeMap::new(),
            next_number: 1,
            waiting: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            channels: BTreeMap::new(),
            patterns: BTreeMap::new(),
            scripts: BTreeMap::new(),
            script: ScriptState::default(),
            pending: Vec::new(),
            after_reply: Vec::new(),
            closing: Vec::new(),
            effects: Vec::new(),
            log: None,
            gaps: Vec::new(),
            measured: None,
            commands_processed: 0,
            connections_received: 0,
        }
    }

    /// Registers a new connection from the peer `address`, such as `127.0.0.1:50000`.
    ///
    /// If `maxclients` is reached, returns the error reply that the caller must send before it closes the connection.
    pub fn connect(&mut self, at: ServerTime, client: ClientId, address: &str) -> Option<Value> {
        self.started.get_or_insert(at);
        let limit = usize::try_from(self.profile.clients_max).unwrap_or(usize::MAX);
        if self.connected() >= limit {
            return Some(Value::error("ERR max number of clients reached"));
        }
        let authenticated = self.profile.password.is_none();
        let number = self.next_number;
        self.next_number += 1;
        self.connections_received += 1;
        self.clients.insert(client, Box::new(Client::new(at, number, address, authenticated)));
        None
    }

    /// How many connections there are.
    fn connected(&self) -> usize {
        self.clients.len() - usize::from(self.clients.contains_key(&INTERNAL))
    }

    /// Removes a connection, and cancels its blocking command, transaction and subscriptions. Its completed writes
    /// remain.
    pub fn disconnect(&mut self, _at: ServerTime, client: ClientId) {
        self.unpark(client);
        self.forget_watches(client);
        self.forget_subscriptions(client);
        self.clients.remove(&client);
    }

    /// Whether the connection is waiting in a blocking command. The caller must hold back its further commands until
    /// the blocking command has received a reply.
    #[must_use]
    pub fn is_blocked(&self, client: ClientId) -> bool {
        self.clients.get(&client).is_some_and(|client| client.blocked.is_some())
    }

    /// The idle time that the `timeout` setting applies to, counted in whole seconds of the clock as a server does.
    #[doc(hidden)]
    pub fn idle_seconds(&self, at: ServerTime, client: ClientId) -> u64 {
        let client = self.clients.get(&client).filter(|client| client.blocked.is_none() && client.channels.is_empty());
        let since = client.map_or(at, |client| client.last_seen);
        (at.0 / 1_000_000).saturating_sub(since.0 / 1_000_000)
    }

    /// Restarts a connection's idle time, as a reply does.
    #[doc(hidden)]
    pub fn touch(&mut self, at: ServerTime, client: ClientId) {
        if let Some(client) = self.clients.get_mut(&client) {
            client.last_seen = at;
        }
    }

    /// The name that a connection has set.
    #[doc(hidden)]
    pub fn client_name(&self, client: ClientId) -> Option<&[u8]> {
        self.clients.get(&client).map(|client| client.name.as_ref())
    }

    /// The connection's RESP version, 2 or 3, which determines how to encode its next reply.
    #[must_use]
    pub fn resp(&self, client: ClientId) -> u8 {
        self.clients.get(&client).map_or(2, |client| client.resp)
    }

    /// The commands and options received so far that the model does not implement, but a real server may.
    #[must_use]
    pub fn gaps(&self) -> &[String] {
        &self.gaps
    }

    /// Returns the [gaps](Self::gaps) and clears the list. A long-running server must call this to bound its memory.
    pub fn take_gaps(&mut self) -> Vec<String> {
        std::mem::take(&mut self.gaps)
    }

    /// `total_commands_processed`, which includes the commands that scripts call.
    #[doc(hidden)]
    pub fn commands_processed(&self) -> u64 {
        self.commands_processed
    }

    /// The keyspace.
    #[must_use]
    pub fn db(&self) -> &Db {
        &self.db
    }

    /// The version and configuration of the modelled server.
    #[must_use]
    pub fn profile(&self) -> &Profile {
        &self.profile
    }

    /// The `run_id` that `INFO` reports.
    #[must_use]
    pub fn run_id(&self) -> &str {
        &self.run_id
    }

    /// Sets `maxmemory` in bytes; 0 means no limit. Only the data counts, not a real server's own overhead.
    pub fn set_memory_max(&mut self, bytes: u64) {
        self.profile.memory.max = bytes;
    }

    /// Sets the server's abnormal states. Becoming a replica unblocks all blocked clients and closes their connections;
    /// the next [`tick`](Self::tick) emits those actions.
    pub fn set_condition(&mut self, condition: Condition) {
        let demoted = condition.read_only && !self.condition.read_only;
        self.condition = condition;
        let waiting: Vec<ClientId> =
            self.clients.iter().filter(|(_, c)| demoted && c.blocked.is_some()).map(|(id, _)| *id).collect();
        for client in waiting {
            let text = "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
            self.unpark(client);
            self.pending.push(Out::Reply(client, Value::error(text)));
            self.pending.push(Out::Close(client));
            self.disconnect(ServerTime::default(), client);
        }
    }

    #[doc(hidden)]
    pub fn set_replication(&mut self, info: ReplicationInfo) {
        self.replication = Some(info);
    }

    /// Deletes all data without recording or logging it. Call it only while no client is connected.
    #[doc(hidden)]
    pub fn discard_data(&mut self) {
        self.db.items.clear();
        self.db.dirty += 1;
    }

    /// Evicts a key, as a server does under memory pressure, and returns whether it existed. The eviction is logged as
    /// `DEL`.
    pub fn evict(&mut self, at: ServerTime, key: &Bytes, out: &mut Vec<Out>) -> bool {
        self.db.expire(key, at);
        let evicted = self.db.remove(key).is_some();
        if evicted {
            self.db.changed(key);
            self.effects.push(vec![Bytes::from_static(b"DEL"), key.clone()]);
            self.flush_effects(at);
        }
        self.serve(at, out);
        evicted
    }

    /// The server's current abnormal states.
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.condition
    }

    /// Restarts the server with its data and a new `run_id`. All connections, including their blocking commands and
    /// transactions, and the script cache are lost.
    pub fn restart(&mut self, run_id: &str) {
        let mut fresh = Self::new(self.profile.clone(), run_id);
        std::mem::swap(&mut fresh.db, &mut self.db);
        fresh.db.watched.clear();
        fresh.db.ready.clear();
        fresh.log = self.log.take();
        fresh.gaps = std::mem::take(&mut self.gaps);
        fresh.condition = self.condition;
        *self = fresh;
    }

    /// Starts recording changes for [`take_changes`](Self::take_changes) and new keys for
    /// [`take_lasting`](Self::take_lasting).
    pub fn watch_changes(&mut self) {
        self.db.changes.get_or_insert_default();
    }

    /// Returns the changes to streams, hashes and list queues that were recorded since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        self.db.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns the keys that were created since the last call and have no expiry.
    pub fn take_lasting(&mut self) -> Vec<Bytes> {
        let made = std::mem::take(&mut self.db.made);
        let lasts = |key: &Bytes| self.db.items.get(key).is_some_and(|item| item.expires_ms.is_none());
        made.into_iter().filter(lasts).collect()
    }

    /// Enables or disables the recording of write commands for [`take_log`](Self::take_log).
    pub fn keep_log(&mut self, keep: bool) {
        self.log = keep.then(|| self.log.take().unwrap_or_default());
    }

    /// Returns the write commands recorded since the last call. The writes of a script or transaction are enclosed in
    /// `MULTI` and `EXEC`, so a truncated log applies either all of them or none.
    pub fn take_log(&mut self) -> Vec<Logged> {
        self.log.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Replays a logged command. The server's condition and limits do not apply, and no reply is produced.
    pub fn apply(&mut self, logged: &Logged) {
        let internal = || Box::new(Client { internal: true, ..Client::new(logged.at, 0, "", true) });
        self.clients.entry(INTERNAL).or_insert_with(internal);
        self.execute(logged.at, INTERNAL, &logged.args, &mut Vec::new());
    }
}
