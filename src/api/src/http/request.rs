//! Parses HTTP request heads.

use base64ct::{Base64, Encoding};
use bytes::{Buf, Bytes, BytesMut};
use httparse::{EMPTY_HEADER, Header, Status};

use super::HttpResponse;

/// Maximum size of a request head, in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Respond with head and body.
    Get,
    /// Respond with the head only.
    Head,
}

/// A parsed HTTP request. Request bodies are not supported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpRequest {
    pub method: Method,
    /// Path and query as they were sent.
    pub target: String,
    /// User name and password from Basic authentication.
    pub credentials: Option<(Bytes, Bytes)>,
    /// The client may send another request on the same connection.
    pub keep_alive: bool,
    /// The client prefers HTML to plain text, as browsers do.
    pub prefers_html: bool,
    /// The client accepts gzip-compressed responses.
    pub accepts_gzip: bool,
}

impl HttpRequest {
    /// Parses and consumes one request from `input`; `None` while it is incomplete.
    ///
    /// # Errors
    /// The response to a malformed or unsupported request. The connection cannot be reused
    /// afterwards.
    pub fn take(input: &mut BytesMut) -> Result<Option<Self>, HttpResponse> {
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut headers);
        let length = match head.parse(input) {
            Ok(Status::Complete(length)) if length <= HEAD_BYTES_MAX => length,
            Ok(Status::Partial) if input.len() <= HEAD_BYTES_MAX => return Ok(None),
            Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(HttpResponse::too_large()),
            Err(error) => return Err(HttpResponse::bad_request(format!("malformed HTTP request: {error}"))),
        };
        let method = match head.method {
            Some("GET") => Method::Get,
            Some("HEAD") => Method::Head,
            _ => return Err(HttpResponse::read_only().formatted_for(head.path.unwrap_or_default())),
        };
        let find = |name: &str| {
            let mut headers = head.headers.iter();
            headers.find(|header| header.name.eq_ignore_ascii_case(name))
        };
        let has_body = find("content-length").is_some_and(|header| header.value != b"0");
        if has_body || find("transfer-encoding").is_some() {
            return Err(HttpResponse::bad_request("request bodies are not supported".to_owned()));
        }
        let closes = find("connection").is_some_and(|header| header.value.eq_ignore_ascii_case(b"close"));
        let login = find("authorization").map(credentials).transpose()?;
        let request = Self {
            method,
            target: head.path.unwrap_or_default().to_owned(),
            credentials: login,
            keep_alive: head.version == Some(1) && !closes,
            prefers_html: find("accept").is_some_and(|header| prefers_html(header.value)),
            accepts_gzip: find("accept-encoding").is_some_and(|header| takes_gzip(header.value)),
        };
        input.advance(length);
        Ok(Some(request))
    }
}

/// Whether an `Accept` list such as `text/html, text/plain;q=0.5, */*;q=0.1` ranks HTML at least as
/// high as plain text.
fn prefers_html(accepted: &[u8]) -> bool {
    let accepted = std::str::from_utf8(accepted).unwrap_or_default().to_ascii_lowercase();
    // Without a weight, a type has the greatest: 1. Weights have one digit before the point, so they compare as text.
    let weight = |wanted: &str| {
        let mut types = accepted.split(',').map(|one| one.split(';').map(str::trim));
        types.find_map(|mut parts| {
            let is_it = parts.next() == Some(wanted);
            is_it.then(|| parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").to_owned())
        })
    };
    let html = weight("text/html").filter(|weight| !weight.trim_matches(['0', '.']).is_empty());
    html.is_some_and(|html| weight("text/plain").is_none_or(|plain| html >= plain))
}

/// Whether an `Accept-Encoding` list such as `gzip;q=1.0, br` allows gzip.
fn takes_gzip(accepted: &[u8]) -> bool {
    let accepted = std::str::from_utf8(accepted).unwrap_or_default().to_ascii_lowercase();
    accepted.split(',').any(|one| {
        let mut parts = one.split(';').map(str::trim);
        let weight = |part: &str| {
            part.strip_prefix("q=")
                .is_some_and(|weight| weight.trim_matches(['0', '.']).is_empty())
        };
        parts.next() == Some("gzip") && !parts.any(weight)
    })
}

/// Decodes a Basic `Authorization` header: `name:password` in Base64.
fn credentials(header: &Header<'_>) -> Result<(Bytes, Bytes), HttpResponse> {
    let decode = || {
        let (scheme, encoded) = std::str::from_utf8(header.value).ok()?.split_once(' ')?;
        let encoded = scheme.eq_ignore_ascii_case("basic").then(|| encoded.trim())?;
        let decoded = Bytes::from(Base64::decode_vec(encoded).ok()?);
        let colon = decoded.iter().position(|byte| *byte == b':')?;
        Some((decoded.slice(..colon), decoded.slice(colon + 1..)))
    };
    decode().ok_or_else(|| {
        HttpResponse::login_required("expected Basic authentication with a user name and a password".to_owned())
    })
}
