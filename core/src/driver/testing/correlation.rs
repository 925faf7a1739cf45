//! Whatever callers, the network and a server do, and in whatever order: an answer reaches whoever asked for it.
//!
//! A whole driver, with its client, speaks with a server that answers each question with its own text. Callers give up,
//! writes take a few bytes, answers arrive in pieces, and connections end in the middle of them.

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

use super::fake::{Wakes, Wire, World, answer};
use crate::command::Command;
use crate::config::Config;
use crate::driver::client::{Client, Error};
use crate::driver::task::turn::{Driver, Setup};
use crate::engine::Incarnation;
use crate::reply::Reply;
use crate::rng::Seed;

/// Lets happen what the bytes mean, two at a time, and then everything come to its end. Returns how many callers were
/// answered, and how many were told why not.
pub fn check(acts: &[u8]) -> (usize, usize) {
    let config = Config::brokers(["10.0.0.1:6379"]).expect("an address");
    let mut bench = Bench::new(config);
    for [act, n] in acts.as_chunks().0 {
        bench.act(*act, *n);
    }
    bench.end()
}

/// Many times more than it takes to come to rest.
const TURNS: usize = 10_000;

struct Bench {
    driver: Driver<World>,
    client: Client,
    world: World,
    wakes: Arc<Wakes>,
    waker: Waker,
    /// One for each connection.
    servers: Vec<Server>,
    callers: Vec<Caller>,
    asked: usize,
    answered: usize,
    refused: usize,
}

/// The far end of a connection.
struct Server {
    wire: Wire,
    /// What it has said and the network still has.
    said: VecDeque<u8>,
}

struct Caller {
    text: String,
    call: Pin<Box<dyn Future<Output = Result<Reply, Error>>>>,
}

impl Bench {
    fn new(config: Config) -> Self {
        let world = World::new();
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

    /// How many of the 256 values mean the same thing is how often it happens.
    fn act(&mut self, act: u8, n: u8) {
        match act {
            0..72 => self.ask(),
            72..88 => self.give_up(n),
            88..136 => self.servers.iter_mut().for_each(Server::answer),
            136..192 => self.last().arrive(n.into()),
            192..208 => {
                let wire = &self.last().wire;
                wire.ends().takes.push_back(n.into());
                wire.unstick();
            }
            208..212 => self.last().wire.end(),
            212..220 => self.world.pass(Duration::from_millis(u64::from(n) * 20)),
            220..=255 => self.turn(),
        }
    }

    fn ask(&mut self) {
        let text = format!("question {}", self.asked);
        self.asked += 1;
        let (client, broker) = (self.client.clone(), self.client.fleet()[0].id);
        let command = Command::Raw(["ECHO".into(), text.clone().into()].into());
        let mut call = Caller { text, call: Box::pin(async move { client.command(broker, command).await }) };
        if !self.hear(&mut call) {
            self.callers.push(call);
        }
    }

    /// A caller does not wait any more. Its answer comes all the same.
    fn give_up(&mut self, n: u8) {
        if let Some(at) = usize::from(n).checked_rem(self.callers.len()) {
            drop(self.callers.swap_remove(at));
        }
    }

    /// The newest connection.
    fn last(&mut self) -> &mut Server {
        self.servers.last_mut().expect("the first one was used to get here")
    }

    fn turn(&mut self) {
        // A driver never ends by itself.
        assert!(Pin::new(&mut self.driver).poll(&mut Context::from_waker(&self.waker)).is_pending());
        let known = self.servers.len();
        let new = self.world.wires().into_iter().skip(known);
        self.servers.extend(new.map(|wire| Server { wire, said: VecDeque::new() }));
        let mut callers = core::mem::take(&mut self.callers);
        callers.retain_mut(|caller| !self.hear(caller));
        self.callers = callers;
    }

    /// Whether a caller has its answer: its own, or the reason why there is none.
    fn hear(&mut self, caller: &mut Caller) -> bool {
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

    /// Everything is answered at once, until nothing moves.
    fn settle(&mut self) {
        for _ in 0..TURNS {
            self.wakes.take();
            self.turn();
            for server in &mut self.servers {
                server.wire.unstick();
                server.answer();
                server.arrive(usize::MAX);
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
            self.world.pass_to_the_alarm();
            self.settle();
        }
        panic!("{} callers wait for ever", self.callers.len());
    }
}

impl Server {
    /// Answers the commands that have arrived whole, in their order.
    fn answer(&mut self) {
        for command in self.wire.commands() {
            let said = match &*command {
                [echo, text] if echo == "ECHO" => format!("${}\r\n{text}\r\n", text.len()),
                _ => answer(&self.wire.ends().to, &command),
            };
            self.said.extend(said.into_bytes());
        }
    }

    /// The network brings so many bytes of what it has said, in one piece.
    fn arrive(&mut self, bytes: usize) {
        let piece: Vec<u8> = self.said.drain(..bytes.min(self.said.len())).collect();
        if !piece.is_empty() {
            self.wire.say(piece);
        }
    }
}
