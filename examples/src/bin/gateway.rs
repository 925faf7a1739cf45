//! Runs the engine inside an existing event loop: a mio gateway that stores each UDP datagram as a message.
//!
//! The gateway owns the loop. [`Flota`] is one component of it, with its own mio tokens and one deadline, and never
//! blocks.
//!
//! ```sh
//! cargo run -p flota-examples --bin gateway 127.0.0.1:6379
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io;

use flota_core::config::{Config, Endpoint};
use flota_core::driver::sockets::{Clock, configure_stream};
use flota_core::driver::{Connection, identity};
use flota_core::engine::Engine;
use flota_core::id::ConnId;
use flota_core::op::Send;
use flota_core::output::{Closed, Event, Output};
use flota_core::time::Mono;
use flota_core::topic::TopicSpec;
use mio::net::{TcpStream, UdpSocket};
use mio::{Events, Interest, Poll, Registry, Token};

const GATEWAY: Token = Token(0);
/// The example exits after storing this many messages.
const MESSAGES: u32 = 100;

fn main() -> Result<(), Box<dyn Error>> {
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(64);
    let mut socket = UdpSocket::bind("127.0.0.1:0".parse()?)?;
    poll.registry().register(&mut socket, GATEWAY, Interest::READABLE)?;
    println!("listening on {}", socket.local_addr()?);

    let mut flota = Flota::new(Config::brokers(std::env::args().skip(1))?)?;
    let topic = TopicSpec::following("datagrams")?;
    let mut datagram = [0; 65_536];
    while flota.stored < MESSAGES {
        let deadline = flota.turn(poll.registry());
        let patience = deadline.map(|at| at.since(flota.clock.now().mono));
        match poll.poll(&mut events, patience) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error.into()),
            _ => {}
        }
        for event in &events {
            if event.token() != GATEWAY {
                flota.ready(event.token());
                continue;
            }
            while let Ok((bytes, _)) = socket.recv_from(&mut datagram) {
                let send = Send::new(topic.clone(), datagram[..bytes].to_vec());
                if let Err(refused) = flota.engine.submit(flota.clock.now(), send) {
                    eprintln!("dropped a datagram: {refused}");
                }
            }
        }
    }
    println!("stored {}", flota.stored);
    Ok(())
}

/// An engine and its sockets, as a component of an event loop.
struct Flota {
    engine: Engine,
    clock: Clock,
    sockets: BTreeMap<Token, (ConnId, Phase)>,
    next_token: usize,
    stored: u32,
}

enum Phase {
    /// The connection is not established yet. The engine sends no commands before `handle_connected`.
    Dialling(TcpStream),
    Open(Box<Connection<TcpStream>>),
}

impl Flota {
    fn new(config: Config) -> Result<Self, Box<dyn Error>> {
        let clock = Clock::new();
        let (who, seed) = identity()?;
        let engine = Engine::new(config, who, seed, clock.now())?;
        Ok(Self { engine, clock, sockets: BTreeMap::new(), next_token: GATEWAY.0 + 1, stored: 0 })
    }

    /// Fires due timers, executes the engine's outputs and returns its next deadline.
    fn turn(&mut self, registry: &Registry) -> Option<Mono> {
        // mio is edge-triggered, so it does not report a socket with leftover input again.
        for token in self.unread() {
            self.ready(token);
        }
        self.engine.handle_timeout(self.clock.now());
        loop {
            match self.engine.poll_output() {
                Output::Dial { conn, to } => {
                    if let Err(error) = self.dial(registry, conn, &to) {
                        self.engine.handle_closed(self.clock.now(), conn, Closed::from(&error));
                    }
                }
                Output::Send { conn, command } => {
                    let phase = self.sockets.values_mut().find(|(of, _)| *of == conn);
                    if let Some((_, Phase::Open(connection))) = phase {
                        connection.send(command);
                    }
                }
                Output::Hangup(conn) => self.sockets.retain(|_, (of, _)| *of != conn),
                Output::Event(Event::Done { result, .. }) => match result {
                    Ok(_) => self.stored += 1,
                    Err(error) => eprintln!("not stored: {error}"),
                },
                Output::Datagram { .. } | Output::Event(_) => {}
                Output::Wait(until) if !self.write() => {
                    return if self.unread().is_empty() { until } else { Some(self.clock.now().mono) };
                }
                Output::Wait(_) => {}
            }
        }
    }

    fn dial(&mut self, registry: &Registry, conn: ConnId, to: &Endpoint) -> io::Result<()> {
        let Endpoint::Ip(address) = to else { return Err(io::Error::other("host names are not supported; use an IP")) };
        let mut stream = TcpStream::connect(*address)?;
        let token = Token(self.next_token);
        self.next_token += 1;
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        self.sockets.insert(token, (conn, Phase::Dialling(stream)));
        Ok(())
    }

    /// Writes queued commands and returns whether any were written. The rest is written when the socket is writable
    /// again.
    fn write(&mut self) -> bool {
        let (engine, now) = (&mut self.engine, self.clock.now());
        let mut wrote = false;
        for (_, phase) in self.sockets.values_mut() {
            if let Phase::Open(connection) = phase {
                wrote |= connection.write(engine, now);
            }
        }
        wrote
    }

    /// The sockets that still have unread input.
    fn unread(&self) -> Vec<Token> {
        let has_more = |phase: &Phase| matches!(phase, Phase::Open(connection) if connection.has_more());
        self.sockets.iter().filter(|(_, (_, phase))| has_more(phase)).map(|(token, _)| *token).collect()
    }

    /// Handles a readiness event for one of the engine's sockets.
    fn ready(&mut self, token: Token) {
        let now = self.clock.now();
        let Some((conn, phase)) = self.sockets.remove(&token) else { return };
        let phase = match phase {
            Phase::Dialling(stream) => match is_connected(&stream) {
                Ok(true) => {
                    self.engine.handle_connected(now, conn);
                    Phase::Open(Box::new(Connection::new(conn, stream)))
                }
                Ok(false) => Phase::Dialling(stream),
                Err(error) => return self.engine.handle_closed(now, conn, Closed::from(&error)),
            },
            Phase::Open(mut connection) => {
                if !connection.read(&mut self.engine, now) {
                    return;
                }
                Phase::Open(connection)
            }
        };
        self.sockets.insert(token, (conn, phase));
    }
}

/// Whether a non-blocking connect has completed. Returns the error if it failed.
fn is_connected(stream: &TcpStream) -> io::Result<bool> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        Ok(_) => configure_stream(stream).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
        Err(error) => Err(error),
    }
}
