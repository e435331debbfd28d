//! The HTTP client for webhooks. It signs requests and enforces the timeout and the egress rules. It never follows
//! redirects, and it ignores response bodies.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use credentials::WebhookKey;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};
use http_body_util::{BodyExt as _, Limited};
use runtime::clock;
use state::view::{self, View};
use tls::{Client, Protocol, Route, WebClient, WebError};

use crate::egress::{EgressError, ProxyLookupError, Target, as_egress_error};
use crate::format::{Message, RegistryInfo};
use crate::secrets::Secrets;
use crate::status::DeliveryStatus;

/// Limits on draining a response body, which lets the connection be reused.
const BODY_BYTES_MAX: usize = 4096;
const BODY_WAIT_MAX: Duration = Duration::from_millis(200);
/// Longer `Retry-After` values are capped to this.
const RETRY_AFTER_S_MAX: u64 = 3600;
/// Framing headers, which a webhook's custom headers must not override.
const RESERVED_HEADERS: &[&str] =
    &["host", "content-length", "transfer-encoding", "connection", "upgrade", "expect", "te", "trailer"];

/// The outcome of one webhook request.
#[derive(Clone, Debug)]
pub struct DeliveryOutcome {
    pub status: DeliveryStatus,
    /// A description of the failure. Never includes any of the response body.
    pub detail: String,
    /// The detail for a reader without a role, if the usual one names `cluster-cli`.
    pub without_cli: Option<String>,
    /// The receiver's `Retry-After`, or 0 if it sent none.
    pub retry_after_ms: u64,
}

impl DeliveryOutcome {
    pub(crate) fn failed(status: DeliveryStatus, detail: impl ToString) -> DeliveryOutcome {
        DeliveryOutcome { status, detail: detail.to_string(), without_cli: None, retry_after_ms: 0 }
    }

    pub(crate) fn forbidden(reason: &EgressError) -> Self {
        Self { without_cli: reason.without_cli(), ..Self::failed(DeliveryStatus::FORBIDDEN, reason) }
    }

    /// Explains why [`Secrets::unseal`] failed.
    pub(crate) fn missing_key() -> Self {
        let cause = "this node lacks the key to decrypt the webhook's secrets";
        let detail = format!("{cause}; set them again with `cluster-cli webhook create --replace`");
        let without_cli = Some(format!("{cause}; ask an operator"));
        Self { without_cli, ..Self::failed(DeliveryStatus::MISCONFIGURED, detail) }
    }
}

/// Sends requests to one receiver over pooled connections.
pub(crate) struct Sender {
    http: WebClient<String>,
    pub(crate) target: Target,
    headers: HeaderMap,
    keys: Vec<WebhookKey>,
}

pub(crate) fn registry_info(metadata: &consensus::Handle, view: &View) -> Result<RegistryInfo, view::Error> {
    let identity = metadata.reads.identity();
    Ok(RegistryInfo::new(identity.cluster, &view.regions()?, identity.member))
}

/// Resolves `target` and checks its addresses against the current egress rules and the cluster's nodes.
pub(crate) async fn resolve(metadata: consensus::Handle, target: Target, route: Route) -> io::Result<Vec<SocketAddr>> {
    let rules = metadata.reads.local_view().and_then(|view| Ok((view.egress()?, cluster_addresses(&view)?)));
    let (egress, nodes) = rules.map_err(io::Error::other)?;
    target.resolve(&egress, &nodes, route).await
}

/// Lists the `host:port` of every peer, registry and DNS listener. Registry and DNS entries use port 0, because the
/// state records only their IP addresses.
fn cluster_addresses(view: &View) -> Result<Vec<String>, view::Error> {
    let mut addresses = Vec::new();
    for node in view.nodes()?.into_iter().filter(|node| !node.removed) {
        let dns = view.dns_member(node.member)?;
        addresses.extend(dns.registry.into_iter().chain(dns.servers).map(|ip| SocketAddr::new(ip, 0).to_string()));
        addresses.push(node.peer_address);
    }
    Ok(addresses)
}

fn header_map(pairs: &[(String, String)]) -> Result<HeaderMap, String> {
    let parse_header = |(name, value): &(String, String)| {
        let parsed = HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        parsed.ok_or_else(|| "a header contains characters that HTTP does not allow".to_owned())
    };
    pairs.iter().map(parse_header).collect()
}

impl Sender {
    /// Creates a sender from a stored webhook's encrypted secrets.
    pub(crate) async fn from_sealed(
        metadata: &consensus::Handle,
        name: &str,
        sealed: &[u8],
    ) -> Result<Sender, DeliveryOutcome> {
        let secrets = Secrets::unseal(&metadata.security, name, sealed).ok_or_else(DeliveryOutcome::missing_key)?;
        Sender::new(metadata, &secrets).await
    }

