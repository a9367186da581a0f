//! Parses the text of single flags (durations, sizes, ports, addresses) and collects the errors of
//! all flags.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::flags::Outside;

/// All errors in the settings; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(index, error)| {
            if index > 0 {
                f.write_str("\n")?;
            }
            error.fmt(f)
        })
    }
}

impl std::error::Error for ConfigErrors {}

/// An error in the settings: the flag, the value found, and how to correct it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The flag, with its dashes.
    pub flag: &'static str,
    /// What is wrong and how to correct it, as a sentence.
    pub problem: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.flag, self.problem)
    }
}

/// Parses flags one by one. An invalid value is recorded as an error and replaced by the flag's
/// default, so that parsing continues and finds the other errors too.
pub(crate) struct FlagReader<'a> {
    /// The flags (without dashes) whose value came from the environment.
    from_env: &'a BTreeSet<String>,
    /// The flags in `from_env` whose value is enclosed in quotes.
    quoted: &'a BTreeSet<String>,
    /// The default of each flag (without dashes) that has one.
    defaults: BTreeMap<String, String>,
    errors: Vec<ConfigError>,
    pub warnings: Vec<String>,
}

impl<'a> FlagReader<'a> {
    /// Creates a reader that takes its defaults from the clap definition `F`.
    pub fn new<F: Args>(outside: &'a Outside) -> FlagReader<'a> {
        let command = F::augment_args(clap::Command::new(""));
        let defaults = command.get_arguments().filter_map(|flag| {
            let default = flag.get_default_values().first()?.to_str()?;
            Some((flag.get_long()?.to_owned(), default.to_owned()))
        });
        FlagReader {
            from_env: &outside.from_env,
            quoted: &outside.quoted,
            defaults: defaults.collect(),
            errors: Vec::new(),
            warnings: outside.odd.clone(),
        }
    }

    /// Records an error. If the value came from a variable, the message names the variable, because
    /// the user would not find the flag on the command line.
    pub fn add_error(&mut self, flag: &'static str, problem: impl Into<String>) {
        let mut problem = problem.into();
        if self.is_from_env(flag) {
            let quoted = self.quoted.contains(flag.trim_start_matches('-'));
            let advice = if quoted { ": remove the quotes" } else { "" };
            problem.push_str(&format!(" (from {}{advice})", env_var_name(flag)));
        }
        self.errors.push(ConfigError { flag, problem });
    }

    /// Whether one of these flags has an error already. Checks that depend on such a flag are
    /// skipped, because they would check its default and report a second, misleading error.
    pub fn has_error(&self, flags: &[&str]) -> bool {
        self.errors.iter().any(|error| flags.contains(&error.flag))
    }

    /// Returns the warnings, or all errors if there is any.
    pub fn finish(self) -> Result<Vec<String>, ConfigErrors> {
        if self.errors.is_empty() { Ok(self.warnings) } else { Err(ConfigErrors(self.errors)) }
    }

    /// Whether the flag's value came from its environment variable.
    fn is_from_env(&self, flag: &str) -> bool {
        self.from_env.contains(flag.trim_start_matches('-'))
    }

    /// The default of a flag, as a user would write it.
    pub fn default_value(&self, flag: &str) -> &str {
        self.defaults.get(flag.trim_start_matches('-')).map_or("", String::as_str)
    }

    /// Returns the trimmed value. A variable that is set but empty, as templates produce for unset
    /// values, yields the default.
    pub fn text(&self, flag: &str, text: &str) -> String {
        let is_set = !text.trim().is_empty() || !self.is_from_env(flag);
        if is_set { text.trim() } else { self.default_value(flag) }.to_owned()
    }

    /// An optional value; an empty variable counts as not given.
    pub fn optional<'t, T: AsRef<str> + ?Sized>(
        &self,
        flag: &str,
        text: Option<&'t T>,
    ) -> Option<&'t str> {
        let text = text?.as_ref().trim();
        (!text.is_empty() || !self.is_from_env(flag)).then_some(text)
    }

    /// The path of an optional file. A flag with an empty path is an error: ignoring it would
    /// silently switch off the protection that the file was meant for.
    pub fn file(&mut self, flag: &'static str, text: Option<&String>) -> Option<PathBuf> {
        let path = self.optional(flag, text)?;
        if path.is_empty() {
            self.add_error(flag, "give the path of a file, or leave the flag out");
            return None;
        }
        Some(PathBuf::from(path))
    }

    pub fn duration(
        &mut self,
        flag: &'static str,
        text: &str,
        range: RangeInclusive<Duration>,
    ) -> Duration {
        let text = self.text(flag, text);
        match parse_duration(&text) {
            Some(duration) if range.contains(&duration) => return duration,
            Some(_) => self.add_error(
                flag,
                format!(
                    "'{text}' is out of range: give {} to {}",
                    format_duration(*range.start()),
                    format_duration(*range.end())
                ),
            ),
            None => self.add_error(
                flag,
                format!(
                    "'{text}' is not a time: give a number and a unit, such as 200ms, 1.5s or 2m"
                ),
            ),
        }
        parse_duration(self.default_value(flag)).unwrap_or(*range.start())
    }

    pub fn number(&mut self, flag: &'static str, text: &str, range: RangeInclusive<u32>) -> u32 {
        let text = self.text(flag, text);
        match text.parse::<u32>() {
            Ok(number) if range.contains(&number) => number,
            _ => {
                let (min, max) = (range.start(), range.end());
                self.add_error(flag, format!("'{text}' is not a number from {min} to {max}"));
                self.default_value(flag).parse().unwrap_or(*min)
            }
        }
    }

    pub fn size(&mut self, flag: &'static str, text: &str, range: RangeInclusive<u64>) -> u64 {
        let text = self.text(flag, text);
        match parse_size(&text) {
            Some(bytes) if range.contains(&bytes) => return bytes,
            Some(_) => {
                self.add_error(
                    flag,
                    format!("'{text}' is too little: give at least {} bytes", range.start()),
                );
            }
            None => self.add_error(
                flag,
                format!(
                    "'{text}' is not a size: give bytes, or a number and a unit, such as 512MB or 2GiB"
                ),
            ),
        }
        parse_size(self.default_value(flag)).unwrap_or(*range.start())
    }

    /// Parses `true` or `false` and their usual synonyms. A missing flag is false.
    pub fn boolean(&mut self, flag: &'static str, text: Option<&String>) -> bool {
        match self.optional(flag, text).map(str::to_ascii_lowercase).as_deref() {
            Some("true" | "yes" | "on" | "1") => true,
            None | Some("false" | "no" | "off" | "0") => false,
            Some(other) => {
                self.add_error(flag, format!("'{other}' is neither true nor false"));
                false
            }
        }
    }

    /// Parses a flag that takes one of two words, and returns whether it is the first, which must
    /// be the default.
    pub fn is_first_choice(&mut self, flag: &'static str, text: &str, choices: [&str; 2]) -> bool {
        let [first, second] = choices;
        match self.text(flag, text) {
            text if text == first => true,
            text if text == second => false,
            other => {
                self.add_error(flag, format!("'{other}' is unknown: give {first} or {second}"));
                true
            }
        }
    }

    /// Parses a port from 1 to 65535.
    pub fn port(&mut self, flag: &'static str, text: &str) -> u16 {
        let text = self.without_service_link(flag, text);
        match text.parse::<u16>() {
            Ok(port) if port > 0 => port,
            _ => {
                self.add_error(
                    flag,
                    format!("'{text}' is not a port: give a number from 1 to 65535"),
                );
                self.default_value(flag).parse().unwrap_or(1)
            }
        }
    }

    /// Parses a port, where 0 switches the listener off and yields `None`.
    pub fn port_or_off(&mut self, flag: &'static str, text: &str) -> Option<u16> {
        let text = self.without_service_link(flag, text);
        match text.parse::<u16>() {
            Ok(port) => (port > 0).then_some(port),
            Err(_) => {
                let problem = format!("'{text}' is not a port: give 1 to 65535, or 0 for none");
                self.add_error(flag, problem);
                self.default_value(flag).parse().ok()
            }
        }
    }

    /// For a Service named `hive-peer`, Kubernetes sets `HIVE_PEER_PORT=tcp://10.0.0.1:6379`, which
    /// is also the variable of a flag. Such a value is replaced by the default, with a warning.
    fn without_service_link(&mut self, flag: &'static str, text: &str) -> String {
        let text = self.text(flag, text);
        let is_service_link =
            ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
        if !self.is_from_env(flag) || !is_service_link {
            return text;
        }
        let variable = env_var_name(flag);
        self.warnings.push(format!(
            "the variable {variable}={text} looks like a Kubernetes service link and is \
             ignored; set enableServiceLinks: false on the pod, or give {flag}"
        ));
        self.default_value(flag).to_owned()
    }

    /// An IP address; an IPv4 address mapped into IPv6 becomes the IPv4 address.
    pub fn ip(&mut self, flag: &'static str, text: &str) -> Option<IpAddr> {
        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => Some(ip.to_canonical()),
            Err(_) => {
                self.add_error(
                    flag,
                    format!("'{text}' is not an IP address such as 10.0.0.7 or fd00::7"),
                );
                None
            }
        }
    }

    /// `IP:PORT`, or only `IP` if there is a default port. `localhost` means 127.0.0.1.
    pub fn socket_addr(
        &mut self,
        flag: &'static str,
        text: &str,
        default_port: Option<u16>,
    ) -> Option<SocketAddr> {
        let numeric = match text.strip_prefix("localhost") {
            Some(rest) => format!("127.0.0.1{rest}"),
            None => text.to_owned(),
        };
        let with_port = numeric.parse::<SocketAddr>().ok();
        let without_port = default_port.and_then(|port| {
            let ip = numeric.trim_matches(['[', ']']).parse::<IpAddr>().ok()?;
            Some(SocketAddr::new(ip, port))
        });
        match with_port.or(without_port) {
            Some(addr) if addr.port() > 0 => {
                Some(SocketAddr::new(addr.ip().to_canonical(), addr.port()))
            }
            _ => {
                let form = if default_port.is_some() { "IP or IP:PORT" } else { "IP:PORT" };
                self.add_error(
                    flag,
                    format!("'{text}' is not an address: give {form}, IPv6 as [fd00::7]:6379"),
                );
                None
            }
        }
    }
}

