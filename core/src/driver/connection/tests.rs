#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::vec;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io::{self, Read, Write};

use super::Connection;
use crate::config::Config;
use crate::driver::net::{Net, Stream};
use crate::driver::task::conn::WINDOW;
use crate::driver::testing::fake::{FakeNet, FakeStream, answer};
use crate::engine::{Engine, Incarnation};
use crate::op::Send;
use crate::output::{Event, Output, UnreadyReason};
use crate::rng::Seed;
use crate::time::{Mono, Now, Wall};
use crate::topic::TopicSpec;

const NOW: Now = Now { mono: Mono(1_000_000), wall: Wall(1_700_000_000_000) };

/// A wire as the standard library has streams that do not block.
struct Blocking(FakeStream);

fn or_block<T>(polled: Poll<io::Result<T>>) -> io::Result<T> {
    match polled {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl Read for Blocking {
    fn read(&mut self, mut into: &mut [u8]) -> io::Result<usize> {
        or_block(self.0.poll_read(&mut Context::from_waker(Waker::noop()), &mut into))
    }
}

impl Write for Blocking {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        or_block(self.0.poll_write(&mut Context::from_waker(Waker::noop()), from))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A loop of somebody's own, with one broker.
struct Loop {
    now: Now,
    engine: Engine,
    world: FakeNet,
    connection: Option<Connection<Blocking>>,
    stored: usize,
    /// The server stops in the middle of its next reply.
    freezes: bool,
}

impl Loop {
    fn new() -> Self {
        let config = Config::brokers(["10.0.0.1:6379"]).unwrap();
        let engine = Engine::new(config, Incarnation(1), Seed::from_u64(1), NOW).unwrap();
        let mut own = Self { now: NOW, engine, world: FakeNet::new(), connection: None, stored: 0, freezes: false };
        own.run();
        own
    }

    /// Until nothing moves.
    fn run(&mut self) {
        loop {
            match self.engine.poll_output() {
                Output::Dial { conn, to } => {
                    let dialled = Pin::new(&mut self.world.dial(&to)).poll(&mut Context::from_waker(Waker::noop()));
                    self.connection = Some(Connection::new(conn, Blocking(or_block(dialled).unwrap())));
                    self.engine.handle_connected(self.now, conn);
                }
                // It may be over, and the engine not have said so far what it had to say before it heard of it.
                Output::Send { command, .. } => {
                    if let Some(connection) = &mut self.connection {
                        connection.send(command);
                    }
                }
                Output::Event(Event::Done { result, .. }) => self.stored += usize::from(result.is_ok()),
                Output::Wait(_) if !self.exchange() => return,
                _ => {}
            }
        }
    }

    /// Whether anything moved.
    fn exchange(&mut self) -> bool {
        let Some(connection) = &mut self.connection else { return false };
        let wrote = connection.write(&mut self.engine, self.now);
        let wire = &connection.stream().0;
        let commands = wire.commands();
        for command in &commands {
            wire.reply(if self.freezes { "$3\r\n1-".into() } else { answer("10.0.0.1:6379", command) });
        }
        if !connection.read(&mut self.engine, self.now) {
            self.connection = None;
            return true;
        }
        wrote || !commands.is_empty()
    }
}

#[test]
fn all_sends_complete_despite_short_writes() {
    let mut own = Loop::new();
    let topic = TopicSpec::new("t", 1).unwrap();
    // More than is ever under way at once: answers make room for the rest.
    const LENGTH: usize = WINDOW / 4;
    for _ in 0..12 {
        own.engine.submit(NOW, Send::new(topic.clone(), vec![b'x'; LENGTH])).unwrap();
    }
    own.connection.as_ref().unwrap().stream().0.ends().write_limits.extend([1, 7, 100, LENGTH, 3, 2 * LENGTH]);
    own.run();
    assert_eq!(own.stored, 12);
    assert!(!own.connection.unwrap().wants_write());
}

#[test]
fn a_blocked_write_resumes_when_the_stream_is_writable() {
    let mut own = Loop::new();
    own.connection.as_ref().unwrap().stream().0.ends().blocked = true;
    own.engine.submit(NOW, Send::new(TopicSpec::new("t", 1).unwrap(), "x")).unwrap();
    own.run();
    assert!(own.stored == 0 && own.connection.as_ref().unwrap().wants_write());
    own.connection.as_ref().unwrap().stream().0.unblock();
    own.run();
    assert_eq!(own.stored, 1);
}

#[test]
fn eof_and_write_errors_are_reported_to_the_engine_as_closed() {
    for broken in [false, true] {
        let mut own = Loop::new();
        assert!(own.engine.fleet().next().unwrap().ready);
        let wire = &own.connection.as_ref().unwrap().stream().0;
        if broken {
            wire.ends().write_error = Some(io::ErrorKind::BrokenPipe)
        } else {
            wire.end()
        }
        own.engine.submit(NOW, Send::new(TopicSpec::new("t", 1).unwrap(), "x")).unwrap();
        own.run();
        assert!(own.connection.is_none());
        assert_eq!(own.engine.fleet().next().unwrap().unready.unwrap().reason, UnreadyReason::Closed);
    }
}

#[test]
fn a_server_that_freezes_mid_reply_times_out() {
    let mut own = Loop::new();
    own.freezes = true;
    own.engine.submit(own.now, Send::new(TopicSpec::new("t", 1).unwrap(), "x")).unwrap();
    own.run();
    for _ in 0..8 {
        own.now.mono = own.now.mono + Duration::from_secs(1);
        own.run();
        own.engine.handle_timeout(own.now);
    }
    own.run();
    assert_eq!(own.engine.fleet().next().unwrap().unready.unwrap().reason, UnreadyReason::Timeout);
}

/// A server that says the same again and again, without pause.
struct Chatter(&'static [u8]);

impl Read for Chatter {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let whole = into.len() / self.0.len() * self.0.len();
        into.iter_mut().zip(self.0.iter().cycle()).take(whole).for_each(|(to, from)| *to = *from);
        Ok(whole)
    }
}

impl Write for Chatter {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        Ok(from.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_server_that_sends_endlessly_does_not_block_the_loop() {
    let mut own = Loop::new();
    let conn = own.connection.unwrap().conn;
    let mut pushes = Connection::new(conn, Chatter(b">1\r\n+invalidate\r\n"));
    assert!(pushes.read(&mut own.engine, NOW) && pushes.has_more());
    // Nothing was asked of it.
    let mut answers = Connection::new(conn, Chatter(b"+OK\r\n"));
    assert!(!answers.read(&mut own.engine, NOW));
    assert_eq!(own.engine.fleet().next().unwrap().unready.unwrap().reason, UnreadyReason::NotRedis);
}
