use super::*;

const TOTAL: u32 = 256;

/// The size of the next read after one of `count` messages that found `found`, while other brokers delivered `others`
/// from their backlogs.
fn next_size(brokers: usize, count: u32, found: usize, others: u32) -> u32 {
    let (mut share, mut credit) = (Share::default(), Credit::default());
    share.on_read_sent(&credit);
    credit.on_backlog_read(others);
    share.on_read(found, count, 1, &mut credit);
    share.read_size(Offer::new(TOTAL, TOTAL, brokers, 1))
}

#[test]
fn a_single_broker_gets_all_credit() {
    assert_eq!(next_size(1, 10, 0, 0), TOTAL);
}

#[test]
fn the_only_broker_with_a_backlog_doubles_its_reads_up_to_three_quarters() {
    assert_eq!([32, 64, 128, 192].map(|count| next_size(4, count, count as usize, 0)), [64, 128, 192, 192]);
}

#[test]
fn a_broker_that_had_few_messages_reserves_one_batch() {
    assert_eq!(next_size(4, 192, 1, 0), 32);
}

#[test]
fn busy_brokers_get_credit_in_proportion_to_their_throughput() {
    assert_eq!([64, 192, 448].map(|others| next_size(4, 64, 64, others)), [128, 64, 32]);
}

#[test]
fn a_slow_broker_keeps_a_small_share() {
    assert_eq!(next_size(4, 192, 192, 20_000), 16);
    assert_eq!(next_size(1_000, 1, 1, 20_000), 1);
}

#[test]
fn a_broker_is_slow_once_the_others_have_used_their_credit_three_times() {
    let three_times = 3 * (TOTAL - 16);
    assert_eq!([three_times - 1, three_times].map(|others| next_size(4, 16, 16, others)), [32, 16]);
}

#[test]
fn a_slow_broker_of_two_gives_up_its_half_of_the_credit() {
    // The other broker used its half five times during one read.
    assert_eq!(next_size(2, 128, 128, 5 * 128), 42);
}

#[test]
fn reads_that_are_not_full_do_not_count_against_other_brokers() {
    let (mut slow, mut fast, mut credit) = (Share::default(), Share::default(), Credit::default());
    slow.on_read_sent(&credit);
    for _ in 0..1_000 {
        fast.on_read_sent(&credit);
        fast.on_read(20, 32, 1, &mut credit);
    }
    slow.on_read(128, 128, 1, &mut credit);
    assert_eq!(slow.read_size(Offer::new(TOTAL, TOTAL, 2, 1)), 192);
}

#[test]
fn many_brokers_with_a_backlog_take_turns_with_whole_batches() {
    let first = |brokers| Share::default().read_size(Offer::new(TOTAL, TOTAL, brokers, brokers));
    assert_eq!([2, 4, 8, 16, 64].map(first), [128, 64, 32, 64, 64]);
}

#[test]
fn a_backlog_in_one_of_many_streams_lets_the_reads_grow() {
    let (mut share, mut credit) = (Share::default(), Credit::default());
    share.on_read(4, 4, 8, &mut credit);
    assert_eq!(share.read_size(Offer::new(TOTAL, TOTAL, 2, 1)), 64);
}

#[test]
fn any_available_credit_can_be_used() {
    assert_eq!(Share::default().read_size(Offer::new(1, 1, 64, 64)), 1);
    assert_eq!(Share::default().read_size(Offer::new(TOTAL, 0, 2, 1)), 0);
}
