//! Property test: every reply reaches the caller that sent its command, for any interleaving of events.
//!
//! A complete driver and client talk to a fake server that echoes each command. Callers cancel, writes are partial,
//! replies are fragmented, and connections close in the middle of a reply.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::fake::{FakeNet, FakeStream, Wakes, answer};
use crate::command::Command;
use crate::config::Config;
use crate::driver::client::{Client, Error};
use crate::driver::task::turn::{Driver, Setup};
use crate::engine::Incarnation;
use crate::reply::Reply;
use crate::rng::Seed;

/// Performs the actions that `acts` encodes, two bytes each, and then runs until all calls have finished. Returns the
/// numbers of calls that succeeded and failed.
pub fn check(acts: &[u8]) -> (usize, usize) {
    let config = Config::brokers(["10.0.0.1:6379"]).expect("an address");
    let mut bench = Bench::new(config);
    for [act, n] in acts.as_chunks().0 {
        bench.act(*act, *n);
    }
    bench.end()
}

/// Far more turns than the driver needs to become idle.
const TURNS: usize = 10_000;

struct Bench {
    driver: Driver<FakeNet>,
    client: Client,
    world: FakeNet,
    wakes: Arc<Wakes>,
    waker: Waker,
    /// One for each connection.
    servers: Vec<Server>,
    callers: Vec<Caller>,
    asked: usize,
    answered: usize,
    refused: usize,
}

/// The server side of a connection.
struct Server {
    wire: FakeStream,
    /// Reply bytes that the network has not delivered yet.
    replies: VecDeque<u8>,
}

struct Caller {
    text: String,
    call: Pin<Box<dyn Future<Output = Result<Reply, Error>>>>,
}

impl Bench {
    fn new(config: Config) -> Self {
        let world = FakeNet::new();
        let setup = Setup {
            config,
            net: world.clone(),
            socket: None,
            gauge: None,
            alarm: world.clone(),
            incarnation: Incarnation(7),
            seed: Seed::from_u64(1),
        };
        let (driver, client) = Driver::new(setup).expect("it is valid");
        let (wakes, waker) = Wakes::new();
        let mut bench = Self {
            driver,
            client,
            world,
            wakes,
            waker,
            servers: Vec::new(),
            callers: Vec::new(),
            asked: 0,
            answered: 0,
            refused: 0,
        };
        bench.settle();
        bench
    }

    /// Performs one action. The width of its range sets its probability.
    fn act(&mut self, act: u8, n: u8) {
        match act {
            0..72 => self.ask(),
            72..88 => self.cancel(n),
            88..136 => self.servers.iter_mut().for_each(Server::answer),
            136..192 => self.last().deliver(n.into()),
            192..208 => {
                let wire = &self.last().wire;
                wire.ends().write_limits.push_back(n.into());
                wire.unblock();
            }
            208..212 => self.last().wire.end(),
            212..220 => self.world.advance(Duration::from_millis(u64::from(n) * 20)),
            220..=255 => self.turn(),
        }
    }

    fn ask(&mut self) {
        let text = format!("question {}", self.asked);
        self.asked += 1;
        let (client, broker) = (self.client.clone(), self.client.fleet()[0].id);
        let command = Command::Raw(["ECHO".into(), text.clone().into()].into());
        let mut call = Caller { text, call: Box::pin(async move { client.command(broker, command).await }) };
        if !self.poll_call(&mut call) {
            self.callers.push(call);
        }
    }

    /// Cancels a call. Its reply still arrives.
    fn cancel(&mut self, n: u8) {
        if let Some(at) = usize::from(n).checked_rem(self.callers.len()) {
            drop(self.callers.swap_remove(at));
        }
    }

    /// The newest connection.
    fn last(&mut self) -> &mut Server {
        self.servers.last_mut().expect("the first one was used to get here")
    }

    fn turn(&mut self) {
        // The driver must keep running while the client exists.
        assert!(Pin::new(&mut self.driver).poll(&mut Context::from_waker(&self.waker)).is_pending());
        let known = self.servers.len();
        let new = self.world.wires().into_iter().skip(known);
        self.servers.extend(new.map(|wire| Server { wire, replies: VecDeque::new() }));
        let mut callers = core::mem::take(&mut self.callers);
        callers.retain_mut(|caller| !self.poll_call(caller));
        self.callers = callers;
    }

    /// Polls a call and returns whether it has finished. Panics if it got another call's reply.
    fn poll_call(&mut self, caller: &mut Caller) -> bool {
        match caller.call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => return false,
            Poll::Ready(Ok(reply)) => {
                assert_eq!(reply.view().as_str(), Some(&*caller.text), "another caller's answer");
                self.answered += 1;
            }
            Poll::Ready(Err(_)) => self.refused += 1,
        }
        true
    }

    /// Answers all commands immediately until the driver is idle.
    fn settle(&mut self) {
        for _ in 0..TURNS {
            self.wakes.take();
            self.turn();
            for server in &mut self.servers {
                server.wire.unblock();
                server.answer();
                server.deliver(usize::MAX);
            }
            if self.wakes.take() == 0 {
                return;
            }
        }
        panic!("the driver does not come to rest");
    }

    fn end(mut self) -> (usize, usize) {
        self.settle();
        for _ in 0..TURNS {
            if self.callers.is_empty() {
                return (self.answered, self.refused);
            }
            self.world.advance_to_alarm();
            self.settle();
        }
        panic!("{} callers wait for ever", self.callers.len());
    }
}

impl Server {
    /// Answers the complete commands received so far, in order.
    fn answer(&mut self) {
        for command in self.wire.commands() {
            let replies = match &*command {
                [echo, text] if echo == "ECHO" => format!("${}\r\n{text}\r\n", text.len()),
                _ => answer(&self.wire.ends().to, &command),
            };
            self.replies.extend(replies.into_bytes());
        }
    }

    /// Delivers up to `bytes` reply bytes as one chunk.
    fn deliver(&mut self, bytes: usize) {
        let piece: Vec<u8> = self.replies.drain(..bytes.min(self.replies.len())).collect();
        if !piece.is_empty() {
            self.wire.reply(piece);
        }
    }
}
