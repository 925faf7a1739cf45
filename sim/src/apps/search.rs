//! Tries many seeds, checks that runs repeat, and finds the fewest faults that a failure needs.

use super::chaos::Selection;
use super::{Apps, Failure};

/// Runs `build(seed)` for each seed, until a run fails.
///
/// `build` is called several times for some seeds, so it must create the fakes that a run changes. The first seed and a
/// failing one run twice, and the two runs must be identical. The report of a failure shows the smallest set of the seed's
/// random faults that still causes it.
///
/// The environment variable `FLOTA_SEED` replaces `seeds`. Together with `FLOTA_FAULTS`, as in the report's command, it
/// makes exactly one run, and prints each panic as usual.
///
/// # Errors
///
/// As for [`Apps::run`], or if two runs of a seed differ.
///
/// # Panics
///
/// If `seeds` is empty, or one of the two variables is invalid.
#[track_caller]
pub fn check(seeds: impl IntoIterator<Item = u64>, build: impl Fn(u64) -> Apps) -> Result<(), Failure> {
    let variable = |name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
    let Some(seed) = variable("FLOTA_SEED") else {
        let mut seeds = seeds.into_iter();
        check_seed(seeds.next().expect("`check` needs at least one seed"), &build, true)?;
        return seeds.try_for_each(|seed| check_seed(seed, &build, false));
    };
    let seed = seed.parse().unwrap_or_else(|_| panic!("FLOTA_SEED must be a whole number, not {seed:?}"));
    let Some(faults) = variable("FLOTA_FAULTS") else { return check_seed(seed, &build, true) };
    let selection =
        parse(&faults).unwrap_or_else(|| panic!("FLOTA_FAULTS must be `none` or like `0,2`, not {faults:?}"));
    let replay = variables(seed, selection);
    build(seed).simulate(selection, true, &replay)?.failure("faults:", &replay).map_or(Ok(()), Err)
}

fn check_seed(seed: u64, build: &impl Fn(u64) -> Apps, is_first: bool) -> Result<(), Failure> {
    let replay = format!("FLOTA_SEED={seed}");
    let run = |selection| build(seed).simulate(selection, false, &replay);
    let mut ending = run(Selection::MAX)?;
    if is_first || ending.cause.is_some() {
        ending.difference(&run(Selection::MAX)?, &replay).map_or(Ok(()), Err)?;
    }
    if ending.cause.is_none() {
        return Ok(());
    }
    // A seed has at most five faults, so all smaller sets can be tried.
    let all = ending.injected;
    let mut subsets: Vec<Selection> = (0..all).filter(|subset| subset & !all == 0).collect();
    subsets.sort_by_key(|subset| subset.count_ones());
    for subset in subsets {
        let smaller = run(subset)?;
        if smaller.ends_like(&ending) {
            ending = smaller;
            break;
        }
    }
    let heading = match (ending.injected.count_ones(), all.count_ones()) {
        (_, 0) => "faults:".to_string(),
        (needed, all) => format!("smallest set of faults ({needed} of {all} random ones):"),
    };
    let replay = variables(seed, ending.injected);
    ending.failure(&heading, &replay).map_or(Ok(()), Err)
}

fn variables(seed: u64, selection: Selection) -> String {
    let numbers: Vec<String> =
        (0..Selection::BITS).filter(|n| selection >> n & 1 == 1).map(|n| n.to_string()).collect();
    format!("FLOTA_SEED={seed} FLOTA_FAULTS={}", if selection == 0 { "none".to_string() } else { numbers.join(",") })
}

fn parse(faults: &str) -> Option<Selection> {
    if faults == "none" {
        return Some(0);
    }
    faults.split(',').try_fold(0, |all, number| Some(all | Selection::checked_shl(1, number.parse().ok()?)?))
}
