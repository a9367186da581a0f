//! How a command fails: the exit codes, which scripts rely on, and the error that carries one.

/// The command failed.
pub const EXIT_FAILED: u8 = 1;
/// An unknown flag, or invalid settings.
pub const EXIT_USAGE: u8 = 64;
/// A needed service is not available.
pub const EXIT_UNAVAILABLE: u8 = 69;

/// Why a command failed: the exit code, and the reason in one or more lines.
pub(super) type CommandError = (u8, String);
