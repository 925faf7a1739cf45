//! Sends to list queues. They are queued, rotated over brokers and retried like sends to topics. A list queue needs no
//! registration, but the producer still checks whether the broker is draining.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::{Due, KeyState, Producer, Sending, To};
use crate::command::list::OnList;
use crate::command::{Arg, Command};
use crate::effect::Cx;
use crate::id::OpId;
use crate::list::{ListSpec, Push};
use crate::mutant::Mutant;
use crate::op::{Op, Rejected};
use crate::script::Script;
use crate::time::Mono;

impl Producer {
    /// Validates a list message and adds it to the backlog.
    pub(crate) fn submit_push(&mut self, push: Box<Push>, cx: &mut Cx<'_>) -> Result<OpId, Rejected<Op>> {
        if let Err(why) = self.admit_body(push.body.len(), push.body.len(), &cx.config.limits) {
            return Err(Rejected { why, given: Op::Push(push) });
        }
        let Push { list, id, body, when, policy, wait } = *push;
        let sending = Sending {
            to: To::List(list),
            broker: None,
            sequence: self.accepted,
            key_state: KeyState::Next,
            partition: 0,
            id,
            bytes: body.len() as u64,
            body,
            needs_run: false,
            extra: None,
            key_hash: None,
            due: Due::of(when, true, cx.now.mono),
            policy,
            replicas: 0,
            deadline: cx.now.mono + wait.unwrap_or(cx.config.timing.send_init),
            expires: Mono::NEVER,
            ambiguous: None,
            refused: None,
            resent_from: None,
            queued: true,
        };
        Ok(self.accept(sending, cx))
    }
}

/// The command that stores a message in its list queue.
pub(super) fn command(sending: &Sending, cx: &Cx<'_>) -> Option<Command> {
    let To::List(list) = &sending.to else { return None };
    Some(match sending.due {
        Some(due) if !cx.mutant(Mutant::ListDelayIgnored) => delay(list, sending, due, cx.now.mono),
        _ => Command::List(OnList::Push(list.queue().clone(), sending.body.clone())),
    })
}

/// Builds the command that stores a delayed message. Resending it does not schedule a second copy.
fn delay(list: &Arc<ListSpec>, sending: &Sending, due: Due, now: Mono) -> Command {
    let keys = alloc::vec![list.delayed().clone(), list.bell(sending.id)];
    let args = alloc::vec![due.to_arg(now), Arg::Word(""), Arg::Bytes(sending.body.clone())];
    Script::ListDelay.call(keys, args)
}
