//! What is known of a topic's groups, carried from broker to broker.
//!
//! Each broker holds a registry of the groups of a topic, and a trim spares what a registered group has not read. A group
//! whose consumers are away must therefore be registered on a broker before anything is acknowledged there, also on one
//! that joined after they left: whoever talks to a broker brings along what it has learnt from the others.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::command::Arg;
use crate::reply::View;

/// The groups of every topic this process has heard of.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    topics: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Entry>>,
}

/// One group: deletion is a state, so that a broker that returns cannot bring a deleted group back. A later version of a
/// live one means that it begins anew, from its start.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    version: u64,
    live: bool,
    start: Arc<str>,
    /// How often it was paused or resumed: odd while it is paused. Counted for itself, so that who pauses a group and who
    /// lets it begin anew, each on another broker, do not undo each other's work.
    turns: u64,
    /// It was made here, and its start is by the clock of each broker.
    own: bool,
}

/// What a broker's word on one group is against what is known here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Heard {
    /// The same.
    Same,
    /// Something later.
    News,
    /// Something earlier: it must be told.
    Lags,
}

impl Entry {
    /// `3 live 0`, and a number more if it was ever paused.
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let version = words.next()?.parse().ok()?;
        let live = match words.next()? {
            "live" => true,
            "gone" => false,
            _ => return None,
        };
        let start = words.next()?.into();
        let turns = words.next().map_or(Some(0), |turns| turns.parse().ok())?;
        Some(Self { version, live, start, turns, own: false })
    }

    fn text(&self) -> String {
        let state = if self.live { "live" } else { "gone" };
        let text = alloc::format!("{} {state} {}", self.version, self.start);
        if self.turns == 0 { text } else { alloc::format!("{text} {}", self.turns) }
    }

    /// Of two, the later one; alive wins a tie, so that all brokers end with the same word.
    fn rank(&self) -> (u64, bool) {
        (self.version, self.live)
    }
}

impl Registry {
    /// Learns what a broker answered: group and entry in turn. Whether any of it was news.
    pub(crate) fn learn(&mut self, topic: &str, registry: Option<View<'_>>) -> bool {
        let mut news = false;
        for (group, entry) in registry.and_then(View::pairs).into_iter().flatten() {
            let (Some(group), Some(entry)) = (group.as_str(), entry.as_str().and_then(Entry::parse)) else { continue };
            // Names that are none cannot have come from here, and would be spread.
            if crate::name::is_name(group) {
                news |= self.put(topic, group, entry);
            }
        }
        news
    }

