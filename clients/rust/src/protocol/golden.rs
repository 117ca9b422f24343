//! The golden vectors that the Python suite reads as well.

use std::path::Path;

use serde_json::Value;

use super::decoder::{Reply, ReplyDecoder};
use super::frames;
use super::handshake::{ClientHandshake, Verdict, digest, parse_banner};
use super::slots::Slots;

fn golden() -> Value {
    load("golden.json")
}

fn load(name: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/protocol").join(name);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).expect("the golden file is JSON")
}

fn cases<'a>(golden: &'a Value, section: &str) -> &'a [Value] {
    let cases = golden[section].as_array().map(Vec::as_slice).unwrap_or_default();
    assert!(!cases.is_empty(), "no {section}");
    cases
}

/// This library never sends `A`, so it never gets the reply `A` either.
fn without_a_frames<'a>(golden: &'a Value, section: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    cases(golden, section).iter().filter(|case| case["fields"]["opcode"] != "A")
}

pub(crate) fn hex(case: &Value, field: &str) -> Vec<u8> {
    let digits: Vec<u8> = text(case, field).bytes().filter(|byte| *byte != b' ').collect();
    digits
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).expect("two hex digits"))
        .collect()
}

fn text<'a>(case: &'a Value, field: &str) -> &'a str {
    case[field].as_str().unwrap_or_else(|| panic!("no {field} in {case}"))
}

fn number(fields: &Value, field: &str) -> u64 {
    match &fields[field] {
        Value::String(text) => text.parse().expect("a decimal number"),
        value => value.as_u64().unwrap_or_else(|| panic!("no {field} in {fields}")),
    }
}

fn seconds(fields: &Value, field: &str) -> u16 {
    number(fields, field).try_into().expect("sixteen bits")
}

/// Converts a reply to the golden file's JSON form.
fn fields_of(reply: Reply<'_>) -> Value {
    let shown = |key: &[u8]| String::from_utf8(key.to_vec()).expect("a checked key");
    match reply {
        Reply::Granted { token, owner, slots: Slots::One(slot), waited_ms, key } => serde_json::json!({
            "opcode": "P", "token": token.to_string(), "owner": owner.to_string(), "slot": slot,
            "waited_ms": waited_ms, "key": shown(key)}),
        Reply::Granted { token, owner, slots: Slots::Several(slots), waited_ms, key } => serde_json::json!({
            "opcode": "Y", "token": token.to_string(), "owner": owner.to_string(), "slots": slots,
            "waited_ms": waited_ms, "key": shown(key)}),
        Reply::Granted { token, owner, waited_ms, key, .. } => serde_json::json!({
            "opcode": "G", "token": token.to_string(), "owner": owner.to_string(), "waited_ms": waited_ms,
            "key": shown(key)}),
        Reply::Refused { opcode, owner, key } => serde_json::json!({
            "opcode": char::from(opcode).to_string(), "owner": owner.to_string(), "key": shown(key)}),
        Reply::Conflict { owner, limit, key } => serde_json::json!({
            "opcode": "J", "owner": owner.to_string(), "limit": limit, "key": shown(key)}),
        Reply::State { id, text } => serde_json::json!({"opcode": "S", "id": id.to_string(), "text": shown(text)}),
        Reply::Echoed { opcode, number, key } => serde_json::json!({
            "opcode": char::from(opcode).to_string(), "token": number.to_string(), "key": shown(key)}),
        Reply::Explained { id, .. } => serde_json::json!({"opcode": "Z", "id": id.to_string()}),
        Reply::Leader(text) => serde_json::json!({"opcode": "L", "text": text}),
        Reply::Moved(text) => serde_json::json!({"opcode": "M", "text": text}),
        Reply::Members(text) => serde_json::json!({"opcode": "O", "text": text}),
        Reply::Error(text) => serde_json::json!({"opcode": "E", "text": text}),
    }
}

