//! Wake-ups: how the idle members of a [crowd](super::crowd) wait, so that a message wakes only one or two of them.
//!
//! `XREAD` wakes every client that waits on a stream, but `BRPOP` wakes one. So a member with scarce credit *follows*: it
//! blocks on the group's wake-up list. The wake-up that it pops gives it a [`Role`]. Once it has taken an entry, or has no
//! credit for one, it pushes a wake-up that passes the role on. An entry therefore reaches an idle member as long as there is one.
//!
//! A wake-up takes no entry, so losing one loses nothing. Every turn appoints a new watcher whose term overlaps with the
//! next turn, which replaces a watcher that has crashed or frozen.
//!
//! | wake-up | role |
//! | --- | --- |
//! | `watch DEADLINE [POSITION…]` | [watch](super::watch) all streams until this server time; `-` is an unknown position |
//! | `read STREAM` | read the stream with this number, to help a watcher with a burst |
//! | `claim STREAM` | none: claim the entries that a member has [released](super::released) in this stream |
//! | `turn` | none: take the next turn at once, because the member that had the turn is stopping, or has found the broker draining |

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Write;

use super::Consumer;
use super::crowd::{KEY_TTL_MS, TERM_MS};
use super::reader::Reader;
use crate::command::Command;
use crate::command::list::OnList;
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::mutant::Mutant;
use crate::reply::{Reply, StreamId};
use crate::script::Lua;

/// The duty that a member has from its last wake-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    None,
    /// Watch all streams until this server time, in milliseconds.
    Watcher(i64),
    /// Read one stream until it is empty.
    Helper,
}

impl Role {
    /// The milliseconds that remain of a watcher's term. The limit matters if the server's clock was set back.
    pub(super) fn term_left(self, server_ms: i64) -> Option<u32> {
        let Self::Watcher(deadline) = self else { return None };
        u32::try_from(deadline.saturating_sub(server_ms)).ok().filter(|left| (1..=2 * TERM_MS).contains(left))
    }
}

impl Consumer {
    /// Ends the reader's role, and waits for a wake-up if the consumer `has_credit`.
    pub(super) fn follow(&mut self, at: u32, has_credit: bool, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.role = Role::None;
        if has_credit {
            let from = key::wake_ups(self.spec.topic.name(), &self.spec.group);
            let pop = Command::List(OnList::Pop { from, block_ms: reader.block_ms(cx) });
            self.send_unreserved(at, pop, TopicTag::Follow, cx);
        }
    }

    /// Handles the reply to `BRPOP`.
    pub(super) fn on_woken(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        self.take_read(at);
        if let Reply::Error(error) = reply {
            return self.on_crowd_refused(at, error, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.takes.on_waited(false);
        let wake_up = reply.view().items().and_then(|mut parts| parts.nth(1)?.as_str()).unwrap_or_default();
        let mut words = wake_up.split(' ');
        match (words.next(), words.next().and_then(|number| number.parse::<i64>().ok())) {
            (Some("watch"), Some(deadline)) => {
                let positions = words.take(reader.streams.len()).map(|id| StreamId::parse(id.as_bytes())).collect();
                reader.fetch.watch.adopt(positions, cx.now.mono);
                reader.role = Role::Watcher(deadline);
            }
            (Some("read"), Some(stream)) => {
                let Ok(stream) = u16::try_from(stream) else { return };
                reader.fetch.watch.add_hit(stream);
                reader.role = Role::Helper;
                self.open_retry_stream(at, stream, cx);
            }
            (Some("claim"), Some(stream)) => {
                u16::try_from(stream).into_iter().for_each(|of| self.claim_released(at, of, cx))
            }
            (Some("turn"), _) => self.inherit_turn(at, cx),
            // The wait has ended, or a later release wrote the wake-up.
            _ => {}
        }
    }

    /// Passes the reader's role, if it has one, to the member that has followed longest.
    pub(super) fn pass_on(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at).filter(|reader| reader.role != Role::None) else { return };
        let role = core::mem::take(&mut reader.role);
        let next = reader.fetch.watch.next_stream().or(reader.takes.is_wanted().then_some(0));
        let term = role.term_left(reader.session.server_ms(cx.now.mono));
        let surplus = reader.fetch.watch.hand_over(term.is_some());
        let (mut watcher, mut helper) = (None, next);
        if let (Role::Watcher(deadline), Some(_)) = (role, term) {
            // Without positions, the next watcher looks at the tenant queues first.
            let positions = if reader.takes.found_nothing() { reader.fetch.watch.positions() } else { &[] };
            (watcher, helper) = (Some(watch_word(deadline, positions)), surplus);
        }
        let wake_ups: Vec<String> = watcher.into_iter().chain(helper.map(|stream| format!("read {stream}"))).collect();
        self.push_wake_ups(at, &wake_ups, cx);
    }

    pub(super) fn push_wake_ups(&mut self, at: u32, wake_ups: &[String], cx: &mut Cx<'_>) {
        let is_live = self.readers.get(at).is_some_and(Reader::is_live);
        if wake_ups.is_empty() || !is_live || cx.mutant(Mutant::WakeUpDropped) {
            return;
        }
        let list = key::wake_ups(self.spec.topic.name(), &self.spec.group);
        let ttl_ms = KEY_TTL_MS.to_string();
        let args: Vec<&str> = [&ttl_ms].into_iter().chain(wake_ups).map(String::as_str).collect();
        self.command(at, Command::script(Lua::Wake, &[list], &args), TopicTag::PassOn, cx);
    }
}

fn watch_word(deadline: i64, positions: &[Option<StreamId>]) -> String {
    let mut word = format!("watch {deadline}");
    for position in positions {
        // Writing to a `String` cannot fail.
        let _ = match position {
            Some(id) => write!(word, " {id}"),
            None => word.write_str(" -"),
        };
    }
    word
}
