//! Parses HTTP request heads.

use std::net::{Ipv4Addr, Ipv6Addr};

use base64ct::{Base64, Encoding};
use bytes::{Buf, Bytes, BytesMut};
use cfgserver_model::split_http_target;
use httparse::{EMPTY_HEADER, Status};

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
    /// Respond as to `Get`, and list the methods. HAProxy checks health with this method by default,
    /// so the status must be that of the page.
    Options,
}

/// The `Authorization` of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// No header, or one of another scheme than Basic, such as a token for a proxy in between.
    Absent,
    /// User name and password.
    Basic(Bytes, Bytes),
    Malformed,
}

/// A parsed HTTP request. Request bodies are not supported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpRequest {
    pub method: Method,
    /// Path and query, still percent-encoded.
    pub target: String,
    /// The request names its host by a name that DNS can point anywhere. The owner of such a name
    /// can make a browser send the requests of a web page to loopback (DNS rebinding).
    pub has_rebindable_host: bool,
    pub credentials: Credentials,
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
        let (authority, target) = split_http_target(head.path.unwrap_or_default());
        let method = match head.method {
            Some("GET") => Method::Get,
            Some("HEAD") => Method::Head,
            Some("OPTIONS") => Method::Options,
            _ => return Err(HttpResponse::read_only().formatted_for(&target)),
        };
        let values = |name: &'static str| {
            let headers = head.headers.iter();
            let named = headers.filter(move |header| header.name.eq_ignore_ascii_case(name));
            named.map(|header| header.value)
        };
        // A list may be spread over several headers of the same name.
        let list = |name| values(name).flat_map(|value| value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii));
        let is_zero = |number: &[u8]| !number.is_empty() && number.iter().all(|digit| *digit == b'0');
        if !list("content-length").all(is_zero) || values("transfer-encoding").next().is_some() {
            return Err(HttpResponse::bad_request("request bodies are not supported".to_owned()));
        }
        let closes = list("connection").any(|option| option.eq_ignore_ascii_case(b"close"));
        let request = Self {
            method,
            target,
            // The host in an absolute URL overrides the `Host` header.
            has_rebindable_host: match authority {
                Some(authority) => is_rebindable(authority.as_bytes()),
                None => values("host").any(is_rebindable),
            },
            credentials: values("authorization").next().map_or(Credentials::Absent, credentials),
            keep_alive: head.version == Some(1) && !closes,
            prefers_html: values("accept").next().is_some_and(prefers_html),
            accepts_gzip: values("accept-encoding").any(takes_gzip),
        };
        input.advance(length);
        Ok(Some(request))
    }
}

/// Whether `HOST[:PORT]` has a name other than `localhost` and its subdomains, which are never
/// looked up in public DNS. The port is ignored, because tunnels change it.
fn is_rebindable(authority: &[u8]) -> bool {
    let authority = String::from_utf8_lossy(authority).to_ascii_lowercase();
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => host,
        _ => &authority,
    };
    if let Some(literal) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        let without_zone = literal.split('%').next().unwrap_or_default();
        return without_zone.parse::<Ipv6Addr>().is_err();
    }
    // Some clients omit the brackets around an IPv6 address.
    let is_ipv6 = [host, &authority].iter().any(|text| text.parse::<Ipv6Addr>().is_ok());
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_localhost = name == "localhost" || name.ends_with(".localhost");
    !(host.is_empty() || is_localhost || is_ipv6 || name.parse::<Ipv4Addr>().is_ok())
}

/// Whether an `Accept` list such as `text/html, text/plain;q=0.5, */*;q=0.1` ranks HTML at least as
/// high as plain text.
fn prefers_html(accepted: &[u8]) -> bool {
    let accepted = std::str::from_utf8(accepted).unwrap_or_default().to_ascii_lowercase();
    // The default weight is 1, the maximum. Without trailing zeros, weights compare as text.
    let weight = |wanted: &str| {
        let mut types = accepted.split(',').map(|one| one.split(';').map(str::trim));
        types.find_map(|mut parts| {
            let is_it = parts.next() == Some(wanted);
            let weight = parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1");
            is_it.then(|| weight.trim_end_matches(['0', '.']).to_owned())
        })
    };
    let html = weight("text/html").filter(|weight| !weight.is_empty());
    html.is_some_and(|html| weight("text/plain").is_none_or(|plain| html >= plain))
}

/// Whether an `Accept-Encoding` list such as `gzip;q=1.0, br` allows gzip.
fn takes_gzip(accepted: &[u8]) -> bool {
    let accepted = std::str::from_utf8(accepted).unwrap_or_default().to_ascii_lowercase();
    accepted.split(',').any(|one| {
        let mut parts = one.split(';').map(str::trim);
        let weight =
            |part: &str| part.strip_prefix("q=").is_some_and(|weight| weight.trim_matches(['0', '.']).is_empty());
        parts.next() == Some("gzip") && !parts.any(weight)
    })
}

/// Decodes an `Authorization` header. Basic has `name:password` in Base64.
fn credentials(value: &[u8]) -> Credentials {
    let value = String::from_utf8_lossy(value);
    let (scheme, encoded) = value.split_once(' ').unwrap_or((&value, ""));
    if !scheme.eq_ignore_ascii_case("basic") {
        return Credentials::Absent;
    }
    let decoded = Bytes::from(Base64::decode_vec(encoded.trim()).unwrap_or_default());
    match decoded.iter().position(|byte| *byte == b':') {
        Some(colon) => Credentials::Basic(decoded.slice(..colon), decoded.slice(colon + 1..)),
        None => Credentials::Malformed,
    }
}
