//! Sets of tasks. The core's dispatcher has their rules, and the host finds each handler by its task's name.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flota_core::driver::TaskOptions;
use flota_tokio::{Pool, Recurring, Topic};

use crate::options::{Builder, Fields, consuming, sending};
use crate::runners::{Role, handle};
use crate::{Bridge, Destination, Failure, Group, Token};

/// The settings of a set of tasks.
pub struct Tasks {
    topic: Topic,
    group: flota_tokio::Group,
    /// The host gets every message, whatever its name, and unique names have no prefix.
    is_django: bool,
}

/// The settings of one task in a worker.
#[derive(Clone)]
pub struct Task {
    name: String,
    options: TaskOptions,
    schedule: Option<Recurring>,
}

impl Tasks {
    /// The set's group, for [`Bridge::status`] and its administration.
    pub fn group(&self) -> Group {
        Group(self.group.clone(), None)
    }

    /// The set's topic, for [`Bridge::cancel`].
    pub fn topic(&self) -> Destination {
        Destination::of_topic(self.topic.clone())
    }
}

impl Bridge {
    /// Describes a set of tasks.
    pub fn tasks(&self, name: &str, options: &str, pool: Option<&Pool>) -> Result<Tasks, Failure> {
        let topic = self.shared.client.topic(sending::name(name)?);
        Fields::read(self.shared.dialect, options, |fields| {
            let topic = sending::storage(fields, topic)?;
            let group = topic.tasks().into_group().task_defaults(consuming::attempts(fields)?);
            let group = group.set(fields.duration("grace")?, flota_tokio::Group::grace);
            Ok(Tasks { topic, group: consuming::controls(fields, group, pool)?, is_django: false })
        })
    }

    /// Describes a queue of Django's backend, which has the options and the defaults of a group.
    pub fn django_tasks(&self, topic: &Destination, options: &str, pool: Option<&Pool>) -> Result<Tasks, Failure> {
        let Group(group, _) = self.group(topic, "django", options, pool)?;
        Ok(Tasks { topic: topic.topic()?.clone(), group, is_django: true })
    }

    /// Describes a task and its schedule.
    pub fn task(&self, tasks: &Tasks, name: &str, options: &str) -> Result<Task, Failure> {
        let name = sending::name(name)?;
        Fields::read(self.shared.dialect, options, |fields| {
            let options = consuming::attempts(fields.of_host("schema"))?;
            Ok(Task { name: name.into(), options, schedule: sending::schedule(fields, &tasks.topic, name)? })
        })
    }

    /// Describes where the messages of a task go.
    pub fn task_sender(&self, tasks: &Tasks, name: &str) -> Result<Destination, Failure> {
        let name = if tasks.is_django { name } else { sending::name(name)? };
        Ok(Destination::of_task(tasks.topic.clone(), name, !tasks.is_django))
    }

    /// Starts the consumer and the schedulers of a set. Its [jobs](Self::consume) have the name of their task.
    pub fn run_tasks(&self, tasks: &Tasks, declared: &[&Task]) -> Result<Token, Failure> {
        let mut names = HashSet::new();
        if let Some(task) = declared.iter().find(|task| !names.insert(&task.name)) {
            return Err(Failure::invalid(format!("the task {} is declared twice", task.name)));
        }
        if declared.is_empty() && !tasks.is_django {
            let name = tasks.topic.name();
            return Err(Failure::invalid(format!("the set {name} has no handlers; declare its tasks before it runs")));
        }
        let table = (!tasks.is_django).then(|| declared.iter().map(|task| (&*task.name, task.options)).collect());
        let schedules = declared.iter().filter_map(|task| Some((&*task.name, task.schedule.clone()?))).collect();
        let (shared, runner) = (Arc::clone(&self.shared), self.shared.token());
        let run = tasks.group.run_tasks(table, schedules, move |job, stopping| {
            Box::pin(handle(Arc::clone(&shared), runner, job, stopping, true))
        });
        self.start(runner, Role::Consumer, Some(run.grace()), run.stopper(), run)
    }

    /// Waits for a task to succeed. The body is its result.
    pub fn task_result(&self, tasks: &Tasks, id: &str, options: &str) -> Result<Token, Failure> {
        let (group, id, timeout) = (tasks.group.clone(), id.parse().map_err(Failure::invalid)?, self.timeout(options)?);
        self.query(async move |shared| match group.task_result(id, timeout).await {
            Ok(result) => Ok(((), result)),
            Err(error) => Err(Failure::of_task(&error, shared.dialect)),
        })
    }

    /// Stores a text beside a task's record, for the time of the option `track` plus `longer`.
    pub fn set_note(&self, tasks: &Tasks, id: &str, text: Bytes, longer: Duration) -> Result<Token, Failure> {
        let (group, id) = (tasks.group.clone(), id.parse().map_err(Failure::invalid)?);
        self.request(async move |shared| group.set_note(id, text, longer).await.map_err(|error| shared.failure(&error)))
    }

    /// The body is the task's latest note, or empty.
    pub fn note(&self, tasks: &Tasks, id: &str) -> Result<Token, Failure> {
        let (group, id) = (tasks.group.clone(), id.parse().map_err(Failure::invalid)?);
        self.query(async move |shared| Ok(((), group.note(id).await.map_err(|error| shared.failure(&error))?)))
    }
}
