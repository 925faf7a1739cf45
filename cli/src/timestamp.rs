//! Formats points in time.

use std::time::{Duration, UNIX_EPOCH};

/// The start of the year 10000, which RFC 3339 cannot express.
const END_MS: u64 = 253_402_300_800_000;

/// Formats milliseconds since 1970 as a time in UTC, to the second.
pub(crate) fn utc(ms: u64) -> String {
    if ms >= END_MS {
        return format!("{ms} ms after 1970");
    }
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string().replace('T', " ")
}

#[cfg(test)]
mod tests {
    use flota_core::driver::Moment;
    use flota_core::parse::moment;
    use flota_core::time::Wall;

    use super::*;

    #[test]
    fn formatted_times_are_read_back() {
        assert_eq!(utc(0), "1970-01-01 00:00:00Z");
        assert_eq!(utc(END_MS - 1), "9999-12-31 23:59:59Z");
        assert_eq!(utc(u64::MAX), "18446744073709551615 ms after 1970");
        for day in (0..80_000u64).step_by(13) {
            let ms = day * 86_400_000 + 3_723_000;
            assert_eq!(moment(&utc(ms)), Ok(Moment::At(Wall(ms as i64))), "{}", utc(ms));
        }
    }
}
