//! Decodes the replies of an authenticated session.
//!
//! Any input yields replies and at most one error, after which decoding stops. The result does not depend on how
//! the input is split. The decoder buffers at most one partial frame plus the latest input.

use super::explanation::{self, Explanation};
use super::fields::{
    ADDRESS_BYTES_MAX, EXPLANATION_BYTES_MAX, KEY_LINE_MAX, MASK_DIGITS_MAX, MEMBERS_LINE_MAX, MEMBERS_MAX,
    REASON_BYTES_MAX, STATE_BYTES_MAX, TOKEN_END, address_problem, escaped, key_problem,
};
use super::frames::{
    BUSY, CONFLICT, CONFLICT_LIMIT, DENIED, ERROR, EXPLANATION, EXTENDED, GRANTED, LEADER, MEMBERS, MOVED,
    NEWLINE, NOT_HELD, NOT_LEADING, PERMIT, PERMITS, QUEUE_FULL, RELEASED, STATE, TIMEOUT, UNSUPPORTED,
};
use super::slots::Slots;

/// A server reply. Keys and texts are validated, and texts are ASCII.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply<'a> {
    /// `G`, or `P` with one slot, or `Y` with several.
    Granted { token: u64, owner: u64, slots: Slots, waited_ms: u32, key: &'a [u8] },
    /// `T`, `B`, `V`, `K` or `U`: not acquired.
    Refused { opcode: u8, owner: u64, key: &'a [u8] },
    /// `J`: not acquired. The key is in use with this limit, or (0) as a lock.
    Conflict { owner: u64, limit: u16, key: &'a [u8] },
    /// `R`, `N`, `X` or `D`. `number` is the fencing token, or the owner of a cancel or a denied acquire.
    Echoed { opcode: u8, number: u64, key: &'a [u8] },
    /// `S`: the state of a key, still to be parsed.
    State { id: u64, text: &'a [u8] },
    /// `Z`: it describes the next reply with this id.
    Explained { id: u64, explanation: Explanation },
    /// `L`: a leader hint.
    Leader(&'a str),
    /// `M`: a leader hint that closes the session.
    Moved(&'a str),
    /// `O`: the members' client addresses, separated by single spaces.
    Members(&'a str),
    /// `E`: an error that closes the session.
    Error(&'a str),
}

/// A protocol violation, described on one escaped line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) String);

/// Call `feed`, then call `next` until it returns `None`.
#[derive(Debug, Default)]
pub(crate) struct ReplyDecoder {
    buffer: Vec<u8>,
    position: usize,
    malformed: Option<Malformed>,
}

impl ReplyDecoder {
    pub(crate) fn feed(&mut self, data: &[u8]) {
        if self.malformed.is_some() {
            self.buffer = Vec::new();
            self.position = 0;
            return;
        }
        if self.position > 0 {
            self.buffer.drain(..self.position);
            self.position = 0;
        }
        self.buffer.extend_from_slice(data);
    }

    /// The undecoded bytes.
    #[cfg(test)]
    pub(crate) fn pending(&self) -> &[u8] {
        &self.buffer[self.position..]
    }

    /// Returns the next reply, or `Ok(None)` if more bytes are needed. An error is permanent.
    pub(crate) fn next(&mut self) -> Result<Option<Reply<'_>>, Malformed> {
        if let Some(malformed) = &self.malformed {
            return Err(malformed.clone());
        }
        while self.buffer.get(self.position) == Some(&NEWLINE) {
            self.position += 1;
        }
        // Measure the frame before reading it, so that nothing is borrowed while the position moves.
        match frame(&self.buffer[self.position..]) {
            Ok(None) => Ok(None),
            Ok(Some(shape)) => {
                let start = self.position;
                self.position += shape.header + shape.text + 1;
                let frame = &self.buffer[start..self.position - 1];
                match read(frame, shape.header) {
                    Ok(reply) => Ok(Some(reply)),
                    Err(malformed) => {
                        self.malformed = Some(malformed.clone());
                        self.position = self.buffer.len();
                        Err(malformed)
                    }
                }
            }
            Err(malformed) => {
                self.malformed = Some(malformed.clone());
                self.position = self.buffer.len();
                Err(malformed)
            }
        }
    }
}

/// Sizes in bytes; the newline is counted in neither.
struct Shape {
    header: usize,
    text: usize,
}

/// Returns the header size, including the opcode, and the maximum text size.
fn sizes(opcode: u8) -> Option<(usize, usize)> {
    match opcode {
        GRANTED => Some((21, KEY_LINE_MAX)),
        CONFLICT_LIMIT => Some((11, KEY_LINE_MAX)),
        STATE => Some((9, STATE_BYTES_MAX)),
        EXPLANATION => Some((9, EXPLANATION_BYTES_MAX)),
        PERMIT => Some((25, KEY_LINE_MAX)),
        PERMITS => Some((21, KEY_LINE_MAX + 1 + MASK_DIGITS_MAX)),
        CONFLICT | UNSUPPORTED | TIMEOUT | BUSY | QUEUE_FULL | NOT_LEADING | RELEASED | NOT_HELD | EXTENDED
        | DENIED => Some((9, KEY_LINE_MAX)),
        LEADER | MOVED => Some((1, ADDRESS_BYTES_MAX)),
        MEMBERS => Some((1, MEMBERS_LINE_MAX - 2)),
        ERROR => Some((1, REASON_BYTES_MAX)),
        _ => None,
    }
}

fn frame(data: &[u8]) -> Result<Option<Shape>, Malformed> {
    let Some(&opcode) = data.first() else {
        return Ok(None);
    };
    let Some((header, text_max)) = sizes(opcode) else {
        return Err(Malformed(format!("unknown opcode '{}'", escaped(&[opcode]))));
    };
    let Some(rest) = data.get(header..) else {
        return Ok(None);
    };
    let text = &rest[..rest.len().min(text_max + 1)];
    match text.iter().position(|&byte| byte == NEWLINE) {
        Some(text) => Ok(Some(Shape { header, text })),
        None if rest.len() > text_max => {
            Err(Malformed(format!("the text of frame '{}' exceeds {text_max} bytes", char::from(opcode))))
        }
        None => Ok(None),
    }
}

fn u64_at(frame: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(frame[at..at + 8].try_into().expect("a slice of eight bytes"))
}

/// Reads a whole frame, given without its newline.
fn read(frame: &[u8], header: usize) -> Result<Reply<'_>, Malformed> {
    let opcode = frame[0];
    let text = &frame[header..];
    if header == 1 {
        return read_text(opcode, text);
    }
    if opcode == STATE {
        return Ok(Reply::State { id: u64_at(frame, 1), text });
    }
    if opcode == EXPLANATION {
        let explanation =
            explanation::parse(text).ok_or_else(|| Malformed("an invalid explanation".to_owned()))?;
        return Ok(Reply::Explained { id: u64_at(frame, 1), explanation });
    }
    let space = (opcode == PERMITS).then(|| text.iter().position(|&byte| byte == b' ')).flatten();
    let (text, mask) = space.map_or((text, &[][..]), |at| (&text[..at], &text[at + 1..]));
    if let Some(problem) = key_problem(text) {
        return Err(Malformed(format!("invalid key in frame '{}': {problem}", char::from(opcode))));
    }
    match opcode {
        GRANTED | PERMIT | PERMITS => {
            let (token, owner) = (u64_at(frame, 1), u64_at(frame, 9));
            if token == 0 || token >= TOKEN_END {
                return Err(Malformed("the fencing token is out of range".to_owned()));
            }
            let u32_at =
                |at: usize| u32::from_be_bytes(frame[at..at + 4].try_into().expect("a slice of four bytes"));
            let slots = match opcode {
                GRANTED => Slots::None,
                PERMIT => Slots::One(u32_at(17)),
                _ => Slots::from_mask(mask)
                    .filter(|slots| *slots != Slots::None)
                    .ok_or_else(|| Malformed("the mask of slots is invalid".to_owned()))?,
            };
            let waited_ms = u32_at(header - 4);
            Ok(Reply::Granted { token, owner, slots, waited_ms, key: text })
        }
        RELEASED | NOT_HELD | EXTENDED | DENIED => {
            Ok(Reply::Echoed { opcode, number: u64_at(frame, 1), key: text })
        }
        CONFLICT_LIMIT => Ok(Reply::Conflict {
            owner: u64_at(frame, 1),
            limit: u16::from_be_bytes([frame[9], frame[10]]),
            key: text,
        }),
        _ => Ok(Reply::Refused { opcode, owner: u64_at(frame, 1), key: text }),
    }
}

fn read_text(opcode: u8, text: &[u8]) -> Result<Reply<'_>, Malformed> {
    let as_text = std::str::from_utf8(text).unwrap_or_default();
    if opcode == ERROR {
        let reason = !text.is_empty() && text.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
        if !reason || text.iter().all(|byte| *byte == b'_') {
            return Err(Malformed(format!("invalid error reason '{}'", escaped(text))));
        }
        return Ok(Reply::Error(as_text));
    }
    if opcode == MEMBERS {
        let mut addresses = text.split(|byte| *byte == b' ');
        if addresses.clone().count() > MEMBERS_MAX {
            return Err(Malformed(format!("the list of members has more than {MEMBERS_MAX} addresses")));
        }
        return match addresses.find_map(address_problem) {
            Some(problem) => Err(Malformed(format!("invalid list of members: {problem}"))),
            None => Ok(Reply::Members(as_text)),
        };
    }
    if let Some(problem) = address_problem(text) {
        return Err(Malformed(problem.to_owned()));
    }
    Ok(if opcode == LEADER { Reply::Leader(as_text) } else { Reply::Moved(as_text) })
}
