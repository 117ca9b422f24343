//! The client side of the handshake: banner, response, first line.
//!
//! The server sends a banner. The client proves that it knows a client token without sending it. The server's
//! first line confirms authentication and names the leader. Any bytes after that are frames.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};

use super::fields::{LINE_BYTES_MAX, TOKEN_END, address_problem, escaped, is_cluster_id, is_hex};
use super::frames::{ERROR_REASONS, NEWLINE};

/// A shorter nonce could repeat, which would allow a replay.
const NONCE_CHARS_MIN: usize = 16;
/// The features that this library needs. `design/wire-protocol.md` describes them.
const FEATURES: [&str; 7] = ["x", "w", "r", "i", "m", "f", "c"];

/// The server's opening line, `TICKETING/1+x+w+r+i+m+f+c+d=<domain>+n=<address>+u=<cluster ID> <nonce>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Banner {
    /// Visible ASCII, at least 16 characters.
    pub(crate) nonce: String,
    /// The server announces all `FEATURES`.
    pub(crate) supported: bool,
    /// `+o`: the node has known no serving leader for 2 s.
    pub(crate) in_outage: bool,
    /// `+p`: the node knows pools and the frame `Z`.
    pub(crate) explains: bool,
    /// `+s`
    pub(crate) standalone: bool,
    /// `<first token>.<16 lower-case hex digits>`; `None` without membership.
    pub(crate) domain: Option<String>,
    /// The domain's leading number, or 0. Newer domains have higher numbers.
    pub(crate) first_token: u64,
    /// This node's client address as the cluster names it in `L`.
    pub(crate) node_address: Option<String>,
    pub(crate) cluster_id: Option<String>,
}

/// Parses a domain's canonical text into its first token and id.
pub(crate) fn parse_domain(text: &str) -> Option<(u64, u64)> {
    let (digits, hex) = text.split_once('.')?;
    if !is_hex(hex, 16) {
        return None;
    }
    if digits.is_empty()
        || digits.len() > 19
        || digits.starts_with('0')
        || !digits.bytes().all(|b| b.is_ascii_digit())
    {
        return None;
    }
    let first_token = digits.parse().ok().filter(|&first| first < TOKEN_END)?;
    Some((first_token, u64::from_str_radix(hex, 16).ok()?))
}

/// Parses a banner without its newline.
///
/// Everything after the first space is the nonce. Unknown fields are ignored for forward compatibility. An invalid
/// known field is an error, because the domain, address and ID decide which node the client uses.
pub(crate) fn parse_banner(line: &[u8]) -> Result<Banner, String> {
    let space = line.iter().position(|&byte| byte == b' ').unwrap_or(line.len());
    let (head, nonce) = (&line[..space], line.get(space + 1..).unwrap_or_default());
    let Some(rest) = head.strip_prefix(b"TICKETING/") else {
        let begin = escaped(&line[..line.len().min(40)]);
        return Err(format!("not a Ticketing server: it opened with '{begin}'{}", hint(line)));
    };
    let nonce_text = visible(nonce).ok_or("the banner's nonce is not printable ASCII")?;
    if nonce.len() < NONCE_CHARS_MIN {
        return Err(format!(
            "the nonce of the server's banner has {} characters, fewer than {NONCE_CHARS_MIN}",
            nonce.len()
        ));
    }
    let text =
        visible(rest).ok_or_else(|| format!("the server's banner is not printable ASCII: '{}'", escaped(head)))?;
    let mut banner = Banner {
        nonce: nonce_text.to_owned(),
        supported: false,
        in_outage: false,
        explains: false,
        standalone: false,
        domain: None,
        first_token: 0,
        node_address: None,
        cluster_id: None,
    };
    let mut seen = Vec::new();
    for field in text.split('+').skip(1) {
        let (name, content) = field.split_once('=').unwrap_or((field, ""));
        if seen.contains(&name) {
            return Err(format!("the server's banner states '{name}' twice"));
        }
        match name {
            _ if FEATURES.contains(&name) => {}
            "o" => banner.in_outage = true,
            "p" => banner.explains = true,
            "s" => banner.standalone = true,
            "d" => {
                let (first_token, _) = parse_domain(content)
                    .ok_or_else(|| format!("the server's banner has an invalid domain '{content}'"))?;
                banner.domain = Some(content.to_owned());
                banner.first_token = first_token;
            }
            "n" => {
                if address_problem(content.as_bytes()).is_some() {
                    return Err(format!("the server's banner has an invalid address '{content}'"));
                }
                banner.node_address = Some(content.to_owned());
            }
            "u" if is_cluster_id(content) => banner.cluster_id = Some(content.to_owned()),
            "u" => return Err(format!("the server's banner has an invalid cluster ID '{content}'")),
            _ => continue,
        }
        seen.push(name);
    }
    banner.supported = FEATURES.iter().all(|feature| seen.contains(feature));
    Ok(banner)
}

