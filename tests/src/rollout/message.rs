//! The parts of requests and responses that a rollout needs, for both versions of HTTP.

use http::Method;

use crate::image::MANIFEST;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Body {
    Empty,
    Sized {
        content_type: &'static str,
        length: usize,
    },
    /// A layer whose length is not announced.
    Streamed,
}

pub(super) const OCTET_STREAM: &str = "application/octet-stream";
/// The registry infers the response timeout from this.
const USER_AGENT: &str = "containerd/v2.1.0";

pub(super) struct Request {
    /// Names the request in a failure.
    pub(super) step: &'static str,
    pub(super) method: Method,
    /// Path and query.
    pub(super) target: String,
    pub(super) body: Body,
}

impl Request {
    /// A request without a body.
    pub(super) fn new(step: &'static str, method: Method, target: String) -> Request {
        Request { step, method, target, body: Body::Empty }
    }

    /// All headers except `Host` and `Transfer-Encoding`, which only HTTP/1.1 has.
    pub(super) fn headers(&self, authorization: Option<&str>) -> Vec<(&'static str, String)> {
        let mut headers = vec![("accept", MANIFEST.to_owned()), ("user-agent", USER_AGENT.to_owned())];
        headers.extend(authorization.map(|value| ("authorization", value.to_owned())));
        match self.body {
            Body::Empty if self.method.is_safe() => {}
            Body::Empty => headers.push(("content-length", "0".to_owned())),
            Body::Sized { content_type, length } => {
                headers.extend([("content-type", content_type.to_owned()), ("content-length", length.to_string())]);
            }
            Body::Streamed => headers.push(("content-type", OCTET_STREAM.to_owned())),
        }
        headers
    }
}

/// The status and headers of a response. An absent header is empty or zero.
#[derive(Debug, Default)]
pub(super) struct Head {
    pub(super) status: u16,
    pub(super) length: usize,
    /// The path and query of `Location`.
    pub(super) location: String,
    pub(super) challenge: String,
    pub(super) digest: String,
    /// The connection cannot be used again: the server closes it, or the body is chunked and therefore left unread.
    pub(super) is_last: bool,
}

impl Head {
    pub(super) fn new<'a>(status: u16, headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> Head {
        let mut head = Head { status, ..Head::default() };
        for (name, value) in headers {
            let text = || String::from_utf8_lossy(value).into_owned();
            match name.to_ascii_lowercase().as_str() {
                "content-length" => head.length = text().parse().unwrap_or_default(),
                "location" => head.location = path_and_query(&text()).to_owned(),
                "www-authenticate" => head.challenge = text(),
                "docker-content-digest" => head.digest = text(),
                "connection" => head.is_last |= value.eq_ignore_ascii_case(b"close"),
                "transfer-encoding" => head.is_last = true,
                _ => {}
            }
        }
        head
    }
}

/// Removes the scheme and host of an absolute URL. Clients never dial an address that a response names.
pub(super) fn path_and_query(url: &str) -> &str {
    match url.strip_prefix("http://").or_else(|| url.strip_prefix("https://")) {
        Some(rest) => rest.find('/').map_or("/", |start| &rest[start..]),
        None => url,
    }
}
