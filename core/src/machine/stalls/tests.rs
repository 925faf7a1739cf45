use alloc::collections::VecDeque;

use super::*;
use crate::config::Config;
use crate::effect::Effect;
use crate::stats::Stats;
use crate::time::{Now, Wall};
use crate::timers::Timers;

#[derive(Clone, Copy)]
enum Input {
    /// A failed dial. The text is both code and remedy.
    Fail(Activity, &'static str),
    /// A connection that was closed after this many milliseconds of silence.
    TimeOut(Activity, u64),
    Succeed(Activity, Step),
    Forget,
}
use Input::{Fail, Forget, Succeed, TimeOut};

fn broker() -> BrokerId {
    BrokerId::from_parts(0, 0)
}

fn connect() -> Activity {
    Activity::Connect(broker())
}

fn read() -> Activity {
    Activity::Read(broker(), SubId::from_parts(3, 1))
}

/// Plays inputs at the given milliseconds for one minute. Returns time and code of each report.
fn reports(inputs: &[(u64, Input)]) -> Vec<(u64, &'static str)> {
    let mut stalls = Stalls::new(Duration::from_secs(5));
    let (config, mut timers, mut reports) = (Config::discover(), Timers::new(), Vec::new());
    for ms in (0..60_000).step_by(100) {
        let now = Now { mono: Mono(ms * 1_000), wall: Wall(0) };
        let (out, effects, stats) = (&mut VecDeque::new(), &mut VecDeque::new(), &mut Stats::default());
        let cx = &mut Cx { now, config: &config, timers: &mut timers, out, effects, stats };
        for (_, input) in inputs.iter().filter(|(at, _)| *at == ms) {
            match *input {
                Fail(activity, cause) => {
                    let warning = Diagnostic::warning(cause, "").with_broker("a:1".parse().ok()).with_remedy(cause);
                    stalls.on_failure(activity, Failure { step: Step::Dial, since: now.mono, warning }, cx);
                }
                TimeOut(activity, silent_ms) => {
                    let (since, warning) = (Mono((ms - silent_ms) * 1_000), Diagnostic::warning("timeout", ""));
                    stalls.on_failure(activity, Failure { step: Step::Dial, since, warning }, cx);
                }
                Succeed(activity, step) => stalls.on_success(activity, step, cx),
                Forget => stalls.forget(broker(), cx),
            }
        }
        if cx.timers.pop_due(now.mono).is_some() {
            stalls.on_timer(cx);
        }
        for effect in effects {
            let Effect::Report(diagnostic) = effect else { panic!("{effect:?}") };
            reports.push((ms, diagnostic.code()));
        }
    }
    assert_eq!(timers.next(), None, "a reported stall needs no timer");
    reports
}

#[test]
fn a_short_outage_is_not_reported() {
    assert_eq!(reports(&[(0, Fail(connect(), "down")), (4_900, Succeed(connect(), Step::Work))]), []);
}

#[test]
fn an_outage_is_reported_once_with_its_latest_cause() {
    let inputs = [
        (0, Fail(read(), "closed")),
        (0, Fail(connect(), "closed")),
        (1_000, Fail(connect(), "auth")),
        (9_000, Fail(connect(), "auth")),
        (20_000, Succeed(connect(), Step::Work)),
        (20_100, Succeed(read(), Step::Dial)),
    ];
    assert_eq!(reports(&inputs), [(5_000, "auth"), (21_000, "recovered")]);
}

#[test]
fn flapping_is_one_stall() {
    let flap = |n: u64| [(n * 700, Fail(connect(), "down")), (n * 700 + 500, Succeed(connect(), Step::Work))];
    assert_eq!(reports(&(0..20).flat_map(flap).collect::<Vec<_>>()), [(5_000, "down"), (14_800, "recovered")]);
}

#[test]
fn reads_that_time_out_on_each_new_connection_are_one_stall() {
    for (silent_ms, warned, recovered) in [(5_000, 5_200, 26_500), (3_000, 6_300, 16_500)] {
        let round = |n: u64| {
            let at = n * (silent_ms + 100);
            [(at, TimeOut(read(), silent_ms)), (at + 100, Succeed(read(), Step::Dial))]
        };
        let inputs: Vec<_> = (1..=4).flat_map(round).collect();
        assert_eq!(reports(&inputs), [(warned, "timeout"), (recovered, "recovered")]);
    }
}

#[test]
fn a_read_stall_that_outlasts_an_outage_is_reported() {
    let inputs = [
        (0, Fail(connect(), "down")),
        (0, Fail(read(), "maxclients")),
        (2_000, Succeed(connect(), Step::Work)),
        (2_000, Succeed(read(), Step::Prepare)),
    ];
    assert_eq!(reports(&inputs), [(5_000, "maxclients")]);
}

#[test]
fn a_frozen_broker_gets_one_warning() {
    let inputs = [(0, Fail(read(), "timeout")), (8_000, Fail(connect(), "timeout")), (30_000, Forget)];
    assert_eq!(reports(&inputs), [(5_000, "timeout"), (30_000, "broker_gone")]);
}
