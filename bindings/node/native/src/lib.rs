//! The native addon of Flota for Node. It converts between JavaScript values and those of [`flota_bridge`], which documents
//! the methods. `src/native.ts` declares their types.

#![allow(missing_docs, reason = "each method mirrors one of the bridge")]

pub mod monitoring;
pub mod testing;

use std::collections::HashMap;
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use flota_bridge::{
    Bridge, Bytes, Destination, Dialect, Failure, Group, MessageId, Outcome, Pool, Recurring, Service, Task, Tasks,
    Token, Trace,
};
use napi::bindgen_prelude::{BufferSlice, Either, External, Uint8ArraySlice};
use napi::{Env, Error, Result};
use napi_derive::napi;

type Body<'a> = Either<String, Uint8ArraySlice<'a>>;

#[napi]
pub struct Client(Bridge, Option<UnixStream>);

#[napi]
impl Client {
    #[napi(constructor)]
    pub fn new(options: String, env: HashMap<String, String>) -> Result<Self> {
        guard(|| {
            let (reader, writer) = UnixStream::pair().map_err(Failure::system)?;
            writer.set_nonblocking(true).map_err(Failure::system)?;
            // A full socket is readable already.
            let wake = move || _ = (&writer).write(&[0]);
            Ok(Self(Bridge::connect(Dialect::JavaScript, &options, env, wake)?, Some(reader)))
        })
    }

    /// Hands over the socket that gets a byte for each batch of events. The caller closes it.
    #[napi]
    pub fn take_wake_socket(&mut self) -> Option<i32> {
        self.1.take().map(IntoRawFd::into_raw_fd)
    }

    #[napi(catch_unwind)]
    pub fn flush(&self) {
        self.0.flush();
    }

