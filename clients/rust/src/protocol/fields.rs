//! Ranges, validation and escaping for protocol fields.
//!
//! Keys are compared as bytes and never normalised. See `design/specification.md#fields`.

/// Seconds. A wait of 0 is a try-acquire; there is no unlimited wait.
pub(crate) const WAIT_MAX: u64 = 255;
/// Seconds.
pub(crate) const LEASE_MIN: u64 = 1;
/// Seconds.
pub(crate) const LEASE_MAX: u64 = 250;
pub(crate) const KEY_BYTES_MAX: usize = 128;
pub(crate) const SET_KEYS_MAX: usize = 16;
pub(crate) const PERMITS_MAX: u16 = 10_000;
/// The longest mask of slots.
pub(crate) const MASK_DIGITS_MAX: usize = PERMITS_MAX as usize / 4;
/// The limit that marks a request as a reader's. It is also the most readers of one key.
pub(crate) const SHARED: u16 = u16::MAX;
/// The limit in the reply `J` to a request for a pool that does not exist.
pub(crate) const NO_POOL: u16 = u16::MAX;
/// The most grants that a request can name as held by its caller.
pub(crate) const HOLDS_MAX: usize = 32;
pub(crate) const NOTE_BYTES_MAX: usize = 256;
/// Limit on the text of `S`.
pub(crate) const STATE_BYTES_MAX: usize = 32 * 1024;
/// Limit on the text of `Z`.
pub(crate) const EXPLANATION_BYTES_MAX: usize = 2048;
/// Seconds after which the leader answers a watch although nothing has changed.
pub(crate) const WATCH_MAX: u64 = 10;
/// An oversized key up to this length is a bad key. A longer one is a bad frame.
pub(crate) const KEY_LINE_MAX: usize = 192;
/// Limit on the client description in `H`.
pub(crate) const HELLO_BYTES_MAX: usize = 64;
pub(crate) const ADDRESS_BYTES_MAX: usize = 120;
pub(crate) const MEMBERS_MAX: usize = 15;
/// The reply `O`, its opcode and newline included.
pub(crate) const MEMBERS_LINE_MAX: usize = 2048;
pub(crate) const REASON_BYTES_MAX: usize = 64;
/// A line of the handshake, its newline included.
pub(crate) const LINE_BYTES_MAX: usize = 256;
/// Set in every owner and in no fencing token, so one table can hold releases and cancels.
pub(crate) const OWNER_TOP_BIT: u64 = 1 << 63;
/// In the token of `I`, asks for weights. Without it, the node does not list a weighted grant by its token.
pub(crate) const READS_WEIGHTS: u64 = 1 << 63;
/// Fencing tokens are in `1..TOKEN_END`.
pub(crate) const TOKEN_END: u64 = 1 << 62;

/// Returns why `key` is invalid, or `None` if it is valid.
pub(crate) fn key_problem(key: &[u8]) -> Option<&'static str> {
    if key.is_empty() {
        Some("it is empty")
    } else if key.len() > KEY_BYTES_MAX {
        Some("it has more than 128 bytes")
    } else if key.contains(&b' ') {
        Some("it contains a space")
    } else if key.iter().any(|&byte| byte == b'\r' || byte == b'\n') {
        Some("it contains a line break")
    } else if std::str::from_utf8(key).is_err() {
        Some("it is not valid UTF-8")
    } else {
        None
    }
}

/// Returns why `address` is not a valid wire address, or `None` if it is valid.
///
/// A wire address is `host:port` in at most 120 visible ASCII characters, with IPv6 hosts in brackets. It cannot
/// contain `+`, which separates banner fields.
pub(crate) fn address_problem(address: &[u8]) -> Option<&'static str> {
    if address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
        return Some("an address has 1 to 120 bytes");
    }
    if !address.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'+') {
        return Some("an address consists of visible ASCII characters without space and +");
    }
    let Some(colon) = address.iter().rposition(|&byte| byte == b':').filter(|&at| at > 0) else {
        return Some("an address is written host:port");
    };
    let (host, port) = (&address[..colon], &address[colon + 1..]);
    if parse_port(port).is_none() {
        return Some("the port of an address is a number from 1 to 65535");
    }
    let well_formed = match host.strip_prefix(b"[") {
        Some(inner) => {
            host.ends_with(b"]")
                && host.contains(&b':')
                && !inner.contains(&b'[')
                && !host[..host.len() - 1].contains(&b']')
        }
        None => !host.contains(&b':') && !host.contains(&b']'),
    };
    if well_formed { None } else { Some("an IPv6 address is written [host]:port") }
}

