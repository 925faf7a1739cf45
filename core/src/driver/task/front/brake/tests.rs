use super::*;

const LONGEST: Duration = Duration::from_secs(30);

fn at(ms: u64) -> Mono {
    Mono(ms * 1_000)
}

/// A brake whose streak has begun at 10 s.
fn failing() -> Brake {
    let mut brake = Brake::new(LONGEST);
    (0..STREAK).for_each(|_| brake.on_failure(true, at(10_000)));
    brake
}

#[test]
fn failures_alone_or_after_the_success_of_a_predecessor_change_nothing() {
    for success in [None, Some(at(8_000))] {
        let mut brake = failing();
        brake.on_peer_success(success, false, at(10_000));
        (0..1_000).for_each(|_| brake.on_failure(true, at(10_001)));
        assert_eq!(brake.throttle(), Throttle::NONE);
    }
}

#[test]
fn the_pauses_double_while_another_worker_succeeds_and_end_with_a_success() {
    let (mut brake, mut tries) = (failing(), alloc::vec![]);
    for ms in (10_000..100_000).step_by(100) {
        brake.on_peer_success(Some(at(ms)), false, at(ms));
        brake.on_time(at(ms));
        if brake.throttle().most > 0 {
            tries.push((ms - 10_000) / 100);
            brake.on_failure(true, at(ms));
        }
    }
    assert_eq!(tries, [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811]);
    brake.on_success();
    assert_eq!(brake.throttle(), Throttle::NONE);
}

#[test]
fn beside_a_busy_worker_only_the_last_retries_wait() {
    let mut brake = Brake { pause: LONGEST, ..failing() };
    brake.on_peer_success(Some(at(11_000)), false, at(11_000));
    brake.on_failure(true, at(11_000));
    assert_eq!((brake.throttle().most, brake.deadline()), (0, at(12_200)));
    brake.on_time(at(12_200));
    brake.on_failure(true, at(12_200));
    assert_eq!(brake.throttle(), Throttle { leaves_last_retries: true, ..Throttle::NONE });
}

#[test]
fn a_long_job_after_a_pause_does_not_keep_other_handlers_idle() {
    let mut brake = failing();
    brake.pause(at(10_000));
    let most = [10_099, 10_100, 10_600].map(|ms| {
        brake.on_time(at(ms));
        brake.throttle().most
    });
    assert_eq!(most, [0, 1, u32::MAX]);
}

#[test]
fn an_owner_of_partitions_pauses_only_to_hand_them_over() {
    let mut brake = failing();
    brake.on_peer_success(Some(at(11_000)), false, at(11_000));
    brake.on_failure(false, at(11_000));
    assert_eq!(brake.throttle().most, u32::MAX);
    brake.hand_over(at(11_000));
    assert_eq!((brake.throttle().gives_up_partitions, brake.deadline()), (true, at(16_000)));
}

#[test]
fn a_streak_that_ends_with_a_success_raises_the_length_of_the_next() {
    let mut brake = failing();
    brake.on_success();
    let streak = (0..100).find_map(|_| {
        brake.on_failure(true, at(11_000));
        brake.streak()
    });
    assert_eq!(streak, Some(4 * STREAK));
}

#[test]
fn an_earlier_success_of_a_peer_protects_the_last_retries_and_causes_no_pause() {
    for (success, now) in [(at(5_000), at(10_000)), (Mono(0), at(100))] {
        let mut brake = Brake::new(LONGEST);
        for _ in 0..100 {
            brake.on_failure(true, now);
            brake.on_peer_success(Some(success), true, now);
        }
        assert_eq!(brake.throttle(), Throttle { leaves_last_retries: true, ..Throttle::NONE });
    }
}

#[test]
fn two_failures_protect_the_last_retries_only_before_the_first_success_and_on_current_evidence() {
    for (has_succeeded, success, leaves_last_retries) in
        [(false, 9_900, true), (false, 5_000, false), (true, 9_900, false)]
    {
        let mut brake = Brake { has_succeeded, ..Brake::new(LONGEST) };
        (0..2).for_each(|_| brake.on_failure(true, at(10_000)));
        brake.on_peer_success(Some(at(success)), true, at(10_000));
        brake.on_failure(true, at(10_000));
        assert_eq!(brake.throttle(), Throttle { leaves_last_retries, ..Throttle::NONE });
    }
}

#[test]
fn an_untested_worker_leaves_the_last_retries_only_while_the_evidence_is_fresh() {
    let mut brake = Brake::new(LONGEST);
    let throttles = [10_000, 11_199, 11_200].map(|ms| {
        brake.on_peer_success(Some(at(10_000)), true, at(ms));
        brake.throttle()
    });
    assert_eq!(
        throttles,
        [true, true, false].map(|leaves_last_retries| Throttle { leaves_last_retries, ..Throttle::NONE })
    );
}

#[test]
fn without_evidence_the_last_retries_are_offered_briefly_and_rarely() {
    let mut brake = failing();
    let throttles = [10_000, 11_199, 11_200, 19_999, 20_000].map(|ms| {
        brake.on_time(at(ms));
        brake.offer(at(ms));
        brake.throttle()
    });
    assert_eq!(
        throttles,
        [true, true, false, false, true].map(|leaves_last_retries| Throttle { leaves_last_retries, ..Throttle::NONE })
    );
    assert_eq!(brake.deadline(), at(21_200));
}
