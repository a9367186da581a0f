//! Formats and parses times in UTC: timestamps in JSON, and the compact form in file names.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The current time in the form of [`format_timestamp`].
pub fn timestamp_now() -> String {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format_timestamp(since_epoch.as_millis() as u64)
}

/// Formats a time in milliseconds since the Unix epoch as `2026-11-21T06:00:00.123Z`.
pub fn format_timestamp(unix_ms: u64) -> String {
    let [year, month, day, hour, minute, second] = date_time_parts(unix_ms / 1000);
    let ms = unix_ms % 1000;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

/// Formats a time as `20261121T090000Z`, the form in the names of backup files.
pub fn format_compact_utc(time: SystemTime) -> String {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs();
    let [year, month, day, hour, minute, second] = date_time_parts(seconds);
    format!("{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z")
}

/// Parses the form of [`format_compact_utc`] into seconds since the Unix epoch; `None` for any
/// other text.
pub fn parse_compact_utc(text: &str) -> Option<u64> {
    let (day, time) = text.strip_suffix('Z')?.split_once('T')?;
    let is_digits = |text: &str| text.bytes().all(|it| it.is_ascii_digit());
    if day.len() != 8 || time.len() != 6 || !is_digits(day) || !is_digits(time) {
        return None;
    }
    let number = |text: &str, from, to| text.get(from..to)?.parse::<u64>().ok();
    let (year, month, day) = (number(day, 0, 4)?, number(day, 4, 6)?, number(day, 6, 8)?);
    let (hour, minute, second) = (number(time, 0, 2)?, number(time, 2, 4)?, number(time, 4, 6)?);
    let year = year - u64::from(month <= 2 && year > 0);
    let month = (month + 9) % 12;
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    let days = days.checked_sub(719_469)?;
    let seconds = days * 86_400 + hour * 3600 + minute * 60 + second;
    // Formatting the result again rejects dates that do not exist, such as 30 February.
    (format_compact_utc(UNIX_EPOCH + Duration::from_secs(seconds)) == text).then_some(seconds)
}

/// The year, month, day, hour, minute and second in UTC, for a time in seconds since the Unix
/// epoch.
fn date_time_parts(seconds: u64) -> [u64; 6] {
    let (days, time) = (seconds / 86_400, seconds % 86_400);
    // Years start in March, so that the leap day comes last; 400 years have 146,097 days.
    let days = days + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let (day, month) =
        (day - (153 * month + 2) / 5 + 1, if month < 10 { month + 3 } else { month - 9 });
    let year = era * 400 + year + u64::from(month <= 2);
    [year, month, day, time / 3600, time / 60 % 60, time % 60]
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
        assert!(!format_timestamp(u64::MAX).is_empty());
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
            "00000000T000000Z",
            "2026é31T235959Z",
            "+0261231T235959Z",
        ] {
            assert_eq!(parse_compact_utc(text), None, "{text}");
        }
    }
}