#[test]
fn every_request_is_encoded_byte_by_byte() {
    let golden = golden();
    let mut opcodes = Vec::new();
    for case in without_a_frames(&golden, "requests") {
        let fields = &case["fields"];
        let opcode = text(fields, "opcode").as_bytes()[0];
        let key = fields["key"].as_str().unwrap_or_default().as_bytes();
        let mut out = Vec::new();
        match opcode {
            frames::Q => frames::encode_q(
                &mut out,
                seconds(fields, "wait"),
                seconds(fields, "lease"),
                number(fields, "owner"),
                key,
            ),
            frames::RELEASE => frames::encode_release(&mut out, number(fields, "token"), key),
            frames::CANCEL => frames::encode_cancel(&mut out, number(fields, "owner"), key),
            frames::EXTEND => {
                frames::encode_extend(&mut out, number(fields, "token"), seconds(fields, "lease"), key);
            }
            frames::HELLO => frames::encode_hello(&mut out, text(fields, "text").as_bytes()),
            _ => panic!("{case}"),
        }
        assert_eq!(out, hex(case, "hex"), "{}", text(case, "name"));
        opcodes.push(opcode);
    }
    for opcode in *b"RQCXH" {
        assert!(opcodes.contains(&opcode), "no vector for {}", char::from(opcode));
    }
}

#[test]
fn every_reply_is_read_whole_and_byte_by_byte() {
    let golden = golden();
    let mut opcodes = Vec::new();
    for case in without_a_frames(&golden, "replies") {
        let bytes = hex(case, "hex");
        opcodes.push(bytes[0]);
        let mut decoder = ReplyDecoder::default();
        decoder.feed(&bytes);
        assert_eq!(decoder.next().unwrap().map(fields_of).as_ref(), Some(&case["fields"]), "{case}");
        assert_eq!(decoder.next(), Ok(None));
        for (number, byte) in bytes.iter().enumerate() {
            assert_eq!(decoder.next(), Ok(None), "{number} bytes of {case}");
            decoder.feed(&[*byte]);
        }
        assert_eq!(decoder.next().unwrap().map(fields_of).as_ref(), Some(&case["fields"]), "{case}");
    }
    for opcode in *b"GTBVRNXLME" {
        assert!(opcodes.contains(&opcode), "no vector for {}", char::from(opcode));
    }
}

#[test]
fn a_bad_reply_is_malformed_and_stays_so() {
    let golden = golden();
    for case in cases(&golden, "bad_replies") {
        let mut decoder = ReplyDecoder::default();
        decoder.feed(&hex(case, "hex"));
        assert!(decoder.next().is_err(), "{case}");
        decoder.feed(b"L10.0.0.2:5225\n");
        assert!(decoder.next().is_err(), "{case}");
    }
}

#[test]
fn responses_prove_the_token() {
    let golden = golden();
    for case in cases(&golden, "responses") {
        let made = digest(text(case, "token"), text(case, "nonce"));
        assert_eq!(made, format!("{}\n", text(case, "response")).into_bytes(), "{case}");
    }
}

#[test]
fn banners_are_read_or_refused() {
    let golden = golden();
    for case in cases(&golden, "banners") {
        let banner = parse_banner(text(case, "line").trim_end_matches('\n').as_bytes()).expect("a good banner");
        let fields = &case["fields"];
        assert_eq!(fields["standalone"], banner.standalone, "{case}");
        assert_eq!(fields["domain"].as_str(), banner.domain.as_deref(), "{case}");
        assert_eq!(fields["node_address"].as_str(), banner.node_address.as_deref(), "{case}");
        let cluster_id = fields["cluster_id"].as_str().filter(|id| !id.is_empty());
        assert_eq!(cluster_id, banner.cluster_id.as_deref(), "{case}");
        assert_eq!(fields["nonce"], banner.nonce, "{case}");
        let first_token = fields["first_token"].as_str().map_or(0, |digits| digits.parse().unwrap());
        assert_eq!(banner.first_token, first_token, "{case}");
    }
    for case in cases(&golden, "bad_banners") {
        assert!(parse_banner(text(case, "line").trim_end_matches('\n').as_bytes()).is_err(), "{case}");
    }
}

#[test]
fn handshakes_match_the_vectors_for_any_chunk_size() {
    let golden = golden();
    for case in cases(&golden, "handshakes") {
        let script = [text(case, "banner"), text(case, "first_line")].concat().into_bytes();
        for size in [1, 7, script.len()] {
            let mut handshake = ClientHandshake::new(text(case, "client_token").to_owned());
            let mut sent = Vec::new();
            let mut verdict = None;
            for piece in script.chunks(size) {
                assert_eq!(verdict, None, "{case}");
                verdict = handshake.feed(piece, &mut sent);
            }
            assert_eq!(String::from_utf8(sent).unwrap(), text(case, "response"), "{case}");
            let leader = case["leader"].as_str().map(str::to_owned);
            let expected = match text(case, "client_outcome") {
                "ready" => Verdict::Ready { leader },
                reason => Verdict::Refused(reason.to_owned()),
            };
            assert_eq!(verdict, Some(expected), "{case}");
            assert!(handshake.take_rest().is_empty());
        }
    }
}

