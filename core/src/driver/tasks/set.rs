//! The handle of a set of tasks: its options, its handlers and its schedules.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::error::Error as StdError;
use core::fmt::{self, Display};
use core::future::ready;
use core::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::runner::TasksRun;
use super::sent::{self, TaskSend};
use super::task::{Shape, Task, encode};
use crate::driver::client::dispatch::{self, Handling};
use crate::driver::client::verdict::{failed_task, retry};
use crate::driver::settings::tasks::{ATTEMPTS, GROUP, Rules, Table, TaskOptions};
use crate::driver::wakers::race;
use crate::driver::{Cancellation, Client, Error, Group, Job, JobStatus, Recurring, Schedule, Stopping, Topic};
use crate::name::MessageId;
use crate::op::Verdict;
use crate::topic::{Message, TASK_HEADER};

const HOUR: Duration = Duration::from_secs(3_600);

type Handler = Arc<dyn Fn(Job) -> Handling + Send + Sync>;

/// A set of tasks: one topic, whose group `tasks` runs them all. Created by [`Client::tasks`] (feature `serde`).
///
/// ```
/// # use std::time::Duration;
/// # use flota_core::driver::{Client, Job, Task};
/// # #[derive(Clone)]
/// # struct Db;
/// # impl Db { async fn charge(&self, _: Charge) -> anyhow::Result<u64> { Ok(0) } }
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Charge { order: String, cents: u64 }
///
/// const CHARGE: Task<Charge, u64> = Task::new("charge").max_deliveries(9);
///
/// async fn charge(db: Db, args: Charge, _: Job) -> anyhow::Result<u64> {
///     db.charge(args).await
/// }
///
/// # async fn example(client: Client, db: Db, args: Charge) -> anyhow::Result<()> {
/// let tasks = client.tasks("shop");
/// let sent = tasks.send(CHARGE, &args).unique("order-7").await?;
/// tokio::spawn(tasks.with_state(db).handler(CHARGE, charge).run());
/// let receipt: u64 = sent.result(Duration::from_secs(30)).await?;
/// # Ok(())
/// # }
/// # mod tokio { pub fn spawn<F: Future + Send + 'static>(_: F) {} }
/// ```
///
/// The compiler checks the arguments of a send, and the types of a handler:
///
/// ```compile_fail,E0308
/// # use flota_core::driver::{Task, Tasks};
/// # #[derive(serde::Serialize)]
/// # struct Charge { cents: u64 }
/// const CHARGE: Task<Charge, u64> = Task::new("charge");
/// # fn example(tasks: Tasks) {
/// tasks.send(CHARGE, &"order-7");
/// # }
/// ```
///
/// | Option | Default |
/// | --- | --- |
/// | [`concurrency`](Self::concurrency), for all tasks together | 8, or the size of the group's pool |
/// | [`Task::max_deliveries`] and [`Task::retry`] | 20 attempts, 1 s to 1 h apart, which span 4 to 8 hours |
/// | [`Task::handler_timeout`] | 10 min |
/// | [`Group::track`], for how long a status and a result are kept | 1 h |
/// | [`Group::grace`] | the longest timeout of a task |
///
/// A worker *postpones* a task whose name or arguments it does not know, because a newer worker may. It reports
/// `task_unknown`, and the task uses no attempt. The delay is a tenth of the message's age, from 1 s to 5 min. After a
/// day, the task becomes a dead letter. So does, at once, a message without the header `flota-task` or a JSON object.
///
/// Failures do not [slow the worker](Group#failing-workers), because one failing task must not delay the others.
///
/// `S` is `()`, or `(State,)` after [`with_state`](Self::with_state).
#[derive(Clone)]
#[must_use]
pub struct Tasks<S = ()> {
    group: Group,
    state: S,
    handlers: BTreeMap<&'static str, (TaskOptions, Handler)>,
    schedules: BTreeMap<&'static str, Recurring>,
}

impl Client {
    /// Returns a handle to the set of tasks `name`, which is a [topic](Self::topic).
    pub fn tasks(&self, name: &str) -> Tasks {
        self.topic(name).tasks()
    }
}

impl Topic {
    /// Returns this topic as a set of tasks, which keeps its settings, such as partitions and replicas.
    pub fn tasks(&self) -> Tasks {
        let group =
            self.group(GROUP).max_deliveries(ATTEMPTS).retry(Duration::from_secs(1), HOUR).handler_timeout(HOUR / 6);
        Tasks { group: group.track(HOUR), state: (), handlers: BTreeMap::new(), schedules: BTreeMap::new() }
    }
}

