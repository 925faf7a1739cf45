use super::*;
use crate::rng::{Purpose, Rng, Seed};

/// A worker that takes 1 ms per message, and waits out every pause.
struct Worker {
    brake: Brake,
    now: Mono,
    paused: Duration,
}

impl Worker {
    fn new() -> Self {
        Self { brake: Brake::new(Pauses::MESSAGES), now: Mono(0), paused: Duration::ZERO }
    }

    fn take(&mut self) {
        if let Some(until) = self.brake.paused_until() {
            self.paused += until.since(self.now);
            self.now = until;
            self.brake.on_time(self.now);
        }
        self.now = self.now + Duration::from_millis(1);
    }

    /// Returns whether the attempt is waived.
    fn fail(&mut self, message: u64, is_unwanted: bool) -> bool {
        self.take();
        let failure = Circumstances { message: Some(message), attempt: 1, is_unwanted, has_busy_peer: false };
        self.brake.on_failure(failure, self.now)
    }

    /// Fails a retry beside other workers. Returns whether the attempt is waived.
    fn fail_retry(&mut self, message: u64, attempt: u32, has_busy_peer: bool) -> bool {
        self.take();
        let failure = Circumstances { message: Some(message), attempt, is_unwanted: false, has_busy_peer };
        self.brake.on_failure(failure, self.now)
    }

    fn succeed(&mut self) {
        self.take();
        self.brake.on_success();
    }
}

#[test]
fn beside_other_workers_the_pauses_double_and_no_message_is_charged_twice() {
    let mut worker = Worker::new();
    assert!((0..8).all(|message| !worker.fail(message, false)));
    assert_eq!(worker.brake.throttle(), Throttle { most: 0, gives_up_partitions: false });
    assert!((0..11).all(|message| worker.fail(message % 8, false)));
    assert_eq!(worker.paused, Duration::from_millis(51_100 + 2 * 30_000));
    assert!(worker.brake.throttle().gives_up_partitions);
    worker.succeed();
    assert_eq!(worker.brake.throttle(), Throttle::NONE);
}

#[test]
fn a_bad_backlog_that_no_other_worker_takes_uses_its_attempts() {
    let mut worker = Worker::new();
    assert!((0..1_000).all(|n| !worker.fail(n % 200, true)));
    assert_eq!(worker.paused, Duration::from_millis(10_100));
}

#[test]
fn a_message_that_also_fails_elsewhere_uses_its_attempts_unless_a_worker_is_busy() {
    let mut worker = Worker::new();
    (0..8).for_each(|message| assert!(!worker.fail(message, false)));
    assert!(worker.fail_retry(0, 2, false));
    assert!(worker.fail_retry(0, 3, true));
    assert!(!worker.fail_retry(0, 3, false) && !worker.fail_retry(0, 4, false));
    assert_eq!(worker.brake.pause, Pauses::MESSAGES.steady);
    assert!(worker.fail_retry(8, 1, true) && !worker.fail_retry(9, 1, false));
}

#[test]
fn retries_of_two_messages_start_a_pause_before_their_last_attempt_and_those_of_one_do_not() {
    let first_waived = |messages: u64| {
        let mut worker = Worker::new();
        (1..100)
            .find(|attempt| (0..messages).filter(|message| worker.fail_retry(*message, *attempt, false)).count() > 0)
    };
    assert_eq!([1, 2, 4].map(first_waived), [None, Some(5), Some(3)]);
}

#[test]
fn a_round_ends_when_another_worker_appears() {
    let mut worker = Worker::new();
    (0..300).for_each(|message| assert!(!worker.fail(message, true)));
    worker.now = worker.now + ROUND_TIME;
    worker.fail(300, false);
    worker.take();
    assert_eq!(worker.brake.throttle().most, 1);
}

#[test]
fn a_few_list_messages_that_always_fail_cause_no_pause() {
    let mut worker = Worker::new();
    (0..1_000).for_each(|n| assert!(!worker.fail(n % 7, false)));
    assert_eq!(worker.paused, Duration::ZERO);
}

#[test]
fn failing_half_of_the_messages_costs_under_a_percent() {
    for seed in 0..20 {
        let (mut worker, mut rng) = (Worker::new(), Rng::new(Seed::from_u64(seed), Purpose::Jitter));
        for message in 0..100_000 {
            if rng.between(0, 1) == 0 { worker.succeed() } else { _ = worker.fail(message, false) }
        }
        assert!(worker.paused < Duration::from_secs(1), "seed {seed}: {:?}", worker.paused);
    }
}

#[test]
fn the_memory_of_failed_messages_is_bounded() {
    let mut recent = Recent::default();
    assert!((0..=REMEMBERED as u64).all(|member| recent.insert(member, 0)));
    assert!(!recent.insert(1, 0) && recent.insert(0, 0));
    assert_eq!(recent.members.len(), REMEMBERED);
}
