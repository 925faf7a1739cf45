//! The event loop of an embedded broker, which connects the sockets, the model broker and the command log.
//!
//! Each turn reads from the sockets, executes a limited number of commands per connection, writes the changes to the
//! log, and only then sends the replies.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use mio::event::Event;
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token, Waker};

use super::clock::Clock;
use super::connection::{Connection, READ};
use super::control::{Action, Inbox, Request, Shutdown};
use super::log::Log;
use super::{Fsync, Options, Started};
use crate::broker::{Broker, ClientId, Out, Value};

/// The most commands executed per connection and turn, so that a long pipeline does not starve other clients.
const COMMANDS_A_TURN: usize = 128;
/// While a connection has more than this many bytes of unsent output, its commands are not executed.
const OUTPUT_PAUSE: usize = 1 << 20;
/// The delay before retrying a failed `accept`, for example when file descriptors have run out.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// How long a clean shutdown waits for clients to read their remaining replies.
const LAST_WORDS: Duration = Duration::from_millis(200);

const LISTENER: Token = Token(usize::MAX);
const WAKER: Token = Token(usize::MAX - 1);

/// A model broker with its sockets and command log.
pub(super) struct Server {
    broker: Broker,
    log: Option<Log>,
    clock: Clock,
    poll: Poll,
    listener: TcpListener,
    inbox: Inbox,
    output_max: usize,
    connections: BTreeMap<ClientId, Connection>,
    next: u64,
    /// Connections that may have commands to execute.
    ready: BTreeSet<ClientId>,
    /// The connection whose commands are being executed.
    serving: Option<ClientId>,
    /// Connections that may have output to send, or may need to be closed.
    touched: BTreeSet<ClientId>,
    out: Vec<Out>,
    scratch: Vec<u8>,
    accept: bool,
}

impl Server {
    /// Binds the listener and replays the command log.
    pub(super) fn open(options: Options, inbox: Inbox) -> io::Result<(Self, Started)> {
        let Options { address, dir, fsync, mut profile, output_max } = options;
        let clock = Clock::new();
        let poll = Poll::new()?;
        // Bind first, so that an address conflict is reported before a long log replay.
        let mut listener = TcpListener::bind(address).map_err(|why| {
            let cause = flota_core::driver::sockets::out_of_descriptors(&why)
                .map_or_else(|| format!("{why}; is something else listening there?"), |cause| cause.to_string());
            io::Error::new(why.kind(), format!("cannot listen on {address}: {cause}"))
        })?;
        let address = listener.local_addr()?;
        profile.port = address.port();
        profile.embedded = true;
        profile.appendonly = dir.is_some();
        profile.appendfsync = if fsync == Fsync::Always { "always" } else { "no" };
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let mut broker = Broker::new(profile, &run_id()?);
        let (mut log, mut replayed, mut torn) = (None, 0, 0);
        if let Some(dir) = dir {
            let (opened, found) = Log::open(&dir, fsync, |logged| broker.apply(logged))?;
            (log, replayed, torn) = (Some(opened), found.commands, found.torn);
            broker.keep_log(true);
        }
        let server = Self {
            broker,
            log,
            clock,
            poll,
            listener,
            inbox,
            output_max,
            connections: BTreeMap::new(),
            next: 1,
            ready: BTreeSet::new(),
            serving: None,
            touched: BTreeSet::new(),
            out: Vec::new(),
            scratch: vec![0; READ],
            accept: true,
        };
        Ok((server, Started { address, replayed, torn, waker }))
    }

