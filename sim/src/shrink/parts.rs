//! Shrinking steps that remove the end of a run, hosts and subscriptions.

use super::Shrinker;
use crate::plan::{Fault, Plan, Trouble};

impl<F: FnMut(&Plan) -> Option<u8>> Shrinker<F> {
    /// Shortens the workload phase.
    pub(super) fn shorten(&mut self) {
        let floor = self.best.warm_up_ms + 1;
        self.lower(floor, self.best.heal_at_ms, |plan, ms| {
            plan.heal_at_ms = ms;
            plan.work.retain(|work| work.at_ms <= ms);
            plan.faults.retain(|fault| fault.at_ms < ms);
        });
    }

    /// Lengthens the faults again, if that lets hosts or messages go. With the shortest faults, the failure races against the
    /// recovery, and so depends on every random number. Returns whether the plan is smaller.
    pub(super) fn smaller_with_longer_faults(&mut self) -> bool {
        const SLACK_MS: u64 = 5_000;
        let before = self.best.clone();
        let lengthen = |plan: &mut Plan| {
            plan.heal_at_ms += SLACK_MS;
            plan.faults.iter_mut().for_each(|fault| fault.for_ms += SLACK_MS);
        };
        if !before.faults.is_empty() && self.attempt(lengthen) {
            self.calmer();
            self.fewer_hosts();
            self.thin(|plan| &mut plan.work);
        }
        let is_smaller = self.best.items() < before.items();
        if !is_smaller {
            self.best = before;
        }
        is_smaller
    }

    /// A last resort: keeps one to three messages and sends them together just before a fault. Some failures need a
    /// message in transit at that moment. A large workload provides one by chance, but one well-timed message is
    /// enough.
    pub(super) fn few_messages(&mut self) -> bool {
        let faults: Vec<u64> = self.best.faults.iter().map(|fault| fault.at_ms).collect();
        if faults.len() > 4 {
            return false;
        }
        for count in 1..=self.best.work.len().saturating_sub(1).min(3) {
            for before_ms in [0, 1, 2, 5, 10, 15, 20, 25, 30, 40, 60, 100, 200, 500] {
                for at_ms in &faults {
                    let at_ms = at_ms.saturating_sub(before_ms);
                    let timed = |plan: &mut Plan| {
                        plan.work.drain(..plan.work.len() - count);
                        plan.work.iter_mut().for_each(|work| work.at_ms = at_ms);
                    };
                    let calm = |plan: &mut Plan| {
                        timed(plan);
                        super::simpler::calm(plan);
                    };
                    if self.attempt(calm) || self.attempt(timed) {
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Tries to remove each fault while the others move to the next broker. A fault may be needed only because it
    /// changes which broker gets a message.
    pub(super) fn fewer_faults_elsewhere(&mut self) {
        for gone in (0..self.best.faults.len()).rev() {
            self.attempt(|plan| {
                plan.faults.remove(gone);
                move_faults_to_next_broker(plan);
            });
        }
    }

    /// Halves the hosts, then tries to remove each one. Later hosts are renumbered.
    pub(super) fn fewer_hosts(&mut self) {
        while self.best.brokers.len() > 1 && self.attempt(|plan| halve(plan.brokers.len(), plan, without_broker)) {}
        while self.best.services.len() > 1 && self.attempt(|plan| halve(plan.services.len(), plan, without_service)) {}
        for broker in (0..self.best.brokers.len() as u32).rev() {
            self.attempt(|plan| without_broker(plan, broker));
        }
        for service in (0..self.best.services.len() as u32).rev() {
            if self.attempt(|plan| without_service(plan, service)) {
                continue;
            }
            // The number of services affects which broker gets a message.
            let is_removed = self.best.services.len() > 1
                && self.attempt(|plan| {
                    without_service(plan, service);
                    move_faults_to_next_broker(plan);
                });
            if is_removed {
                continue;
            }
            // Try again with its messages sent by another service.
            let other = u32::from(service == 0);
            self.attempt(|plan| {
                for work in plan.work.iter_mut().filter(|work| work.service == service) {
                    work.service = other;
                }
                without_service(plan, service);
            });
        }
    }

    /// Removes all of a service's subscriptions, or one at a time.
    pub(super) fn fewer_subscriptions(&mut self) {
        for service in 0..self.best.services.len() {
            self.attempt(|plan| plan.services[service].consumes.clear());
            for consume in (0..self.best.services[service].consumes.len()).rev() {
                self.attempt(|plan| {
                    plan.services[service].consumes.remove(consume);
                });
            }
        }
    }
}

fn halve(hosts: usize, plan: &mut Plan, without: fn(&mut Plan, u32)) {
    for host in (hosts.div_ceil(2)..hosts).rev() {
        without(plan, host as u32);
    }
}

fn without_broker(plan: &mut Plan, gone: u32) {
    plan.brokers.remove(gone as usize);
    plan.faults.retain_mut(|fault| {
        if let Trouble::Partition { brokers, .. } = &mut fault.what {
            brokers.retain_mut(|broker| moves_up(broker, gone));
            return !brokers.is_empty();
        }
        fault.what.broker_mut().is_none_or(|broker| moves_up(broker, gone))
    });
}

fn without_service(plan: &mut Plan, gone: u32) {
    plan.services.remove(gone as usize);
    plan.work.retain_mut(|work| moves_up(&mut work.service, gone));
    plan.faults.retain_mut(|Fault { what, .. }| {
        if let Trouble::Partition { services, .. } = what {
            services.retain_mut(|service| moves_up(service, gone));
            return !services.is_empty();
        }
        what.service_mut().is_none_or(|service| moves_up(service, gone))
    });
}

/// Renumbers `host` after the host `gone` was removed. Returns false if `host` is the removed one.
fn moves_up(host: &mut u32, gone: u32) -> bool {
    if *host > gone {
        *host -= 1;
        return true;
    }
    *host < gone
}

fn move_faults_to_next_broker(plan: &mut Plan) {
    let brokers = plan.brokers.len() as u32;
    let next = |broker: &mut u32| *broker = (*broker + 1) % brokers.max(1);
    plan.faults.iter_mut().for_each(|fault| match &mut fault.what {
        Trouble::Partition { brokers, .. } => brokers.iter_mut().for_each(next),
        other => other.broker_mut().into_iter().for_each(next),
    });
}
