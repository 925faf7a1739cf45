//! The measurements of `crowd`, with their aims.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::usage::Commands;
use super::workers::{Crowd, JOB, Plan, Queue};
use super::{Bench, PARTITIONED, TOPIC};
use crate::e2e::job::{Outcome, percentiles};
use crate::fleet::figure::{Aim, Figure, Unit, thousands};

/// Crowds up to this size run side by side. Larger ones would need too many file descriptors.
const SMALL: u32 = 100;

/// Counts the commands per message on 4 brokers, and compares 16 brokers with 4.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn message(bench: &Bench, queue: Queue, workers: u32) -> Outcome<Vec<Figure>> {
    let plans = [4, 16].map(|brokers| Plan::new(bench, queue, workers, brokers));
    let [four, sixteen] = each(plans, |plans| costs(bench, plans))?;
    let title = |fleet| format!("Commands per message, {}, {queue}: {fleet}", plans[0].who());
    let counts = [(four.commands, four.messages)];
    let absolute = Figure::new(title("4 brokers"), Unit::CommandsPerMessage, Some(Aim::AtMost(15.0)), &counts);
    Ok(vec![plausible(absolute, &[four]), compare(title("16 against 4"), 2.0, sixteen, four)])
}

/// Compares the commands per call on 4 brokers with those on one.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn call(bench: &Bench) -> Outcome<Vec<Figure>> {
    let plans = [1, 4].map(|brokers| Plan::new(bench, Queue::Service, 50, brokers));
    let [one, four] = each(plans, |plans| costs(bench, plans))?;
    Ok(vec![compare(format!("Commands per call, {}: 4 brokers against 1", plans[0].who()), 1.5, four, one)])
}

/// Counts the commands per second that an idle worker costs each of 4 brokers.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn idle(bench: &Bench, workers: u32) -> Outcome<Vec<Figure>> {
    let plans = [TOPIC, PARTITIONED, Queue::List, Queue::Service].map(|queue| Plan::new(bench, queue, workers, 4));
    let figures = each(plans, |plans| {
        let mut crowds = Crowd::start(bench, plans)?;
        sleep(bench.window * 4);
        let figure = |crowd: &mut Crowd| {
            let (usage, plan) = (crowd.usage()?, crowd.plan);
            let (per_broker, workers) = (usage.seconds * plan.brokers as f64, f64::from(plan.workers));
            print_commands(bench, plan, "per second, worker and broker", &usage.commands, per_broker * workers);
            let title = format!("Idle commands on each of 4 brokers, {}, {}", plan.who(), plan.queue);
            let aim = Aim::AtMost(if plan.queue == Queue::Service { 5.0 } else { 2.0 });
            Ok(Figure::new(
                title,
                Unit::CommandsPerWorker,
                Some(aim),
                &[(usage.commands.total() / per_broker, workers)],
            ))
        };
        crowds.iter_mut().map(figure).collect()
    })?;
    Ok(figures.into())
}

/// Compares the 99th percentile of the time from send to handler on 4 brokers with that on one.
///
/// All crowds run side by side and take turns to send, so that a pause of the machine affects them alike.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn p99(bench: &Bench) -> Outcome<Vec<Figure>> {
    let plans = [1, 5, 50].map(|workers| [4, 1].map(|brokers| Plan::new(bench, TOPIC, workers, brokers)));
    let mut crowds = Crowd::start(bench, plans.as_flattened())?;
    // Even a single worker is idle when the next message arrives.
    pace(&mut crowds, JOB * 5 / 2, bench.window * 16)?;
    let figure = |pair: &[Crowd; 2]| {
        let [four, one] = pair.each_ref().map(|crowd| percentiles(crowd.take_latencies()));
        let title = format!("p99 from send to handler, {}: 4 brokers against 1", pair[0].plan.who());
        let note = format!("p50 {} and {} µs", thousands(four[0]), thousands(one[0]));
        Figure { note, ..Figure::new(title, Unit::Micros, Some(Aim::AtMost(3.0)), &[(four[1], one[1])]) }
    };
    Ok(crowds.as_chunks().0.iter().map(figure).collect())
}

/// Compares the messages per second that pass through 8 brokers and through one, if commands are the limit.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn capped(bench: &Bench) -> Outcome<Vec<Figure>> {
    /// The commands per second of a broker. Eight brokers then carry fewer messages than the workers could handle.
    const CAP: u32 = 2_000;
    let plans = [8, 1].map(|brokers| Plan { cap: Some(CAP), ..Plan::new(bench, TOPIC, 200, brokers) });
    let [eight, one] = plans.map(|plan| {
        let mut crowd = Crowd::start(bench, &[plan])?.remove(0);
        // Every broker gets the same backlog.
        crowd.keep_in_flight(2 * plan.workers * u32::try_from(plan.brokers)?);
        sleep(bench.window * 2);
        crowd.usage()?;
        crowd.take_latencies();
        sleep(bench.window * 2);
        let (usage, messages) = (crowd.usage()?, crowd.take_latencies().len() as f64);
        print_commands(bench, plan, "per message", &usage.commands, messages);
        let used = usage.commands.total() / usage.seconds / plan.brokers as f64 / f64::from(CAP);
        Outcome::Ok((messages / usage.seconds, used * 100.0))
    });
    let (eight, one) = (eight?, one?);
    let title = format!("Messages, {}: 8 capped brokers against 1", plans[0].who());
    let note = format!("{:.0}% and {:.0}% of the cap used", eight.1, one.1);
    Ok(vec![Figure { note, ..Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(7.0)), &[(eight.0, one.0)]) }])
}