    /// Nothing is sent to the topic any more.
    pub(crate) fn forget(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// A group that is consumed here. One that was deleted begins anew, under a later version.
    pub(crate) fn claim(&mut self, topic: &str, group: &str, start: &str) {
        let known = self.topics.get(topic).and_then(|groups| groups.get(group));
        let (version, turns) = match known {
            Some(entry) if entry.live => return,
            Some(entry) => (entry.version.saturating_add(1), entry.turns),
            None => (1, 0),
        };
        self.put(topic, group, Entry { version, live: true, start: start.into(), turns, own: true });
    }

    /// Hears what a broker says of one group; nothing if it knows none of that name.
    pub(crate) fn hear(&mut self, topic: &str, group: &str, said: Option<&str>) -> Heard {
        let said = said.and_then(Entry::parse);
        if said.clone().is_some_and(|entry| self.put(topic, group, entry)) {
            return Heard::News;
        }
        let known = self.topics.get(topic).and_then(|groups| groups.get(group));
        let place = |entry: &Entry| (entry.rank(), entry.turns);
        if known.map(place) == said.as_ref().map(place) { Heard::Same } else { Heard::Lags }
    }

    /// Whether a group is to read nothing new.
    pub(crate) fn is_paused(&self, topic: &str, group: &str) -> bool {
        self.topics.get(topic).and_then(|groups| groups.get(group)).is_some_and(|entry| entry.turns % 2 == 1)
    }

    /// Whether a group is known to have been deleted.
    pub(crate) fn is_gone(&self, topic: &str, group: &str) -> bool {
        self.topics.get(topic).and_then(|groups| groups.get(group)).is_some_and(|entry| !entry.live)
    }

    /// Every group, as `ensure` takes it. `own` is the group that is consumed, with its start on that broker.
    pub(crate) fn args(&self, topic: &str, own: Option<(&Arc<str>, &str)>) -> Vec<Arg> {
        let mut args = Vec::new();
        for (group, entry) in self.topics.get(topic).into_iter().flatten() {
            let own = own.filter(|(name, _)| *name == group && entry.own);
            let start = own.map_or(&*entry.start, |(_, start)| start);
            args.push(Arg::Text(group.clone()));
            args.push(Arg::Text(Entry { start: start.into(), ..entry.clone() }.text().into()));
        }
        args
    }

    fn put(&mut self, topic: &str, group: &str, entry: Entry) -> bool {
        if !self.topics.contains_key(topic) {
            self.topics.insert(topic.into(), BTreeMap::new());
        }
        let Some(groups) = self.topics.get_mut(topic) else { return false };
        match groups.get_mut(group) {
            Some(known) => {
                let (later, turns) = (entry.rank() > known.rank(), entry.turns.max(known.turns));
                let news = later || turns > known.turns;
                if later {
                    *known = entry;
                }
                known.turns = turns;
                news
            }
            None => {
                groups.insert(group.into(), entry);
                true
            }
        }
    }
}

/// What an administrator does.
#[cfg(feature = "std")]
impl Registry {
    /// The groups of a topic, deleted ones included: name, whether it lives, whether it is paused, its start.
    pub(crate) fn groups(&self, topic: &str) -> impl Iterator<Item = (&str, bool, bool, &str)> {
        let groups = self.topics.get(topic).into_iter().flatten();
        groups.map(|(group, entry)| (&**group, entry.live, entry.turns % 2 == 1, &*entry.start))
    }

    /// The group begins anew, from there.
    pub(crate) fn begin_anew(&mut self, topic: &str, group: &str, start: &str) {
        self.change(topic, group, |entry| Entry { live: true, start: start.into(), ..entry });
    }

    /// The group is deleted. One of the same name that comes after it is not paused.
    pub(crate) fn delete(&mut self, topic: &str, group: &str) {
        self.change(topic, group, |entry| Entry {
            live: false,
            turns: entry.turns.saturating_add(entry.turns % 2),
            ..entry
        });
    }

    fn change(&mut self, topic: &str, group: &str, change: impl FnOnce(Entry) -> Entry) {
        let known = self.topics.get(topic).and_then(|groups| groups.get(group)).cloned();
        let known = known.unwrap_or(Entry { version: 0, live: false, start: "0".into(), turns: 0, own: false });
        let version = known.version.saturating_add(1);
        self.put(topic, group, change(Entry { version, own: false, ..known }));
    }

    /// Pauses the group or lets it go on. Whether it was otherwise.
    pub(crate) fn pause(&mut self, topic: &str, group: &str, paused: bool) -> bool {
        let entry = self.topics.get_mut(topic).and_then(|groups| groups.get_mut(group));
        let Some(entry) = entry.filter(|entry| (entry.turns % 2 == 1) != paused) else { return false };
        entry.turns = entry.turns.saturating_add(1);
        true
    }

