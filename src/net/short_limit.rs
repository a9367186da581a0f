//! Time limits of a second or less, which no flag sets. A process on a busy machine can miss them,
//! so tests stretch all of them by one factor.

use std::sync::LazyLock;
use std::time::Duration;

/// The environment variable that holds the factor. It is only meant for tests: with stretched
/// limits, clients wait longer than the manual promises.
pub const STRETCH_VARIABLE: &str = "HIVE_TEST_STRETCH";

/// The largest factor. With a larger one, a switchover could outlast the request for it.
pub const MAX_STRETCH_FACTOR: u32 = 5;

/// The factor of this process. It is 1 unless [`STRETCH_VARIABLE`] is set.
pub fn stretch_factor() -> u32 {
    static FACTOR: LazyLock<u32> = LazyLock::new(|| {
        let Some(text) = std::env::var_os(STRETCH_VARIABLE) else { return 1 };
        text.to_str().and_then(parse_factor).unwrap_or_else(|| {
            let what = format!(
                "{STRETCH_VARIABLE} has no effect: give a number from 1 to {MAX_STRETCH_FACTOR}"
            );
            tracing::warn!(event = "setting_warning", what, "a setting needs attention");
            1
        })
    });
    *FACTOR
}

fn parse_factor(text: &str) -> Option<u32> {
    text.parse().ok().filter(|factor| (1..=MAX_STRETCH_FACTOR).contains(factor))
}

/// A time limit that grows with the [`stretch_factor`].
#[derive(Clone, Copy, Debug)]
pub struct ShortLimit(Duration);

impl ShortLimit {
    #[must_use]
    pub const fn from_millis(milliseconds: u64) -> ShortLimit {
        ShortLimit(Duration::from_millis(milliseconds))
    }

    #[must_use]
    pub fn get(self) -> Duration {
        self.0 * stretch_factor()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_factor_neither_shortens_nor_removes_a_limit() {
        let factors = ["1", "5", "0", "6", "-1", "0.5", ""].map(parse_factor);
        assert_eq!(factors, [Some(1), Some(5), None, None, None, None, None]);
    }
}