impl<S> Tasks<S> {
    /// Returns a task to send. Await it, optionally after setting its options.
    pub fn send<A: Serialize, R>(&self, task: Task<A, R>, args: &A) -> TaskSend<R> {
        TaskSend::new(&self.group, task.name(), encode(args).map(Message::new))
    }

    /// Returns the status of a task, whoever has sent it.
    ///
    /// # Errors
    ///
    /// As for [`Group::status`].
    pub async fn status(&self, id: MessageId) -> Result<JobStatus, Error> {
        self.group.status(id).await
    }

    /// Returns the status of a task once it is final, or the last one after `timeout`.
    ///
    /// # Errors
    ///
    /// As for [`Group::wait`].
    pub async fn wait(&self, id: MessageId, timeout: Duration) -> Result<JobStatus, Error> {
        self.group.wait(id, timeout).await
    }

    /// Cancels a task, like [`Sent::cancel`](super::Sent::cancel).
    ///
    /// # Errors
    ///
    /// As for [`Topic::cancel`].
    pub async fn cancel(&self, id: MessageId) -> Result<Cancellation, Error> {
        sent::cancel(&self.group, id).await
    }

    /// Sets how many handlers run at once, of all tasks together.
    pub fn concurrency(self, handlers: u32) -> Self {
        self.with_group(|group| group.concurrency(handlers))
    }

    /// Changes the other options of the set's [`Group`]. Its attempts, backoff and timeout are the defaults of the tasks.
    /// [`Group::dedupe`] sets only how long a unique name counts, which is otherwise as long as its result is kept.
    pub fn with_group(self, change: impl FnOnce(Group) -> Group) -> Self {
        Self { group: change(self.group), ..self }
    }

    /// Like [`with_group`](Self::with_group), for the options that can fail.
    ///
    /// ```
    /// # fn example(client: flota_core::driver::Client) -> anyhow::Result<()> {
    /// let tasks = client.tasks("shop").try_with_group(|group| group.fair_by_header("flota-task"))?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The error of `change`.
    pub fn try_with_group<E>(self, change: impl FnOnce(Group) -> Result<Group, E>) -> Result<Self, E> {
        Ok(Self { group: change(self.group)?, ..self })
    }

    /// Gives each handler that is added from now on a clone of `state`, as its first argument.
    pub fn with_state<T>(self, state: T) -> Tasks<(T,)> {
        Tasks { group: self.group, state: (state,), handlers: self.handlers, schedules: self.schedules }
    }

    /// Sends `task` without arguments at every tick of `schedule`, while the set [runs](Self::run). Any number of workers
    /// send each tick once; see [`Recurring`].
    ///
    /// # Panics
    ///
    /// If the task already has a schedule.
    pub fn recur<R>(mut self, task: Task<(), R>, schedule: Schedule) -> Self {
        let recurring = self.group.names().0.recur(task.name(), schedule).expect("`Task::new` checks the name");
        let recurring = task.catch_up.into_iter().fold(recurring, Recurring::catch_up);
        let earlier =
            self.schedules.insert(task.name(), if task.no_overlap { recurring.no_overlap() } else { recurring });
        assert!(earlier.is_none(), "the task {} has two schedules", task.name());
        self
    }

    /// Returns a runner that calls the handlers and sends the ticks of the schedules. The handlers run in the task that
    /// awaits the runner, so move blocking work to a thread.
    pub fn run(&self) -> TasksRun {
        let handlers = self.handlers.clone();
        let tasks = self.handlers.iter().map(|(name, (options, _))| (*name, *options)).collect();
        let schedules = self.schedules.iter().map(|(name, recurring)| (*name, recurring.clone())).collect();
        self.group.run_tasks(Some(tasks), schedules, move |job, stopping| {
            let handler = job.header_str(TASK_HEADER).and_then(|name| handlers.get(name)).map(|(_, handler)| handler);
            let handling = handler.expect("the dispatcher passes only declared tasks")(job);
            // The dispatcher adds the cause.
            Box::pin(async { race(handling, stopping).await.unwrap_or_else(|()| retry("")) })
        })
    }

