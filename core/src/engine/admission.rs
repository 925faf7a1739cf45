//! Decides whether the server that a command connection has reached is the expected broker.
//!
//! | The broker | Its server must have |
//! | --- | --- |
//! | is configured | nothing; another store id is only reported |
//! | has departed | the store id that it had |
//! | is announced | that store id, or an announcement since the connection was lost |
//! | is listed | the listing that the other members have for it |

use super::Engine;
use crate::effect::RosterTag;
use crate::id::BrokerId;
use crate::machine::bootstrap::Admission;
use crate::mutant::Mutant;
use crate::reply::Reply;

impl Engine {
    pub(super) fn on_logged_in(&mut self, broker: BrokerId) {
        let lost_at = self.brokers.down_since.get(broker).copied();
        let (links, fleet, mut cx) = self.lend_links_of_fleet();
        let Some(member) = fleet.member(broker).filter(|member| !member.is_static()) else {
            return links.admit(broker, Ok(()), &mut cx);
        };
        let is_vouched_for = || links.was_restarted(broker) || lost_at.is_none_or(|at| member.is_announced_since(at));
        let is_doubtful = member.is_leaving() || (member.is_announced() && !is_vouched_for());
        if is_doubtful && links.knows_store(broker) {
            return match cx.mutant(Mutant::DepartedStoreUnchecked) {
                true => links.admit(broker, Ok(()), &mut cx),
                false => links.admit_same_store(broker, member.is_leaving(), &mut cx),
            };
        }
        let listed = (!member.is_announced()).then(|| member.address().clone());
        let first = listed.zip(self.bootstrap.as_mut()).map(|(address, bootstrap)| bootstrap.admit(&address));
        self.continue_admission(broker, first.unwrap_or(Admission::Decided(Ok(()))));
    }

    pub(super) fn on_admission_reply(&mut self, broker: BrokerId, tag: RosterTag, reply: &Reply) {
        let Some(address) = self.brokers.links.endpoint(broker).cloned() else { return };
        let Some((bootstrap, mut cx)) = self.lend_bootstrap() else { return };
        let next = bootstrap.on_admission_reply(&address, tag, reply, &mut cx);
        self.continue_admission(broker, next);
    }

    fn continue_admission(&mut self, broker: BrokerId, next: Admission) {
        let (links, mut cx) = self.lend_links();
        match next {
            Admission::Decided(result) => links.admit(broker, result, &mut cx),
            Admission::Ask(commands) => {
                commands.into_iter().for_each(|(tag, command)| links.ask_unadmitted(broker, tag, command, &mut cx));
            }
        }
    }

    #[cfg(test)]
    pub(super) fn skip_store_rechecks(&mut self) {
        self.brokers.links.skip_store_rechecks();
    }
}
