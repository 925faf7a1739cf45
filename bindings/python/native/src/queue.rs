//! A bridge, and the handles that it returns.

use std::any::Any;
use std::collections::HashMap;
use std::time::Duration;

use flota_bridge::{Bridge, Bytes, Dialect, Failure, Outcome, Tasks, Token};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::blocking::block_on;
use crate::guard;
use crate::process::Owned;
use crate::wakeup::Wakeup;

/// A client with one queue of events.
#[pyclass(frozen, module = "flota._native")]
pub(crate) struct Queue {
    bridge: Owned<Bridge>,
    wakeup: Option<Wakeup>,
}

#[pymethods]
impl Queue {
    #[new]
    fn new(options: &str, env: HashMap<String, String>) -> PyResult<Self> {
        guard(|| Self::open(|wake| Bridge::connect(Dialect::Python, options, env, wake)))
    }

    #[staticmethod]
    fn closed(options: &str) -> PyResult<Self> {
        guard(|| Ok(Self { bridge: Owned::new(Bridge::closed(Dialect::Python, options)?), wakeup: None }))
    }

    fn another(&self) -> PyResult<Self> {
        self.with(|bridge| Self::open(|wake| bridge.with_queue(wake)))
    }

    fn fileno(&self) -> i32 {
        self.wakeup.as_ref().map_or(-1, Wakeup::descriptor)
    }

    /// Returns a batch, which can be empty, or `None` after the last.
    fn take(&self) -> PyResult<Option<Vec<u8>>> {
        self.get(|bridge| {
            let is_open = self.wakeup.as_ref().is_some_and(Wakeup::clear);
            bridge.take().or(is_open.then(Vec::new))
        })
    }

    fn flush(&self) -> PyResult<()> {
        self.get(Bridge::flush)
    }

    fn abort(&self, request: u64) -> PyResult<()> {
        self.get(|bridge| bridge.abort(Token(request)))
    }

    fn begin_exit(&self) -> PyResult<()> {
        self.get(Bridge::begin_exit)
    }

    fn has_exited(&self) -> PyResult<bool> {
        self.get(Bridge::has_exited)
    }

    fn exit(&self) -> PyResult<Option<String>> {
        self.get(Bridge::exit)
    }