/// Measures the CPU time of the busiest of 4 brokers, while workers wait in 20 groups.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn idle_cpu(bench: &Bench) -> Outcome<Vec<Figure>> {
    let plan = Plan { groups: 20, ..Plan::new(bench, TOPIC, 2_000, 4) };
    let mut crowd = Crowd::start(bench, &[plan])?.remove(0);
    sleep(bench.window * 8);
    let usage = crowd.usage()?;
    let divisor = usage.seconds * plan.brokers as f64 * f64::from(plan.workers);
    print_commands(bench, plan, "per second, worker and broker", &usage.commands, divisor);
    let title = format!("CPU of the busiest of 4 brokers, {} idle in {} groups", plan.who(), plan.groups);
    Ok(vec![Figure::new(title, Unit::CoreSeconds, Some(Aim::Below(0.05)), &[(usage.max_cpu, usage.seconds)])])
}

/// The commands above idle that some messages took.
#[derive(Clone, Copy, Debug)]
struct Cost {
    commands: f64,
    messages: f64,
}

impl Cost {
    fn per_message(self) -> f64 {
        self.commands / self.messages
    }
}

/// Counts the commands while the crowds are idle, and then for as long while each worker gets a message every 5 s.
fn costs(bench: &Bench, plans: &[Plan]) -> Outcome<Vec<Cost>> {
    // A small crowd gets so few messages that one more round of trims or heartbeats would outweigh them.
    let window = bench.window * if plans[0].workers <= SMALL { 6 } else { 1 };
    let mut crowds = Crowd::start(bench, plans)?;
    sleep(window * 4);
    let idle = crowds.iter_mut().map(Crowd::usage).collect::<Outcome<Vec<_>>>()?;
    let messages = pace(&mut crowds, Duration::from_secs(5) / plans[0].workers, window * 3)?.into();
    // Acknowledgements and trimming follow the last handler.
    sleep(window);
    let cost = |(crowd, idle): (&mut Crowd, _)| {
        let commands = crowd.usage()?.above(&idle);
        print_commands(bench, crowd.plan, "per message above idle", &commands, messages);
        Ok(Cost { commands: commands.total(), messages })
    };
    crowds.iter_mut().zip(idle).map(cost).collect()
}

/// Sends each crowd a message per `interval` for `time`, and waits until all are handled. Returns their number per crowd.
fn pace(crowds: &mut [Crowd], interval: Duration, time: Duration) -> Outcome<u32> {
    let messages = (time.div_duration_f64(interval) as u32).max(1);
    let (mut due, step) = (Instant::now(), interval / u32::try_from(crowds.len())?);
    for _ in 0..messages {
        for crowd in &mut *crowds {
            sleep(due.saturating_duration_since(Instant::now()));
            crowd.send();
            due += step;
        }
    }
    crowds.iter_mut().try_for_each(Crowd::wait_until_handled)?;
    Ok(messages)
}

/// Returns a result per plan. `measure` gets all the plans at once if the crowds are [`SMALL`], and otherwise one by one.
fn each<T, const N: usize>(plans: [Plan; N], measure: impl Fn(&[Plan]) -> Outcome<Vec<T>>) -> Outcome<[T; N]> {
    let mut results = Vec::new();
    for plans in plans.chunks(if plans[0].workers <= SMALL { N } else { 1 }) {
        results.extend(measure(plans)?);
    }
    results.try_into().map_err(|_| "a result is missing".into())
}

fn compare(title: String, at_most: f64, value: Cost, baseline: Cost) -> Figure {
    let pair = [(value.per_message(), baseline.per_message())];
    plausible(Figure::new(title, Unit::Commands, Some(Aim::AtMost(at_most)), &pair), &[value, baseline])
}

/// A message takes at least a send and a read. A lower cost is an error of measurement, which must not meet an aim.
fn plausible(figure: Figure, costs: &[Cost]) -> Figure {
    if costs.iter().all(|cost| cost.per_message() >= 2.0) {
        figure
    } else {
        Figure { met: Some(false), note: "the idle load changed; raise --seconds".into(), ..figure }
    }
}

fn print_commands(bench: &Bench, plan: Plan, unit: &str, commands: &Commands, divisor: f64) {
    if bench.print_commands {
        let Plan { queue, brokers, .. } = plan;
        eprintln!("{}, {queue}, {brokers} brokers, {unit}: {}", plan.who(), commands.describe(divisor));
    }
}
