//! Times in JSON.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::dates::date_time_parts;

/// The present time, as [`format_timestamp`] formats it.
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
}