/// The name of a flag's environment variable. `flag` may be given with or without its dashes.
pub fn env_var_name(flag: &str) -> String {
    format!("HIVE_{}", flag.trim_start_matches('-').replace('-', "_").to_uppercase())
}

/// Reads a duration: a number and one of `ms`, `s`, `m`, `h`, such as `200ms` or `1.5s`.
///
/// `None` for anything else: a missing unit, a sign, an exponent, more than a year. The crate
/// `humantime` would refuse `.5s` and `1.s`, which released versions accept.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit_s = match unit.trim() {
        "ms" => 0.001,
        "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        _ => return None,
    };
    let seconds = number.parse::<f64>().ok()? * unit_s;
    let rounded_ms = (seconds * 1000.0).round();
    (rounded_ms <= 365.0 * 86_400_000.0).then(|| Duration::from_millis(rounded_ms as u64))
}

/// Writes a duration in the form that [`parse_duration`] reads.
pub fn format_duration(duration: Duration) -> String {
    let ms = duration.as_millis();
    match ms {
        0 => "0s".to_owned(),
        _ if ms.is_multiple_of(60_000) => format!("{}m", ms / 60_000),
        _ if ms.is_multiple_of(1000) => format!("{}s", ms / 1000),
        _ if ms > 1000 => format!("{}s", ms as f64 / 1000.0),
        _ => format!("{ms}ms"),
    }
}