    /// One group, as `ensure` takes it, with its start on that broker.
    pub(crate) fn args_of(&self, topic: &str, group: &str, start: Option<&str>) -> Vec<Arg> {
        let entry = self.topics.get(topic).and_then(|groups| groups.get(group)).cloned();
        let entry = entry.map(|entry| Entry { start: start.map_or(entry.start, Into::into), ..entry });
        entry.into_iter().flat_map(|entry| [Arg::Text(group.into()), Arg::Text(entry.text().into())]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::ReplyBuilder;

    fn heard(registry: &mut Registry, pairs: &[(&str, &str)]) -> bool {
        let mut build = ReplyBuilder::new();
        build.array(2 * pairs.len() as u32);
        for (group, entry) in pairs {
            build.bulk(group.as_bytes()).bulk(entry.as_bytes());
        }
        registry.learn("t", Some(build.finish().view()))
    }

    fn args(registry: &Registry) -> Vec<String> {
        registry.args("t", None).iter().map(|arg| alloc::format!("{arg:?}")).collect()
    }

    #[test]
    fn what_one_broker_knows_is_told_to_the_others() {
        let mut registry = Registry::default();
        assert!(heard(&mut registry, &[("audit", "1 live 0"), ("billing", "2 live 5-0")]));
        assert!(!heard(&mut registry, &[("audit", "1 live 0")]), "no news");
        assert_eq!(args(&registry), ["audit", "1 live 0", "billing", "2 live 5-0"]);
    }

    #[test]
    fn the_later_version_wins_and_a_deleted_group_stays_deleted() {
        let mut registry = Registry::default();
        assert!(heard(&mut registry, &[("audit", "2 gone 0")]));
        assert!(!heard(&mut registry, &[("audit", "1 live 0")]), "an old broker came back");
        assert!(heard(&mut registry, &[("audit", "2 live 0")]), "alive wins a tie");
        assert!(heard(&mut registry, &[("audit", "3 gone 0")]));
        registry.claim("t", "audit", "0");
        assert_eq!(args(&registry), ["audit", "4 live 0"]);
    }

    #[test]
    fn pauses_are_counted_for_themselves() {
        let mut registry = Registry::default();
        heard(&mut registry, &[("audit", "1 live 0")]);
        assert!(heard(&mut registry, &[("audit", "1 live 0 1")]) && registry.is_paused("t", "audit"));
        // Somebody else let it begin anew, and knew of no pause.
        assert!(heard(&mut registry, &[("audit", "2 live 7-0")]));
        assert_eq!(args(&registry), ["audit", "2 live 7-0 1"]);
        assert_eq!(registry.hear("t", "audit", Some("2 live 7-0")), Heard::Lags);
        assert_eq!(registry.hear("t", "audit", Some("2 live 7-0 2")), Heard::News);
        assert!(!registry.is_paused("t", "audit"));
        assert_eq!(registry.hear("t", "audit", Some("2 live 7-0 2")), Heard::Same);
        assert_eq!(registry.hear("t", "audit", None), Heard::Lags, "it has forgotten the group");
    }

    #[cfg(feature = "std")]
    #[test]
    fn a_group_can_be_deleted_whatever_a_broker_says_of_its_pauses() {
        let mut registry = Registry::default();
        heard(&mut registry, &[("audit", "1 live 0 18446744073709551615")]);
        registry.delete("t", "audit");
        assert!(registry.is_gone("t", "audit"));
    }

    #[test]
    fn a_group_that_began_anew_starts_where_it_was_told() {
        let mut registry = Registry::default();
        registry.claim("t", "audit", "0");
        let own = (&Arc::from("audit"), "5-0");
        let text = |registry: &Registry| alloc::format!("{:?}", registry.args("t", Some(own)));
        assert_eq!(text(&registry), "[audit, 1 live 5-0]", "by that broker's clock");
        heard(&mut registry, &[("audit", "2 live 9-0")]);
        assert_eq!(text(&registry), "[audit, 2 live 9-0]");
    }

    #[test]
    fn nonsense_is_not_spread() {
        let mut registry = Registry::default();
        assert!(!heard(&mut registry, &[("a:b", "1 live 0"), ("c", "live"), ("d", "1 asleep 0"), ("e", "x live 0")]));
        assert!(args(&registry).is_empty());
    }
}