    fn close(&self, options: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.close(options))
    }

    fn ready(&self, options: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.ready(options))
    }

    fn health(&self) -> PyResult<u64> {
        self.request(Bridge::health)
    }

    fn metrics(&self) -> PyResult<u64> {
        self.request(Bridge::metrics)
    }

    fn log_in(&self, question: u64, json: &str) -> PyResult<()> {
        self.get(|bridge| bridge.log_in(Token(question), json))
    }

    fn refuse_login(&self, question: u64, reason: String) -> PyResult<()> {
        self.get(|bridge| bridge.refuse_login(Token(question), reason))
    }

    fn topic(&self, name: &str, options: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.topic(name, options))
    }

    fn stream(&self, key: &str, options: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.stream(key, options))
    }

    fn channel(&self, name: &str, options: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.channel(name, options))
    }

    fn service(&self, name: &str, options: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.service(name, options))
    }

    fn pool(&self, options: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.pool(options))
    }

    fn group(&self, topic: &Handle, name: &str, options: &str, pool: Option<&Handle>) -> PyResult<Handle> {
        self.handle(|bridge| bridge.group(topic.get()?, name, options, pool.map(Handle::get).transpose()?))
    }

    fn recurring(&self, topic: &Handle, name: &str, options: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.recurring(topic.get()?, name, options))
    }

    fn tasks(&self, name: &str, options: &str, pool: Option<&Handle>) -> PyResult<Handle> {
        self.handle(|bridge| bridge.tasks(name, options, pool.map(Handle::get).transpose()?))
    }

    fn django_tasks(&self, topic: &Handle, options: &str, pool: Option<&Handle>) -> PyResult<Handle> {
        self.handle(|bridge| bridge.django_tasks(topic.get()?, options, pool.map(Handle::get).transpose()?))
    }

    fn task(&self, tasks: &Handle, name: &str, options: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.task(tasks.get()?, name, options))
    }

    fn task_sender(&self, tasks: &Handle, name: &str) -> PyResult<Handle> {
        self.handle(|bridge| bridge.task_sender(tasks.get()?, name))
    }

    fn send(&self, to: &Handle, body: &[u8], options: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.send(to.get()?, Bytes::copy_from_slice(body), options))
    }

    fn send_blocking(&self, py: Python<'_>, to: &Handle, body: &[u8], options: &str) -> PyResult<String> {
        let send = async { self.bridge.get()?.send_directly(to.get()?, Bytes::copy_from_slice(body), options).await };
        block_on(py, send).map(|id| id.to_string())
    }

    /// `options` has one element for each body, or one for all.
    fn send_all(&self, to: &Handle, bodies: Vec<Bound<'_, PyBytes>>, options: Vec<String>) -> PyResult<u64> {
        let bodies = bodies.iter().map(|body| Bytes::copy_from_slice(body.as_bytes()));
        self.request(|bridge| bridge.send_all(to.get()?, bodies.zip(options.iter().map(String::as_str).cycle())))
    }

    fn call(&self, service: &Handle, body: &[u8], options: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.call(service.get()?, Bytes::copy_from_slice(body), options))
    }

    fn status(&self, group: &Handle, id: &str, wait_options: Option<&str>) -> PyResult<u64> {
        self.request(|bridge| bridge.status(group.get()?, id, wait_options))
    }

    fn cancel(&self, topic: &Handle, id: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.cancel(topic.get()?, id))
    }

    fn group_of(&self, tasks: &Handle) -> PyResult<Handle> {
        self.handle(|_| Ok(tasks.get::<Tasks>()?.group()))
    }

    fn counts(&self, group: &Handle) -> PyResult<u64> {
        self.request(|bridge| bridge.counts(group.get()?))
    }

    fn dead_letters(&self, group: &Handle, options: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.dead_letters(group.get()?, options))
    }

    fn replay(&self, group: &Handle, options: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.replay(group.get()?, options))
    }

    fn set_paused(&self, group: &Handle, is_paused: bool) -> PyResult<u64> {
        self.request(|bridge| bridge.set_paused(group.get()?, is_paused))
    }

    fn task_status(&self, tasks: &Handle, id: &str, wait_options: Option<&str>) -> PyResult<u64> {
        self.request(|bridge| bridge.status(&tasks.get::<Tasks>()?.group(), id, wait_options))
    }

    fn task_cancel(&self, tasks: &Handle, id: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.cancel(&tasks.get::<Tasks>()?.topic(), id))
    }

    fn task_result(&self, tasks: &Handle, id: &str, options: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.task_result(tasks.get()?, id, options))
    }

    fn set_note(&self, tasks: &Handle, id: &str, text: &[u8], longer: f64) -> PyResult<u64> {
        let longer = Duration::try_from_secs_f64(longer).unwrap_or_default();
        self.request(|bridge| bridge.set_note(tasks.get()?, id, Bytes::copy_from_slice(text), longer))
    }

    fn note(&self, tasks: &Handle, id: &str) -> PyResult<u64> {
        self.request(|bridge| bridge.note(tasks.get()?, id))
    }

    fn subscribe(&self, channel: &Handle, listener: &Listener) -> PyResult<u64> {
        self.request(|bridge| bridge.subscribe(channel.get()?, listener.0.get()?, ""))
    }

    fn read(&self, listener: &Listener) -> PyResult<u64> {
        self.request(|bridge| bridge.read(listener.0.get()?))
    }

    fn consume(&self, group: &Handle) -> PyResult<u64> {
        self.request(|bridge| bridge.consume(group.get()?))
    }

    fn run_tasks(&self, tasks: &Handle, declared: Vec<PyRef<'_, Handle>>) -> PyResult<u64> {
        self.request(|bridge| {
            bridge.run_tasks(tasks.get()?, &declared.iter().map(|task| task.get()).collect::<Result<Vec<_>, _>>()?)
        })
    }

    fn serve(&self, service: &Handle) -> PyResult<u64> {
        self.request(|bridge| bridge.serve(service.get()?))
    }

    fn schedule(&self, recurring: &Handle) -> PyResult<u64> {
        self.request(|bridge| bridge.schedule(recurring.get()?))
    }

    fn stop(&self, runners: Vec<u64>) -> PyResult<u64> {
        self.request(|bridge| bridge.stop(runners.into_iter().map(Token).collect()))
    }

    fn begin(&self, handler: u64) -> PyResult<bool> {
        guard(|| Ok(self.bridge.get_in_handler()?.begin(Token(handler))))
    }

    fn progress(&self, handler: u64, percent: f64) -> PyResult<()> {
        self.get(|bridge| bridge.progress(Token(handler), percent as u8))
    }

    fn done(&self, handler: u64, body: &[u8]) -> PyResult<()> {
        let outcome = Outcome::Done(Bytes::copy_from_slice(body));
        guard(|| self.bridge.get_in_handler().map(|bridge| bridge.settle(Token(handler), outcome)))
    }

    fn retry(&self, handler: u64, reason: String, after: Option<f64>) -> PyResult<()> {
        self.get(|bridge| bridge.settle(Token(handler), Outcome::Retry(reason, after.map(Duration::from_secs_f64))))
    }

    fn reject(&self, handler: u64, reason: String) -> PyResult<()> {
        self.get(|bridge| bridge.settle(Token(handler), Outcome::Reject(reason)))
    }

    fn undecodable(&self, handler: u64, reason: String) -> PyResult<()> {
        self.get(|bridge| bridge.settle(Token(handler), Outcome::Undecodable(reason)))
    }

    fn unreadable(&self, handler: u64, reason: String) -> PyResult<()> {
        self.get(|bridge| bridge.settle(Token(handler), Outcome::Unreadable(reason)))
    }

    fn snooze(&self, handler: u64, after: f64) -> PyResult<()> {
        self.get(|bridge| bridge.settle(Token(handler), Outcome::Snooze(Duration::from_secs_f64(after))))
    }
}

