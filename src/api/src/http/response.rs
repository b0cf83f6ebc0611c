//! HTTP responses, and their conversion from RESP replies.

use std::fmt::Write as _;
use std::io::Write as _;

use bytes::Bytes;
use cfgserver_model::macros::named_enum;
use cfgserver_model::resp::Reply;
use cfgserver_protocol::NodeStatus;
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{Format, Method, NodePage, page};

/// Minimum body size for compression. Smaller bodies fit into one packet anyway.
const COMPRESS_BYTES_MIN: usize = 1_400;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    status: Status,
    format: Format,
    body: Bytes,
    is_compressed: bool,
}

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Status {
        Ok = "200 OK",
        BadRequest = "400 Bad Request",
        LoginRequired = "401 Unauthorized",
        Forbidden = "403 Forbidden",
        NotFound = "404 Not Found",
        ReadOnly = "405 Method Not Allowed",
        TooLarge = "431 Request Header Fields Too Large",
        Unavailable = "503 Service Unavailable",
    }

    fn line;
}

impl Status {
    fn of_error(error: &str) -> Self {
        match ErrorReplyKind::of(error) {
            ErrorReplyKind::LoginRequired | ErrorReplyKind::WrongPassword => Self::LoginRequired,
            // Not 401, which makes a browser prompt for a password: the cluster may have no user with one.
            ErrorReplyKind::UserRequired | ErrorReplyKind::NotPermitted => Self::Forbidden,
            ErrorReplyKind::Loading | ErrorReplyKind::NoLeader | ErrorReplyKind::OutcomeUnknown => Self::Unavailable,
            ErrorReplyKind::NoSuchGroup | ErrorReplyKind::NoSuchPool | ErrorReplyKind::NoSuchName => Self::NotFound,
            _ => Self::BadRequest,
        }
    }
}

impl HttpResponse {
    fn new(status: Status, format: Format, body: Bytes) -> Self {
        Self { status, format, body, is_compressed: false }
    }

    fn text(status: Status, text: String) -> Self {
        Self::new(status, Format::Text, (text + "\n").into())
    }

    pub(super) fn bad_request(text: String) -> Self {
        Self::text(Status::BadRequest, text)
    }

    /// Returns the 401 response to [malformed](super::Credentials::Malformed) credentials.
    pub fn malformed_credentials(target: &str) -> Self {
        let text = "expected Basic authentication with a user name and a password".to_owned();
        Self::text(Status::LoginRequired, text).formatted_for(target)
    }

    /// Returns the 403 response to a request that [may come from another site's web
    /// page](super::HttpRequest::has_rebindable_host).
    pub fn rebindable_host(target: &str) -> Self {
        let text = "without a password or TLS, a listener on loopback serves only localhost and IP addresses: \
                    use one in the URL, or make the reverse proxy send Host: localhost";
        Self::text(Status::Forbidden, text.to_owned()).formatted_for(target)
    }

    pub(super) fn not_found() -> Self {
        Self::text(Status::NotFound, "no such path: see / for a list".to_owned())
    }

    pub(super) fn read_only() -> Self {
        Self::text(Status::ReadOnly, "only GET, HEAD and OPTIONS are allowed".to_owned())
    }

    pub(super) fn too_large() -> Self {
        Self::text(Status::TooLarge, "the request headers are too large".to_owned())
    }

    /// Returns the 403 response for a client that may request only the
    /// [probes](NodePage::is_for_probes).
    pub fn only_probes(target: &str, reason: &str) -> Self {
        let text = format!("{reason}; only /live, /ready and /leader are exempt");
        Self::text(Status::Forbidden, text).formatted_for(target)
    }

    /// Converts an error to the format expected at `target`: JSON under `/v1`.
    #[must_use]
    pub(super) fn formatted_for(self, target: &str) -> Self {
        let is_for_programs =
            target.strip_prefix("/v1").is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']));
        if !is_for_programs || self.format == Format::Json {
            return self;
        }
        let text = String::from_utf8_lossy(&self.body);
        Self::json_error(self.status, text.trim_end())
    }

