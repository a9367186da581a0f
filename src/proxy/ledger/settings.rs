//! The settings of a session, as requests that repeat them.

use std::fmt;

use hive_resp::{put_request, request_max};
use zeroize::Zeroizing;

use crate::commands::Setting;

/// Maximum size of the values of a session, including unconfirmed ones.
pub(super) const BYTES_MAX: usize = 16 * 1024;

/// Values of some settings. They are wiped from memory when dropped.
///
/// The format, for each setting in order: its number, the number of its arguments, and each
/// argument after its length (two bytes). No arguments: the default of a new connection.
#[derive(Default)]
pub(super) struct Values(Zeroizing<Box<[u8]>>);

/// One setting of [`Values`].
#[derive(Clone, Copy)]
struct Entry<'a> {
    setting: Setting,
    count: u8,
    words: &'a [u8],
}

impl Values {
    /// `None` if they are larger than [`BYTES_MAX`].
    pub(super) fn new<W: AsRef<[u8]>>(settings: &[(Setting, &[W])]) -> Option<Values> {
        let bytes = |words: &[W]| words.iter().map(|word| 2 + word.as_ref().len()).sum::<usize>();
        let length = settings.iter().map(|(_, words)| 2 + bytes(words)).sum();
        if length > BYTES_MAX || settings.iter().any(|(_, words)| words.len() > u8::MAX.into()) {
            return None;
        }
        // The buffer never grows, so that no copy remains in memory.
        let mut out = Vec::with_capacity(length);
        for (setting, words) in settings {
            out.extend([*setting as u8, words.len() as u8]);
            for word in words.iter().map(AsRef::as_ref) {
                out.extend((word.len() as u16).to_be_bytes());
                out.extend_from_slice(word);
            }
        }
        Some(Values(Zeroizing::new(out.into_boxed_slice())))
    }

    /// Size in bytes.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Overwrites values with those in `changes`.
    pub(super) fn apply(&mut self, changes: &Values) {
        let new = |setting| changes.entry(setting).or_else(|| self.entry(setting));
        self.0 = collect(|setting| new(setting).filter(|entry| entry.count > 0));
    }

    /// Removes all other settings.
    pub(super) fn retain(&mut self, kept: &[Setting]) {
        self.0 = collect(|setting| self.entry(setting).filter(|_| kept.contains(&setting)));
    }

    /// The requests that repeat these settings, and their number.
    pub(super) fn requests(&self, settings: &[Setting]) -> (Zeroizing<Vec<u8>>, u32) {
        let entries = || settings.iter().filter_map(|setting| self.entry(*setting));
        let length = entries().map(|entry| request_max(entry.request())).sum();
        let mut out = Zeroizing::new(Vec::with_capacity(length));
        for entry in entries() {
            put_request(&mut out, entry.request().count(), entry.request());
        }
        (out, entries().count() as u32)
    }

    /// Whether they include this setting.
    pub(super) fn has(&self, setting: Setting) -> bool {
        self.entry(setting).is_some()
    }

    /// The arguments of a setting; none if it has its default.
    pub(super) fn words(&self, setting: Setting) -> impl Iterator<Item = &[u8]> {
        self.entry(setting).into_iter().flat_map(|entry| entry.words())
    }

    fn entry(&self, setting: Setting) -> Option<Entry<'_>> {
        let mut rest = &self.0[..];
        while let [number, count, words @ ..] = rest {
            let mut entry = Entry { setting, count: *count, words };
            let length = entry.words().map(|word| 2 + word.len()).sum();
            (entry.words, rest) = words.split_at_checked(length)?;
            if *number == setting as u8 {
                return Some(entry);
            }
        }
        None
    }
}

impl fmt::Debug for Values {
    /// Prints no secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").field("bytes", &self.len()).finish_non_exhaustive()
    }
}

impl<'a> Entry<'a> {
    /// The arguments of the request that repeats it.
    fn request(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.setting.prefix().iter().copied().chain(self.words())
    }

    fn words(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = self.words;
        (0..self.count).map_while(move |_| {
            let (length, behind) = rest.split_first_chunk()?;
            let (word, behind) = behind.split_at_checked(u16::from_be_bytes(*length).into())?;
            rest = behind;
            Some(word)
        })
    }
}

fn collect<'a>(entry: impl Fn(Setting) -> Option<Entry<'a>>) -> Zeroizing<Box<[u8]>> {
    let entries = || Setting::ALL.into_iter().filter_map(&entry);
    let mut out = Vec::with_capacity(entries().map(|entry| 2 + entry.words.len()).sum());
    for entry in entries() {
        out.extend([entry.setting as u8, entry.count]);
        out.extend_from_slice(entry.words);
    }
    Zeroizing::new(out.into_boxed_slice())
}