impl Queue {
    fn open(create: impl FnOnce(Box<dyn Fn() + Send>) -> Result<Bridge, Failure>) -> Result<Self, Failure> {
        let (wakeup, wake) = Wakeup::new().map_err(Failure::system)?;
        Ok(Self { bridge: Owned::new(create(Box::new(wake))?), wakeup: Some(wakeup) })
    }

    fn with<T>(&self, action: impl FnOnce(&Bridge) -> Result<T, Failure>) -> PyResult<T> {
        guard(|| action(self.bridge.get()?))
    }

    fn get<T>(&self, action: impl FnOnce(&Bridge) -> T) -> PyResult<T> {
        self.with(|bridge| Ok(action(bridge)))
    }

    fn request(&self, start: impl FnOnce(&Bridge) -> Result<Token, Failure>) -> PyResult<u64> {
        self.with(start).map(|token| token.0)
    }

    fn handle<T: Any + Send + Sync>(&self, create: impl FnOnce(&Bridge) -> Result<T, Failure>) -> PyResult<Handle> {
        self.with(create).map(|value| Handle(Owned::new(Box::new(value))))
    }
}

/// The settings of a topic, a group or the like, for one client.
#[pyclass(frozen, module = "flota._native")]
pub(crate) struct Handle(Owned<Box<dyn Any + Send + Sync>>);

impl Handle {
    fn get<T: Any>(&self) -> Result<&T, Failure> {
        Ok(self.0.get()?.downcast_ref().expect("a handle of the right kind"))
    }
}

#[pyclass(frozen, module = "flota._native")]
pub(crate) struct Listener(Owned<flota_bridge::Listener>);

#[pymethods]
impl Listener {
    #[new]
    fn new() -> Self {
        Self(Owned::new(flota_bridge::Listener::default()))
    }

    fn counters(&self) -> PyResult<[u64; 3]> {
        guard(|| Ok(self.0.get()?.counters()))
    }

    /// Does nothing in a forked child.
    fn close(&self) {
        self.0.get().into_iter().for_each(flota_bridge::Listener::close);
    }
}
