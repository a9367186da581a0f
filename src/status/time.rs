//! Formats and parses times in UTC: timestamps in JSON, and the compact form in file names.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last millisecond of the year 9999. `humantime` panics on later times.
const MAX_UNIX_MS: u64 = 253_402_300_799_999;

/// The current time in the form of [`format_timestamp`].
pub fn timestamp_now() -> String {
    format_timestamp(unix_ms(SystemTime::now()))
}

/// Formats a time in milliseconds since the Unix epoch as `2026-11-21T06:00:00.123Z`.
pub fn format_timestamp(unix_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(MAX_UNIX_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Shortens a result of [`format_timestamp`] to `2026-11-21 06:00 UTC`.
pub fn format_minute(timestamp: &str) -> String {
    timestamp.get(..16).unwrap_or_default().replace('T', " ") + " UTC"
}

/// Formats a time as `20261121T090000Z`, the form in the names of backup files.
pub fn format_compact_utc(time: SystemTime) -> String {
    let timestamp = format_timestamp(unix_ms(time));
    timestamp
        .chars()
        .take_while(|it| *it != '.')
        .filter(char::is_ascii_alphanumeric)
        .chain(['Z'])
        .collect()
}

/// Parses the form of [`format_compact_utc`] into seconds since the Unix epoch; `None` for any
/// other text.
pub fn parse_compact_utc(text: &str) -> Option<u64> {
    let (year, month, day_and_hour) = (text.get(..4)?, text.get(4..6)?, text.get(6..11)?);
    let (minute, second) = (text.get(11..13)?, text.get(13..)?);
    let time =
        humantime::parse_rfc3339(&format!("{year}-{month}-{day_and_hour}:{minute}:{second}"))
            .ok()?;
    // Formatting the result again rejects leap seconds, fractions and other names of the zone.
    (format_compact_utc(time) == text).then(|| unix_ms(time) / 1000)
}

/// 0 for a time before 1970.
fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checked with `date -u -d @SECONDS`.
    #[test]
    fn timestamps_are_formatted_as_dates() {
        assert_eq!(format_timestamp(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(format_timestamp(951_782_400_001), "2000-02-29T00:00:00.001Z");
        assert_eq!(format_timestamp(1_735_689_599_999), "2024-12-31T23:59:59.999Z");
        assert_eq!(format_timestamp(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
        assert_eq!(format_timestamp(u64::MAX), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn times_are_written_as_the_calendar_has_them_and_read_again() {
        for (unix_seconds, text) in [
            (0, "19700101T000000Z"),
            (951_782_399, "20000228T235959Z"),
            (951_782_400, "20000229T000000Z"),
            (1_709_251_199, "20240229T235959Z"),
            (1_709_251_200, "20240301T000000Z"),
            (1_798_761_599, "20261231T235959Z"),
            (4_107_542_400, "21000301T000000Z"),
            (253_402_300_799, "99991231T235959Z"),
        ] {
            assert_eq!(format_compact_utc(UNIX_EPOCH + Duration::from_secs(unix_seconds)), text);
            assert_eq!(parse_compact_utc(text), Some(unix_seconds), "{text}");
        }
    }

    #[test]
    fn other_texts_are_no_times() {
        for text in [
            "",
            "20261231",
            "20261231T235959",
            "20260230T000000Z",
            "20261301T000000Z",
            "20261201T250000Z",
            "20261231T235960Z",
            "20261231T235959.5Z",
            "19691231T235959Z",
            "00000000T000000Z",
            "2026é31T235959Z",
            "+0261231T235959Z",
        ] {
            assert_eq!(parse_compact_utc(text), None, "{text}");
        }
    }
}
