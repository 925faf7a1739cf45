use super::*;
use crate::name::MessageId;

/// Later than every entry.
const NOW: Clock = Clock { now_ms: 100, ago: Duration::from_millis(50) };

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

fn named(n: u8) -> Option<MessageName> {
    Some(MessageName::Id(MessageId([n; 16])))
}

/// A stream of the entries `first` to `last`, of messages of these names, of which `added` were ever added.
fn stream(first: u8, last: u8, added: Option<u64>) -> Found {
    Found {
        last: Mark { id: id(last.into()), entry: named(last) },
        added,
        len: u64::from(last - first) + 1,
        first: Some(id(first.into())),
        at: None,
        start: None,
        earlier: None,
        is_stamped: false,
    }
}

fn nothing() -> Found {
    Found {
        last: Mark { id: StreamId::MIN, entry: None },
        added: Some(0),
        len: 0,
        first: None,
        at: None,
        start: None,
        earlier: None,
        is_stamped: false,
    }
}

/// A place at the end of entries 1 to 5, from which it went on to 7.
fn at_seven(added: Option<u64>) -> Cursor {
    let mut cursor = Cursor::at_end(&stream(1, 5, added));
    for n in 6..8 {
        cursor.pass(id(n.into()), MessageName::Id(MessageId([n; 16])));
    }
    cursor
}

#[test]
fn a_cursor_resumes_from_its_entry_if_that_still_exists() {
    for added in [Some(5), None] {
        let mut cursor = at_seven(added);
        let found = Found { at: named(7), start: named(5), ..stream(1, 9, added.map(|_| 9)) };
        assert_eq!(cursor.resume(&found, NOW, true), None);
        assert_eq!(cursor.id(), id(7));
        assert_eq!(cursor.behind(), if added.is_some() { 2 } else { 1 });
    }
}

#[test]
fn trimmed_unread_entries_are_reported_with_a_count_if_the_server_has_one() {
    let after = |count| Missed { after: id(7), before: Some(id(10)), count, forgotten: false };
    assert_eq!(at_seven(Some(5)).resume(&stream(10, 12, Some(12)), NOW, true), Some(after(Some(2))));
    assert_eq!(at_seven(Some(5)).resume(&stream(8, 12, Some(12)), NOW, true), None);
    assert_eq!(at_seven(None).resume(&stream(10, 12, None), NOW, true), Some(after(None)));
}

#[test]
fn a_server_that_lost_its_data_is_read_from_the_beginning() {
    for same_process in [true, false] {
        let mut cursor = at_seven(Some(5));
        let missed = cursor.resume(&nothing(), NOW, same_process).expect("a gap");
        assert!(missed.forgotten);
        assert_eq!(cursor.id(), StreamId::MIN);
        // Its clock may be behind.
        assert_eq!(cursor.resume(&stream(2, 3, Some(2)), NOW, same_process), None);
        assert_eq!(cursor.id(), StreamId::MIN);
    }
}

#[test]
fn a_rolled_back_stream_is_reread_from_the_subscription_start() {
    // The entry 7 holds another message now.
    let mut cursor = at_seven(Some(5));
    let found = Found { at: named(77), start: named(5), ..stream(1, 7, Some(7)) };
    assert!(cursor.resume(&found, NOW, false).is_some_and(|missed| missed.forgotten));
    assert_eq!(cursor.id(), id(5));
    // It went back beyond the start: what is there is older.
    let mut cursor = at_seven(Some(5));
    assert!(cursor.resume(&stream(1, 4, Some(4)), Clock { now_ms: 2_000, ..NOW }, false).is_some());
    assert_eq!(cursor.id(), id(4));
    // … unless its clock is behind: then it may have been added since.
    let mut cursor = at_seven(Some(5));
    let behind = Clock { now_ms: 4, ..NOW };
    assert!(cursor.resume(&stream(1, 4, Some(4)), behind, false).is_some());
    assert_eq!(cursor.id(), StreamId::MIN);
    // Even the start is another message.
    let mut cursor = at_seven(Some(5));
    let found = Found { at: None, start: named(55), ..stream(1, 6, Some(6)) };
    assert!(cursor.resume(&found, NOW, false).is_some());
    assert_eq!(cursor.id(), StreamId::MIN);
}

#[test]
fn a_stream_that_is_recreated_with_lower_ids_is_read_although_the_start_has_no_entry() {
    let start = Found { last: Mark { id: id(5), entry: None }, ..nothing() };
    let mut unused = Cursor::at_end(&start);
    let mut used = unused;
    used.pass(id(7), MessageName::Anonymous);
    assert!(unused.resume(&stream(1, 4, Some(4)), NOW, true).is_some());
    assert!(used.resume(&stream(1, 6, Some(6)), NOW, true).is_some());
    assert_eq!([unused.id(), used.id()], [StreamId::MIN; 2]);
}

