//! Validates frames as version 1.0 of `proto/peer.md` prescribes, and with the names that it used.
//! Later versions must stay compatible with it, so this file must not follow their changes.

/// The magic "RH" and the major version 1.
const MAGIC_AND_MAJOR: [u8; 3] = [0x52, 0x48, 1];
pub const HELLO: u8 = 0x01;
const HELLO_FIELDS: &str = "u16 u32 string addr u64 u64";
/// The first fields of every body but that of a hello.
const HEAD_FIELDS: &str = "addr u64 u64";

/// The kinds of 1.0 and the fields of their messages.
const KINDS: [(u8, &str); 9] = [
    (
        0x10,
        "epoch role u64 bool bool bool u32 bool addr? Copy? bool Following? u64? Promise? Living? \
         [64]Resignation [64]LeaderNews [64]FactSheet [256]Heard [256]addr Pause?",
    ),
    (0x11, "epoch u64 Copy? Living?"),
    (0x12, "epoch Copy?"),
    (0x13, "Denial"),
    (0x14, "epoch addr?"),
    (0x15, "epoch Leadership Master u32?"),
    (0x16, "epoch bool"),
    (0x17, "epoch"),
    (0x18, "epoch addr?"),
];

/// The structures of 1.0.
const STRUCTURES: [(&str, &str); 13] = [
    ("Copy", "Passport state id? bool u64 bool"),
    (
        "Passport",
        "id u16 u16 u16 redisrole bool u64 bool u64 u64 u64 id id u64 addr? bool bool u32",
    ),
    ("Master", "addr id id id"),
    ("Leadership", "epoch addr u64 Master"),
    ("Following", "Leadership u32? u32?"),
    ("Promise", "epoch addr"),
    ("Living", "epoch Master u64 u64 u64"),
    ("Resignation", "epoch addr u64 addr?"),
    ("LeaderNews", "Leadership u32"),
    ("FactSheet", "Leadership addr u64 epoch id u64 u64 u32 u64 u64"),
    ("Heard", "addr u64 u64"),
    ("Pause", "u64 addr bool"),
    ("addr", "ip u16"),
];

/// The optional fields of a vote refusal: one for each reason, starting with reason 1.
const REFUSAL_FIELDS: [&str; 5] = ["Leadership?", "addr?", "epoch?", "Promise?", "Living?"];

/// The enumerations, each with its highest value in 1.0.
const TAGS: [(&str, u8); 4] = [("role", 4), ("reason", 6), ("redisrole", 2), ("state", 3)];

/// What a node of 1.0 does with a frame that breaks no rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameOutcome {
    /// The node decodes the frame, which has this kind.
    Understood(u8),
    /// The node ignores the frame and keeps the connection.
    Skipped,
}

/// Both errors close the connection, but `Unknown` only skips the frame if its sender is newer.
enum FrameError {
    Malformed(String),
    Unknown(String),
}

/// Validates a whole frame from a sender with this minor version.
pub fn validate_frame(frame: &[u8], minor: u16) -> Result<FrameOutcome, String> {
    let (header, body) = frame.split_at_checked(8).ok_or("no header")?;
    let len = u32::from_be_bytes([header[4], header[5], header[6], header[7]]) as usize;
    let kind = header[3];
    if header[..3] != MAGIC_AND_MAJOR || len != body.len() {
        return Err("no frame of major version 1".into());
    }
    let is_newer = minor > 0;
    if kind == HELLO {
        // A hello begins with the minor version of its sender.
        let is_newer = body.len() >= 2 && body[..2] != [0, 0];
        return validate_body(body, HELLO_FIELDS, is_newer, len <= 1024)
            .map(|()| FrameOutcome::Understood(HELLO));
    }
    let Some((_, fields)) = KINDS.iter().find(|(known, _)| *known == kind) else {
        let skips = is_newer && kind >= 0x10;
        return if skips { Ok(FrameOutcome::Skipped) } else { Err(format!("kind {kind:#x}")) };
    };
    let mut cursor = body;
    let result =
        read_fields(&mut cursor, HEAD_FIELDS).and_then(|()| read_fields(&mut cursor, fields));
    match result {
        Ok(()) if cursor.is_empty() || is_newer => Ok(FrameOutcome::Understood(kind)),
        Ok(()) => Err(format!("{} bytes too many", cursor.len())),
        Err(FrameError::Unknown(_)) if is_newer => Ok(FrameOutcome::Skipped),
        Err(FrameError::Unknown(reason) | FrameError::Malformed(reason)) => Err(reason),
    }
}