    /// Copies the next batch to `space` at `offset` and returns its length, or returns a new buffer if it does not fit.
    #[napi(catch_unwind)]
    pub fn take<'a>(&self, env: &'a Env, mut space: BufferSlice, offset: u32) -> Result<Either<u32, BufferSlice<'a>>> {
        let batch = self.0.take().unwrap_or_default();
        match space.get_mut(offset as usize..offset as usize + batch.len()) {
            Some(room) => room.copy_from_slice(&batch),
            None => return BufferSlice::copy_from(env, batch).map(Either::B),
        }
        Ok(Either::A(batch.len() as u32))
    }

    #[napi(catch_unwind)]
    pub fn abort(&self, request: f64) {
        self.0.abort(token(request));
    }

    #[napi(catch_unwind)]
    pub fn begin_exit(&self) {
        self.0.begin_exit();
    }

    #[napi(catch_unwind)]
    pub fn exit(&self) -> Option<String> {
        self.0.exit()
    }

    #[napi]
    pub fn close(&self, options: String) -> Result<f64> {
        request(|| self.0.close(&options))
    }

    #[napi]
    pub fn ready(&self, options: String) -> Result<f64> {
        request(|| self.0.ready(&options))
    }

    #[napi]
    pub fn health(&self) -> Result<f64> {
        request(|| self.0.health())
    }

    #[napi]
    pub fn metrics(&self) -> Result<f64> {
        request(|| self.0.metrics())
    }

    #[napi(catch_unwind)]
    pub fn log_in(&self, question: f64, json: String) {
        self.0.log_in(token(question), &json);
    }

    #[napi(catch_unwind)]
    pub fn refuse_login(&self, question: f64, reason: String) {
        self.0.refuse_login(token(question), reason);
    }

    #[napi]
    pub fn topic(&self, name: String, options: String) -> Result<External<Destination>> {
        handle(|| self.0.topic(&name, &options))
    }

    #[napi]
    pub fn stream(&self, key: String, options: String) -> Result<External<Destination>> {
        handle(|| self.0.stream(&key, &options))
    }

    #[napi]
    pub fn channel(&self, name: String, options: String) -> Result<External<Destination>> {
        handle(|| self.0.channel(&name, &options))
    }

    #[napi]
    pub fn service(&self, name: String, options: String) -> Result<External<Service>> {
        handle(|| self.0.service(&name, &options))
    }

    #[napi]
    pub fn pool(&self, options: String) -> Result<External<Pool>> {
        handle(|| self.0.pool(&options))
    }

    #[napi]
    pub fn group(
        &self,
        topic: &External<Destination>,
        name: String,
        options: String,
        pool: Option<&External<Pool>>,
    ) -> Result<External<Group>> {
        handle(|| self.0.group(topic, &name, &options, pool.map(|pool| &**pool)))
    }

    #[napi]
    pub fn recurring(
        &self,
        topic: &External<Destination>,
        name: String,
        options: String,
    ) -> Result<External<Recurring>> {
        handle(|| self.0.recurring(topic, &name, &options))
    }

    #[napi]
    pub fn tasks(&self, name: String, options: String, pool: Option<&External<Pool>>) -> Result<External<Tasks>> {
        handle(|| self.0.tasks(&name, &options, pool.map(|pool| &**pool)))
    }

    #[napi]
    pub fn task(&self, tasks: &External<Tasks>, name: String, options: String) -> Result<External<Task>> {
        handle(|| self.0.task(tasks, &name, &options))
    }

    #[napi]
    pub fn task_sender(&self, tasks: &External<Tasks>, name: String) -> Result<External<Destination>> {
        handle(|| self.0.task_sender(tasks, &name))
    }

    #[napi]
    pub fn send(&self, to: &External<Destination>, body: Body, options: Option<String>) -> Result<f64> {
        request(|| self.0.send(to, bytes(body), options.as_deref().unwrap_or_default()))
    }

    /// `options` has one element for each body, or one for all.
    #[napi]
    pub fn send_all(&self, to: &External<Destination>, bodies: Vec<Body>, options: Vec<String>) -> Result<f64> {
        request(|| self.0.send_all(to, bodies.into_iter().map(bytes).zip(options.iter().map(String::as_str).cycle())))
    }

    #[napi]
    pub fn call(&self, service: &External<Service>, body: Body, options: String) -> Result<f64> {
        request(|| self.0.call(service, bytes(body), &options))
    }

    #[napi]
    pub fn status(&self, group: &External<Group>, id: String, wait_options: Option<String>) -> Result<f64> {
        request(|| self.0.status(group, &id, wait_options.as_deref()))
    }

    #[napi]
    pub fn cancel(&self, topic: &External<Destination>, id: String) -> Result<f64> {
        request(|| self.0.cancel(topic, &id))
    }

    #[napi]
    pub fn group_of(&self, tasks: &External<Tasks>) -> Result<External<Group>> {
        handle(|| Ok(tasks.group()))
    }

    #[napi]
    pub fn counts(&self, group: &External<Group>) -> Result<f64> {
        request(|| self.0.counts(group))
    }

    #[napi]
    pub fn dead_letters(&self, group: &External<Group>, options: String) -> Result<f64> {
        request(|| self.0.dead_letters(group, &options))
    }

    #[napi]
    pub fn replay(&self, group: &External<Group>, options: String) -> Result<f64> {
        request(|| self.0.replay(group, &options))
    }

    #[napi]
    pub fn set_paused(&self, group: &External<Group>, is_paused: bool) -> Result<f64> {
        request(|| self.0.set_paused(group, is_paused))
    }

    #[napi]
    pub fn task_status(&self, tasks: &External<Tasks>, id: String, wait_options: Option<String>) -> Result<f64> {
        request(|| self.0.status(&tasks.group(), &id, wait_options.as_deref()))
    }

    #[napi]
    pub fn task_cancel(&self, tasks: &External<Tasks>, id: String) -> Result<f64> {
        request(|| self.0.cancel(&tasks.topic(), &id))
    }

    #[napi]
    pub fn task_result(&self, tasks: &External<Tasks>, id: String, options: String) -> Result<f64> {
        request(|| self.0.task_result(tasks, &id, &options))
    }

    #[napi]
    pub fn subscribe(&self, channel: &External<Destination>, listener: &Listener, options: String) -> Result<f64> {
        request(|| self.0.subscribe(channel, &listener.0, &options))
    }

    #[napi]
    pub fn read(&self, listener: &Listener) -> Result<f64> {
        request(|| self.0.read(&listener.0))
    }

    #[napi]
    pub fn consume(&self, group: &External<Group>) -> Result<f64> {
        request(|| self.0.consume(group))
    }

    #[napi]
    pub fn run_tasks(&self, tasks: &External<Tasks>, declared: Vec<&External<Task>>) -> Result<f64> {
        request(|| self.0.run_tasks(tasks, &declared.into_iter().map(|task| &**task).collect::<Vec<_>>()))
    }

    #[napi]
    pub fn serve(&self, service: &External<Service>) -> Result<f64> {
        request(|| self.0.serve(service))
    }

    #[napi]
    pub fn schedule(&self, recurring: &External<Recurring>) -> Result<f64> {
        request(|| self.0.schedule(recurring))
    }

    #[napi]
    pub fn stop(&self, runners: Vec<f64>) -> Result<f64> {
        request(|| self.0.stop(runners.into_iter().map(token).collect()))
    }

    #[napi(catch_unwind)]
    pub fn begin(&self, handler: f64) -> bool {
        self.0.begin(token(handler))
    }

    #[napi(catch_unwind)]
    pub fn progress(&self, handler: f64, percent: f64) {
        self.0.progress(token(handler), percent as u8);
    }

    #[napi(catch_unwind)]
    pub fn done(&self, handler: f64, body: Option<Body>) {
        self.0.settle(token(handler), Outcome::Done(body.map(bytes).unwrap_or_default()));
    }

    #[napi(catch_unwind)]
    pub fn retry(&self, handler: f64, reason: String, after_ms: Option<f64>) {
        self.0.settle(token(handler), Outcome::Retry(reason, after_ms.map(duration)));
    }

    #[napi(catch_unwind)]
    pub fn reject(&self, handler: f64, reason: String) {
        self.0.settle(token(handler), Outcome::Reject(reason));
    }

    #[napi(catch_unwind)]
    pub fn undecodable(&self, handler: f64, reason: String) {
        self.0.settle(token(handler), Outcome::Undecodable(reason));
    }

    #[napi(catch_unwind)]
    pub fn unreadable(&self, handler: f64, reason: String) {
        self.0.settle(token(handler), Outcome::Unreadable(reason));
    }

    #[napi(catch_unwind)]
    pub fn snooze(&self, handler: f64, after_ms: f64) {
        self.0.settle(token(handler), Outcome::Snooze(duration(after_ms)));
    }
}

