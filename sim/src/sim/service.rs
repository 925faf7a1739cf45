//! A simulated service: its consumers, and the jobs and verdicts of their handlers.

use std::borrow::Cow;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use crate::seen::Given;
use crate::world::app::Deed;

/// A handler instance, owned by one process.
pub(super) type Handler<S> = Box<dyn FnMut(&mut S, &Job) -> Verdict>;

/// A builder for a simulated service, which is one process with any number of consumers.
pub struct Service<S> {
    pub(super) consumers: Vec<Consumer<S>>,
}

pub(super) struct Consumer<S> {
    pub(super) topic: Rc<str>,
    pub(super) group: Rc<str>,
    pub(super) in_flight: u32,
    pub(super) takes: Duration,
    /// Clones the handler for a new process.
    pub(super) fresh: Rc<dyn Fn() -> Handler<S>>,
}

impl<S: 'static> Service<S> {
    /// Adds a consumer of `topic` in `group`. Each group receives every message, and one of the group's consumers
    /// handles it.
    ///
    /// Variables captured by `handler` represent process memory: each restart uses a fresh clone of the closure. The
    /// handler must depend only on those variables, the external state and the job. If it reads a real clock or uses
    /// its own randomness, the seed no longer reproduces the run.
    #[must_use]
    pub fn consume<H>(mut self, topic: &str, group: &str, handler: H) -> Self
    where
        H: FnMut(&mut S, &Job) -> Verdict + Clone + 'static,
    {
        let fresh = Rc::new(move || Box::new(handler.clone()) as Handler<S>);
        let takes = Duration::from_millis(20);
        self.consumers.push(Consumer { topic: topic.into(), group: group.into(), in_flight: 16, takes, fresh });
        self
    }

    /// Sets the maximum number of messages in flight for the consumer added last; at least 1. Default 16.
    #[must_use]
    pub fn in_flight(mut self, messages: u32) -> Self {
        if let Some(last) = self.consumers.last_mut() {
            last.in_flight = messages.max(1);
        }
        self
    }

    /// Sets the average simulated duration of the handler of the consumer added last. Default 20 ms.
    #[must_use]
    pub fn takes(mut self, takes: Duration) -> Self {
        if let Some(last) = self.consumers.last_mut() {
            last.takes = takes;
        }
        self
    }
}

impl<S> Default for Service<S> {
    fn default() -> Self {
        Self { consumers: Vec::new() }
    }
}

impl<S> Clone for Service<S> {
    fn clone(&self) -> Self {
        Self { consumers: self.consumers.clone() }
    }
}

impl<S> Clone for Consumer<S> {
    fn clone(&self) -> Self {
        Self {
            topic: Rc::clone(&self.topic),
            group: Rc::clone(&self.group),
            in_flight: self.in_flight,
            takes: self.takes,
            fresh: Rc::clone(&self.fresh),
        }
    }
}

/// A message delivered to a simulated handler.
#[derive(Clone, Debug)]
pub struct Job {
    pub(super) body: Bytes,
    pub(super) topic: Rc<str>,
    pub(super) deliveries: u32,
    pub(super) at: Duration,
    pub(super) service: u32,
    pub(super) life: u32,
}

impl Job {
    /// The message body.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// The message body as text. Invalid UTF-8 is replaced with U+FFFD.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }

    /// The topic that the message was sent to.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The number of deliveries, including this one.
    ///
    /// Do not use it to detect duplicates. An earlier delivery may never have reached a handler, and a first delivery
    /// may be a duplicate, because a producer resends a message if it gets no reply.
    #[must_use]
    pub fn deliveries(&self) -> u32 {
        self.deliveries
    }

    /// The simulated time since the start of the run.
    #[must_use]
    pub fn at(&self) -> Duration {
        self.at
    }

    /// The index of the service that is handling the message.
    #[must_use]
    pub fn service(&self) -> u32 {
        self.service
    }

    /// The incarnation of the service's process: 1 at first, plus 1 for each restart.
    #[must_use]
    pub fn life(&self) -> u32 {
        self.life
    }
}

/// The result of a simulated handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Acknowledge the message.
    Done,
    /// Retry the message after a delay.
    Retry,
    /// Dead-letter the message without a retry.
    Reject,
    /// Crash the process without settling the message. The service restarts shortly afterwards.
    Crash,
    /// Never finish. The handler times out, and the message is retried.
    Hang,
}

impl Verdict {
    pub(super) fn deed(self) -> Deed {
        match self {
            Self::Done => Deed::Settle(Given::Done, 1),
            Self::Retry => Deed::Settle(Given::Retry, 1),
            Self::Reject => Deed::Settle(Given::Reject, 1),
            Self::Crash => Deed::Crash,
            Self::Hang => Deed::Hang,
        }
    }
}
