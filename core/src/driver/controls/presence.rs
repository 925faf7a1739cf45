//! Registers the limits and the tracking of each consumer, so that an operator can learn of consumers that disagree,
//! and marks the groups that track their jobs or have reached a limit.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::GateSource;
use super::io::{Io, Tag};
use super::script::word;
use crate::command::Command;
use crate::id::BrokerId;
use crate::key::{self, Key};
use crate::script::Lua;
use crate::time::Mono;

const LIFETIME: Duration = Duration::from_secs(30);
const RENEWAL: Duration = Duration::from_secs(10);
/// How often a group is marked as tracking, and how long the mark lives, which is far longer than its consumer.
const TRACKING_RENEWAL: Duration = Duration::from_secs(600);
const TRACKING_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// The shortest period over which a group is judged to be throttled, and how long its mark lives.
const THROTTLED_PERIOD: Duration = Duration::from_secs(2);
const THROTTLED_LIFETIME: Duration = Duration::from_secs(10);

/// One member of [`key::CONTROLS`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::driver) struct Registration {
    pub(in crate::driver) topic: String,
    pub(in crate::driver) group: String,
    pub(in crate::driver) consumer: String,
    /// The name and the numbers of a limit, or `None` for tracking.
    pub(in crate::driver) limit: Option<(String, String)>,
    /// How long a tracking consumer keeps its records. Older releases do not say.
    pub(in crate::driver) keep_ms: Option<u64>,
}

impl Registration {
    pub(in crate::driver) fn parse(member: &str) -> Option<Self> {
        let mut words = member.splitn(6, ' ').map(String::from);
        let (topic, group, consumer) = (words.next()?, words.next()?, words.next()?);
        let limit = match words.next()?.as_str() {
            "track" => None,
            "limit" => Some((words.next()?, words.next()?)),
            _ => return None,
        };
        Some(Self { topic, group, consumer, limit, keep_ms: words.next().and_then(|ms| ms.parse().ok()) })
    }
}

/// The registrations of one consumer.
pub(super) struct Presence {
    members: Vec<String>,
    brokers: BTreeSet<BrokerId>,
    renew_at: Mono,
    /// The key that marks the group as tracking, and when to write it again.
    tracking: Option<(Key, Mono)>,
    throttling: Throttling,
}

/// Measures for how much of the time a limit is reached. A brief burst does not show that more workers would be useless.
#[derive(Default)]
struct Throttling {
    began: Mono,
    reached_for: Duration,
    reached_since: Option<Mono>,
}

impl Throttling {
    /// Returns whether a period has ended in which the limit was reached for a fifth of the time.
    fn update(&mut self, is_reached: bool, now: Mono) -> bool {
        let since = core::mem::replace(&mut self.reached_since, is_reached.then_some(now));
        since.into_iter().for_each(|since| self.reached_for += now.since(since));
        self.began + THROTTLED_PERIOD <= now
            && core::mem::take(&mut self.reached_for) * 5 >= now.since(core::mem::replace(&mut self.began, now))
    }
}

impl Presence {
    pub(super) fn new(source: &GateSource) -> Self {
        let limits = source.settings.limits.iter().map(|limit| format!("limit {} {}", limit.name(), limit.describe()));
        let view = source.settings.limits.first().map(|_| "view".into());
        let settings =
            limits.chain(view).chain(source.settings.track.map(|keep| format!("track {}", keep.as_millis())));
        let members =
            settings.map(|setting| format!("{} {} {} {setting}", source.topic(), source.group(), source.consumer));
        Self {
            members: members.collect(),
            brokers: BTreeSet::new(),
            renew_at: Mono(0),
            tracking: source.settings.track.map(|_| (key::tracking(source.topic(), source.group()), Mono(0))),
            throttling: Throttling::default(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        (!self.members.is_empty()).then_some(self.renew_at)
    }

    pub(super) fn renew(&mut self, io: &mut Io<'_>) {
        if self.deadline().is_some_and(|at| at <= io.now.mono || io.has_fleet_changed) {
            self.renew_at = io.now.mono + RENEWAL;
            let pair = io.brokers.pair(key::CONTROLS);
            self.brokers.retain(|broker| io.engine.is_ready(*broker));
            for broker in &self.brokers {
                if !pair.contains(broker) {
                    io.send(*broker, self.call(Duration::ZERO), Tag::None);
                }
            }
            pair.iter().for_each(|broker| io.send(*broker, self.call(LIFETIME), Tag::None));
            self.brokers = pair.into_iter().collect();
            self.mark_tracking(io);
        }
    }

    fn mark_tracking(&mut self, io: &mut Io<'_>) {
        if let Some((key, due)) = &mut self.tracking
            && (*due <= io.now.mono || io.has_fleet_changed)
        {
            for broker in &self.brokers {
                *due = io.now.mono + TRACKING_RENEWAL;
                let args = [word("on"), word(TRACKING_LIFETIME.as_millis())];
                io.send(*broker, Lua::Expiring.call(core::slice::from_ref(key), args), Tag::None);
            }
        }
    }

    /// Marks the group while it is throttled. The surveys of views cause a pass often enough to renew the mark.
    pub(super) fn note_limit(&mut self, is_reached: bool, source: &GateSource, io: &mut Io<'_>) {
        if self.throttling.update(is_reached, io.now.mono) {
            let args = [word(format!("{} {}", source.topic(), source.group())), word(THROTTLED_LIFETIME.as_millis())];
            for broker in &self.brokers {
                io.send(*broker, Lua::Expiring.call(&[key::THROTTLED.into()], args.clone()), Tag::None);
            }
        }
    }

    pub(super) fn remove(&mut self, io: &mut Io<'_>) {
        for broker in core::mem::take(&mut self.brokers) {
            io.send(broker, self.call(Duration::ZERO), Tag::None);
        }
        self.members.clear();
    }

    fn call(&self, lifetime: Duration) -> Command {
        let args = self.members.iter().flat_map(|member| [word(member), word(lifetime.as_millis())]);
        Lua::Expiring.call(&[key::CONTROLS.into()], args)
    }
}
