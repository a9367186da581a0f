//! The validity of an X.509 certificate: its two dates, and their meaning today.
//!
//! Only these parts of the DER encoding are parsed. Whether a certificate is trusted is decided
//! elsewhere.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_status::dates::parse_compact_utc;

/// A certificate that expires within this time is reported.
pub const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(14 * SECONDS_PER_DAY);
const SECONDS_PER_DAY: u64 = 86_400;

const TAG_SEQUENCE: u8 = 0x30;
const TAG_UTC_TIME: u8 = 0x17;
const TAG_GENERALIZED_TIME: u8 = 0x18;
/// The tag of the version, which is missing in version 1.
const TAG_VERSION: u8 = 0xa0;

/// The validity period of a certificate, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateValidity {
    /// Last second (`notAfter`). It is the first field, so that the certificate that expires
    /// earlier sorts first.
    pub not_after: u64,
    /// First second (`notBefore`).
    pub not_before: u64,
}

/// The state of a certificate at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateStatus {
    /// It becomes valid in this many seconds.
    NotYetValid(u64),
    /// It expires in this many seconds.
    Valid(u64),
    /// It expired this many seconds ago.
    Expired(u64),
}

impl CertificateValidity {
    /// Parses the dates of a DER certificate; `None` if that is not possible.
    pub fn parse(der: &[u8]) -> Option<CertificateValidity> {
        let (certificate, _) = expect_der_element(der, TAG_SEQUENCE)?;
        let (mut fields, _) = expect_der_element(certificate, TAG_SEQUENCE)?;
        if fields.first() == Some(&TAG_VERSION) {
            fields = expect_der_element(fields, TAG_VERSION)?.1;
        }
        // Serial number, signature algorithm, issuer.
        for _ in 0..3 {
            fields = skip_der_element(fields)?;
        }
        let (dates, _) = expect_der_element(fields, TAG_SEQUENCE)?;
        let (not_before, rest) = parse_der_time(dates)?;
        let (not_after, _) = parse_der_time(rest)?;
        Some(CertificateValidity { not_after, not_before })
    }

    /// The state at this time.
    pub fn status(&self, now: SystemTime) -> CertificateStatus {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        if now < self.not_before {
            CertificateStatus::NotYetValid(self.not_before - now)
        } else if now > self.not_after {
            CertificateStatus::Expired(now - self.not_after)
        } else {
            CertificateStatus::Valid(self.not_after - now)
        }
    }

    /// Whether to report it.
    pub fn needs_warning(&self, now: SystemTime) -> bool {
        !matches!(self.status(now), CertificateStatus::Valid(remaining) if remaining > EXPIRY_WARNING_PERIOD.as_secs())
    }
}

impl fmt::Display for CertificateStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CertificateStatus::NotYetValid(seconds) => {
                write!(f, "is valid only in {}", HumanSeconds(*seconds))
            }
            CertificateStatus::Valid(seconds) => write!(f, "expires in {}", HumanSeconds(*seconds)),
            CertificateStatus::Expired(seconds) => {
                write!(f, "expired {} ago", HumanSeconds(*seconds))
            }
        }
    }
}

/// Seconds, formatted in a suitable unit.
struct HumanSeconds(u64);

impl fmt::Display for HumanSeconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            seconds @ ..120 => write!(f, "{seconds} s"),
            seconds @ ..7_200 => write!(f, "{} minutes", seconds / 60),
            seconds @ ..172_800 => write!(f, "{} hours", seconds / 3_600),
            seconds => write!(f, "{} days", seconds / SECONDS_PER_DAY),
        }
    }
}

/// The content of the first element, which must have this tag, and the rest.
fn expect_der_element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (actual_tag, content, rest) = parse_der_element(der)?;
    (actual_tag == tag).then_some((content, rest))
}

fn skip_der_element(der: &[u8]) -> Option<&[u8]> {
    Some(parse_der_element(der)?.2)
}

/// Tag, content and rest.
fn parse_der_element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        // Three bytes of length are enough for 16 MiB. No certificate is larger.
        0x81..=0x83 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ` as seconds since the Unix epoch, and the rest.
fn parse_der_time(der: &[u8]) -> Option<(u64, &[u8])> {
    let (tag, text, rest) = parse_der_element(der)?;
    let text = std::str::from_utf8(text).ok()?;
    let century = match tag {
        TAG_UTC_TIME if text < "5" => "20",
        TAG_UTC_TIME => "19",
        TAG_GENERALIZED_TIME => "",
        _ => return None,
    };
    let text = format!("{century}{text}");
    let (day, time) = text.split_at_checked(8)?;
    // Dates before the epoch count as the epoch.
    let before_epoch = day.get(..4)?.parse::<u64>().ok()? < 1970;
    let seconds = if before_epoch { 0 } else { parse_compact_utc(&format!("{day}T{time}"))? };
    Some((seconds, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_time(text: &str) -> Option<u64> {
        let tag = if text.len() == 13 { TAG_UTC_TIME } else { TAG_GENERALIZED_TIME };
        let mut der = vec![tag, u8::try_from(text.len()).expect("short")];
        der.extend_from_slice(text.as_bytes());
        parse_der_time(&der).map(|(at, _)| at)
    }

    /// Checked with `date -u -d @SECONDS`.
    #[test]
    fn dates_are_seconds() {
        assert_eq!(parse_time("700101000000Z"), Some(0));
        assert_eq!(parse_time("000229000000Z"), Some(951_782_400));
        assert_eq!(parse_time("241231235959Z"), Some(1_735_689_599));
        assert_eq!(parse_time("21000301000000Z"), Some(4_107_542_400));
        assert_eq!(parse_time("19500101000000Z"), Some(0));
        for bad in
            ["2412312359Z", "241331000000Z", "24123100000xZ", "2412310000000", "é41231000000Z"]
        {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }

    #[test]
    fn the_dates_of_a_certificate_are_found() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(vec!["redis".to_owned()]).expect("a name");
        params.not_before = rcgen::date_time_ymd(2024, 2, 29);
        params.not_after = rcgen::date_time_ymd(2060, 1, 1);
        let certificate = params.self_signed(&key).expect("a certificate");
        let der = certificate.der();
        let expected = CertificateValidity { not_before: 1_709_164_800, not_after: 2_840_140_800 };
        assert_eq!(CertificateValidity::parse(der), Some(expected));
        for length in 0..der.len().min(200) {
            // Cut anywhere it is no certificate, and nothing panics.
            assert_eq!(CertificateValidity::parse(&der[..length]), None);
        }
        for at in 0..200 {
            let mut corrupted = der.to_vec();
            corrupted[at] ^= 0xff;
            let _ = CertificateValidity::parse(&corrupted);
        }
    }

    #[test]
    fn a_certificate_that_expires_soon_needs_a_warning() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let validity = CertificateValidity {
            not_before: 10 * SECONDS_PER_DAY,
            not_after: 100 * SECONDS_PER_DAY,
        };
        assert!(validity.needs_warning(at(9 * SECONDS_PER_DAY)));
        assert!(!validity.needs_warning(at(85 * SECONDS_PER_DAY)));
        assert!(validity.needs_warning(at(87 * SECONDS_PER_DAY)));
        assert_eq!(validity.status(at(87 * SECONDS_PER_DAY)).to_string(), "expires in 13 days");
        assert_eq!(validity.status(at(101 * SECONDS_PER_DAY)).to_string(), "expired 24 hours ago");
        assert_eq!(
            validity.status(at(10 * SECONDS_PER_DAY - 90)).to_string(),
            "is valid only in 90 s"
        );
    }
}
