//! The settings of a session, as requests that repeat them.

use std::fmt;

use hive_resp::{append_request, max_request_len};
use zeroize::Zeroizing;

use crate::commands::SessionSetting;

/// Maximum size of the values of a session, including unconfirmed ones.
pub(super) const MAX_SETTINGS_BYTES: usize = 16 * 1024;

/// Values of some settings. They are wiped from memory when dropped.
///
/// The format, for each setting in order: its number, the number of its arguments, and each
/// argument after its length (two bytes). No arguments: the default of a new connection.
#[derive(Default)]
pub(super) struct SessionSettings(Zeroizing<Box<[u8]>>);

/// One setting of [`SessionSettings`].
#[derive(Clone, Copy)]
struct SessionSettingEntry<'a> {
    setting: SessionSetting,
    arg_count: u8,
    encoded_args: &'a [u8],
}

impl SessionSettings {
    /// `None` if they are larger than [`MAX_SETTINGS_BYTES`].
    pub(super) fn new<W: AsRef<[u8]>>(
        settings: &[(SessionSetting, &[W])],
    ) -> Option<SessionSettings> {
        let encoded_len = |args: &[W]| args.iter().map(|arg| 2 + arg.as_ref().len()).sum::<usize>();
        let length = settings.iter().map(|(_, args)| 2 + encoded_len(args)).sum();
        if length > MAX_SETTINGS_BYTES
            || settings.iter().any(|(_, args)| args.len() > u8::MAX.into())
        {
            return None;
        }
        // The buffer never grows, so that no copy remains in memory.
        let mut out = Vec::with_capacity(length);
        for (setting, args) in settings {
            out.extend([*setting as u8, args.len() as u8]);
            for arg in args.iter().map(AsRef::as_ref) {
                out.extend((arg.len() as u16).to_be_bytes());
                out.extend_from_slice(arg);
            }
        }
        Some(SessionSettings(Zeroizing::new(out.into_boxed_slice())))
    }

    /// Size in bytes.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Overwrites values with those in `changes`.
    pub(super) fn apply(&mut self, changes: &SessionSettings) {
        let merged = |setting| changes.entry(setting).or_else(|| self.entry(setting));
        self.0 = encode_entries(|setting| merged(setting).filter(|entry| entry.arg_count > 0));
    }

    /// Removes all other settings.
    pub(super) fn retain(&mut self, retained: &[SessionSetting]) {
        self.0 =
            encode_entries(|setting| self.entry(setting).filter(|_| retained.contains(&setting)));
    }

    /// The requests that repeat these settings, and their number.
    pub(super) fn requests(&self, settings: &[SessionSetting]) -> (Zeroizing<Vec<u8>>, u32) {
        let entries = || settings.iter().filter_map(|setting| self.entry(*setting));
        let length = entries().map(|entry| max_request_len(entry.request_args())).sum();
        let mut out = Zeroizing::new(Vec::with_capacity(length));
        for entry in entries() {
            append_request(&mut out, entry.request_args().count(), entry.request_args());
        }
        (out, entries().count() as u32)
    }

    /// Whether they include this setting.
    pub(super) fn contains(&self, setting: SessionSetting) -> bool {
        self.entry(setting).is_some()
    }

    /// The arguments of a setting; none if it has its default.
    pub(super) fn args(&self, setting: SessionSetting) -> impl Iterator<Item = &[u8]> {
        self.entry(setting).into_iter().flat_map(|entry| entry.args())
    }

    fn entry(&self, setting: SessionSetting) -> Option<SessionSettingEntry<'_>> {
        let mut rest = &self.0[..];
        while let [id, count, args @ ..] = rest {
            let mut entry = SessionSettingEntry { setting, arg_count: *count, encoded_args: args };
            let length = entry.args().map(|arg| 2 + arg.len()).sum();
            (entry.encoded_args, rest) = args.split_at_checked(length)?;
            if *id == setting as u8 {
                return Some(entry);
            }
        }
        None
    }
}

impl fmt::Debug for SessionSettings {
    /// Prints no secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").field("bytes", &self.len()).finish_non_exhaustive()
    }
}

impl<'a> SessionSettingEntry<'a> {
    /// The arguments of the request that repeats it.
    fn request_args(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.setting.prefix().iter().copied().chain(self.args())
    }

    fn args(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = self.encoded_args;
        (0..self.arg_count).map_while(move |_| {
            let (length, after) = rest.split_first_chunk()?;
            let (arg, after) = after.split_at_checked(u16::from_be_bytes(*length).into())?;
            rest = after;
            Some(arg)
        })
    }
}

fn encode_entries<'a>(
    entry: impl Fn(SessionSetting) -> Option<SessionSettingEntry<'a>>,
) -> Zeroizing<Box<[u8]>> {
    let entries = || SessionSetting::ALL.into_iter().filter_map(&entry);
    let mut out = Vec::with_capacity(entries().map(|entry| 2 + entry.encoded_args.len()).sum());
    for entry in entries() {
        out.extend([entry.setting as u8, entry.arg_count]);
        out.extend_from_slice(entry.encoded_args);
    }
    Zeroizing::new(out.into_boxed_slice())
}
