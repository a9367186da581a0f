//! Times in JSON.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::dates::date_time;

/// The present time, as [`timestamp`] formats it.
pub fn now() -> String {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    timestamp(wall.as_millis() as u64)
}

/// Formats a time in milliseconds since the Unix epoch as `2026-11-21T06:00:00.123Z`.
pub fn timestamp(unix_ms: u64) -> String {
    let [year, month, day, hour, minute, second] = date_time(unix_ms / 1000);
    let ms = unix_ms % 1000;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checked with `date -u -d @SECONDS`.
    #[test]
    fn moments_are_written_as_dates() {
        assert_eq!(timestamp(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(timestamp(951_782_400_001), "2000-02-29T00:00:00.001Z");
        assert_eq!(timestamp(1_735_689_599_999), "2024-12-31T23:59:59.999Z");
        assert_eq!(timestamp(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
        assert!(!timestamp(u64::MAX).is_empty());
    }
}
