//! How a command fails: the exit codes, which scripts rely on, and the error that carries one.

/// The command failed.
pub const EXIT_FAILED: u8 = 1;
/// An unknown flag, or invalid settings.
pub const EXIT_USAGE: u8 = 64;
/// The node does not answer, or something else that the command needs is not available.
pub const EXIT_UNAVAILABLE: u8 = 69;

/// Why a command failed: the exit code, and the message for standard error. The message is empty if
/// the command has already printed the reason.
pub(super) type CommandError = (u8, String);
