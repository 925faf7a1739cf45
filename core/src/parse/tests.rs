use proptest::prelude::*;

use super::*;

#[test]
fn durations_take_units_and_bare_numbers_are_seconds() {
    let forms = [
        ("0", 0),
        ("5", 5_000),
        ("0.25", 250),
        (".5", 500),
        ("1e3", 1_000_000),
        (" 5\r", 5_000),
        ("500ms", 500),
        ("5s", 5_000),
        ("5 S", 5_000),
        (".5s", 500),
        ("5m", 300_000),
        ("5 min", 300_000),
        ("1.5h", 5_400_000),
        ("1h30m", 5_400_000),
        ("1 hour 30 minutes", 5_400_000),
        ("7d", 604_800_000),
        ("1,000d 1h", 86_403_600_000),
        ("1w", 604_800_000),
    ];
    for (text, ms) in forms {
        assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text:?}");
    }
}

#[test]
fn invalid_and_ambiguous_durations_are_refused() {
    for text in [
        "",
        " ",
        "s",
        "soon",
        "nan",
        "inf",
        "1,5s",
        "1,500s",
        "1,5d",
        "2h ago",
        "1 5s",
        "1h30",
        "1:30",
        "5 parsecs",
        "1.2.3s",
    ] {
        assert_eq!(duration(text), Err(NOT_A_DURATION), "{text:?}");
    }
    for text in ["1e30", "99999999999999999999s", "18446744073709551615s 1000ms"] {
        assert_eq!(duration(text), Err(OUT_OF_RANGE), "{text:?}");
    }
    assert_eq!((duration("-5"), duration("-5s")), (Err(NEGATIVE), Err(NEGATIVE)));
    assert_eq!(duration("5M"), Err(AMBIGUOUS_M));
    assert_eq!(position("1h5M"), Err(AMBIGUOUS_M));
}

#[test]
fn moments_are_ages_or_times() {
    assert_eq!(moment("250ms"), Ok(Moment::Ago(Duration::from_millis(250))));
    assert_eq!(moment("1.5d"), Ok(Moment::Ago(Duration::from_secs(129_600))));
    for text in ["2h ago", "2 hours AGO", "2h 0m overdue"] {
        assert_eq!(moment(text), Ok(Moment::Ago(Duration::from_secs(7_200))), "{text}");
    }
    assert_eq!(moment("Just now"), Ok(Moment::Ago(Duration::ZERO)));
    let same_time = [
        "2026-01-31 18:30:00 UTC",
        "2026-01-31 18:30 gmt",
        "2026-01-31 18:30:00 UTC (2h 5m ago)",
        "2026-01-31 18:30:00 +0000 UTC",
        "2026-01-31T19:30:00+0100",
        "2026-01-31 19:30:00 +0100",
        "2026-01-31 19:30:00+01",
        "2026-01-31T18:30:00,000000000+00:00",
        "2026-01-31 9:30 -09",
        "2026-02-01 0:00:00 GMT+5:30",
        "1769884200",
        "1769884200000",
        "1769884200000-7",
    ];
    for text in same_time {
        assert_eq!(moment(text), Ok(Moment::At(Wall(1_769_884_200_000))), "{text}");
    }
    let times = [
        ("1900-01-01", -2_208_988_800_000),
        ("1970-01-01", 0),
        ("2000-03-01T00:00:00Z", 951_868_800_000),
        ("2024-02-29T23:59:59.5Z", 1_709_251_199_500),
        ("2024-02-29t23:59:59.123456789012z", 1_709_251_199_123),
        ("2026-01-31 18:30", 1_769_884_200_000),
        ("2026-01-31T19:30:00+01:00", 1_769_884_200_000),
        ("2026-01-31T13:00:00.000-05:30", 1_769_884_200_000),
    ];
    for (text, ms) in times {
        assert_eq!(moment(text), Ok(Moment::At(Wall(ms))), "{text}");
    }
}

#[test]
fn invalid_moments_are_refused() {
    let invalid = [
        "",
        "0",
        "5",
        "s",
        "-5s",
        "99999999999999999999s",
        "1900-02-29",
        "2026-02-29",
        "2026-13-01",
        "2026-1-31",
        "2026-01-31T",
        "2026-01-31T24:00",
        "2026-01-31T10",
        "2026-01-31T10:00:00.",
        "2026-01-31T10:00+1",
        "2026-01-31T10:00:00.12xZ",
        "2026-01-31T10:00:00Z5",
        "2026-01-31 10:00 CET",
        "2026-01-31 10:00+24:00",
        "2026-01-31 10:00+100",
        "2026-01",
        "20260131",
        "01/02/2026",
        "ago",
        "tomorrow",
        "äöüäöüäöü",
    ];
    for text in invalid {
        assert_eq!(moment(text), Err(NOT_A_MOMENT), "{text}");
    }
}

#[test]
fn positions_are_words_moments_or_entry_ids() {
    let at = |ms| Ok(Position::At(Moment::At(Wall(ms))));
    assert_eq!(position("start"), Ok(Position::Start));
    assert_eq!(position("now"), Ok(Position::Now));
    assert_eq!((position("START"), position(" Now")), (Ok(Position::Start), Ok(Position::Now)));
    assert_eq!(position("0-0"), at(0));
    assert_eq!(position("1700000000000-5"), at(1_700_000_000_000));
    assert_eq!(position("2026-01-31"), at(1_769_817_600_000));
    assert_eq!((position("5"), position("end")), (Err(NOT_A_POSITION), Err(NOT_A_POSITION)));
}

#[test]
fn numbers_take_separators_only_between_groups_of_three_digits() {
    for text in ["1000000", "+1000000", " 1,000,000 ", "1_000_000", "1'000'000", "1 000 000", "1\u{202f}000\u{202f}000"]
    {
        assert_eq!(number(text), Ok(1_000_000_u32), "{text}");
    }
    assert_eq!(number("1,000.5"), Ok(1_000.5));
    for text in ["", "1,5", "0,500", "1000,000", ",000", "1,000,", "1.000,5", "1k"] {
        assert_eq!(number::<f64>(text), Err(NOT_A_NUMBER), "{text}");
    }
    assert_eq!((number::<u32>("1.000"), number::<u8>("1,000")), (Err(NOT_A_NUMBER), Err(NOT_A_NUMBER)));
}

#[test]
fn localhost_is_the_only_name_to_listen_on() {
    assert_eq!(listen_address("LocalHost:80"), Ok(([127, 0, 0, 1], 80).into()));
    assert_eq!(listen_address("[::1]:0").map(|address| address.is_ipv6()), Ok(true));
    for text in ["localhost", ":80", "example.com:80", "1localhost:80", "localhost:65536"] {
        assert_eq!(listen_address(text), Err(NOT_AN_ADDRESS), "{text}");
    }
}

proptest! {
    #[test]
    fn formatted_durations_are_read_back(seconds in 0..u64::MAX / 2, nanos in 0..1_000_000_000_u32) {
        let value = Duration::new(seconds, nanos);
        prop_assert_eq!(duration(&format!("{}", humantime::format_duration(value))), Ok(value));
    }

    #[test]
    fn no_text_panics(text in "(2026-01-31T)?[0-9:., +()Zµäsmhyd-]{0,24}") {
        let _ = (duration(&text), position(&text), number::<u64>(&text));
    }
}