#[napi]
#[derive(Default)]
pub struct Listener(flota_bridge::Listener);

#[napi]
impl Listener {
    #[napi(constructor)]
    pub fn new() -> Self {
        Self::default()
    }

    #[napi(catch_unwind)]
    pub fn counters(&self) -> Vec<f64> {
        self.0.counters().map(|count| count as f64).into()
    }

    #[napi(catch_unwind)]
    pub fn close(&self) {
        self.0.close();
    }
}

#[napi]
pub fn delay_ms(options: String) -> Result<Option<f64>> {
    guard(|| Ok(Dialect::JavaScript.delay(&options)?.map(|delay| delay.as_millis() as f64)))
}

#[napi(catch_unwind)]
pub fn unique_id(name: String) -> String {
    MessageId::of(name.as_bytes()).to_string()
}

#[napi(catch_unwind)]
pub fn is_traceparent(text: String) -> bool {
    text.parse::<Trace>().is_ok()
}

/// Turns a failure or a panic into an exception whose message is the failure's JSON.
fn guard<T>(action: impl FnOnce() -> std::result::Result<T, Failure>) -> Result<T> {
    Failure::catch(action).map_err(|failure| Error::from_reason(failure.to_json()))
}

fn request(start: impl FnOnce() -> std::result::Result<Token, Failure>) -> Result<f64> {
    guard(start).map(|token| token.0 as f64)
}

fn handle<T: 'static>(create: impl FnOnce() -> std::result::Result<T, Failure>) -> Result<External<T>> {
    guard(create).map(External::new)
}

fn token(number: f64) -> Token {
    Token(number as u64)
}

fn duration(ms: f64) -> Duration {
    Duration::from_millis(ms as u64)
}

fn bytes(body: Body) -> Bytes {
    match body {
        // Spare capacity would cost a second allocation.
        Either::A(text) => text.into_bytes().into_boxed_slice().into(),
        Either::B(bytes) => Bytes::copy_from_slice(&bytes),
    }
}
