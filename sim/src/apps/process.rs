//! One process: an instance of a service, or the test.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flota_core::config::Config;
use flota_core::driver::{Activity, Client};
use flota_core::options::Options;

use super::env::{Env, Shared, Stop};
use super::runtime::{Main, Runtime, Turn, next_look_ms};
use crate::seen::What;
use crate::world::hosting::Hosting;

/// Creates the main future of each start.
pub(super) type Program = Rc<dyn Fn(Client, Env) -> Main>;

pub(super) struct Process {
    host: u32,
    service: String,
    instance: u32,
    program: Program,
    running: Option<Running>,
}

struct Running {
    runtime: Runtime,
    client: Client,
    activity: Arc<Activity>,
    stop: Arc<Stop>,
    is_paused: bool,
    /// When tasks last ran.
    ran_ms: u64,
    /// Since when tasks have been ready without a break.
    busy_since_ms: Option<u64>,
}

impl Process {
    pub(super) fn new(host: u32, service: &str, instance: u32, program: Program) -> Self {
        Self { host, service: service.to_string(), instance, program, running: None }
    }

    /// Connects a client and prepares the program, unless the process is running.
    pub(super) fn start(
        &mut self,
        world: &mut Hosting,
        shared: &Arc<Shared>,
        configure: &dyn Fn(Options) -> Options,
    ) -> Result<(), String> {
        if self.running.is_some() {
            return Ok(());
        }
        let mut config = Config::discover();
        config.service = Some(self.service.clone());
        let client = world.connect(self.host, configure(Options::new(config)));
        let mut client = client.map_err(|error| format!("the options of {:?} are invalid: {error}", self.service))?;
        let activity = Activity::attach(&mut client);
        let (env, stop) = Env::new(shared, self.instance);
        let now_ms = world.now() / 1_000;
        let runtime = Runtime::new(now_ms, env.random(), (self.program)(client.clone(), env));
        self.running =
            Some(Running { runtime, client, activity, stop, is_paused: false, ran_ms: now_ms, busy_since_ms: None });
        Ok(())
    }

    /// Ends the process. The driver goes first, so that the destructors of the tasks reach no broker.
    pub(super) fn kill(&mut self, world: &mut Hosting, machine: bool) {
        world.kill(self.host, machine);
        self.running = None;
    }

    /// Sends the stop signal. Returns `false` if the process does not listen for it.
    pub(super) fn signal(&self, world: &mut Hosting, grace_us: u64) -> bool {
        let listens = self.running.as_ref().is_some_and(|running| running.stop.send());
        if listens {
            world.see(self.host, What::Stopping { grace_us });
        }
        listens
    }

    pub(super) fn set_paused(&mut self, world: &mut Hosting, is_paused: bool) {
        if let Some(running) = self.running.as_mut().filter(|running| running.is_paused != is_paused) {
            running.is_paused = is_paused;
            world.suspend(self.host, is_paused);
            world.see(self.host, if is_paused { What::Paused } else { What::Resumed });
        }
    }

    /// The client, unless the process is down or paused.
    pub(super) fn client(&self) -> Option<&Client> {
        self.active().map(|running| &running.client)
    }

    /// What the client is doing, unless the process is down or paused.
    pub(super) fn activity(&self) -> Option<&Activity> {
        self.active().map(|running| &*running.activity)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn has_tasks(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.runtime.tasks() > 0)
    }

    pub(super) fn is_woken(&self) -> bool {
        self.active().is_some_and(|running| running.runtime.is_woken())
    }

    /// For how long tasks have been ready without a break, if they are.
    pub(super) fn busy_ms(&self) -> Option<u64> {
        let running = self.active()?;
        running.busy_since_ms.map(|since| running.ran_ms - since)
    }

    /// When to look next for due timers.
    pub(super) fn next_look_ms(&self) -> Option<u64> {
        self.active().map(|running| running.ran_ms + next_look_ms(running.runtime.now_ms() - running.ran_ms))
    }

    /// Moves the clock of an idle process towards `until_ms`, but not past a timer. Returns the new time if it has moved.
    pub(super) fn wait(&mut self, until_ms: u64) -> Option<u64> {
        let running = self.running.as_mut().filter(|running| running.busy_since_ms.is_none())?;
        (running.runtime.now_ms() < until_ms).then(|| {
            running.runtime.wait(until_ms);
            running.runtime.now_ms()
        })
    }

    /// Fires the due timers, and runs the tasks that are ready.
    pub(super) fn run(&mut self, now_ms: u64) -> Turn {
        let Some(running) = self.running.as_mut().filter(|running| !running.is_paused) else { return Turn::Idle };
        running.activity.begin_turn(Duration::from_millis(now_ms));
        let was_busy = running.busy_since_ms.take();
        let turn = match running.runtime.run(now_ms) {
            Turn::Idle if was_busy.is_none() => return Turn::Idle,
            Turn::Idle => Turn::Ran,
            turn => turn,
        };
        running.ran_ms = now_ms;
        running.busy_since_ms = matches!(turn, Turn::Busy).then(|| was_busy.unwrap_or(now_ms));
        turn
    }

    fn active(&self) -> Option<&Running> {
        self.running.as_ref().filter(|running| !running.is_paused)
    }
}
