//! The times in these tests are seconds.

use alloc::vec::Vec;

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

fn every(period: u64) -> Schedule {
    Schedule::every(Duration::from_secs(period)).unwrap()
}

/// The record of a scheduler that has sent the tick `last`.
fn record(schedule: &Schedule, last: u64) -> ScheduleRecord {
    let (last, identity) = (last * 1_000, Some(schedule.identity()));
    let next = schedule.next_ms(last).unwrap();
    ScheduleRecord { last, next, claim: last, sent: last, identity, ttl_ms: 1, ..ScheduleRecord::default() }
}

/// The ticks that a scheduler sends at once if it starts at `now`.
fn caught_up(schedule: &Schedule, records: &[ScheduleRecord], now: u64) -> Vec<u64> {
    let (mut ticks, mut sent) = (Ticks::new(schedule, HOUR, now * 1_000), Vec::new());
    ticks.resume(records, now * 1_000);
    loop {
        match ticks.step(now * 1_000) {
            Step::Wait(_) => return sent,
            Step::Missed(_) => {}
            Step::Claim(tick) => {
                ticks.finish(tick);
                sent.push(tick / 1_000);
            }
        }
    }
}

#[test]
fn a_new_schedule_starts_from_the_earlier_clock() {
    let schedule = every(10);
    let mut ticks = Ticks::new(&schedule, HOUR, 999_000);
    assert_eq!(ticks.resume(&[], 104_000), None);
    assert_eq!((ticks.step(104_000), ticks.sent()), (Step::Wait(Duration::from_secs(6)), None));
}

#[test]
fn only_the_latest_missed_tick_is_sent_and_only_if_it_is_recent() {
    let schedule = every(10);
    let five = Duration::from_secs(5);
    for (catch_up, until, then) in [(five, 130_000, Step::Claim(140_000)), (five / 2, 140_000, Step::Wait(five))] {
        let mut ticks = Ticks::new(&schedule, catch_up, 145_000);
        ticks.resume(&[record(&schedule, 100)], 145_000);
        assert_eq!([ticks.step(145_000), ticks.step(145_000)], [Step::Missed(110_000..=until), then]);
        assert_eq!(ticks.sent(), Some(100_000));
    }
}

#[test]
fn a_changed_schedule_does_not_catch_up() {
    // With 20 s, the last and the next tick are the same as with 10 s.
    for period in [3, 5, 20] {
        assert!(caught_up(&every(period), &[record(&every(10), 110)], 145).is_empty(), "{period}");
    }
}

#[test]
#[cfg(feature = "cron")]
fn another_zone_is_a_change_even_if_the_next_tick_is_the_same() {
    let [utc, tokyo] = ["UTC", "Asia/Tokyo"].map(|zone| Schedule::cron("0 0-20 * * *", zone).unwrap());
    assert_eq!(caught_up(&utc, &[record(&utc, 3_600)], 7_300), [7_200]);
    assert!(caught_up(&tokyo, &[record(&utc, 3_600)], 7_300).is_empty());
}

#[test]
fn the_record_of_an_older_release_is_judged_by_its_ticks() {
    // A scheduler that did not send the last tick first writes it as the next.
    for next in [120_000, 110_000] {
        let old = [ScheduleRecord { identity: None, next, ..record(&every(10), 110) }];
        assert_eq!(caught_up(&every(10), &old, 145), [140]);
        assert!(caught_up(&every(3), &old, 145).is_empty() && caught_up(&every(20), &old, 145).is_empty());
    }
    let current = ScheduleRecord { identity: None, ..record(&every(10), 110) };
    let outdated = ScheduleRecord { next: 110_000, ttl_ms: 2, ..current.clone() };
    assert!(caught_up(&every(5), &[current, outdated], 145).is_empty());
    let rolled_back = ScheduleRecord { identity: Some(every(7).identity()), ..record(&every(10), 110) };
    assert!(caught_up(&every(7), &[rolled_back], 145).is_empty());
}

#[test]
fn the_record_that_was_written_last_names_the_schedule() {
    let records = [ScheduleRecord { ttl_ms: 2, ..record(&every(10), 100) }, record(&every(20), 100)];
    assert_eq!(caught_up(&every(10), &records, 145), [140]);
    assert!(caught_up(&every(20), &records, 145).is_empty());
}

#[test]
fn a_heartbeat_after_the_record_names_the_schedule() {
    let written = ScheduleRecord { ttl_ms: 2, silent_ms: 9_000, ..record(&every(20), 100) };
    let with = |is_own| {
        [written.clone(), ScheduleRecord { silent_ms: 5_000, is_own_heartbeat: Some(is_own), ..written.clone() }]
    };
    assert_eq!(caught_up(&every(10), &with(true), 145), [140]);
    assert!(caught_up(&every(20), &with(false), 145).is_empty());
}

#[test]
fn a_scheduler_is_idle_until_its_tick_or_for_an_hour() {
    let schedule = every(7_200);
    let ticks = Ticks::new(&schedule, HOUR, 0);
    assert_eq!([ticks.idle_for(1, 3_600_000), ticks.idle_for(0, 3_600_000)], [Some(HOUR), None]);
    assert_eq!(ticks.idle_for(7_000_000, 7_200_000), None);
}

#[test]
fn an_interrupted_tick_is_sent_if_the_schedule_still_has_it() {
    let interrupted = [ScheduleRecord { claim: 110_000, ..record(&every(10), 100) }];
    assert_eq!(caught_up(&every(10), &interrupted, 125), [110, 120]);
    assert_eq!(caught_up(&every(5), &interrupted, 112), [110]);
    assert!(caught_up(&every(3), &interrupted, 112).is_empty());
}

fn status(state: TrackedState, is_partial: bool) -> JobStatus {
    JobStatus { group: "g".into(), state, attempt: None, progress: None, result: None, error: None, is_partial }
}

#[test]
fn a_tick_is_skipped_while_any_group_has_not_finished_the_previous_one() {
    use TrackedState::{Cancelled, Dead, Done, Retrying, Running, Stalled, Unknown};
    let schedule = every(10);
    let mut ticks = Ticks::new(&schedule, HOUR, 0);
    ticks.begin(10_000);
    for state in [Running, Stalled, Retrying] {
        let groups = [status(Done, false), status(state, true)];
        assert_eq!(ticks.overlap(20_000, Some(&groups), 99_000), Overlap::Skip(&groups[1]));
        assert_eq!(ticks.overlap(10_000, Some(&groups), 20_000), Overlap::AlreadySent);
    }
    let finished = [status(Done, false), status(Dead, true), status(Cancelled, false), status(Unknown, false)];
    assert_eq!(ticks.overlap(20_000, Some(&finished), 20_000), Overlap::Send);
    assert_eq!(ticks.overlap(10_000, Some(&finished[3..]), 20_000), Overlap::Send);
}

#[test]
fn a_failed_or_partial_lookup_delays_a_tick_for_a_limited_time() {
    let (schedule, partial) = (every(10), [status(TrackedState::Unknown, true)]);
    let ticks = Ticks::new(&schedule, HOUR, 0);
    for previous in [None, Some(&partial[..])] {
        assert_eq!(ticks.overlap(20_000, previous, 29_999), Overlap::LookAgain);
        assert_eq!(ticks.overlap(20_000, previous, 30_000), Overlap::SendUnchecked);
    }
}
