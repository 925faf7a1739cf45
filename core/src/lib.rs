//! The sans-IO core of Flota, which turns a fleet of plain Redis or Valkey servers (*brokers*) into one message layer.
//!
//! [`Engine`] is a state machine with a single owner. Its inputs are datagrams, replies, the application's operations
//! and the current time. Its output is one queue of commands to send, events, and a deadline to wait for. It has no
//! clock, sockets, threads, environment or global state.
//!
//! With the feature `std`, the crate also has the `driver` module: the loop that performs the engine's I/O, a RESP
//! codec, and the client that applications use.
//!
//! # Where to start
//!
//! | You have | Use |
//! | --- | --- |
//! | an application on tokio, async-std or smol | `flota-tokio` or `flota-async-std` instead of this crate |
//! | another async runtime | `driver::connect_with` with your own `Net`, `Stream`, `Socket` and `Timer`, and `driver::conformance` to test them |
//! | your own event loop, or blocking sockets | [`Engine`], and a `driver::Connection` for each socket |
//! | no operating system | [`Engine`], and your own codec built on [`Command::args`](command::Command::args) and [`ReplyBuilder`](reply::ReplyBuilder) |
//!
//! `docs/embedding.md` in the repository covers the last three cases.
//!
//! # Features
//!
//! No feature is on by default. The crate is then `no_std` and needs only `alloc`.
//!
//! | Feature | Adds |
//! | --- | --- |
//! | `std` | the driver, RESP and the client |
//! | `serde` | typed messages with JSON bodies |
//! | `lists` | the client for list queues compatible with `@imqueue/core` |
//! | `cron` | recurring jobs by cron expression and time zone |
//! | `metrics` | counters, gauges and histograms, through the `metrics` facade |
//! | `signal` | `Worker::run_until_signal`, which stops a worker on `SIGTERM` or Ctrl-C |
//! | `tls` | TLS with rustls and the `ring` crypto provider |
//! | `tls-no-provider` | TLS with the rustls provider that the application installs |
//! | `conformance` | a test suite for runtime adapters |
//! | `mutants` | deliberate bugs that the simulator can enable to test its oracles |
//!
//! # The contract
//!
//! The loop that calls the engine (the *driver*) and the engine follow these rules.
//!
//! 1. After any call that takes `now`, call [`Engine::poll_output`] until it returns [`Output::Wait`].
//! 2. `Wait(Some(t))` means that the engine has nothing to do before `t` unless a new input arrives. Calling
//!    [`Engine::handle_timeout`] early, late or twice is harmless.
//! 3. Write each connection's [`Output::Send`] commands in the order in which they are returned. Report to
//!    [`Engine::handle_sent`] how many whole commands the kernel has accepted. Pass 0 if it has accepted only part of a
//!    large command (4 KiB or more); this postpones the response timeout on a slow link. Do not report parts of smaller
//!    commands: the kernel accepts them even if the broker is frozen. A write that fails must not have sent any bytes,
//!    or an at-most-once message can be stored twice.
//! 4. The engine ignores an input for a closed [`ConnId`](id::ConnId), because sockets can report late.
//! 5. No behaviour of a peer or a socket makes a method fail. A request of the application is either rejected
//!    immediately, which returns its argument, or completed later exactly once.
//! 6. Only [`Engine::handle_timeout`] fires timers: those that are due at `now`. Every other call handles only its own
//!    input. If a timer is due, the next `Wait` asks for `handle_timeout` immediately.
//! 7. Before calling `handle_timeout`, read the announcements and replies that have already arrived, within your I/O
//!    budget. A process that was suspended then does not expire a broker whose announcement is waiting in the socket,
//!    or close a connection whose reply is. Call `handle_sent` before [`Engine::handle_closed`] for the same
//!    connection.
//! 8. Call [`Engine::handle_partial`] when bytes of a reply have arrived but the reply is incomplete. This counts as
//!    progress, so a large reply on a slow network does not time out. Writing a small command does not count as
//!    progress.
//!
//! Timers stay inside the engine, which exposes only the earliest deadline. Timers handed to a runtime would fire late
//! and out of order.
//!
//! # Errors
//!
//! The way in which an error is reported depends on its cause.
//!
//! | Cause | Reported as |
//! | --- | --- |
//! | invalid configuration | [`ConfigError`](config::ConfigError), when the engine is created |
//! | a request that cannot be accepted, or an id that has ended | [`Rejected`](op::Rejected) or [`Stale`](op::Stale), immediately |
//! | a peer or the network | broker state, [events](output::Event) and [diagnostics](diagnostic), never an `Err` from a method |
//! | an accepted operation that failed | [`OpError`](op::OpError) or [`CallError`](call::CallError), in its result |
//! | a bug in Flota | a panic: assertions stay on in release builds |
//!
//! Flota's own build profiles also keep overflow checks on, so the code that is tested is the code that runs.
//!
//! # Determinism
//!
//! The same inputs and the same [`Seed`](rng::Seed) give the same outputs, so a simulation can replay any failure. The
//! engine uses no floating point and no `std` hash maps, breaks ties by sequence number, and takes time and randomness
//! as arguments.
//!
//! # The loop
//!
//! This example shows how to dispatch each output. `docs/embedding.md` has the same loop with real sockets.
//!
//! ```
//! use flota_core::config::{Config, Endpoint};
//! use flota_core::engine::{Engine, Incarnation};
//! use flota_core::command::Command;
//! use flota_core::id::ConnId;
//! use flota_core::output::{Event, Output};
//! use flota_core::rng::Seed;
//! use flota_core::time::{Mono, Now, Wall};
//!
//! /// The I/O that a driver performs for the engine.
//! trait Io {
//!     fn dial(&mut self, conn: ConnId, to: &Endpoint);
//!     fn send(&mut self, conn: ConnId, command: &Command);
//!     fn hang_up(&mut self, conn: ConnId);
//!     fn emit(&mut self, event: Event);
//! }
//!
//! /// Performs all pending outputs and returns the time at which to call `handle_timeout`.
//! fn drain(engine: &mut Engine, io: &mut impl Io) -> Option<Mono> {
//!     loop {
//!         match engine.poll_output() {
//!             Output::Dial { conn, to } => io.dial(conn, &to),
//!             Output::Send { conn, command } => io.send(conn, &command),
//!             Output::Hangup(conn) => io.hang_up(conn),
//!             Output::Datagram { .. } => {} // only announcers send datagrams
//!             Output::Event(event) => io.emit(event),
//!             Output::Wait(until) => return until,
//!         }
//!     }
//! }
//!
//! struct Printer;
//! impl Io for Printer {
//!     fn dial(&mut self, conn: ConnId, to: &Endpoint) {
//!         println!("{conn:?}: connect to {to}, then call handle_connected or handle_closed");
//!     }
//!     fn send(&mut self, conn: ConnId, command: &Command) {
//!         println!("{conn:?}: write {command:?}, then call handle_sent; its reply goes to handle_reply");
//!     }
//!     fn hang_up(&mut self, conn: ConnId) {
//!         println!("{conn:?}: close");
//!     }
//!     fn emit(&mut self, event: Event) {
//!         println!("{event:?}");
//!     }
//! }
//!
//! let now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000) };
//! let config = Config::brokers(["10.0.0.5:6379"])?;
//! let mut engine = Engine::new(config, Incarnation(1), Seed::from_u64(7), now)?;
//! let until = drain(&mut engine, &mut Printer);
//! assert!(until.is_some(), "the connection attempt has a timeout");
//! # Ok::<(), flota_core::config::ConfigError>(())
//! ```
// `--no-default-features` would still build if a dependency linked std. The crate in `no-std-proof/` has its own panic
// handler and would not; `.ci/run no-std` checks it.
#![no_std]

