//! The state that the host and the client's thread both use.

use std::collections::HashMap;
use std::future::poll_fn;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use flota_tokio::{Client, ConnectError, Error, ErrorKind};
use futures_util::future::AbortHandle;
use metrics::with_local_recorder;
use tokio::runtime::Runtime;

use crate::credentials::Logins;
use crate::diagnostics::{Log, capture_warnings};
use crate::events::{Events, Kind};
use crate::handlers::Handlers;
use crate::monitoring::Process;
use crate::options::Builder;
use crate::options::connection::Connection;
use crate::outcomes::Outcomes;
use crate::runners::Runners;
use crate::sends::Backlog;
use crate::tasks::{Loan, Task};
use crate::{Dialect, Failure, Token};

/// A client, with the queue to which a request reports.
pub(crate) struct Shared {
    pub(crate) events: Events,
    parts: Arc<Parts>,
}

/// The parts that all queues of a client have in common.
pub(crate) struct Parts {
    pub(crate) client: Client,
    pub(crate) dialect: Dialect,
    pub(crate) handlers: Handlers,
    pub(crate) runners: Runners,
    pub(crate) backlog: Backlog,
    pub(crate) log: Log,
    pub(crate) logins: Arc<Logins>,
    pub(crate) process: Arc<Process>,
    /// Empty unless the host listens.
    pub(crate) outcomes: OnceLock<Arc<Outcomes>>,
    pub(crate) abortable: Mutex<HashMap<Token, AbortHandle>>,
    /// The handlers that a stop has kept from finishing.
    pub(crate) interrupted: AtomicU64,
    /// Whether the host has stopped taking calls, for a reason other than a handler.
    pub(crate) is_hung: AtomicBool,
    tokens: AtomicU64,
    driver: Arc<Task>,
}

impl Deref for Shared {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
}

impl Shared {
    /// Creates a client, which does nothing until the runtime runs.
    pub(crate) fn new(dialect: Dialect, connection: &Connection) -> Result<(Arc<Self>, Runtime), Failure> {
        let (options, warnings) = capture_warnings(|| connection.options());
        let options = options.map_err(|error| connection.explain(&error))?;
        let (logins, process) = (Arc::<Logins>::default(), Process::current());
        let options = options.set(connection.callback_user.clone(), |options, user| logins.install(options, user));
        let backlog = Backlog::new(&options.config().limits, connection.pending_bytes());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::system)?;
        let connected = with_local_recorder(&process.registry, || {
            runtime.block_on(async { flota_tokio::connect_unspawned(options) })
        });
        let (client, mut driver) = connected.map_err(|error| match error {
            ConnectError::Config(error) => connection.explain(&error),
            other => Failure::system(dialect.translate(&other.to_string())),
        })?;
        // A forked process could not replace a global recorder. The driver also runs on the host's threads.
        let recorded = Arc::clone(&process);
        let driver = poll_fn(move |cx| with_local_recorder(&recorded.registry, || driver.as_mut().poll(cx)));
        let parts = Arc::new(Parts {
            log: Log::new(&client),
            client,
            dialect,
            handlers: Handlers::default(),
            runners: Runners::default(),
            backlog,
            logins,
            process,
            outcomes: OnceLock::new(),
            abortable: Mutex::default(),
            interrupted: AtomicU64::new(0),
            is_hung: AtomicBool::new(false),
            tokens: AtomicU64::new(1),
            driver: Task::spawn(runtime.handle(), Box::pin(driver)),
        });
        let shared = Arc::new(Self { events: Events::default(), parts });
        warnings.iter().for_each(|warning| shared.events.push(Kind::Log, Token(0), warning, b""));
        shared.logins.report_to(&shared);
        if connection.wants_outcomes {
            shared.outcomes.get_or_init(|| Outcomes::start(&shared, &runtime));
        }
        Ok((shared, runtime))
    }

    pub(crate) fn with_queue(&self) -> Arc<Self> {
        Arc::new(Self { events: Events::default(), parts: Arc::clone(&self.parts) })
    }

    pub(crate) fn is_of_same_client(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.parts, &other.parts)
    }

    pub(crate) fn flush_outcomes(&self) {
        if let Some(outcomes) = self.outcomes.get() {
            outcomes.flush();
        }
    }

    pub(crate) fn token(&self) -> Token {
        Token(self.tokens.fetch_add(1, Ordering::Relaxed))
    }

    /// Calls `submit` on a thread of the host, and then runs the driver there if the host would only wait for it.
    ///
    /// A host with events or other sends has more to do. The client's thread writes meanwhile, and combines commands.
    pub(crate) fn then_write<T>(&self, submit: impl FnOnce() -> T) -> T {
        let mut driver = if self.backlog.requests() <= 1 { self.driver.borrow() } else { None };
        let submitted = submit();
        driver.iter_mut().filter(|_| self.events.is_empty()).for_each(Loan::run);
        submitted
    }

    /// Converts an error of the client. One for a lack of brokers also says what is wrong with the first of them.
    pub(crate) fn failure(&self, error: &Error) -> Failure {
        let mut message = error.to_string();
        if error.kind() == ErrorKind::NoBroker {
            let fleet = self.client.fleet();
            match fleet.iter().find_map(|broker| Some((&broker.address, broker.unready.as_ref()?))) {
                Some((address, why)) if why.detail.is_empty() => message += &format!("; {address}: {}", why.reason),
                Some((address, why)) => message += &format!("; {address}: {}", why.detail),
                None if fleet.is_empty() => message += "; none was found, so check the addresses or FLOTA_BROKERS",
                None => message += "; the log gives the cause, such as missing replicas or a lack of memory",
            }
        }
        Failure::of(error, self.dialect.translate(&message))
    }
}
