//! Keys from arbitrary names. Processes in five languages share these keys, so their format can never change.

use sha2::{Digest as _, Sha256};

use crate::arguments::{invalid, quoted};
use crate::error::TicketError;
use crate::protocol::fields::{KEY_BYTES_MAX, key_problem};

/// Makes a key from a name that may be too long or contain spaces, such as a task's argument. Every Ticketing library
/// computes the same key.
///
/// Returns the prefix and the name if they form a valid key. Otherwise it returns the prefix, as much of the name as
/// fits, a `~` and 32 hex digits of the name's digest. The prefix stays whole, so the key remains within a client
/// token's scope.
///
/// # Errors
///
/// `InvalidInput` if the prefix is invalid, or leaves no space for the digest.
pub fn key_of(prefix: &str, name: &str) -> Result<String, TicketError> {
    let is_key = |text: &str| key_problem(text.as_bytes()).is_none();
    let plain = format!("{prefix}{name}");
    if is_key(&plain) {
        return Ok(plain);
    }
    let digest = Sha256::digest(Vec::from_iter(name.encode_utf16().flat_map(u16::to_be_bytes)));
    let suffix = format!("~{}", String::from_iter(digest[..16].iter().map(|byte| format!("{byte:02x}"))));
    if !is_key(&format!("{prefix}{suffix}")) {
        return Err(invalid("prefix", quoted(prefix), "at most 95 bytes of UTF-8 without space, CR and LF"));
    }
    let mut head = prefix.to_owned();
    for character in name.chars() {
        if head.len() + character.len_utf8() + suffix.len() > KEY_BYTES_MAX {
            break;
        }
        head.push(if is_key(character.encode_utf8(&mut [0; 4])) { character } else { '_' });
    }
    Ok(head + &suffix)
}

pub(crate) fn marker_of(key: &str) -> Result<String, TicketError> {
    key_of("", &format!("{key}~once"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_every_library() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/conformance/vectors/keys.json");
        let vectors: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        for case in vectors["keys"].as_array().unwrap() {
            let key = key_of(case["prefix"].as_str().unwrap(), case["name"].as_str().unwrap());
            assert_eq!(key.ok().as_deref(), case["key"].as_str(), "{case}");
        }
        for case in vectors["markers"].as_array().unwrap() {
            assert_eq!(case["marker"], marker_of(case["key"].as_str().unwrap()).unwrap());
        }
    }
}