    fn add<A, R, E, F>(mut self, task: Task<A, R>, handler: impl Fn(A, Job) -> F + Send + Sync + 'static) -> Self
    where
        A: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>> + Display + 'static,
        F: Future<Output = Result<R, E>> + Send + 'static,
    {
        let (shape, handler) = (Shape::of::<A>(), Arc::new(handler));
        let call = move |job: Job| -> Handling {
            let handler = Arc::clone(&handler);
            // The application's code runs within the future, whose panics count as failures of this task.
            Box::pin(async move {
                let store = job.result_store();
                let started = match shape.decode(job.body()) {
                    Ok(args) => Ok(handler(args, job)),
                    Err(why) => Err(job.unreadable(why)),
                };
                match started {
                    Ok(running) => running.await.map_or_else(failed_task, |result| {
                        store(serde_json::to_vec(&result).map(Into::into).map_err(|error| error.to_string()));
                        Verdict::Done
                    }),
                    Err(postponing) => postponing.await,
                }
            })
        };
        let earlier = self.handlers.insert(task.name(), (task.options, Arc::new(call)));
        assert!(earlier.is_none(), "the task {} has two handlers", task.name());
        self
    }
}

impl Tasks {
    /// Adds the handler of a task. Its `Ok` value is stored as the result, if that is JSON of up to 64 KiB.
    ///
    /// An error or a panic retries the task. An error that has a [`Reject`](crate::driver::Reject) among its causes, or in
    /// a field that its `Debug` form prints, makes the task a dead letter at once. The handler is dropped at its timeout,
    /// when the task is cancelled, and at the end of the grace period.
    ///
    /// # Panics
    ///
    /// If the task already has a handler.
    pub fn handler<A, R, E, F>(self, task: Task<A, R>, handler: impl Fn(A, Job) -> F + Send + Sync + 'static) -> Self
    where
        A: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>> + Display + 'static,
        F: Future<Output = Result<R, E>> + Send + 'static,
    {
        self.add(task, handler)
    }

    /// The set's group, with the defaults of tasks. Only for the Node and Python packages.
    #[doc(hidden)]
    pub fn into_group(self) -> Group {
        self.group
    }
}

impl<T: Clone + Send + Sync + 'static> Tasks<(T,)> {
    /// Adds a handler that gets a clone of the [state](Self::with_state). Otherwise it is like one without state.
    ///
    /// # Panics
    ///
    /// If the task already has a handler.
    pub fn handler<A, R, E, F>(self, task: Task<A, R>, handler: impl Fn(T, A, Job) -> F + Send + Sync + 'static) -> Self
    where
        A: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>> + Display + 'static,
        F: Future<Output = Result<R, E>> + Send + 'static,
    {
        let state = self.state.0.clone();
        self.add(task, move |args, job| handler(state.clone(), args, job))
    }
}

impl<S> fmt::Debug for Tasks<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks")
            .field("name", &self.group.names().0.name())
            .field("handlers", &self.handlers.keys())
            .finish_non_exhaustive()
    }
}

impl Group {
    /// Makes `options` the defaults of this group's tasks. Only for the Node and Python packages.
    #[doc(hidden)]
    pub fn task_defaults(self, options: TaskOptions) -> Self {
        let Ok(sub) = self.sub(0) else { return self };
        let Rules { max_deliveries, retry_base, retry_cap, .. } = Rules::of(&sub).with(options);
        let group = self.max_deliveries(max_deliveries).retry(retry_base, retry_cap);
        options.handler_timeout.into_iter().fold(group, Self::handler_timeout)
    }

    /// Runs `tasks`, or without them every message, and sends the ticks of `schedules`. `handler` is
    /// [cooperative](Self::run_cooperative). Only for the Node and Python packages.
    #[doc(hidden)]
    pub fn run_tasks(
        &self,
        tasks: Option<Vec<(&str, TaskOptions)>>,
        schedules: Vec<(&str, Recurring)>,
        handler: impl FnMut(Job, Stopping) -> Handling + Send + 'static,
    ) -> TasksRun {
        let plan = self.task_plan(|sub| {
            let table = Table::new(Rules::of(sub), tasks, |mutant| self.names().0.client().is_mutant(mutant));
            table.cover(sub);
            table
        });
        let scheduler = |(task, recurring): (&str, Recurring)| {
            let tick = Message::new("{}").of_task(task);
            recurring.runner(move |_| ready(Ok::<_, Error>(tick.clone())))
        };
        let (grace, schedulers) = (plan.grace, schedules.into_iter().map(scheduler).collect());
        let (stopper, consumer) = dispatch::consumer(plan, handler);
        TasksRun::new(stopper, Box::pin(consumer), schedulers, grace)
    }
}
