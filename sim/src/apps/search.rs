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
    let mut ending = run(Selection::ALL)?;
    if is_first || ending.cause.is_some() {
        ending.difference(&run(Selection::ALL)?, &replay).map_or(Ok(()), Err)?;
    }
    if ending.cause.is_none() {
        return Ok(());
    }
    // A seed has at most five faults, so all smaller sets can be tried.
    let all = ending.injected.faults;
    let mut smaller: Vec<_> = subsets(all).map(|faults| Selection { faults, shift: 0 }).collect();
    // A fault may be needed only because it changes the number of turns, so single faults are also tried nearby.
    for faults in subsets(all).filter(|faults| faults.is_power_of_two()) {
        smaller.extend([-1, 1, -2, 2, -3, 3].map(|shift| Selection { faults, shift }));
    }
    smaller.sort_by_key(|selection| selection.faults.count_ones());
    for selection in smaller {
        let other = run(selection)?;
        if other.ends_like(&ending) {
            ending = other;
            break;
        }
    }
    let heading = match (ending.injected.faults.count_ones(), all.count_ones()) {
        (_, 0) => "faults:".to_string(),
        (needed, all) => format!("smallest set of faults ({needed} of {all} random ones):"),
    };
    let replay = variables(seed, ending.injected);
    ending.failure(&heading, &replay).map_or(Ok(()), Err)
}

/// The proper subsets of a set of bits.
fn subsets(all: u32) -> impl Iterator<Item = u32> {
    (0..all).filter(move |subset| subset & !all == 0)
}

fn variables(seed: u64, Selection { faults, shift }: Selection) -> String {
    let numbers: Vec<String> = (0..u32::BITS).filter(|n| faults >> n & 1 == 1).map(|n| n.to_string()).collect();
    let numbers = if faults == 0 { "none".to_string() } else { numbers.join(",") };
    let shift = if shift == 0 { String::new() } else { format!("{shift:+}") };
    format!("FLOTA_SEED={seed} FLOTA_FAULTS={numbers}{shift}")
}

/// Parses the numbers of faults, and an optional shift: `0,2` or `1-3`.
fn parse(text: &str) -> Option<Selection> {
    let (numbers, shift) = text.find(['+', '-']).map_or((text, "0"), |at| text.split_at(at));
    let add = |all, number: &str| Some(all | 1_u32.checked_shl(number.parse().ok()?)?);
    let faults = if numbers == "none" { 0 } else { numbers.split(',').try_fold(0, add)? };
    Some(Selection { faults, shift: shift.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_of_faults_is_read_as_it_is_written() {
        for text in ["none", "0", "0,2,4", "1-3", "4+2"] {
            assert_eq!(variables(7, parse(text).unwrap()), format!("FLOTA_SEED=7 FLOTA_FAULTS={text}"));
        }
        for text in ["", " 1", "1,", "32", "-1", "1+", "1+999", "1-2-3", "all", "１"] {
            assert!(parse(text).is_none(), "{text:?}");
        }
    }
}
