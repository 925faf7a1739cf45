//! The client's thread, and the way of a request to it.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io::Write;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::thread::JoinHandle;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use serde::Serialize;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use crate::diagnostics::watch_handlers;
use crate::events::Kind;
use crate::handlers::Outcome;
use crate::options::connection::Connection;
use crate::sends::Outgoing;
use crate::shared::Shared;
use crate::tasks::{Loan, Task};
use crate::{Dialect, Failure, Token, blocking, closing, lock};

/// This many staged commands go to the thread without a flush, so that the brokers work while the host stages more.
const BURST: usize = 32;

/// A client on its own thread, with one queue of events. Dropping the first bridge of a client has the effect of
/// [`exit`](Self::exit), with the report on standard error.
///
/// A method that returns a [`Token`] starts a request, which ends with an [event](Kind) that has this token.
pub struct Bridge {
    pub(crate) shared: Arc<Shared>,
    thread: Arc<Thread>,
    /// The task that announces the events of a [further queue](Self::with_queue).
    announcer: Option<AbortHandle>,
}

#[derive(Default)]
struct Thread {
    /// `None` once the exit has begun.
    outbox: Mutex<Option<Outbox>>,
    handle: Mutex<Option<JoinHandle<()>>>,
}

struct Outbox {
    staged: Vec<Command>,
    commands: UnboundedSender<Vec<Command>>,
    /// Runs the commands.
    requests: Arc<Task>,
}

pub(crate) enum Command {
    Spawn(BoxFuture<'static, ()>),
    /// Not a boxed future, because memory that one thread allocates and another frees is slow.
    Send(Token, Outgoing),
    /// With the time at which the handler has ended.
    Settle(Token, Outcome, Instant),
}

impl Bridge {
    /// Checks the options, which override the variables in `env`, and starts the thread. Does not wait for a broker.
    ///
    /// The thread calls `wake` when the host should [`take`](Self::take) a batch of events, and drops it when it ends.
    pub fn connect(
        dialect: Dialect,
        options: &str,
        env: HashMap<String, String>,
        wake: impl Fn() + Send + 'static,
    ) -> Result<Self, Failure> {
        let (shared, runtime) = Shared::new(dialect, &Connection::read(dialect, options, env)?)?;
        let (commands, received) = unbounded_channel();
        let (exiting, is_exiting) = oneshot::channel();
        let requests = Task::spawn(runtime.handle(), Box::pin(run_commands(Arc::clone(&shared), received, exiting)));
        let announced = Arc::clone(&shared);
        let staged = vec![Command::Spawn(Box::pin(async move { announced.events.announce(wake).await }))];
        let mut outbox = Outbox { staged, commands, requests };
        outbox.flush();
        let main = runtime.spawn(serve(Arc::clone(&shared), is_exiting));
        let handle = std::thread::Builder::new().name("flota".into()).spawn(move || {
            let _ = runtime.block_on(main);
            // A lookup of a host name may still block.
            runtime.shutdown_background();
        });
        let handle = handle.map_err(Failure::system)?;
        shared.process.add_client(&shared);
        let thread = Arc::new(Thread { outbox: Some(outbox).into(), handle: Some(handle).into() });
        Ok(Self { shared, thread, announcer: None })
    }

    /// Returns a bridge that has no thread and opens no connection. It checks names and options for a host that connects later.
    pub fn closed(dialect: Dialect, options: &str) -> Result<Self, Failure> {
        let (shared, _) = Shared::new(dialect, &Connection::offline(dialect, options)?)?;
        Ok(Self { shared, thread: Arc::default(), announcer: None })
    }

    /// Returns a bridge to the same client whose requests report to a new queue, for another event loop or a waiting thread.
    /// The client's diagnostics stay in the first queue.
    pub fn with_queue(&self, wake: impl Fn() + Send + 'static) -> Result<Self, Failure> {
        let shared = self.shared.with_queue();
        let announced = Arc::clone(&shared);
        let (task, announcer) = abortable(async move { announced.events.announce(wake).await });
        self.stage(Command::Spawn(Box::pin(task.map(drop))))?;
        Ok(Self { shared, thread: Arc::clone(&self.thread), announcer: Some(announcer) })
    }

    /// Passes the staged requests and outcomes to the thread. Call it at the end of each turn of the event loop.
    ///
    /// Unless that thread is busy with them, the caller's thread starts them, which is faster than waking it. So the next job
    /// can be ready, or a send written, when this returns. It never waits for the network.
    pub fn flush(&self) {
        let mut outbox = lock(&self.thread.outbox);
        let Some(outbox) = outbox.as_mut().filter(|outbox| !outbox.staged.is_empty()) else { return };
        self.shared.then_write(|| {
            let requests = Arc::clone(&outbox.requests);
            let mut loan = requests.borrow();
            outbox.flush();
            loan.iter_mut().for_each(Loan::run);
        });
    }

    /// Returns the oldest batch of [events](crate::events), if there is one.
    pub fn take(&self) -> Option<Vec<u8>> {
        self.shared.events.take()
    }

    /// Reports the end of a handler that has [begun](Self::begin).
    pub fn settle(&self, handler: Token, outcome: Outcome) {
        // After the exit, other workers have the message.
        let _ = self.stage(Command::Settle(handler, outcome, Instant::now()));
    }

    /// Ends a request that only waits for a result, or a bulk send. The host must ignore its event, if one still comes.
    pub fn abort(&self, request: Token) {
        lock(&self.shared.abortable).remove(&request).iter().for_each(AbortHandle::abort);
    }

