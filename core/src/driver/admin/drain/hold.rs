//! Holding ordered groups, so that they read a key's moved messages before its newer ones.
//!
//! A *hold* takes a group's partitions on one broker from its consumers; see `hold.lua`. After its release, their next owners read
//! the moved messages first. `policy` decides, and this module runs the commands. The holds are reviewed twice a second, also while
//! a slow step of the drain is running.

mod policy;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::future::pending;
use core::ops::Deref;
use core::sync::atomic::Ordering;
use core::time::Duration;

pub(super) use self::policy::Standing;
use self::policy::{Action, Confirmation, Facts, Hold, PATIENCE};
use super::notes::Note;
use super::{Broker, Drain, HEARD};
use crate::diagnostic::Diagnostic;
use crate::driver::admin::scope::{is_outage, join_all};
use crate::driver::admin::word;
use crate::driver::client::Error;
use crate::driver::wakers::race;
use crate::key;
use crate::mutant::Mutant;
use crate::name::{is_name, parse_reader_name};
use crate::reply::Reply;
use crate::script::Lua;
use crate::session::Birth;
use crate::time::Mono;
use crate::topic::progress::Progress;

/// The interval between reviews.
pub(super) const REVIEW: Duration = Duration::from_millis(500);

/// The exclusive groups of a draining broker, by topic and group.
#[derive(Debug, Default)]
pub(super) struct Holds {
    groups: BTreeMap<(String, String), Hold>,
    /// The drain moves messages. Otherwise a hold would last as long as the backlog.
    may_hold: bool,
    /// A backlog that is to be moved now waits for its hold.
    is_awaited: bool,
    has_read_notes: bool,
    has_seen_mark: bool,
    reviewed_at: Option<Mono>,
}

impl Holds {
    pub(super) fn allow(&mut self) {
        self.may_hold = true;
    }

    /// Adds a group that may be ordered. The entries of an adopted stream are never moved.
    pub(super) fn add(&mut self, topic: &str, group: &str) {
        if is_name(topic) && is_name(group) {
            self.groups.entry((topic.into(), group.into())).or_default();
        }
    }

    pub(super) fn has_ordered_group(&self, topic: &str) -> bool {
        self.groups.iter().any(|((of, _), hold)| of == topic && !hold.is_free())
    }

    pub(super) fn has_held_group(&self, topic: &str) -> bool {
        self.groups.iter().any(|((of, _), hold)| of == topic && hold.is_placed())
    }

    /// `is_wanted` says that the drain would move the backlog now if the group kept no order.
    pub(super) fn standing(&mut self, topic: &str, group: &str, partition: u32, is_wanted: bool) -> Standing {
        let standing = self.get(topic, group).map_or(Standing::Free, |hold| hold.standing(partition, is_wanted));
        self.is_awaited |= is_wanted && standing == Standing::Waiting;
        standing
    }

    pub(super) fn take_awaited(&mut self) -> bool {
        core::mem::take(&mut self.is_awaited)
    }

    fn get(&mut self, topic: &str, group: &str) -> Option<&mut Hold> {
        self.groups.get_mut(&(topic.into(), group.into()))
    }

    fn names(&self, is_selected: impl Fn(&Hold) -> bool) -> Vec<(String, String)> {
        self.groups.iter().filter(|(_, hold)| is_selected(hold)).map(|(names, _)| names.clone()).collect()
    }
}

/// Runs `work`, and reviews the holds of the `drains` before, during and after it.
pub(super) async fn attend<T>(drains: &[impl Deref<Target = Drain>], work: impl Future<Output = T>) -> T {
    // A failed review is repeated by the next, and the drain's own commands report an outage.
    join_all(drains.iter().map(|drain| drain.review(REVIEW)).collect()).await;
    let keep = async |drain: &Drain| {
        while drain.admin.client.sleep(REVIEW).await.is_ok() {
            drop(drain.review(Duration::ZERO).await);
        }
    };
    let keepers = async {
        join_all(drains.iter().map(|drain| keep(drain)).collect()).await;
        pending::<T>().await
    };
    let (Ok(output) | Err(output)) = race(Box::pin(work), keepers).await;
    join_all(drains.iter().map(|drain| drain.review(Duration::ZERO)).collect()).await;
    output
}

/// The brokers and the state of the drain at one review.
struct Review<'a> {
    drain: &'a Drain,
    source: Broker,
    others: Vec<Broker>,
    store: String,
    /// `None` before the broker is marked.
    marked_age_ms: Option<i64>,
    /// The age of the newest message that may be on an older store although its key has moved to the source, by broker.
    cutoff_ages_ms: Vec<Option<i64>>,
    /// The age of each other broker's mark.
    other_marks_ms: Vec<Option<i64>>,
}