/// Returns the text if it is printable ASCII, including spaces.
fn visible(data: &[u8]) -> Option<&str> {
    let printable = data.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ');
    if printable { std::str::from_utf8(data).ok() } else { None }
}

/// The client's response to a nonce, newline included: unpadded base64url of SHA-256(token || nonce).
pub(crate) fn digest(token: &str, nonce: &str) -> Vec<u8> {
    let hashed = Sha256::new().chain_update(token).chain_update(nonce).finalize();
    let mut response = URL_SAFE_NO_PAD.encode(hashed).into_bytes();
    response.push(NEWLINE);
    response
}

/// Recognizes common other protocols for error messages.
fn hint(data: &[u8]) -> &'static str {
    if data.starts_with(b"\x15\x03") || data.starts_with(b"\x16\x03") {
        " (looks like TLS)"
    } else if data.starts_with(b"SSH-") {
        " (looks like SSH)"
    } else if data.starts_with(b"HTTP/") {
        " (looks like HTTP)"
    } else {
        ""
    }
}

/// The result of a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The session is open. `leader` is the first line's leader hint.
    Ready { leader: Option<String> },
    /// The server sent `E` with a known reason.
    Refused(String),
    /// A protocol violation, described on one line.
    Invalid(String),
}

#[derive(Debug, PartialEq, Eq, Clone, Copy)]
enum State {
    Banner,
    FirstLine,
    Ended,
}

/// The handshake state machine. Pass received bytes to `feed` and send the bytes that it appends.
pub(crate) struct ClientHandshake {
    token: String,
    buffer: Vec<u8>,
    state: State,
    banner: Option<Banner>,
}

impl ClientHandshake {
    pub(crate) fn new(token: String) -> Self {
        Self { token, buffer: Vec::new(), state: State::Banner, banner: None }
    }

    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    pub(crate) fn banner(&self) -> Option<&Banner> {
        self.banner.as_ref()
    }

    /// The bytes after the handshake: frames that came in the same segment.
    pub(crate) fn take_rest(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    /// Consumes server bytes. Do not call it again after it returns a verdict.
    pub(crate) fn feed(&mut self, data: &[u8], send: &mut Vec<u8>) -> Option<Verdict> {
        debug_assert!(self.state != State::Ended, "the bytes of an open session belong to its decoder");
        self.buffer.extend_from_slice(data);
        loop {
            let line = match self.line() {
                Ok(Some(line)) => line,
                Ok(None) => return None,
                Err(error) => return self.end(error),
            };
            let verdict = match self.state {
                State::Banner => self.read_banner(&line, send),
                _ => Some(read_first_line(&line)),
            };
            if let Some(verdict) = verdict {
                return self.end(verdict);
            }
        }
    }

    fn end(&mut self, verdict: Verdict) -> Option<Verdict> {
        self.state = State::Ended;
        if !matches!(verdict, Verdict::Ready { .. }) {
            self.buffer = Vec::new();
        }
        Some(verdict)
    }

    /// Returns the next line without its newline. An overlong line is an error however its bytes were split.
    fn line(&mut self) -> Result<Option<Vec<u8>>, Verdict> {
        let bounded = &self.buffer[..self.buffer.len().min(LINE_BYTES_MAX)];
        if let Some(end) = bounded.iter().position(|&byte| byte == NEWLINE) {
            let mut line: Vec<u8> = self.buffer.drain(..=end).collect();
            line.pop();
            return Ok(Some(line));
        }
        if self.buffer.len() >= LINE_BYTES_MAX {
            let hint = hint(&self.buffer);
            return Err(Verdict::Invalid(format!("a handshake line exceeds {LINE_BYTES_MAX} bytes{hint}")));
        }
        Ok(None)
    }

    fn read_banner(&mut self, line: &[u8], send: &mut Vec<u8>) -> Option<Verdict> {
        if let Some(refused) = refusal(line) {
            return Some(refused);
        }
        match parse_banner(line) {
            Err(detail) => Some(Verdict::Invalid(detail)),
            Ok(banner) => {
                send.extend(digest(&self.token, &banner.nonce));
                self.state = State::FirstLine;
                self.banner = Some(banner);
                None
            }
        }
    }
}

fn read_first_line(line: &[u8]) -> Verdict {
    if line.is_empty() {
        return Verdict::Ready { leader: None };
    }
    if let Some(address) = line.strip_prefix(b"L").filter(|address| address_problem(address).is_none()) {
        return Verdict::Ready { leader: Some(String::from_utf8_lossy(address).into_owned()) };
    }
    refusal(line).unwrap_or_else(|| {
        Verdict::Invalid(format!(
            "unexpected first line from the server: '{}'",
            escaped(&line[..line.len().min(80)])
        ))
    })
}

/// Recognizes an `E` line with a known reason.
fn refusal(line: &[u8]) -> Option<Verdict> {
    let reason = std::str::from_utf8(line.strip_prefix(b"E")?).ok()?;
    ERROR_REASONS.contains(&reason).then(|| Verdict::Refused(reason.to_owned()))
}