#[test]
fn scheduling_frames_match_the_vectors() {
    let golden = load("golden_scheduling.json");
    for case in cases(&golden, "requests").iter().chain(cases(&golden, "requests_with_options")) {
        let mut keys = cases(case, "keys").iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ");
        if let Some(holds) = case["holds"].as_array() {
            let holds: Vec<u64> = holds.iter().map(|token| token.as_str().unwrap().parse().unwrap()).collect();
            keys = frames::with_options(
                &keys,
                case["wait_ms"].as_u64(),
                case["other_limits"] == true,
                &holds,
                1,
                false,
                case["note"].as_str().unwrap_or_default(),
            );
        }
        let [wait, lease, limit] = ["wait", "lease", "limit"].map(|field| seconds(case, field));
        let times = ["first_us", "now_us"].map(|field| number(case, field));
        let mut out = Vec::new();
        frames::encode_w(&mut out, wait, lease, number(case, "owner"), limit, times, keys.as_bytes());
        assert_eq!(out, hex(case, "hex"), "{case}");
    }
    for case in
        ["replies", "replies_to_options", "replies_with_weights"].iter().flat_map(|one| cases(&golden, one))
    {
        let mut decoder = ReplyDecoder::default();
        decoder.feed(&hex(case, "hex"));
        let decoded = fields_of(decoder.next().unwrap().unwrap());
        for field in ["token", "owner", "slot", "slots", "waited_ms", "limit", "key"] {
            assert_eq!(decoded[field], case[field], "{case}");
        }
    }
    for case in cases(&golden, "bad_replies_with_weights") {
        let mut decoder = ReplyDecoder::default();
        decoder.feed(&hex(case, "hex"));
        assert!(decoder.next().is_err(), "{case}");
    }
}

#[test]
fn inspection_frames_match_the_vectors() {
    let golden = load("golden_scheduling.json");
    for case in cases(&golden, "inspections").iter().chain(cases(&golden, "inspections_with_weights")) {
        let ([id, version, token], mut out) =
            (["id", "version", "token"].map(|one| number(case, one)), Vec::new());
        frames::encode_inspect(&mut out, id, version, token, text(case, "key").as_bytes());
        assert_eq!(out, hex(case, "hex"), "{case}");
    }
    for case in cases(&golden, "states") {
        let mut decoder = ReplyDecoder::default();
        decoder.feed(&hex(case, "hex"));
        let Ok(Some(Reply::State { id, text: body })) = decoder.next() else { panic!("{case}") };
        let state = super::key_state::parse(body).expect("a good state");
        let numbers = ["id", "version", "holder_count", "waiting"].map(|one| number(case, one));
        assert_eq!([id, state.version, state.holder_count, state.waiting], numbers);
        assert_eq!(case["blocked_by"], state.blocked_by.unwrap_or_default());
        let holders = state.holders.iter().map(|one| {
            serde_json::json!({
                "token": one.token.to_string(), "held_ms": one.held.as_millis() as u64,
                "lease_left_ms": one.lease_left.as_millis() as u64, "lease_s": one.lease.as_secs(),
                "limit": one.limit.unwrap_or(0), "slot": one.slot.unwrap_or(0),
                "name": one.name, "note": one.note, "keys": one.keys})
        });
        assert_eq!(case["holders"], holders.collect::<Value>());
        assert_eq!(super::key_state::parse(&[body, b"\r7"].concat()), None);
    }
}

#[test]
fn states_with_weights_match_the_vectors() {
    for case in cases(&load("golden_scheduling.json"), "states_with_weights") {
        let frame = hex(case, "hex");
        let state = super::key_state::parse(&frame[9..frame.len() - 1]).expect("a good state");
        assert_eq!([state.holder_count, state.in_use], ["holder_count", "in_use"].map(|one| number(case, one)));
        assert_eq!(state.holders.len(), cases(case, "holders").len());
        for (holder, expected) in state.holders.iter().zip(cases(case, "holders")) {
            let slots = if holder.weight > 1 { holder.slots.as_slice() } else { &[] };
            let found = serde_json::json!([holder.slot, holder.weight, slots]);
            assert_eq!(found, serde_json::json!([expected["slot"], expected["weight"], expected["slots"]]));
        }
    }
}
