//! Checks the promises of `docs/http.md` for every history of one message, and for simulated workers.

use super::*;

#[test]
fn every_history_of_losses_keeps_the_promised_bounds() {
    let now = Instant::now();
    for (max, downs) in (1..=7).flat_map(|max| (0..1_u32 << 11).map(move |downs| (max, downs))) {
        let (mut losses, mut attempt, mut history) = (Losses::new(max), 1, Vec::new());
        while attempt <= max {
            let went_down = downs >> history.len() & 1 == 1;
            let consequence = losses.on_loss(Loss { message: 7, attempt, went_down }, now);
            history.push(went_down);
            assert!(history.len() < (2 * max).min(max + 5) as usize, "{max} {history:?}");
            assert_ne!(losses.standing(7, now), Standing::Isolated);
            if max >= 5 && history.len() <= if went_down { 4 } else { 2 } {
                assert_eq!(consequence, Consequence::Repeat, "{max} {history:?}");
            }
            match consequence {
                Consequence::Repeat => {}
                Consequence::UseAttempt => attempt += 1,
                Consequence::DeadLetter => break,
            }
        }
        let while_up = history.iter().filter(|went_down| !**went_down).count();
        assert!((while_up..=history.len()).contains(&(max as usize)) && losses.is_empty(), "{max} {history:?}");
    }
}

#[test]
fn only_fatal_messages_die_and_a_single_one_never_stops_the_others() {
    for seed in 0..300 {
        let random = |message: u64, purpose: &str| crate::exec::hash((seed, message, purpose));
        let one_in = [2, 5, 20][seed % 3];
        for fatal in [vec![3], (0..60).filter(|it| random(*it, "fatal") % one_in == 0).collect()] {
            let (dead, has_isolated) = simulate(2 + seed % 7, &fatal, |message| 1 << (random(message, "time") % 5));
            assert_eq!(dead, fatal, "seed {seed}");
            assert!(fatal.len() > 1 || !has_isolated, "seed {seed}");
        }
    }
}

#[test]
fn isolation_ends_when_no_other_message_has_caused_a_crash_for_a_while() {
    let (mut losses, now) = (Losses::new(5), Instant::now());
    for message in [1, 2, 1, 2, 1, 2] {
        losses.on_loss(Loss { message, attempt: 1, went_down: true }, now);
    }
    assert_eq!([now, now + RIVALRY].map(|now| losses.standing(2, now)), [Standing::Isolated, Standing::Suspect]);
}

/// Posts 60 messages to an application with one process. Returns the dead letters, and whether any request ran isolated.
fn simulate(slots: usize, fatal: &[u64], seconds: impl Fn(u64) -> u64) -> (Vec<u64>, bool) {
    let (mut losses, start, mut dead, mut has_isolated) = (Losses::new(5), Instant::now(), Vec::new(), false);
    let mut queue: VecDeque<_> = (0..60).map(|message| (message, 1)).collect();
    let (mut waiting, mut running) = (Vec::new(), Vec::<(u64, u32, Standing, u64)>::new());
    for second in 0..10_000 {
        let now = start + Duration::from_secs(second);
        waiting.extend(queue.drain(..queue.len().min(slots - waiting.len() - running.len())));
        let mut strictest = running.iter().map(|request| request.2).max().unwrap_or(Standing::Clear);
        waiting.retain(|&(message, attempt)| {
            let standing = losses.standing(message, now);
            if strictest == Standing::Isolated || strictest.min(standing) >= Standing::Suspect {
                return true;
            }
            strictest = strictest.max(standing);
            let starts = standing != Standing::Isolated || running.is_empty();
            running.extend(starts.then(|| (message, attempt, standing, second + seconds(message))));
            !starts
        });
        has_isolated |= strictest == Standing::Isolated;
        if running.is_empty() {
            dead.sort_unstable();
            return (dead, has_isolated);
        }
        let crashes = running.iter().any(|(message, .., end)| *end == second && fatal.contains(message));
        for (message, attempt, ..) in running.extract_if(.., |(.., end)| crashes || *end == second) {
            match crashes.then(|| losses.on_loss(Loss { message, attempt, went_down: true }, now)) {
                None => losses.on_response(message),
                Some(Consequence::Repeat) => waiting.push((message, attempt)),
                Some(Consequence::UseAttempt) if attempt < 5 => queue.push_back((message, attempt + 1)),
                Some(_) => dead.push(message),
            }
        }
    }
    panic!("the worker does not finish");
}
