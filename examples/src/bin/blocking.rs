//! Runs the engine in a single-threaded loop around `poll(2)`, without an async runtime.
//!
//! The program sends 100 messages to the given brokers, consumes them and exits. Without addresses, it starts an embedded
//! broker.
//!
//! ```sh
//! cargo run -p flota-examples --bin blocking 127.0.0.1:6379 127.0.0.1:6380
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::net::TcpStream;
use std::time::Duration;

use flota_core::config::{Config, Endpoint};
use flota_core::driver::sockets::{Clock, configure_stream};
use flota_core::driver::{Connection, identity};
use flota_core::engine::Engine;
use flota_core::id::ConnId;
use flota_core::op::{Send, Sub, Verdict};
use flota_core::output::{Closed, Event, Output};
use flota_core::time::Mono;
use flota_core::topic::TopicSpec;
use flota_model::embedded::{Embedded, Options};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

const MESSAGES: u32 = 100;

fn main() -> Result<(), Box<dyn Error>> {
    let mut addresses: Vec<String> = std::env::args().skip(1).collect();
    let embedded = addresses.is_empty().then(|| Embedded::start(Options::default())).transpose()?;
    addresses.extend(embedded.iter().map(|broker| broker.address().to_string()));

    let clock = Clock::new();
    let (who, seed) = identity()?;
    let mut engine = Engine::new(Config::brokers(addresses)?, who, seed, clock.now())?;

    let topic = TopicSpec::following("greetings")?;
    engine.subscribe(clock.now(), Sub::new(topic.clone(), "blocking"))?;
    for n in 0..MESSAGES {
        let send = Send::new(topic.clone(), format!("hello {n}"));
        engine.submit(clock.now(), send)?;
    }
    let mut app = App::default();
    let mut until = app.carry_out(&mut engine, &clock);
    while !app.stopped {
        app.wait(until, &clock)?;
        app.connections.retain(|_, connection| connection.read(&mut engine, clock.now()));
        // Fire timers only after reading the sockets, so that a reply that arrived in time does not time out.
        engine.handle_timeout(clock.now());
        until = app.carry_out(&mut engine, &clock);
    }
    println!("stored {}, handled {}", app.stored, app.handled);
    app.failure.map_or(Ok(()), |failure| Err(failure.into()))
}

#[derive(Default)]
struct App {
    connections: BTreeMap<ConnId, Connection<TcpStream>>,
    stored: u32,
    handled: u32,
    failure: Option<String>,
    stopped: bool,
}

impl App {
    /// Executes all of the engine's outputs and returns its next deadline.
    fn carry_out(&mut self, engine: &mut Engine, clock: &Clock) -> Option<Mono> {
        loop {
            match engine.poll_output() {
                Output::Dial { conn, to } => match dial(&to) {
                    Ok(stream) => {
                        self.connections.insert(conn, Connection::new(conn, stream));
                        engine.handle_connected(clock.now(), conn);
                    }
                    Err(error) => engine.handle_closed(clock.now(), conn, Closed::from(&error)),
                },
                Output::Send { conn, command } => {
                    if let Some(connection) = self.connections.get_mut(&conn) {
                        connection.send(command);
                    }
                }
                Output::Hangup(conn) => drop(self.connections.remove(&conn)),
                // Only an announcer sends datagrams.
                Output::Datagram { .. } => {}
                Output::Event(event) => self.hear(engine, clock, event),
                Output::Wait(until) => {
                    let write = |connection: &mut Connection<_>| connection.write(engine, clock.now());
                    if self.connections.values_mut().map(write).filter(|wrote| *wrote).count() == 0 {
                        return until;
                    }
                }
            }
        }
    }

    fn hear(&mut self, engine: &mut Engine, clock: &Clock, event: Event) {
        match event {
            Event::Done { result: Ok(_), .. } => self.stored += 1,
            Event::Done { result: Err(error), .. } => {
                self.failure.get_or_insert(error.to_string());
                engine.shutdown(clock.now(), Duration::ZERO);
            }
            Event::Delivery(delivery) => {
                println!("{}", String::from_utf8_lossy(delivery.body()));
                // This cannot fail, because the delivery is new.
                let _ = engine.settle(clock.now(), delivery.delivery, Verdict::Done, false);
                self.handled += 1;
                if self.handled == MESSAGES {
                    engine.shutdown(clock.now(), Duration::from_secs(5));
                }
            }
            Event::Stopped => self.stopped = true,
            Event::Broker(event) => println!("{}: {:?}", event.address, event.change),
            _ => {}
        }
    }

    /// Sleeps until a socket is ready or the engine's deadline passes.
    fn wait(&self, until: Option<Mono>, clock: &Clock) -> Result<(), Box<dyn Error>> {
        let watched = self.connections.values().map(|connection| {
            let wants = if connection.wants_write() { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
            PollFd::new(connection.stream(), wants)
        });
        let mut sockets: Vec<_> = watched.collect();
        // Do not sleep if a connection has unread input.
        let until = if self.connections.values().any(Connection::has_more) { Some(Mono(0)) } else { until };
        let time = until.map(|at| Timespec::try_from(at.since(clock.now().mono))).transpose()?;
        match poll(&mut sockets, time.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Connects with a blocking call. This is simple, but an unresponsive broker stalls the whole loop.
fn dial(to: &Endpoint) -> std::io::Result<TcpStream> {
    let stream = match to {
        Endpoint::Ip(address) => TcpStream::connect_timeout(address, Duration::from_secs(1))?,
        Endpoint::Name(host, port) => TcpStream::connect((&**host, *port))?,
    };
    configure_stream(&stream)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