fn validate_body(
    body: &[u8],
    fields: &str,
    is_newer: bool,
    within_limit: bool,
) -> Result<(), String> {
    let mut cursor = body;
    match read_fields(&mut cursor, fields) {
        Ok(()) if within_limit && (cursor.is_empty() || is_newer) => Ok(()),
        Ok(()) => Err("too long".into()),
        Err(FrameError::Unknown(reason) | FrameError::Malformed(reason)) => Err(reason),
    }
}

fn read_fields(cursor: &mut &[u8], fields: &str) -> Result<(), FrameError> {
    fields.split_whitespace().try_for_each(|field| read_field(cursor, field))
}

fn read_field(cursor: &mut &[u8], field: &str) -> Result<(), FrameError> {
    if let Some(inner) = field.strip_suffix('?') {
        return match read_number(cursor, 1)? {
            0 => Ok(()),
            1 => read_field(cursor, inner),
            _ => Err(FrameError::Malformed(format!("{field} has an invalid presence byte"))),
        };
    }
    if let Some((max, entry)) = field.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        let len = read_number(cursor, 8)?;
        if len > max.parse().expect("a limit") {
            return Err(FrameError::Malformed(format!("{len} entries of {entry}")));
        }
        return (0..len).try_for_each(|_| read_field(cursor, entry));
    }
    if let Some((_, fields)) = STRUCTURES.iter().find(|(name, _)| *name == field) {
        return read_fields(cursor, fields);
    }
    if let Some((_, highest)) = TAGS.iter().find(|(name, _)| *name == field) {
        let tag = read_number(cursor, 1)?;
        let known = (1..=u64::from(*highest)).contains(&tag);
        return if known { Ok(()) } else { Err(FrameError::Unknown(format!("{field} {tag}"))) };
    }
    match field {
        "Denial" => read_refusal(cursor),
        "bool" if read_number(cursor, 1)? > 1 => {
            Err(FrameError::Malformed("a bool above 1".into()))
        }
        "epoch" if read_number(cursor, 8)? > 1 << 48 => {
            Err(FrameError::Malformed("an epoch above the maximum".into()))
        }
        "bool" | "epoch" => Ok(()),
        "string" => {
            let len = read_number(cursor, 8)?;
            if len > 255 || std::str::from_utf8(take(cursor, len as usize)?).is_err() {
                return Err(FrameError::Malformed("an invalid string".into()));
            }
            Ok(())
        }
        _ => {
            let width = match field {
                "u16" => 2,
                "u32" => 4,
                "u64" => 8,
                "ip" => 16,
                "id" => 20,
                _ => unreachable!("no field is called {field}"),
            };
            take(cursor, width).map(|_| ())
        }
    }
}

/// A refusal must have the field of its reason, and none of the other optional fields.
fn read_refusal(cursor: &mut &[u8]) -> Result<(), FrameError> {
    read_field(cursor, "epoch")?;
    let reason = cursor.first().copied().unwrap_or_default();
    read_field(cursor, "reason")?;
    (1..).zip(REFUSAL_FIELDS).try_for_each(|(field_reason, field)| {
        let is_present = cursor.first() == Some(&1);
        read_field(cursor, field)?;
        if is_present == (field_reason == reason) {
            Ok(())
        } else {
            Err(FrameError::Malformed(format!("{field} does not match the reason")))
        }
    })
}

fn read_number(cursor: &mut &[u8], width: usize) -> Result<u64, FrameError> {
    let bytes = take(cursor, width)?;
    Ok(bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn take<'a>(cursor: &mut &'a [u8], len: usize) -> Result<&'a [u8], FrameError> {
    let (taken, rest) =
        cursor.split_at_checked(len).ok_or_else(|| FrameError::Malformed("cut short".into()))?;
    *cursor = rest;
    Ok(taken)
}
