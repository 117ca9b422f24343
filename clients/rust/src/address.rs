//! Parses node addresses as people write them. The Python library accepts the same forms.

use std::net::{IpAddr, Ipv6Addr};

use crate::protocol::fields::split_address;

const DEFAULT_PORT: u16 = 5225;

/// Whitespace, the byte order mark, and the zero-width characters that editors add to copied text.
pub(crate) fn is_padding(char: char) -> bool {
    char.is_whitespace() || matches!(char, '\u{feff}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}')
}

/// Splits a list at commas and whitespace, and drops empty items.
pub(crate) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|char: char| char == ',' || char.is_whitespace())
        .map(|item| item.trim_matches(is_padding))
        .filter(|item| !item.is_empty())
}

/// Returns the canonical `host:port` form of an address, or the reason why it is invalid.
pub(crate) fn parse(text: &str) -> Result<String, &'static str> {
    let text = text.to_ascii_lowercase();
    let (scheme, bare) = text.rsplit_once("://").unwrap_or(("", &text));
    let bare = bare.strip_suffix('/').unwrap_or(bare);
    if !["", "tcp", "http", "ticketing"].contains(&scheme) {
        // Accepting `https://` would suggest that it enables TLS.
        return Err("the scheme is unsupported; TLS is a separate setting");
    }
    if bare.contains(['@', '/']) {
        return Err("an address has no user, password or path");
    }
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let full = match bare.rsplit_once(':') {
        // `fd00::1:5225` is a valid IPv6 address, but its last group is probably meant as a port.
        Some((head, tail)) if is_ipv6(bare) && !(is_ipv6(head) && tail.parse::<u16>().is_ok()) => {
            format!("[{bare}]:{DEFAULT_PORT}")
        }
        Some((host, "")) => format!("{host}:{DEFAULT_PORT}"),
        Some(_) if !bare.ends_with(']') => bare.to_owned(),
        _ => format!("{bare}:{DEFAULT_PORT}"),
    };
    let (host, port) = split_address(&full)?;
    Ok(host.parse::<Ipv6Addr>().map_or_else(|_| full.clone(), |ip| format!("[{ip}]:{port}")))
}

/// Why `client.toml` must not list this canonical address. Every library and the command agree on that.
///
/// Addresses given in code are not checked this way.
pub(crate) fn file_problem(address: &str) -> Option<&'static str> {
    let (host, _) = split_address(address).ok()?;
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.is_unspecified().then_some("is a wildcard address; use the node's own address"),
        Err(_) => {
            host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.').then_some("is not an IPv4 address")
        }
    }
}

/// Whether `host:port` can only mean this machine. This does no DNS lookup.
pub(crate) fn is_loopback(address: &str) -> bool {
    let Ok((host, _)) = split_address(address) else { return false };
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback(),
        Err(_) => {
            host.trim_end_matches('.').rsplit('.').next().is_some_and(|top| top.eq_ignore_ascii_case("localhost"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_are_canonicalized() {
        for (text, expected) in [
            ("Node-1", "node-1:5225"),
            ("node-1:", "node-1:5225"),
            ("TCP://10.0.0.1:7/", "10.0.0.1:7"),
            ("ticketing://host", "host:5225"),
            ("::1", "[::1]:5225"),
            ("[FD00:0::1]", "[fd00::1]:5225"),
            ("tcp://[::1]:7", "[::1]:7"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(expected));
        }
        for text in ["", "tcp://", ":1", "host:0", "https://host", "u:p@host", "host/path", "::1:5225", "[::1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn loopback_is_recognized_by_spelling() {
        for address in ["127.9.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "LocalHost.:1", "a.localhost:1"] {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["0.0.0.0:1", "[::]:1", "127.0.0.1.example:1", "localhost.example:1", "notlocalhost:1"] {
            assert!(!is_loopback(address), "{address}");
        }
    }
}
