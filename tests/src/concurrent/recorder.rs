//! Sends the workload's requests, validates the responses, and records the history and response counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::client::{Client, HttpRequest, SendError};
use crate::content::sha256;
use crate::history::{Event, Name, Outcome, Read, ReadTarget, RecordedResponse, Request, ResponseDetail};
use http::{Method, StatusCode};
use tokio::time::Instant;

use super::fixtures::Fixtures;

type Response = crate::client::HttpResponse;

/// An HTTP client of one region.
#[derive(Clone)]
pub struct RegionClient {
    /// The region's index in the cluster.
    pub index: usize,
    pub http: Client,
}

/// Settings for runs with fault injection, in which broken connections and timeouts are expected outcomes.
#[derive(Clone, Debug)]
pub struct FaultSettings {
    /// Event times are nanoseconds since this instant.
    pub started: Instant,
    /// Timeout of each request.
    pub timeout: Duration,
    /// Once this is set, no more requests are sent.
    pub is_stopped: Arc<AtomicBool>,
}

/// The history and counters shared by all clients.
#[derive(Default)]
pub struct Recorder {
    clock: AtomicU64,
    faults: Option<FaultSettings>,
    listings: AtomicU64,
    events: Mutex<Vec<Event>>,
    outcome_counts: Mutex<BTreeMap<&'static str, BTreeMap<String, usize>>>,
    violations: Mutex<Vec<String>>,
    /// Number of 429, 503 and 504 responses by reason.
    refusals: Mutex<BTreeMap<String, usize>>,
    /// Upload sessions that were opened and neither closed nor cancelled.
    sessions: Mutex<BTreeSet<String>>,
    /// Sessions that were closed through a region that does not own them.
    forwarded_sessions: Mutex<BTreeSet<String>>,
    stale: AtomicU64,
}