impl Drain {
    /// Waits for `time`, and meanwhile holds the ordered groups that fall behind. `flota drain` and the simulator share it. It is
    /// not a stable API.
    #[doc(hidden)]
    pub async fn pause(&self, time: Duration) {
        let _ = attend(&[self], self.admin.client.sleep(time)).await;
    }

    /// Holds the running groups that are behind, and waits for up to `patience` until their consumers know. A producer with a short
    /// `rehome_after` could otherwise be faster.
    pub(super) async fn hold_before_mark(&self, source: &Broker, patience: Duration) -> Result<(), Error> {
        self.holds.lock().allow();
        for (name, ..) in source.connections().await?.into_iter().flatten() {
            parse_reader_name(&name).into_iter().for_each(|(_, topic, group)| self.holds.lock().add(topic, group));
        }
        let until = self.admin.client.now().await?.mono + patience;
        self.review(Duration::ZERO).await?;
        while self.holds.lock().groups.values().any(Hold::is_unheard) && self.admin.client.now().await?.mono < until {
            self.admin.client.sleep(REVIEW / 2).await?;
            self.review(Duration::ZERO).await?;
        }
        // A group that is just starting has no lease yet.
        self.holds.lock().groups.retain(|_, hold| !hold.is_free());
        Ok(())
    }

    /// Releases all holds, because the drain ends early for this reason. Reports the groups that still have a backlog here.
    pub(super) async fn release_holds(&self, reason: &str) -> Result<(), Error> {
        self.read_notes().await?;
        let held = self.holds.lock().names(Hold::is_placed);
        if held.is_empty() {
            return Ok(());
        }
        let review = &Review::new(self).await?;
        let release = async |(topic, group): &(String, String)| {
            self.holds.lock().get(topic, group).map(Hold::give_up);
            if review.source.progress(topic, group).await?.iter().any(|partition| partition.oldest.is_some()) {
                self.warn_of_order(topic, group, reason);
            }
            review.release(topic, group).await
        };
        join_all(held.iter().map(release).collect()).await.into_iter().collect()
    }