    fn json_error(status: Status, text: &str) -> Self {
        let body = serde_json::json!({ "error": text }).to_string();
        Self::new(status, Format::Json, body.into())
    }

    /// Returns the response for a page that depends only on the node's status.
    pub fn for_node_page(page: NodePage, node: &NodeStatus) -> Self {
        let (is_so, yes, no) = match page {
            NodePage::Index => (true, NodePage::INDEX, ""),
            NodePage::Live => (true, "live", ""),
            NodePage::Trouble => return Self::trouble(),
            NodePage::Ready if node.ready => (node.answers(), "ready", "no majority is in contact with the leader"),
            NodePage::Ready => (false, "", "the node has not caught up with its cluster yet"),
            NodePage::Leader => (node.leads(), "leader", "not the leader"),
        };
        let (status, text) = if is_so { (Status::Ok, yes) } else { (Status::Unavailable, no) };
        Self::text(status, text.to_owned())
    }

    /// Converts a RESP reply to an HTTP response.
    pub fn from_reply(reply: Reply, format: Format) -> Self {
        let (status, text) = match reply {
            Reply::Bulk(body) => return Self::new(Status::Ok, format, body),
            Reply::Error(error) => (Status::of_error(&error), error),
            _ => (Status::BadRequest, "no document".into()),
        };
        match format {
            Format::Json => Self::json_error(status, &text),
            _ => Self::text(status, text.into_owned()),
        }
    }

    /// Turns a 403 into a 401, so that a browser that sent no credentials prompts for them.
    #[must_use]
    pub fn with_auth_challenge(mut self) -> Self {
        if self.status == Status::Forbidden {
            self.status = Status::LoginRequired;
        }
        self
    }

    /// Gzips the body if it is large enough to benefit.
    #[must_use]
    pub fn compressed(mut self) -> Self {
        if self.body.len() < COMPRESS_BYTES_MIN {
            return self;
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        // Writing to a vector cannot fail.
        if encoder.write_all(&self.body).is_ok()
            && let Ok(body) = encoder.finish()
        {
            (self.body, self.is_compressed) = (body.into(), true);
        }
        self
    }

    pub(super) fn file(format: Format, body: Bytes) -> Self {
        Self::new(Status::Ok, format, body)
    }

    /// Returns the status line and headers, including `Content-Length`.
    pub fn head(&self, method: Method, keeps_open: bool) -> String {
        let content_type = match self.format {
            Format::Text => "text/plain; charset=utf-8",
            Format::Metrics => "text/plain; version=0.0.4; charset=utf-8",
            Format::Json => "application/json",
            Format::Html => "text/html; charset=utf-8",
            Format::Style => "text/css; charset=utf-8",
            Format::Script => "text/javascript; charset=utf-8",
        };
        // The paths of scripts and styles change with their content, so browsers may cache them indefinitely.
        let cache = match self.format {
            Format::Style | Format::Script => "max-age=31536000, immutable\r\nVary: Accept-Encoding",
            _ => "no-store",
        };
        let encoding = if self.is_compressed { "Content-Encoding: gzip\r\n" } else { "" };
        let mut head = format!(
            "HTTP/1.1 {}\r\nContent-Type: {content_type}\r\nX-Content-Type-Options: nosniff\r\nContent-Length: {}\r\n\
             Cache-Control: {cache}\r\n{encoding}",
            self.status.line(),
            self.body.len()
        );
        let extra = match (self.status, self.format) {
            (Status::LoginRequired, _) => "WWW-Authenticate: Basic realm=\"cfgserver\", charset=\"UTF-8\"\r\n",
            (_, Format::Html) => page::HEADERS,
            _ => "",
        };
        let lists_methods = method == Method::Options || self.status == Status::ReadOnly;
        let allow = if lists_methods { "Allow: GET, HEAD, OPTIONS\r\n" } else { "" };
        let connection = if keeps_open { "" } else { "Connection: close\r\n" };
        // Writing to a String cannot fail.
        _ = write!(head, "{extra}{allow}{connection}\r\n");
        head
    }

    pub fn into_body(self) -> Bytes {
        self.body
    }
}