/// The UUID of a session, and the node that owns it.
fn parse_session(location: &str) -> (&str, &str) {
    let id = location.split('?').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let mut parts = id.split('.');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Recorder {
    /// Creates a recorder that tolerates connection errors.
    pub fn with_faults(faults: FaultSettings) -> Recorder {
        Recorder { faults: Some(faults), ..Recorder::default() }
    }

    /// Nanoseconds since the start under fault injection, and a logical clock otherwise.
    fn now(&self) -> u64 {
        match &self.faults {
            Some(faults) => u64::try_from(faults.started.elapsed().as_nanos()).unwrap_or(u64::MAX),
            None => self.clock.fetch_add(1, Ordering::SeqCst),
        }
    }

    /// Allocates an id for one paginated listing. Ids are unique among recorders that share a clock.
    pub fn next_listing_id(&self) -> u64 {
        let number = self.listings.fetch_add(1, Ordering::Relaxed);
        if self.faults.is_some() { (self.now() << 10) + (number & 1023) } else { number }
    }

    pub fn event_count(&self) -> usize {
        lock(&self.events).len()
    }

    /// All events so far.
    pub fn events(&self) -> Vec<Event> {
        lock(&self.events).clone()
    }

    /// Number of requests so far, including those that are not history events.
    pub fn requests(&self) -> usize {
        lock(&self.outcome_counts).values().flat_map(BTreeMap::values).sum()
    }

    /// Number of requests of this kind with this outcome.
    pub fn count(&self, kind: &str, outcome: &str) -> usize {
        lock(&self.outcome_counts)
            .get(kind)
            .and_then(|outcome_counts| outcome_counts.get(outcome))
            .copied()
            .unwrap_or(0)
    }

    /// Number of requests of any kind with this outcome.
    pub fn total(&self, outcome: &str) -> usize {
        lock(&self.outcome_counts).values().filter_map(|outcome_counts| outcome_counts.get(outcome)).sum()
    }

    /// Number of responses marked as possibly stale.
    pub fn stale(&self) -> u64 {
        self.stale.load(Ordering::Relaxed)
    }

    /// Descriptions of the responses that a correct registry never sends.
    pub fn violations(&self) -> Vec<String> {
        lock(&self.violations).clone()
    }

    /// Formats the counts of retryable errors, one line per reason.
    pub fn refusals(&self) -> String {
        lock(&self.refusals).iter().map(|(reason, count)| format!("  {count} times {reason}\n")).collect()
    }

    /// Sessions that clients left open.
    pub fn sessions(&self) -> BTreeSet<String> {
        lock(&self.sessions).clone()
    }

    /// Sessions that were closed through a region that does not own them.
    pub fn forwarded_sessions(&self) -> BTreeSet<String> {
        lock(&self.forwarded_sessions).clone()
    }

    /// Formats the outcome counts, one line per kind of request.
    pub fn table(&self) -> String {
        let line = |(kind, outcome_counts): (&&str, &BTreeMap<String, usize>)| {
            let counts: Vec<String> =
                outcome_counts.iter().map(|(outcome, count)| format!("{outcome}: {count}")).collect();
            format!("  {kind:<20} {}\n", counts.join("  "))
        };
        lock(&self.outcome_counts).iter().map(line).collect()
    }

    /// Records behaviour that a correct registry never shows.
    pub fn report_violation(&self, description: String) {
        lock(&self.violations).push(description);
    }

    /// Sends a request that changes no metadata, without adding it to the history.
    pub async fn send_unrecorded(
        &self,
        http: &Client,
        kind: &'static str,
        http_request: HttpRequest,
    ) -> Option<Response> {
        self.send(http, kind, http_request).await.ok()
    }

    async fn send(&self, http: &Client, kind: &'static str, http_request: HttpRequest) -> Result<Response, SendError> {
        let http_request = match &self.faults {
            Some(faults) if faults.is_stopped.load(Ordering::Relaxed) => {
                return Err(SendError::NotSent("over".to_owned()));
            }
            Some(faults) => http_request.with_timeout(faults.timeout),
            None => http_request,
        };
        let request_line = format!("{} {}", http_request.method, http_request.path);
        let is_head = http_request.method == Method::HEAD;
        let result = http.send(http_request).await;
        let outcome = match &result {
            Ok(response) => response.status.as_u16().to_string(),
            Err(SendError::NotSent(_)) => "not sent".to_owned(),
            Err(SendError::Unknown(_)) => "no response".to_owned(),
        };
        *lock(&self.outcome_counts).entry(kind).or_default().entry(outcome).or_default() += 1;
        match &result {
            Ok(response) => {
                if let Err(reason) = check_form(response, is_head) {
                    self.report_violation(format!("{request_line}: {} {}: {reason}", response.status, response.text()));
                }
                if [503, 429, 504].contains(&response.status.as_u16()) {
                    let reason = format!("{kind}: {} {}", response.status.as_u16(), error_message(response));
                    *lock(&self.refusals).entry(reason).or_default() += 1;
                }
                self.track_session(kind, response);
            }
            Err(_) if self.faults.is_some() => {}
            Err(failure) => self.report_violation(format!("{request_line}: {failure:?}")),
        }
        result
    }

    fn track_session(&self, kind: &'static str, response: &Response) {
        let session = response.header("docker-upload-uuid");
        match response.status {
            StatusCode::ACCEPTED if kind != "patch" && !session.is_empty() => {
                lock(&self.sessions).insert(session.to_owned());
            }
            _ => {}
        }
    }

    /// Records that a client cancelled a session.
    pub fn mark_cancelled(&self, location: &str) {
        lock(&self.sessions).remove(parse_session(location).0);
    }

    /// Records that a client closed a session successfully.
    ///
    /// If the blob is already linked, another region reports success even while the session's owner is unreachable. The
    /// owner then keeps the session until it expires.
    pub fn mark_closed(&self, location: &str, response: &Response) {
        let (uuid, owner) = parse_session(location);
        lock(&self.sessions).remove(uuid);
        if response.header("longshore-node") != owner {
            lock(&self.forwarded_sessions).insert(uuid.to_owned());
        }
    }

    /// Sends a request and adds it to the history.
    pub async fn send_recorded(
        &self,
        (client, region): (usize, &RegionClient),
        fixtures: &Fixtures,
        request: Request,
        http_request: HttpRequest,
    ) -> Option<Response> {
        let method = http_request.method.clone();
        let start = self.now();
        let result = self.send(&region.http, request.kind(), http_request).await;
        let end = self.now();
        let node =
            result.as_ref().ok().and_then(|response| response.header("longshore-node").parse().ok()).unwrap_or(0);
        let outcome = match &result {
            Err(SendError::NotSent(_)) => Outcome::Refused,
            Err(SendError::Unknown(_)) => Outcome::Unknown,
            Ok(response) if [503, 429].contains(&response.status.as_u16()) => Outcome::Refused,
            Ok(response) if is_applied(response) => Outcome::Answered(applied_response(&request, response)),
            Ok(response) if response.status.as_u16() == 504 => Outcome::Unknown,
            Ok(response) => {
                let detail = parse_detail(&request, &method, response).unwrap_or_else(|reason| {
                    self.report_violation(format!("{request}: {} {}: {reason}", response.status, response.text()));
                    ResponseDetail::Nothing
                });
                if let Err(reason) = check_content(&request, &method, fixtures, response) {
                    self.report_violation(format!("{request}: {} {:?}: {reason}", response.status, response.headers));
                }
                self.stale.fetch_add(u64::from(response.is_marked_stale()), Ordering::Relaxed);
                let revision = response.header("longshore-revision").parse().ok();
                Outcome::Answered(RecordedResponse {
                    status: response.status.as_u16(),
                    revision,
                    is_stale: response.is_marked_stale(),
                    detail,
                })
            }
        };
        lock(&self.events).push(Event { client, region_index: region.index, start, end, node, request, outcome });
        result.ok()
    }
}

/// True if a write was applied but timed out waiting for its durability requirement.
fn is_applied(response: &Response) -> bool {
    response.status.as_u16() == 504 && response.header("longshore-outcome") == "applied"
}

/// The response that an applied write would have had without the timeout.
fn applied_response(request: &Request, response: &Response) -> RecordedResponse {
    let is_delete =
        matches!(request, Request::DeleteBlob { .. } | Request::DeleteManifest { .. } | Request::DeleteTag { .. });
    let revision = response.header("longshore-revision").parse().ok();
    RecordedResponse {
        status: if is_delete { 202 } else { 201 },
        revision,
        is_stale: false,
        detail: ResponseDetail::Nothing,
    }
}

/// The message of an OCI error response.
fn error_message(response: &Response) -> String {
    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    body["errors"][0]["message"].as_str().unwrap_or("no message").to_owned()
}

/// Checks that an error response has a code, and that a 429 or 5xx has its documented form.
fn check_form(response: &Response, is_head: bool) -> Result<(), String> {
    let (status, code) = (response.status.as_u16(), response.code());
    if status >= 400 && code.is_empty() && !is_head {
        return Err("error response has no code".to_owned());
    }
    let has_code = |name: &str| is_head || code == name;
    let has_retry_after = !response.header("retry-after").is_empty();
    match status {
        503 if has_retry_after && has_code("UNAVAILABLE") => Ok(()),
        429 if has_retry_after && has_code("TOOMANYREQUESTS") => Ok(()),
        504 if ["unknown", "applied"].contains(&response.header("longshore-outcome")) => Ok(()),
        429 | 500.. => Err("undocumented error response".to_owned()),
        _ => Ok(()),
    }
}

fn parse_names(value: &serde_json::Value, field: Option<&str>) -> Result<Vec<Name>, String> {
    let array = value.as_array().ok_or_else(|| format!("{value} is not an array"))?;
    let text = |entry: &serde_json::Value| field.map_or(entry, |field| &entry[field]).as_str().map(Name::from);
    array.iter().map(|entry| text(entry).ok_or_else(|| format!("{entry} has no string value"))).collect()
}

/// Extracts the part of a response that the model can predict.
fn parse_detail(request: &Request, method: &Method, response: &Response) -> Result<ResponseDetail, String> {
    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let code = || ResponseDetail::Code(response.code().into());
    Ok(match (request, response.status.as_u16()) {
        (_, 400..) if method == Method::HEAD => ResponseDetail::Nothing,
        (Request::PutManifest(_), 412) => {
            let current = &body["errors"][0]["detail"]["current"];
            ResponseDetail::Current(current.as_str().map(Name::from))
        }
        (Request::PutManifest(_), 400) if response.code() == "MANIFEST_BLOB_UNKNOWN" => {
            let errors = body["errors"].as_array().ok_or("the body has no `errors` array")?;
            let missing = errors.iter().map(|error| error["detail"]["digest"].as_str().map(Name::from));
            let mut missing: Vec<Name> = missing.collect::<Option<_>>().ok_or("an error has no digest")?;
            missing.sort();
            ResponseDetail::Missing(missing)
        }
        (_, 400..) => code(),
        (Request::Read(Read { target, .. }), 200) => match target {
            ReadTarget::Tag(_) | ReadTarget::Manifest(_) => {
                ResponseDetail::Digest(response.header("docker-content-digest").into())
            }
            ReadTarget::HeadBlob(_) | ReadTarget::GetBlob(_) => ResponseDetail::Nothing,
            ReadTarget::Tags { .. } => ResponseDetail::Tags {
                tags: parse_names(&body["tags"], None)?,
                more: !response.header("link").is_empty(),
            },
            ReadTarget::Referrers { .. } => ResponseDetail::Referrers(parse_names(&body["manifests"], Some("digest"))?),
        },
        _ => ResponseDetail::Nothing,
    })
}

/// Checks the body and headers of a successful response.
fn check_content(request: &Request, method: &Method, fixtures: &Fixtures, response: &Response) -> Result<(), String> {
    if response.status.as_u16() >= 300 {
        return Ok(());
    }
    let digest = response.header("docker-content-digest");
    let check_equal = |description: &str, actual: &str, expected: &str| {
        if actual == expected { Ok(()) } else { Err(format!("{description} is {actual}, not {expected}")) }
    };
    match request {
        Request::PutManifest(put) => {
            check_equal("the digest", digest, &put.digest)?;
            let fixture = fixtures.manifest(&put.digest).ok_or("unknown manifest")?;
            check_equal("the subject", response.header("oci-subject"), fixture.subject.as_deref().unwrap_or_default())
        }
        Request::PushBlob { digest: expected, .. } => check_equal("the digest", digest, expected),
        Request::Read(Read { target: ReadTarget::Tag(_) | ReadTarget::Manifest(_), .. }) => {
            let fixture = fixtures.manifest(digest).ok_or("unknown manifest")?;
            check_equal("the content type", response.header("content-type"), fixture.manifest.media_type)?;
            check_equal(
                "the content length",
                response.header("content-length"),
                &fixture.manifest.body.len().to_string(),
            )?;
            if method == Method::HEAD || response.body == fixture.manifest.body {
                Ok(())
            } else {
                Err("the manifest body differs from what was pushed".to_owned())
            }
        }
        Request::Read(Read { target: ReadTarget::GetBlob(expected), .. }) => {
            check_equal("the hash of the body", &sha256(&response.body), expected)
        }
        Request::Read(Read { target: ReadTarget::HeadBlob(expected), .. }) => {
            check_equal("the digest", digest, expected)
        }
        _ => Ok(()),
    }
}