/// Reads a number of bytes. The unit may be missing or `B`, a power of 1000 (`KB`, `MB`, `GB`,
/// `TB`) or a power of 1024 (`KiB`, `MiB`, `GiB`, `TiB`), in upper or lower case. The Kubernetes
/// forms without `B` are accepted too: `Ki` to `Ti`, and `k`, `M`, `G`, `T`. Kubernetes also has
/// `m` for a thousandth, which is refused.
///
/// `None` for anything else, for fractions of a byte, and for results above 2^63, or above 2^53 if
/// the number has a decimal point.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit = match unit.trim() {
        decimal @ ("k" | "K" | "M" | "G" | "T") => format!("{decimal}b"),
        other => other.to_owned(),
    };
    let unit = unit.to_ascii_lowercase();
    let power = |base: u64, exponent| Some(base.pow(exponent));
    let unit_bytes = match unit.as_str() {
        "" | "b" => Some(1),
        "kb" => power(1000, 1),
        "mb" => power(1000, 2),
        "gb" => power(1000, 3),
        "tb" => power(1000, 4),
        "kib" | "ki" => power(1024, 1),
        "mib" | "mi" => power(1024, 2),
        "gib" | "gi" => power(1024, 3),
        "tib" | "ti" => power(1024, 4),
        _ => None,
    }?;
    if !number.contains('.') {
        let bytes = number.parse::<u64>().ok()?.checked_mul(unit_bytes)?;
        return (bytes <= 1 << 63).then_some(bytes);
    }
    let bytes = number.parse::<f64>().ok()? * unit_bytes as f64;
    (bytes.fract() == 0.0 && bytes <= (1_u64 << 53) as f64).then_some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_with_their_unit() {
        let ms = |text| parse_duration(text).map(|duration| duration.as_millis());
        assert_eq!(ms("200ms"), Some(200));
        assert_eq!(ms("1s"), Some(1000));
        assert_eq!(ms("1.5s"), Some(1500));
        assert_eq!((ms(".5s"), ms("1.s")), (Some(500), Some(1000)));
        assert_eq!(ms("2m"), Some(120_000));
        assert_eq!(ms("1h"), Some(3_600_000));
        for bad in
            ["", "5", "-1s", "1e3s", "s", ".", "1.2.3s", "1 week", "99999999h", "NaNs", "infs"]
        {
            assert_eq!(ms(bad), None, "{bad}");
        }
    }

    #[test]
    fn sizes_are_read_with_or_without_a_unit() {
        assert_eq!(parse_size("1048576"), Some(1 << 20));
        assert_eq!(parse_size("512MB"), Some(512_000_000));
        assert_eq!(parse_size("2GiB"), Some(2 << 30));
        assert_eq!(parse_size(" 1.5 gi "), Some(3 << 29));
        assert_eq!(parse_size("1TiB"), Some(1 << 40));
        assert_eq!(parse_size("1G"), Some(1_000_000_000));
        assert_eq!(parse_size("1.5k"), Some(1500));
        for bad in [
            "",
            "GB",
            "-1",
            "1e9",
            "1.5",
            "0.3B",
            "1.2.3GB",
            "5 cats",
            "99999999999TB",
            "NaN",
            "1m",
        ] {
            assert_eq!(parse_size(bad), None, "{bad}");
        }
    }

    #[test]
    fn durations_are_written_as_they_are_read() {
        for text in ["0s", "200ms", "1s", "1.5s", "2m", "90s"] {
            let duration = parse_duration(text).expect(text);
            assert_eq!(parse_duration(&format_duration(duration)), Some(duration), "{text}");
        }
    }
}
