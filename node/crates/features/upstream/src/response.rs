//! A response from a remote registry: bounded reads of its body, and the error that its status stands for.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::Digest;
use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use runtime::clock;
use tls::{Url, WebBody};

use crate::error::{Error, ErrorKind, Responder, printable};
use crate::parse::{self, Challenge};
use crate::usage::Usage;

const ERROR_BODY_BYTES_MAX: usize = 16 * 1024;
const ERROR_BODY_WAIT_MAX: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
const CHALLENGE_BYTES_MAX: usize = 8 * 1024;
/// Includes the bytes that are discarded.
const FILTERED_BODY_BYTES_MAX: usize = 1 << 30;

pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: WebBody,
    /// The URL that answered, after redirects.
    pub(crate) url: Url,
    /// A redirect led to another origin.
    pub(crate) is_foreign: bool,
    pub(crate) timeout: Duration,
    pub(crate) usage: Arc<Mutex<Usage>>,
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn header_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.headers.get_all(name).iter().filter_map(|value| std::str::from_utf8(value.as_bytes()).ok())
    }

    /// Only Longshore sends it.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.header("longshore-revision")?.parse().ok()
    }

    pub(crate) fn content_length(&self) -> Option<u64> {
        self.header("content-length")?.parse().ok()
    }

    pub(crate) fn content_digest(&self) -> Option<Digest> {
        Digest::parse(self.header("docker-content-digest")?).ok()
    }

    /// True for the page that a proxy or a web application sends for any path.
    pub(crate) fn is_web_page(&self) -> bool {
        self.header("content-type").is_some_and(|text| domain::manifest::essence(text) == "text/html")
    }

    /// A date is compared with the server's own clock, if the response shows it.
    fn retry_after(&self) -> Option<Duration> {
        let delay = parse::retry_after(self.header("retry-after")?).or_else(|| {
            // `Date` has the format of `Retry-After`, and its distance from time zero is the Unix time.
            let date = self.headers.get("date").map(|date| HeaderMap::from_iter([(RETRY_AFTER, date.clone())]));
            let now_s = date.and_then(|date| tls::retry_after_s(&date, 0)).unwrap_or_else(|| clock::wall_ms() / 1000);
            tls::retry_after_s(&self.headers, now_s).map(Duration::from_secs)
        });
        delay.map(|delay| delay.min(RETRY_AFTER_MAX))
    }

    /// The challenge of a 401, preferring Bearer. A redirect's target cannot ask for credentials.
    pub(crate) fn challenge(&self) -> Option<Challenge> {
        if self.status != StatusCode::UNAUTHORIZED || self.is_foreign {
            return None;
        }
        let headers = self.header_values("www-authenticate").filter(|value| value.len() <= CHALLENGE_BYTES_MAX);
        headers.flat_map(parse::challenges).min_by_key(|challenge| *challenge == Challenge::Basic)
    }

    pub(crate) fn location(&self) -> Result<Url, Error> {
        let url = self.header("location").and_then(|target| self.url.join(target).ok());
        url.ok_or_else(|| self.invalid(format!("{} without a valid Location header", self.status)))
    }

    /// Fails if another Longshore cluster marks the list as partial, so that no caller treats it as complete.
    pub(crate) fn next_page(&self) -> Result<Option<Url>, Error> {
        if self.header_values("warning").any(|text| text.contains("stale: partial list")) {
            return Err(self.error(ErrorKind::Unavailable, "sent a partial list, because its own upstream is failing"));
        }
        let target = self.header_values("link").find_map(parse::next_link);
        target.map(|target| self.url.join(target).map_err(|_| self.invalid("an invalid Link header"))).transpose()
    }

    /// Errors name only the host, because the path or query of a signed URL is secret.
    pub(crate) fn error(&self, kind: ErrorKind, what: impl Display) -> Error {
        Error::new(kind, format!("{} {what}", printable(self.url.authority(), 260)))
    }

    pub(crate) fn invalid(&self, what: impl Display) -> Error {
        self.error(ErrorKind::Invalid, format!("sent {what}"))
    }

    /// The error for a JSON body that could not be parsed. It is retryable if the body was cut short.
    pub(crate) fn malformed(&self, body: &[u8], what: &str) -> Error {
        if parse::is_truncated(body) {
            return self.error(ErrorKind::Unavailable, "ended a response too early");
        }
        self.invalid(what)
    }

    /// The next bytes of the body. The caller sets the deadline.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let frame = self.body.frame().await.transpose();
        let frame = frame.map_err(|_| self.error(ErrorKind::Unavailable, "closed the connection during a response"))?;
        let chunk = frame.and_then(|frame| frame.into_data().ok());
        self.usage.lock().counters.bytes_received += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        Ok(chunk)
    }

    async fn chunk_before(&mut self, deadline: clock::Instant, what: &str) -> Result<Option<Bytes>, Error> {
        let Ok(chunk) = tokio::time::timeout_at(deadline, self.chunk()).await else {
            return Err(self.error(ErrorKind::Unavailable, format!("took over {:?} to send {what}", self.timeout)));
        };
        chunk
    }

    fn too_large(&self, what: &str, bytes_max: usize) -> Error {
        self.invalid(format!("{what} that exceeds the limit of {bytes_max} bytes")).into_permanent()
    }

    /// Reads the whole body. `what` names it in errors, such as "a manifest".
    pub(crate) async fn read(&mut self, what: &str, bytes_max: usize) -> Result<Bytes, Error> {
        let deadline = clock::now() + self.timeout;
        let mut body = Vec::new();
        let is_declared_too_large = self.content_length() > Some(bytes_max as u64);
        while !is_declared_too_large && body.len() <= bytes_max {
            let Some(chunk) = self.chunk_before(deadline, what).await? else { return Ok(body.into()) };
            body.extend_from_slice(&chunk);
        }
        Err(self.too_large(what, bytes_max))
    }

    /// Reads JSON and empties its nested objects. `bytes_max` limits the rest. The timeout applies to each `bytes_max`
    /// that arrive.
    pub(crate) async fn read_top_level(&mut self, what: &str, bytes_max: usize) -> Result<Bytes, Error> {
        let mut deadline = clock::now() + self.timeout;
        let mut filter = parse::NestedObjectFilter::default();
        let mut body: Vec<u8> = Vec::new();
        let mut received = 0;
        while let Some(chunk) = self.chunk_before(deadline, what).await? {
            if received % bytes_max + chunk.len() >= bytes_max {
                deadline = clock::now() + self.timeout;
            }
            received += chunk.len();
            body.extend(chunk.iter().filter(|byte| filter.should_keep(**byte)));
            if body.len() > bytes_max {
                return Err(self.too_large(what, bytes_max));
            }
            if received > FILTERED_BODY_BYTES_MAX {
                return Err(self.too_large(what, FILTERED_BODY_BYTES_MAX));
            }
        }
        Ok(body.into())
    }

    /// Reads a short body if it arrives promptly, which also keeps the connection reusable.
    pub(crate) async fn drain(&mut self) -> Bytes {
        self.timeout = ERROR_BODY_WAIT_MAX;
        self.read("an error", ERROR_BODY_BYTES_MAX).await.unwrap_or_default()
    }

    /// Describes an unsuccessful response. The server's own text is left out if it repeats any of `secrets`.
    pub(crate) async fn into_error(mut self, secrets: &[String]) -> Error {
        let status = self.status.as_u16();
        let body = serde_json::from_slice::<serde_json::Value>(&self.drain().await).unwrap_or_default();
        let is_blocked = body["errors"][0]["detail"]["causes"][0]["cause"] == "blocked";
        // Encoding both sides again makes their escapes comparable.
        let body = body.to_string();
        let is_repeated = |secret: &String| body.contains(serde_json::json!(secret).to_string().trim_matches('"'));
        let text = parse::error_text(body.as_bytes());
        let has_oci_error = !text.is_empty();
        let is_shown = !text.is_empty() && !self.is_foreign && !secrets.iter().any(is_repeated);
        let text = if is_shown { format!(" ({text})") } else { String::new() };
        let kind = match status {
            401 | 403 => ErrorKind::Denied,
            404 => ErrorKind::NotFound,
            429 => ErrorKind::RateLimited,
            508 => ErrorKind::Misconfigured,
            408 | 500.. => ErrorKind::Unavailable,
            400.. => ErrorKind::Rejected,
            _ => ErrorKind::Invalid,
        };
        let what = match status {
            508 => {
                "leads back to this cluster; give the other registry a host name of its own, and use that".to_owned()
            }
            401 if !self.is_foreign && self.header("www-authenticate").is_some() && self.challenge().is_none() => {
                format!("answered {}{text}, without a valid Basic or Bearer challenge", self.status)
            }
            _ => format!("answered {}{text}", self.status),
        };
        let responder = match self.header("content-type") {
            _ if !self.is_foreign => Responder::Registry,
            Some(text) if text.contains("json") => Responder::Redirected,
            _ => Responder::Website,
        };
        let retry_after = self.retry_after();
        Error { status: Some(status), retry_after, responder, has_oci_error, is_blocked, ..self.error(kind, what) }
    }
}