#[test]
fn a_late_broker_is_read_from_the_subscription_start_by_its_own_clock() {
    let clock = Clock { now_ms: 10_000_000, ago: Duration::from_secs(3_600) };
    let entry = |ms| Mark { id: id(ms), entry: None };
    let found = |first, last, added| Found { last: entry(last), first: Some(id(first)), added, len: 2, ..nothing() };
    // 3,600 s ago, less the drift of the clocks and a second.
    let from = 10_000_000 - 3_600_000 - 721 - 1_000;
    let (cursor, missed) = Cursor::since(&found(1_000, 9_000_000, Some(2)), clock);
    assert_eq!((cursor.id(), missed), (StreamId { ms: from - 1, seq: u64::MAX }, None));
    // Everything is older.
    let (cursor, missed) = Cursor::since(&found(1_000, from - 1, Some(2)), clock);
    assert_eq!((cursor.id(), missed), (id(from - 1), None));
    // What is there is newer, and something has been removed.
    let (_, missed) = Cursor::since(&found(8_000_000, 9_000_000, Some(3)), clock);
    assert!(missed.is_some_and(|missed| missed.count.is_none()));
    let (_, missed) = Cursor::since(&found(8_000_000, 9_000_000, Some(2)), clock);
    assert_eq!(missed, None);
}

#[test]
fn a_gap_check_counts_only_entries_trimmed_before_the_read() {
    let before = at_seven(Some(5));
    let read = |last: u8, from: u8| {
        let mut cursor = before;
        (from..=last).for_each(|n| cursor.pass(id(n.into()), MessageName::Id(MessageId([n; 16]))));
        cursor
    };
    // 8 and 9 were gone when 10 to 20 were read; by now 12 is the first.
    let found = stream(12, 30, Some(30));
    let missed = read(20, 10).check(&before, 2, &found);
    assert_eq!(missed.map(|missed| missed.count), Some(Some(2)));
    // Nothing was missing.
    assert_eq!(read(20, 8).check(&before, 4, &found), None);
    // The place itself is still there.
    let found = Found { at: named(7), ..stream(7, 30, None) };
    assert_eq!(read(20, 8).check(&before, 0, &found), None);
}

#[test]
fn entries_deleted_by_an_operator_are_detected_by_count() {
    // Of 8 to 12 only the last was left when the place was read on from.
    let mut cursor = at_seven(Some(5));
    cursor.pass(id(12), MessageName::Id(MessageId([12; 16])));
    let found = Found { at: named(12), start: None, ..stream(12, 12, Some(12)) };
    let missed = Missed { after: id(5), before: Some(id(12)), count: Some(4), forgotten: false };
    assert_eq!(cursor.resume(&found, NOW, true), Some(missed));
    assert_eq!(cursor.resume(&found, NOW, true), None);
}

#[test]
fn a_publishers_clock_alone_skips_no_entry_in_silence() {
    let since = |ahead_ms, is_stamped| {
        let last = Mark { id: id(NOW.now_ms + ahead_ms), entry: named(1) };
        let found = Found { last, earlier: Some(last.id), is_stamped, ..stream(1, 1, Some(1)) };
        let (cursor, missed) = Cursor::since(&found, NOW);
        (if cursor.id() == last.id { "skipped" } else { "delivered" }, missed.is_some())
    };
    assert_eq!(since(DOUBTFUL_MS, false), ("delivered", false));
    assert_eq!(since(DOUBTFUL_MS + 1, false), ("skipped", true));
    assert_eq!(since(DOUBTFUL_MS, true), ("skipped", false));
}

#[test]
fn the_count_of_a_deleted_stream_hides_no_gap_in_its_successor() {
    // Seven entries were read from the old stream. The new one has trimmed three of its nine.
    let (before, recreated) = (at_seven(Some(5)), stream(13, 18, Some(9)));
    assert!(at_seven(Some(5)).check(&before, 0, &recreated).is_some());
    assert!(at_seven(Some(5)).resume(&recreated, NOW, true).is_some());
}

#[test]
fn a_read_that_has_passed_into_a_recreated_stream_reports_one_gap() {
    // The new stream has reissued 6 and 7, so the read began at 8.
    for last in [8, 9] {
        let mut cursor = at_seven(Some(5));
        cursor.pass(id(8), MessageName::Id(MessageId([8; 16])));
        let found = Found { at: named(8), ..stream(6, last, Some(u64::from(last) - 5)) };
        let lost = Missed { after: id(5), before: None, count: None, forgotten: true };
        assert_eq!(cursor.resume(&found, NOW, true), Some(lost));
        assert_eq!(cursor.resume(&found, NOW, true), None);
        assert_eq!(cursor.id(), id(8));
    }
}