    /// Whether messages that are moved to the group's retry streams may overtake older ones.
    pub(super) async fn has_older_elsewhere(&self, topic: &str, group: &str) -> Result<bool, Error> {
        let known = self.holds.lock().get(topic, group).filter(|of| !of.is_free()).map(|of| of.has_older_elsewhere());
        if let Some(has_older) = known {
            return Ok(has_older);
        }
        // An ordered group that has not run since this broker joined has a lease only on the older ones.
        let review = Review::new(self).await?;
        for (other, age_ms) in review.others.iter().zip(review.cutoff_ages_ms) {
            let Some(age_ms) = age_ms.filter(|_| !self.is_mutant(Mutant::AbsentGroupUnreported)) else { continue };
            let progress = other.progress(topic, group).await.unwrap_or_default();
            if progress.iter().filter_map(|of| of.oldest).any(|oldest| oldest.age_ms >= age_ms) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn warn_of_order(&self, topic: &str, group: &str, cause: &str) {
        let message = format!("group {group} of {topic} may handle a key's newer messages first, because {cause}");
        self.warn(Diagnostic::order_at_risk(message).with_broker(self.address.clone()));
    }

    /// Places, renews and releases holds, unless the last review is more recent than `unless_within`.
    async fn review(&self, unless_within: Duration) -> Result<(), Error> {
        self.read_notes().await?;
        let groups = self.holds.lock().names(|hold| !hold.is_free());
        if groups.is_empty() {
            return Ok(());
        }
        let now = self.admin.client.now().await?.mono;
        if self.holds.lock().reviewed_at.is_some_and(|at| now.since(at) < unless_within) {
            return Ok(());
        }
        let review = Review::new(self).await?;
        if self.holds.lock().has_seen_mark && review.marked_age_ms.is_none() {
            return self.release_holds("the drain was cancelled").await;
        }
        self.holds.lock().has_seen_mark = review.marked_age_ms.is_some();
        let results = join_all(groups.iter().map(|(topic, group)| review.group(topic, group, now)).collect()).await;
        self.holds.lock().reviewed_at = Some(now);
        results.into_iter().collect()
    }

    /// Takes over the holds and reorderings that an interrupted drain has left, once.
    async fn read_notes(&self) -> Result<(), Error> {
        if self.holds.lock().has_read_notes {
            return Ok(());
        }
        let (notes, now) = (self.source().await?.notes().await?, self.admin.client.now().await?.mono);
        let mut holds = self.holds.lock();
        for note in notes {
            match note {
                Note::Hold { topic, group, source } => {
                    drop(holds.groups.insert((topic, group), Hold::inherited(source, now)))
                }
                Note::Sort { .. } if self.is_mutant(Mutant::ReorderingForgotten) => {}
                Note::Sort { topic, target, stream } => self.unordered.lock().inherit(topic, target, stream),
            }
        }
        holds.has_read_notes = true;
        Ok(())
    }
}

impl<'a> Review<'a> {
    async fn new(drain: &'a Drain) -> Result<Self, Error> {
        let (source, mut others) = (drain.source().await?, drain.admin.ready_in(&drain.admin.client.fleet()));
        others.retain(|broker| broker.info.id != source.info.id);
        let (store, birth, marked_age_ms) = source.times().await?;
        let times = join_all(others.iter().map(Broker::times).collect()).await.into_iter();
        let (births, other_marks_ms): (Vec<Option<Birth>>, _) =
            times.map(|result| result.map_or((None, None), |(_, birth, age_ms)| (Some(birth), age_ms))).unzip();
        let cutoff_age_ms = birth.cutoff_ms(births.iter().flatten().copied().fold(birth, Birth::min)).saturating_neg();
        let cutoff_ages_ms =
            births.iter().map(|other| other.filter(|of| birth.is_after(*of)).map(|_| cutoff_age_ms)).collect();
        Ok(Self { drain, source, others, store, marked_age_ms, cutoff_ages_ms, other_marks_ms })
    }

    async fn group(&self, topic: &str, group: &str, now: Mono) -> Result<(), Error> {
        let (drain, progress) = (self.drain, self.source.progress(topic, group).await?);
        let is_quiet = self.marked_age_ms.is_some_and(is_noticed) || drain.has_disconnected.load(Ordering::Relaxed);
        let (is_sorted, may_hold) = (!drain.unordered.lock().delays(topic), drain.holds.lock().may_hold);
        let facts = Facts { now, is_quiet, is_sorted, may_hold };
        let action = drain.holds.lock().get(topic, group).map_or(Action::None, |hold| hold.review(&progress, facts));
        let has_older_elsewhere = self.compare(topic, group, &progress, may_hold).await;
        match action {
            Action::None => Ok(()),
            Action::Hold { source } => {
                let mut confirmation = self.hold(topic, group, source, progress.len()).await?;
                confirmation.has_older_elsewhere |= has_older_elsewhere;
                if let Some(hold) = drain.holds.lock().get(topic, group) {
                    hold.on_held(confirmation);
                }
                Ok(())
            }
            Action::Release if drain.is_mutant(Mutant::HoldKept) => Ok(()),
            Action::Release => self.release(topic, group).await,
            Action::GiveUp => {
                drain.warn_of_order(topic, group, "its backlog could not be moved for 60 s");
                self.release(topic, group).await
            }
        }
    }

    /// Reports a group that has overtaken its backlog, or whose keys may go on to a broker that drains too and so cannot take that
    /// backlog. Returns whether an older store has messages that must precede it.
    async fn compare(&self, topic: &str, group: &str, progress: &[Progress], may_hold: bool) -> bool {
        let Some(marked_age_ms) = self.marked_age_ms.filter(|_| progress.iter().any(|of| of.oldest.is_some())) else {
            return false;
        };
        let replies = join_all(self.others.iter().map(|other| other.progress(topic, group)).collect()).await;
        let replies: Vec<Vec<Progress>> = replies.into_iter().map(Result::unwrap_or_default).collect();
        let rehome_after = self.drain.admin.client.options().config().timing.rehome_after;
        if replies.iter().any(|elsewhere| policy::is_overtaken(progress, elsewhere, marked_age_ms, rehome_after))
            && !self.drain.is_mutant(Mutant::OvertakingUnreported)
        {
            let cause =
                if may_hold { "it was not held in time" } else { "the drain does not move its backlog (--move)" };
            self.drain.warn_of_order(topic, group, cause);
        }
        let mut leaving = self.others.iter().zip(&self.other_marks_ms).zip(&replies);
        let overlaps = leaving.any(|((other, mark_ms), elsewhere)| {
            let has_backlog = policy::has_older(progress, elsewhere, i64::MIN);
            mark_ms.map_or(other.info.leaving && has_backlog, |age_ms| has_backlog || !is_noticed(age_ms))
        });
        let is_held = self.drain.holds.lock().get(topic, group).is_some_and(|hold| hold.is_placed());
        if overlaps && is_held && !self.drain.is_mutant(Mutant::OverlapUnreported) {
            self.drain.warn_of_order(topic, group, "another broker is draining too");
        }
        let mut cutoffs = replies.iter().zip(&self.cutoff_ages_ms);
        cutoffs.any(|(elsewhere, age_ms)| age_ms.is_some_and(|age_ms| policy::has_older(progress, elsewhere, age_ms)))
    }

    async fn hold(&self, topic: &str, group: &str, source: bool, partitions: usize) -> Result<Confirmation, Error> {
        let drain = self.drain;
        self.source.note(&Note::Hold { topic: topic.into(), group: group.into(), source }, true).await?;
        let message = format!("holding group {group} of {topic}, so that it handles the messages of this broker first");
        drain.warn(Diagnostic::info("order_waits", message).with_broker(drain.address.clone()));
        let hold = |broker| Broker::hold(broker, (topic, group), &self.store, PATIENCE, partitions);
        let others = self.others.iter().filter(|_| !drain.is_mutant(Mutant::OnlySourceHeld));
        let mut replies = join_all(others.map(hold).collect()).await;
        let is_heard = replies.iter().all(|reply| reply.as_ref().is_ok_and(|reply| reply.is_heard));
        let owned = match source {
            true if drain.is_mutant(Mutant::SourceNotHeld) => Some(Vec::new()),
            true => hold(&self.source).await?.owned,
            false => None,
        };
        let has_older_elsewhere = replies.drain(..).flatten().any(|reply| reply.has_older_elsewhere);
        Ok(Confirmation { is_heard, owned, has_older_elsewhere })
    }

    /// The hold on a broker that is unavailable expires by itself.
    async fn release(&self, topic: &str, group: &str) -> Result<(), Error> {
        let release = |broker| Broker::hold(broker, (topic, group), &self.store, Duration::ZERO, 0);
        join_all(self.others.iter().chain([&self.source]).map(release).collect()).await;
        self.source.note(&Note::Hold { topic: topic.into(), group: group.into(), source: false }, false).await?;
        self.drain.holds.lock().get(topic, group).into_iter().for_each(Hold::on_released);
        Ok(())
    }
}

/// Whether every producer knows of a mark of this age.
fn is_noticed(age_ms: i64) -> bool {
    age_ms.unsigned_abs() >= HEARD.as_secs() * 1_000
}

impl Broker {
    /// The store id, the store's birth on a clock that reads 0 now, and the age of its mark.
    async fn times(&self) -> Result<(String, Birth, Option<i64>), Error> {
        let (marked_at_ms, store, now_ms) = (self.marked_at_ms().await?, self.store().await?, self.now_ms().await?);
        let birth = Birth::of(&store, i64::try_from(now_ms).unwrap_or(i64::MAX), 0);
        Ok((store, birth, marked_at_ms.map(|ms| i64::try_from(now_ms.saturating_sub(ms)).unwrap_or(i64::MAX))))
    }

    /// Empty unless the group may be ordered. A group whose keys cannot be read is drained like any other.
    async fn progress(&self, topic: &str, group: &str) -> Result<Vec<Progress>, Error> {
        match self.read(Progress::ask(topic, group, core::iter::empty()), Progress::parse).await {
            Err(error) if !is_outage(&error) => Ok(Vec::new()),
            result => result,
        }
    }

    /// Holds a group for the drain of `store`, or releases it for a `lifetime` of zero.
    async fn hold(
        &self,
        (topic, group): (&str, &str),
        store: &str,
        lifetime: Duration,
        partitions: usize,
    ) -> Result<Confirmation, Error> {
        let keys = [key::lease, key::owners, key::lease_members, key::lease_rank].map(|key| key(topic, group));
        let keys = [&keys[..], &[key::meta(topic)]].concat();
        let parse = |reply: &Reply| {
            let mut parts = reply.view().items()?;
            let (is_heard, has_older_elsewhere) = (parts.next()?.as_int()? == 0, parts.next()?.as_int()? == 1);
            let owned = parts.next()?.items()?.filter_map(|partition| partition.as_int()?.try_into().ok()).collect();
            Some(Confirmation { is_heard, owned: Some(owned), has_older_elsewhere })
        };
        self.read(Lua::Hold.call(&keys, [word(store), word(lifetime.as_millis()), word(partitions)]), parse).await
    }
}
