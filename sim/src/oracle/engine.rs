//! The engine's contract with its driver: deadlines (38, 39), no spinning (40), consistent counters (41) and
//! deterministic outputs (43).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use flota_core::time::Mono;

use super::{Oracle, Scene, Verdict};
use crate::dense::Dense;
use crate::seen::{Host, Line, Seen, What};

#[derive(Default)]
pub(crate) struct Driving {
    services: Dense<Drive>,
}

/// One process's engine as its driver sees it.
#[derive(Default)]
struct Drive {
    /// The last deadline that the engine returned. `None` before its first turn.
    wait: Option<Option<Mono>>,
    /// Whether this turn had an input that can make a timer due immediately: a rejected datagram, whose report may be
    /// overdue, or a stop without a grace period.
    hastens: bool,
    /// The start of the one-second window in which timeouts without output are counted.
    idle_from: u64,
    idle_timeouts: u64,
    /// The most members and open connections in that window.
    idle_peak: u64,
    /// The number of commands on each connection that the socket has not fully accepted.
    unsent: BTreeMap<Line, u64>,
    /// Open connections.
    lines: u64,
    /// The number of members and open connections after the previous turn, which one turn may all close.
    had: u64,
}

/// The timeouts without output allowed per second: a base, plus a share for each member and connection, because their
/// timers are rescheduled only when they fire.
const IDLE_TIMEOUTS: u64 = 60;
const IDLE_TIMEOUTS_EACH: u64 = 12;
/// The outputs allowed per turn: a base, plus a share for each input, connection and object that one turn can end.
const OUTPUTS: u64 = 200;
const OUTPUTS_EACH: u64 = 40;

impl Oracle for Driving {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Host::Service(service) = seen.host else { return };
        let host = seen.host;
        match &seen.what {
            What::Born(_) => {
                self.services.insert(service, Drive { idle_from: seen.at, ..Drive::default() });
            }
            What::Audited(Err(text)) => {
                verdict.fail(41, seen.at, host, || format!("the engine's self-audit failed: {text}"));
            }
            What::Rerun { inputs, differs: Some((at, text)) } => verdict.fail(43, seen.at, host, || {
                format!("replaying the same {inputs} inputs on a fresh engine diverged after input {at}: {text}")
            }),
            What::Rerun { differs: None, .. } => verdict.mark("recorded inputs gave the same outputs again"),
            what => {
                if let Some(drive) = self.services.get_mut(service) {
                    drive.see(host, what, scene, verdict);
                }
            }
        }
    }
}

/// The inputs of one turn are less than this many microseconds apart.
const TURN_US: u64 = 200;

impl Drive {
    fn see(&mut self, host: Host, what: &What, scene: &Scene<'_>, verdict: &mut Verdict) {
        match what {
            What::Heard { .. } | What::Unsubscribing(_) | What::Stopping { .. } => self.hastens = true,
            What::Dialled { .. } => self.lines += 1,
            What::Closed { line, .. } | What::HungUp(line) => {
                self.lines = self.lines.saturating_sub(1);
                self.unsent.remove(line);
            }
            What::Wrote { line, .. } => {
                *self.unsent.entry(*line).or_default() += 1;
            }
            What::Sent(line, commands) => {
                let left = self.unsent.get(line).map_or(0, |unsent| unsent.saturating_sub(*commands));
                if left == 0 {
                    self.unsent.remove(line);
                } else {
                    self.unsent.insert(*line, left);
                }
            }
            What::Early { wait, after, outputs } => {
                if *outputs > 0 || after != wait {
                    verdict.fail(38, scene.at, host, || {
                        format!(
                            "handle_timeout before the deadline {wait:?} must have no effect, but it produced \
                             {outputs} outputs and the deadline {after:?}"
                        )
                    });
                }
                self.wait = Some(*after);
            }
            What::Turn { now, inputs, time_passed, outputs, wait } => {
                let turn =
                    Turn { now: now.mono, inputs: u64::from(*inputs), outputs: u64::from(*outputs), wait: *wait };
                self.check_wait(host, &turn, *time_passed, scene, verdict);
                self.check_spin(host, &turn, *time_passed, scene, verdict);
                if !self.unsent.is_empty() {
                    verdict.mark("short write");
                }
                self.wait = Some(*wait);
                self.hastens = false;
            }
            _ => {}
        }
    }

    /// Checks the returned deadline. After a timeout, no timer may still be due. Other inputs may leave due timers in
    /// place but must not add one, because such work is done immediately.
    fn check_wait(&self, host: Host, turn: &Turn, time_passed: bool, scene: &Scene<'_>, verdict: &mut Verdict) {
        let now = turn.now;
        let Some(wait) = turn.wait.filter(|wait| *wait <= now) else { return };
        let text = if time_passed {
            "although it has just handled a timeout"
        } else if turn.inputs > 1 && now.0 - wait.0 < TURN_US {
            // An early input of the turn armed this timer for a time that the last one has reached.
            return;
        } else if !self.hastens && self.wait.is_some_and(|before| before.is_none_or(|before| before > now)) {
            "although no timer was due before the input"
        } else {
            return;
        };
        verdict.fail(39, scene.at, host, || {
            format!(
                "at {} us on its own clock the engine returned the deadline {} us, {text}; a deadline must be in the \
                 future",
                now.0, wait.0
            )
        });
    }

    fn check_spin(&mut self, host: Host, turn: &Turn, time_passed: bool, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Host::Service(service) = host else { return };
        let members = scene.ledger.services.get(service as usize).map_or(0, |state| state.fleet.len() as u64);
        let now = members + self.lines;
        let each = now.max(std::mem::replace(&mut self.had, now));
        if scene.at - self.idle_from >= 1_000_000 {
            (self.idle_from, self.idle_timeouts, self.idle_peak) = (scene.at, 0, 0);
        }
        self.idle_peak = self.idle_peak.max(each);
        if time_passed && turn.outputs == 0 {
            self.idle_timeouts += 1;
        }
        let most = IDLE_TIMEOUTS + IDLE_TIMEOUTS_EACH * self.idle_peak;
        if self.idle_timeouts > most {
            let idle = self.idle_timeouts;
            verdict.fail(40, scene.at, host, || {
                format!("the engine requested {idle} timeouts without output in one second; the limit is {most}")
            });
        }
        let held: u64 = scene
            .plan
            .services
            .get(service as usize)
            .map_or(0, |plan| plan.consumes.iter().map(|consume| u64::from(consume.in_flight)).sum());
        let work = scene.plan.work.len() as u64;
        let most = OUTPUTS + OUTPUTS_EACH * (turn.inputs + each + held) + 4 * work;
        if turn.outputs > most {
            let outputs = turn.outputs;
            verdict.fail(40, scene.at, host, || {
                format!("one turn with {} inputs produced {outputs} outputs; the limit is {most}", turn.inputs)
            });
        }
    }
}

/// One turn, with times on the engine's clock.
struct Turn {
    now: Mono,
    inputs: u64,
    outputs: u64,
    wait: Option<Mono>,
}