    /// Runs the event loop until it receives [`Action::Exit`].
    ///
    /// # Errors
    ///
    /// If the command log cannot be written or polling fails. The broker sends no further replies.
    pub(super) fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(256);
        loop {
            let wait = self.wait();
            match self.poll.poll(&mut events, wait) {
                Err(why) if why.kind() != io::ErrorKind::Interrupted => return Err(why),
                _ => {}
            }
            events.iter().for_each(|event| self.note(event));
            while let Some(Request { action, result }) = self.inbox.take() {
                let outcome = match action {
                    Action::Exit(Shutdown::Clean) => return self.finish(),
                    Action::Exit(Shutdown::Kill) => return Ok(()),
                    Action::Stop(shutdown) => self.stop(shutdown),
                    Action::Restart { keep_data } => self.restart(keep_data),
                };
                // Sending fails only if the caller no longer waits for the result.
                let _ = result.send(outcome);
            }
            self.accept();
            if !self.inbox.is_stopped() {
                self.turn()?;
            }
        }
    }

    /// Closes all connections and serves none until a restart.
    ///
    /// The listener stays open. If it were closed, a test running in parallel could take the port: the restart would fail,
    /// and this broker's clients would reconnect to the other test's server.
    fn stop(&mut self, shutdown: Shutdown) -> io::Result<()> {
        if self.inbox.is_stopped() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is already stopped"));
        }
        if shutdown == Shutdown::Clean {
            self.finish()?;
        }
        while let Some(&client) = self.connections.keys().next() {
            self.close(client);
        }
        self.inbox.set_stopped(true);
        Ok(())
    }

    /// Serves connections again, as a new server process would: with a new run id and no cached scripts.
    fn restart(&mut self, keep_data: bool) -> io::Result<()> {
        if !self.inbox.is_stopped() {
            let reason = "it is still running; call stop_broker or kill_broker first";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let run_id = run_id()?;
        if keep_data {
            self.broker.restart(&run_id);
        } else {
            self.broker = Broker::new(self.broker.profile().clone(), &run_id);
        }
        self.inbox.set_stopped(false);
        Ok(())
    }

    fn wait(&mut self) -> Option<Duration> {
        if !self.ready.is_empty() {
            return Some(Duration::ZERO);
        }
        let now = self.clock.now();
        // `now` is truncated to whole microseconds, which rounds the timeout up. Waking early would cause a busy loop.
        let tick = self.broker.next_tick().filter(|_| !self.inbox.is_stopped());
        let tick = tick.map(|at| Duration::from_micros(at.0.saturating_sub(now.0)));
        let again = self.accept.then_some(ACCEPT_AGAIN);
        tick.into_iter().chain(again).min()
    }

    fn note(&mut self, event: &Event) {
        match event.token() {
            LISTENER => self.accept = true,
            WAKER => {}
            Token(token) => {
                let client = ClientId(token as u64);
                if let Some(connection) = self.connections.get_mut(&client) {
                    let hung_up = event.is_read_closed() || event.is_error();
                    connection.note(event.is_readable(), event.is_writable(), hung_up);
                    self.ready.insert(client);
                    self.touched.insert(client);
                }
            }
        }
    }

    fn accept(&mut self) {
        while self.accept {
            match self.listener.accept() {
                // A stopped broker closes each new connection immediately.
                Ok(_) if self.inbox.is_stopped() => {}
                Ok((stream, peer)) => self.welcome(stream, peer),
                Err(why) if why.kind() == io::ErrorKind::WouldBlock => self.accept = false,
                // The client disconnected before the connection was accepted.
                Err(why) if why.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(_) => return,
            }
        }
    }

    fn welcome(&mut self, mut stream: TcpStream, peer: std::net::SocketAddr) {
        let client = ClientId(self.next);
        self.next += 1;
        let interest = Interest::READABLE | Interest::WRITABLE;
        let token = Token(usize::try_from(client.0).unwrap_or(0));
        // Close a connection that cannot be registered with the poller.
        if self.poll.registry().register(&mut stream, token, interest).is_err() {
            return;
        }
        // A failure to set `TCP_NODELAY` only delays replies.
        let _ = stream.set_nodelay(true);
        let mut connection = Connection::new(stream);
        if let Some(refusal) = self.broker.connect(self.clock.now(), client, &peer.to_string()) {
            connection.answer(&refusal, 2);
            connection.closing = true;
            self.touched.insert(client);
        }
        self.connections.insert(client, connection);
        self.ready.insert(client);
    }

    /// Executes the available commands, logs their changes, and then sends the replies.
    fn turn(&mut self) -> io::Result<()> {
        let at = self.clock.now();
        if self.broker.next_tick().is_some_and(|tick| tick <= at) {
            self.broker.tick(at, &mut self.out);
            self.carry();
        }
        for client in mem::take(&mut self.ready) {
            self.serving = Some(client);
            self.serve(client);
        }
        self.serving = None;
        // Clients already got an error for each unimplemented command. Discard the list, which would otherwise grow
        // without bound.
        self.broker.take_gaps();
        if let Some(log) = &mut self.log {
            log.write()?;
        }
        if !self.inbox.is_kill_next() {
            self.flush();
        }
        Ok(())
    }

    /// Executes up to [`COMMANDS_A_TURN`] commands of one connection.
    fn serve(&mut self, client: ClientId) {
        for _ in 0..COMMANDS_A_TURN {
            let Some(connection) = self.connections.get_mut(&client) else { return };
            if connection.closing {
                return;
            }
            if self.broker.is_blocked(client) {
                // Detect a blocked client that has disconnected, so that no message is delivered to it.
                while connection.read(&mut self.scratch) {}
                if connection.has_ended() {
                    self.close(client);
                }
                return;
            }
            if connection.waiting() > OUTPUT_PAUSE {
                // `flush` marks the connection ready again once its output has drained.
                return;
            }
            match connection.request() {
                Ok(Some(args)) => {
                    let at = self.clock.now();
                    self.broker.execute(at, client, &args, &mut self.out);
                    self.carry();
                }
                Ok(None) if connection.read(&mut self.scratch) => {}
                Ok(None) => {
                    if connection.has_ended() {
                        connection.closing = true;
                        self.touched.insert(client);
                    }
                    return;
                }
                Err(text) => {
                    connection.answer(&Value::Error(text), 2);
                    connection.closing = true;
                    self.touched.insert(client);
                    return;
                }
            }
        }
        self.ready.insert(client);
    }

    /// Moves the model broker's changes to the log, and its replies to the connections' output buffers.
    fn carry(&mut self) {
        for logged in self.broker.take_log() {
            if let Some(log) = &mut self.log {
                log.append(logged);
            }
        }
        for out in mem::take(&mut self.out) {
            match out {
                Out::Reply(client, value) => {
                    let resp = self.broker.resp(client);
                    if let Some(connection) = self.connections.get_mut(&client) {
                        // Check the limit before adding the reply: a backlog means a slow reader, but one large reply
                        // is allowed.
                        if connection.waiting() > self.output_max {
                            self.close(client);
                            continue;
                        }
                        connection.answer(&value, resp);
                        self.touched.insert(client);
                        // This reply may have unblocked a client that has more commands queued.
                        if self.serving != Some(client) {
                            self.ready.insert(client);
                        }
                    }
                }
                Out::Close(client) => {
                    if let Some(connection) = self.connections.get_mut(&client) {
                        connection.closing = true;
                        self.touched.insert(client);
                    }
                }
            }
        }
    }

    fn flush(&mut self) {
        for client in mem::take(&mut self.touched) {
            let Some(connection) = self.connections.get_mut(&client) else { continue };
            let paused = connection.waiting() > OUTPUT_PAUSE;
            let broken = connection.write().is_err();
            let waiting = connection.waiting();
            if broken || (connection.closing && waiting == 0) {
                self.close(client);
            } else if paused && waiting <= OUTPUT_PAUSE {
                self.ready.insert(client);
            }
        }
    }

    fn close(&mut self, client: ClientId) {
        self.connections.remove(&client);
        self.ready.remove(&client);
        self.broker.disconnect(self.clock.now(), client);
    }

    /// Sends the remaining replies, waiting at most [`LAST_WORDS`], and syncs the log.
    fn finish(&mut self) -> io::Result<()> {
        self.touched.extend(self.connections.keys());
        self.flush();
        let mut events = Events::with_capacity(256);
        let until = self.clock.now().0 + u64::try_from(LAST_WORDS.as_micros()).unwrap_or(0);
        while self.connections.values().any(|connection| connection.waiting() > 0) {
            let left = until.saturating_sub(self.clock.now().0);
            if left == 0 {
                break;
            }
            match self.poll.poll(&mut events, Some(Duration::from_micros(left))) {
                Err(why) if why.kind() != io::ErrorKind::Interrupted => return Err(why),
                _ => {}
            }
            events.iter().for_each(|event| self.note(event));
            self.flush();
        }
        self.log.as_ref().map_or(Ok(()), Log::sync)
    }
}

/// Generates the `run_id` that `INFO` reports. It changes with each start, so clients can detect a restart.
fn run_id() -> io::Result<String> {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).map_err(|why| io::Error::other(format!("cannot generate a run id: {why}")))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

impl Drop for Server {
    fn drop(&mut self) {
        // Free the port now. While another thread starts a child process, the child briefly shares the listener and keeps it
        // open. macOS does not support this call on a listener.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsFd;

    use super::super::control;
    use super::*;

    #[test]
    fn a_closed_server_frees_its_port_although_a_child_process_shares_the_listener() {
        let open = |options| Server::open(options, control::channel().1);
        let (server, Started { address, .. }) = open(Options::default()).expect("a free port");
        let _inherited = server.listener.as_fd().try_clone_to_owned().expect("a descriptor");
        drop(server);
        open(Options { address, ..Options::default() }).expect("the same port");
    }
}
