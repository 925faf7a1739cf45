//! A broker inside the process, for tests.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{Broadcast, Event, Fanout, Limits, Source, async_trait};
use crate::Error;
use crate::url::Url;

/// A broker inside the process, for tests. Clones share their channels. It needs no cargo feature.
///
/// ```
/// use flota_broadcast::{Broker, Message, Options, Outcome, backend::Memory};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), flota_broadcast::Error> {
/// let memory = Memory::new();
/// let channel = Broker::new(memory.clone(), Options::new()).channel("prices").await?;
/// let subscription = channel.subscribe(|_: Message| async { Ok(Outcome::Done) }).await?;
///
/// memory.set_available(false);
/// memory.set_available(true);
/// subscription.until(|stats| stats.gaps == 1).await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Memory(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    down: bool,
    channels: HashMap<String, Vec<Queue>>,
}

/// A subscriber's messages. The last place is reserved for the error that ends an overflowing subscription.
type Queue = mpsc::Sender<Result<Event, Error>>;

impl Memory {
    /// Creates a separate, empty broker.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the broker that the URL `memory://NAME` connects to. It exists as long as it is in use.
    #[must_use]
    pub fn named(name: &str) -> Self {
        static NAMED: Mutex<BTreeMap<String, Weak<Mutex<State>>>> = Mutex::new(BTreeMap::new());
        let mut named = NAMED.lock().unwrap_or_else(PoisonError::into_inner);
        named.retain(|_, state| state.strong_count() > 0);
        let memory = named.get(name).and_then(Weak::upgrade).map_or_else(Self::new, Self);
        named.insert(name.into(), Arc::downgrade(&memory.0));
        memory
    }

    /// Starts or ends an outage. Subscriptions lose their connection, and publishing waits and then fails.
    pub fn set_available(&self, available: bool) {
        let mut state = self.state();
        state.down = !available;
        if state.down {
            state.channels.clear();
        }
    }

    /// Returns the number of live subscriptions to a channel.
    #[must_use]
    pub fn subscribers(&self, channel: &str) -> usize {
        self.state().channels.get(channel).map_or(0, |queues| queues.iter().filter(|queue| !queue.is_closed()).count())
    }

    pub(super) fn open(url: &Url) -> Result<Self, Error> {
        url.reject_others("no parameters")?;
        Ok(Self::named(url.address()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state_if_available(&self) -> Result<MutexGuard<'_, State>, Error> {
        Some(self.state()).filter(|state| !state.down).ok_or_else(outage)
    }
}

#[async_trait]
impl Broadcast for Memory {
    async fn declare(&self, name: &str, limits: Limits) -> Result<Arc<dyn Fanout>, Error> {
        drop(self.state_if_available()?);
        Ok(Arc::new(Subscribers { memory: self.clone(), name: name.into(), backlog: limits.backlog as usize }))
    }
}

struct Subscribers {
    memory: Memory,
    name: String,
    backlog: usize,
}

#[async_trait]
impl Fanout for Subscribers {
    async fn publish(&self, body: Bytes) -> Result<(), Error> {
        // Lets subscribers on the same thread run, as waiting for a real broker would.
        tokio::task::yield_now().await;
        if let Some(queues) = self.memory.state_if_available()?.channels.get_mut(&self.name) {
            queues.retain(|queue| {
                if queue.capacity() > 1 {
                    return queue.try_send(Ok(Event::Message(body.clone()))).is_ok();
                }
                // This fails only if the subscriber has just stopped.
                let _ = queue.try_send(Err(Error::unavailable("the subscriber fell behind; see Options::backlog")));
                false
            });
        }
        Ok(())
    }

    async fn subscribe(&self) -> Result<Box<dyn Source>, Error> {
        let (queue, messages) =
            mpsc::channel((self.backlog.saturating_add(1)).min(tokio::sync::Semaphore::MAX_PERMITS));
        let mut state = self.memory.state_if_available()?;
        let queues = state.channels.entry(self.name.clone()).or_default();
        queues.retain(|queue| !queue.is_closed());
        queues.push(queue);
        Ok(Box::new(Subscriber(messages)))
    }
}

struct Subscriber(mpsc::Receiver<Result<Event, Error>>);

#[async_trait]
impl Source for Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        self.0.recv().await.unwrap_or_else(|| Err(outage()))
    }

    async fn close(self: Box<Self>) -> Result<(), Error> {
        Ok(())
    }
}

fn outage() -> Error {
    Error::unavailable("the in-memory broker was set to unavailable")
}