    /// If the settings are unusable, the error is the outcome that every request would have.
    pub(crate) async fn new(metadata: &consensus::Handle, secrets: &Secrets) -> Result<Sender, DeliveryOutcome> {
        let misconfigured = |reason: String| DeliveryOutcome::failed(DeliveryStatus::MISCONFIGURED, reason);
        let egress = metadata.reads.local_view().and_then(|view| view.egress());
        let egress = egress.map_err(|error| misconfigured(error.to_string()))?;
        let target = Target::parse(&secrets.url, &egress).map_err(|reason| DeliveryOutcome::forbidden(&reason))?;
        let headers = header_map(&secrets.headers).map_err(misconfigured)?;
        let is_reserved = |name: &&str| RESERVED_HEADERS.contains(name) || name.starts_with("webhook-");
        if let Some(name) = headers.keys().map(HeaderName::as_str).find(is_reserved) {
            return Err(misconfigured(format!("the header `{name}` is set by the node and cannot be overridden")));
        }
        let keys = secrets.keys.iter().map(|text| WebhookKey::parse(text)).collect::<Option<_>>();
        let keys = keys.ok_or_else(|| misconfigured("a signing secret is malformed".to_owned()))?;
        let (ca_bundle, is_encrypted) = (secrets.authorities.clone(), target.is_encrypted);
        let client = runtime::spawn_blocking(move || {
            is_encrypted.then(|| Client::trusting_or_system(&ca_bundle, Protocol::Http1)).transpose()
        });
        let client = client.await.map_err(|error| misconfigured(error.to_string()))?;
        let client = client.map_err(|error| misconfigured(error.to_string()))?;
        let (metadata, dial_target) = (metadata.clone(), target.clone());
        let http = WebClient::with_resolver(client, move |_, route| {
            Box::pin(resolve(metadata.clone(), dial_target.clone(), route))
        });
        Ok(Sender { http, target, headers, keys })
    }

    /// Signs the message as specified by Standard Webhooks 1.0.0.
    fn signed_request(&self, Message { id, mut headers, body }: Message) -> Result<Request<String>, String> {
        let at_s = clock::wall_ms() / 1000;
        let signatures: Vec<_> = self.keys.iter().map(|key| key.sign(&id, at_s, &body)).collect();
        let signed = [("id", id), ("timestamp", at_s.to_string()), ("signature", signatures.join(" "))];
        headers.extend(signed.map(|(name, value)| (format!("webhook-{name}"), value)));
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.target.uri.clone();
        *request.headers_mut() = header_map(&headers)?;
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("longshore"));
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }

    pub(crate) async fn send(&self, message: Message, timeout: Duration) -> DeliveryOutcome {
        let request = match self.signed_request(message) {
            Ok(request) => request,
            Err(reason) => return DeliveryOutcome::failed(DeliveryStatus::MISCONFIGURED, reason),
        };
        let (head, body) = match tls::resolver::timeout(timeout, self.http.send(request)).await {
            Ok(Ok(response)) => response.into_parts(),
            Ok(Err(error)) => return classify_error(&error),
            Err(_) => {
                let detail = format!("no response within {} ms", timeout.as_millis());
                return DeliveryOutcome::failed(DeliveryStatus::TIMED_OUT, detail);
            }
        };
        let _unread = tokio::time::timeout(BODY_WAIT_MAX, Limited::new(body, BODY_BYTES_MAX).collect()).await;
        let retry_after_s = tls::retry_after_s(&head.headers, clock::wall_ms() / 1000);
        let retry_after_ms =
            retry_after_s.filter(|_| !head.status.is_success()).unwrap_or(0).min(RETRY_AFTER_S_MAX) * 1000;
        let status = DeliveryStatus(head.status.as_u16().into());
        DeliveryOutcome { status, detail: String::new(), without_cli: None, retry_after_ms }
    }
}

fn classify_error(error: &WebError) -> DeliveryOutcome {
    let cause = error.cause().downcast_ref::<std::io::Error>();
    if let Some(reason) = cause.and_then(as_egress_error) {
        return DeliveryOutcome { detail: error.to_string(), ..DeliveryOutcome::forbidden(reason) };
    }
    let status = if error.is_connect() { DeliveryStatus::UNREACHABLE } else { DeliveryStatus::CONNECTION_LOST };
    let lookup = cause.and_then(|cause| cause.get_ref()?.downcast_ref::<ProxyLookupError>());
    let without_cli = lookup.map(|lookup| format!("{}; ask an operator", lookup.0));
    DeliveryOutcome { without_cli, ..DeliveryOutcome::failed(status, error) }
}

#[cfg(test)]
mod tests {
    use super::header_map;

    #[test]
    fn header_value_may_have_any_text_but_a_line_break() {
        let parse = |value: &str| header_map(&[("x-team".to_owned(), value.to_owned())]);
        assert_eq!(parse("café").unwrap()["x-team"].as_bytes(), "café".as_bytes());
        assert!(parse("a\r\nb: c").is_err());
    }
}