extern crate alloc;
#[cfg(any(feature = "std", test))]
extern crate std;

mod access;
pub mod announce;
#[cfg(any(test, feature = "mutants"))]
mod audit;
pub mod call;
pub mod command;
pub mod config;
pub mod diagnostic;
#[cfg(feature = "std")]
pub mod driver;
mod effect;
pub mod engine;
#[cfg(all(any(test, fuzzing), feature = "lists", not(loom)))]
#[doc(hidden)]
pub mod fuzz;
pub mod id;
mod json;
pub mod key;
pub mod list;
mod machine;
#[doc(hidden)]
pub mod mutant;
mod name;
mod namespace;
pub mod op;
pub mod options;
pub mod output;
#[cfg(feature = "std")]
pub mod parse;
#[cfg(feature = "std")]
mod position;
mod redact;
pub mod reply;
pub mod rng;
mod roster;
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod router;
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod script;
mod send;
mod session;
pub mod stats;
#[cfg(feature = "std")]
mod sync;
#[doc(hidden)]
pub mod text;
pub mod time;
#[cfg_attr(not(semver_checks), doc(hidden))]
pub mod timers;
#[cfg(feature = "std")]
pub mod tls;
pub mod topic;
#[cfg(feature = "std")]
pub mod url;

pub use engine::Engine;
pub use output::Output;