    /// Ends the thread, after [`close`](Self::close) or when the host's process exits. In the second case, it releases the
    /// messages of running handlers, and blocks for a few seconds if sends are outstanding.
    ///
    /// Returns a report if sends have failed whose events the host has not taken from this queue. It can still take them.
    pub fn exit(&self) -> Option<String> {
        self.begin_exit();
        let _ = lock(&self.thread.handle).take().map(JoinHandle::join);
        self.shared.events.take_losses().report()
    }

    /// Starts the [`exit`](Self::exit) without waiting, so that several clients can end at the same time.
    pub fn begin_exit(&self) {
        self.shared.process.remove_client(&self.shared);
        lock(&self.thread.outbox).take().iter_mut().for_each(Outbox::flush);
    }

    /// Returns whether [`exit`](Self::exit) would return without waiting.
    pub fn has_exited(&self) -> bool {
        lock(&self.thread.handle).as_ref().is_none_or(JoinHandle::is_finished)
    }

    pub(crate) fn request<T: Serialize + 'static, F>(
        &self,
        work: impl FnOnce(Arc<Shared>) -> F,
    ) -> Result<Token, Failure>
    where
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        self.request_as(self.shared.token(), work(Arc::clone(&self.shared)))
    }

    pub(crate) fn request_as<T: Serialize + 'static>(
        &self,
        token: Token,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<Token, Failure> {
        let work = work.map(|result| Ok((result?, Bytes::new())));
        self.stage(Command::Spawn(Box::pin(answer(Arc::clone(&self.shared), token, work))))?;
        Ok(token)
    }

    /// Starts a request that the host can [abort](Self::abort), and whose result has a body.
    pub(crate) fn query<T: Serialize + 'static, F>(&self, work: impl FnOnce(Arc<Shared>) -> F) -> Result<Token, Failure>
    where
        F: Future<Output = Result<(T, Bytes), Failure>> + Send + 'static,
    {
        let (shared, token) = (Arc::clone(&self.shared), self.shared.token());
        let (task, handle) = abortable(answer(Arc::clone(&shared), token, work(Arc::clone(&shared))));
        let task = task.map(move |_| drop(lock(&shared.abortable).remove(&token)));
        // The lock keeps the task from ending before its handle is stored.
        let mut abortable = lock(&self.shared.abortable);
        self.stage(Command::Spawn(Box::pin(task)))?;
        abortable.insert(token, handle);
        Ok(token)
    }

    pub(crate) fn check_open(&self) -> Result<(), Failure> {
        if lock(&self.thread.outbox).is_some() { Ok(()) } else { Err(Failure::closed()) }
    }

    pub(crate) fn stage(&self, command: Command) -> Result<(), Failure> {
        let mut outbox = lock(&self.thread.outbox);
        let outbox = outbox.as_mut().ok_or_else(Failure::closed)?;
        outbox.staged.push(command);
        if outbox.staged.len() >= BURST {
            outbox.flush();
        }
        Ok(())
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        if let Some(announcer) = &self.announcer {
            announcer.abort();
        } else if let Some(report) = self.exit() {
            let _ = writeln!(std::io::stderr(), "flota: {report} [sends_failed_at_exit]");
        }
    }
}

impl Outbox {
    #[expect(clippy::drain_collect, reason = "the buffer keeps its capacity, so a burst allocates once")]
    fn flush(&mut self) {
        if !self.staged.is_empty() {
            // The receiver lives as long as this sender.
            let _ = self.commands.send(self.staged.drain(..).collect());
        }
    }
}

async fn serve(shared: Arc<Shared>, is_exiting: oneshot::Receiver<()>) {
    let logger = Arc::clone(&shared);
    tokio::spawn(async move { logger.log.forward(&logger.events, logger.dialect).await });
    tokio::spawn(watch_handlers(Arc::clone(&shared)));
    tokio::spawn(blocking::watch(Arc::clone(&shared)));
    let _ = is_exiting.await;
    closing::exit(&shared).await;
}

/// Drops `exiting` after the last command, and goes on with the unfinished ones until the thread ends.
async fn run_commands(
    shared: Arc<Shared>,
    mut commands: UnboundedReceiver<Vec<Command>>,
    exiting: oneshot::Sender<()>,
) {
    // This starts its futures in order, so sends keep theirs.
    let (mut running, mut exiting) = (FuturesUnordered::new(), Some(exiting));
    poll_fn(|cx| {
        let mut received = commands.poll_recv(cx);
        while let Poll::Ready(Some(batch)) = received {
            for command in batch {
                match command {
                    Command::Spawn(task) => running.push(task.left_future()),
                    Command::Send(token, it) => running.push(answer(it.shared(), token, it.send()).right_future()),
                    Command::Settle(handler, outcome, at) => shared.settle(handler, outcome, at),
                }
            }
            received = commands.poll_recv(cx);
        }
        while let Poll::Ready(Some(())) = running.poll_next_unpin(cx) {}
        if received.is_ready() {
            exiting.take();
        }
        Poll::Pending
    })
    .await
}

/// Not an `async fn`, whose future would hold `work` twice.
fn answer<T: Serialize + 'static>(
    shared: Arc<Shared>,
    token: Token,
    work: impl Future<Output = Result<(T, Bytes), Failure>>,
) -> impl Future<Output = ()> {
    AssertUnwindSafe(work).catch_unwind().map(move |result| {
        match result.unwrap_or_else(|payload| Err(Failure::panicked(&*payload))) {
            Ok((value, body)) => shared.events.push(Kind::Resolved, token, value, &body),
            Err(failure) => shared.events.push(Kind::Rejected, token, failure, b""),
        }
    })
}
