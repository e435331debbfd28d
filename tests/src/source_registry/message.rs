//! Classifies and filters requests, and builds responses.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use crate::client::HttpResponse;

/// The listener that received a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Registry,
    Realm,
    /// The target of redirects.
    Storage,
    /// Bypasses the proxy.
    Direct,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `/v2/`.
    Base,
    Manifest,
    Blob,
    Upload,
    Tags,
    Referrers,
    /// The catalog, or a vendor's API that replaces it.
    Catalog,
    Token,
    /// Any request that was denied because of its credentials, or by a profile because of its repository.
    Challenge,
    Other,
}

/// A request without its body.
#[derive(Clone, Debug)]
pub struct Received {
    pub server: Server,
    pub kind: Kind,
    pub method: Method,
    pub path: String,
    pub query: String,
    pub repository: String,
    /// A tag, a digest or an upload id.
    pub reference: String,
    pub headers: HeaderMap,
    /// Zero until the response headers are sent.
    pub status: u16,
}

impl Received {
    pub(super) fn new(server: Server, method: Method, target: &str, headers: HeaderMap) -> Received {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (kind, repository, reference) = if server == Server::Realm { (Kind::Token, "", "") } else { route(path) };
        let [path, query, repository, reference] = [path, query, repository, reference].map(str::to_owned);
        Received { server, kind, method, path, query, repository, reference, headers, status: 0 }
    }

    /// A request that the fixture sends to its own backend.
    pub(super) fn internal(method: Method, target: &str) -> Received {
        Received::new(Server::Direct, method, target, HeaderMap::new())
    }

    /// Returns a header's value, or an empty string if it is absent.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The first value of a query parameter, decoded.
    pub fn parameter(&self, name: &str) -> Option<String> {
        form_values(self.query.as_bytes(), name).into_iter().next()
    }

    pub(super) fn number(&self, name: &str) -> Option<usize> {
        self.parameter(name)?.parse().ok()
    }

    /// Where the chunk of an upload starts, if the request says so.
    pub(super) fn chunk_offset(&self) -> Option<usize> {
        self.header("content-range").split_once('-')?.0.parse().ok()
    }

    /// Path and query.
    pub fn target(&self) -> String {
        if self.query.is_empty() { self.path.clone() } else { format!("{}?{}", self.path, self.query) }
    }

    pub(super) fn is_read(&self) -> bool {
        self.method == Method::GET || self.method == Method::HEAD
    }

    pub(super) fn is_by_digest(&self) -> bool {
        self.reference.contains(':')
    }
}

pub(super) fn form_values(form: &[u8], name: &str) -> Vec<String> {
    let pairs: Vec<(String, String)> = serde_urlencoded::from_bytes(form).unwrap_or_default();
    pairs.into_iter().filter(|(key, _)| key == name).map(|(_, value)| value).collect()
}

/// Returns the kind, the repository and the reference.
fn route(path: &str) -> (Kind, &str, &str) {
    const SUFFIXES: [(&str, Kind); 5] = [
        ("/blobs/uploads", Kind::Upload),
        ("/blobs", Kind::Blob),
        ("/manifests", Kind::Manifest),
        ("/tags", Kind::Tags),
        ("/referrers", Kind::Referrers),
    ];
    if path == "/v2/" {
        return (Kind::Base, "", "");
    }
    if path == "/v2/_catalog" || path.starts_with("/api/") {
        return (Kind::Catalog, "", "");
    }
    let (parent, reference) = path.strip_prefix("/v2/").and_then(|rest| rest.rsplit_once('/')).unwrap_or_default();
    let found = SUFFIXES.iter().find_map(|(suffix, kind)| Some((*kind, parent.strip_suffix(suffix)?, reference)));
    found.unwrap_or((Kind::Other, "", ""))
}

/// Selects requests, for counting or for a fault.
#[derive(Clone, Debug, Default)]
pub struct Match {
    is_redirected: bool,
    kind: Option<Kind>,
    method: Option<Method>,
    repository: Option<String>,
    reference: Option<String>,
}

impl Match {
    /// Every request to the registry or its token realm.
    pub fn any() -> Match {
        Match::default()
    }

    /// Every request to the target of redirects.
    pub fn redirected() -> Match {
        Match { is_redirected: true, ..Match::any() }
    }

    pub fn kind(kind: Kind) -> Match {
        Match { kind: Some(kind), ..Match::any() }
    }

    pub fn manifests() -> Match {
        Match::kind(Kind::Manifest)
    }

    pub fn blobs() -> Match {
        Match::kind(Kind::Blob)
    }

    pub fn uploads() -> Match {
        Match::kind(Kind::Upload)
    }

    pub fn tags() -> Match {
        Match::kind(Kind::Tags)
    }

    pub fn catalog() -> Match {
        Match::kind(Kind::Catalog)
    }

    pub fn referrers() -> Match {
        Match::kind(Kind::Referrers)
    }

    pub fn tokens() -> Match {
        Match::kind(Kind::Token)
    }

    pub fn method(self, method: Method) -> Match {
        Match { method: Some(method), ..self }
    }

    pub fn get(self) -> Match {
        self.method(Method::GET)
    }

    pub fn head(self) -> Match {
        self.method(Method::HEAD)
    }

    pub fn repository(self, repository: &str) -> Match {
        Match { repository: Some(repository.to_owned()), ..self }
    }

    pub fn reference(self, reference: &str) -> Match {
        Match { reference: Some(reference.to_owned()), ..self }
    }

    pub(super) fn is_match(&self, request: &Received) -> bool {
        self.is_redirected == (request.server == Server::Storage)
            && self.kind.is_none_or(|kind| kind == request.kind)
            && self.method.as_ref().is_none_or(|method| *method == request.method)
            && self.repository.as_ref().is_none_or(|repository| *repository == request.repository)
            && self.reference.as_ref().is_none_or(|reference| *reference == request.reference)
    }
}

impl HttpResponse {
    pub(super) fn new(status: u16, body: Bytes) -> HttpResponse {
        let (status, len) = (StatusCode::from_u16(status).expect("a valid status"), body.len());
        HttpResponse { status, headers: HeaderMap::new(), body }.with("content-length", &len.to_string())
    }

    pub(super) fn empty(status: u16) -> HttpResponse {
        HttpResponse::new(status, Bytes::new())
    }

    pub(super) fn from_json(status: u16, body: &Value) -> HttpResponse {
        HttpResponse::new(status, body.to_string().into()).with("content-type", "application/json")
    }

    pub(super) fn from_error(status: u16, code: &str) -> HttpResponse {
        let message = code.to_lowercase().replace('_', " ");
        HttpResponse::from_json(status, &json!({"errors": [{"code": code, "message": message}]}))
    }

    pub(super) fn web_page(status: u16) -> HttpResponse {
        let page = format!("<!DOCTYPE html>\n<html><body><h1>{status}</h1></body></html>\n");
        HttpResponse::new(status, page.into()).with("content-type", "text/html")
    }

    pub(super) fn with(mut self, name: &'static str, value: &str) -> HttpResponse {
        self.headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).expect("a valid header value"));
        self
    }

    pub(super) fn with_next_page(self, target: &str) -> HttpResponse {
        self.with("link", &format!("<{target}>; rel=\"next\""))
    }
}

/// The array in one field of a JSON object. Empty if there is none.
pub(super) fn json_array(body: &[u8], field: &str) -> Vec<Value> {
    let object: Value = serde_json::from_slice(body).unwrap_or_default();
    object[field].as_array().cloned().unwrap_or_default()
}