pub(crate) fn is_cluster_id(text: &str) -> bool {
    is_hex(text, 12)
}

/// Whether `text` has this many lower-case hex digits, and nothing else.
pub(super) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn parse_port(digits: &[u8]) -> Option<u16> {
    if digits.is_empty() || digits.len() > 5 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number: u32 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    u16::try_from(number).ok().filter(|&port| port > 0)
}

/// Splits `host:port` and removes the brackets from an IPv6 host.
pub(crate) fn split_address(address: &str) -> Result<(&str, u16), &'static str> {
    if let Some(problem) = address_problem(address.as_bytes()) {
        return Err(problem);
    }
    let (host, port) = address.rsplit_once(':').ok_or("an address is written host:port")?;
    let port = parse_port(port.as_bytes()).ok_or("the port of an address is a number from 1 to 65535")?;
    Ok((host.trim_matches(['[', ']']), port))
}

/// Prepares text for `H`: replaces unprintable characters with `?` and truncates to 64 bytes at a character
/// boundary.
pub(crate) fn hello_text(text: &str) -> Vec<u8> {
    let mut plain = String::with_capacity(HELLO_BYTES_MAX);
    for char in text.chars() {
        let shown = if char == ' ' || char.is_ascii_graphic() || char.is_alphanumeric() { char } else { '?' };
        if plain.len() + shown.len_utf8() > HELLO_BYTES_MAX {
            break;
        }
        plain.push(shown);
    }
    plain.into_bytes()
}

/// Escapes untrusted bytes for one unambiguous line of output.
///
/// Unprintable characters become `\u{…}`, invalid UTF-8 becomes `\xff`, and backslashes are doubled.
pub(crate) fn escaped(data: &[u8]) -> String {
    let mut shown = String::with_capacity(data.len());
    for chunk in data.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                '\'' | '"' => shown.push(char),
                _ => shown.extend(char.escape_debug()),
            }
        }
        for byte in chunk.invalid() {
            shown.push_str(&format!("\\x{byte:02x}"));
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_1_to_128_bytes_of_utf8_without_space_and_line_break() {
        for good in ["k".as_bytes(), "좌석:A-12".as_bytes(), &[b'x'; 128], b"tab\tand\x00nul"] {
            assert_eq!(key_problem(good), None, "{good:?}");
        }
        for bad in [b"".as_slice(), &[b'x'; 129], b"a b", b"a\nb", b"a\rb", b"\x80", b"\xc0\xaf", b"\xed\xa0\x80"]
        {
            assert!(key_problem(bad).is_some(), "{bad:?}");
        }
    }

    #[test]
    fn addresses_are_host_and_port() {
        for (address, host, port) in
            [("10.0.0.1:5225", "10.0.0.1", 5225), ("node-1:1", "node-1", 1), ("[fd00::2]:65535", "fd00::2", 65535)]
        {
            assert_eq!(split_address(address), Ok((host, port)));
        }
        for bad in [
            "",
            "host",
            ":5225",
            "host:",
            "host:0",
            "host:65536",
            "host:x",
            "host:+1",
            "a b:1",
            "a+b:1",
            "fd00::2:5225",
            "[fd00::2:5225",
            "[fd00::2]]:1",
            "[host]:1",
            "h\u{f6}st:1",
            "host:00001x",
            "host:123456",
        ] {
            assert!(split_address(bad).is_err(), "{bad:?}");
        }
        assert!(split_address(&format!("{}:1", "x".repeat(119))).is_err());
    }

    #[test]
    fn hello_text_is_sanitized_and_truncated() {
        assert_eq!(hello_text("web 좌석\n\u{202e}"), "web 좌석??".as_bytes());
        assert_eq!(hello_text(&"x".repeat(100)).len(), 64);
        let cut = hello_text(&"좌".repeat(40));
        assert_eq!(cut.len(), 63);
        assert!(std::str::from_utf8(&cut).is_ok());
    }

    #[test]
    fn untrusted_bytes_are_escaped() {
        assert_eq!(escaped("좌석'1\"".as_bytes()), "좌석'1\"");
        assert_eq!(escaped(b"a\n\x1b\\\xff"), "a\\n\\u{1b}\\\\\\xff");
        assert_eq!(escaped("\u{202e}".as_bytes()), "\\u{202e}");
    }
}
