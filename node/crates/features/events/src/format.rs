//! Event filtering and payload formats for webhooks: CloudEvents, Docker distribution and Azure Container Registry
//! (ACR). Does no I/O.

use std::borrow::Cow;

use domain::actor::Actor;
use domain::calendar::format_rfc3339;
use domain::event::{Format, Kind};
use domain::{ClusterId, MemberId};
use serde_json::{Value, json};
use state::rows::{Event, EventData, EventOrigin, Region, Subscription};

use crate::notice::{Notice, without_empty_fields};

const JSON: &str = "application/json";
const CLOUD_EVENT: &str = "application/cloudevents+json";
const CLOUD_EVENT_BATCH: &str = "application/cloudevents-batch+json";
/// Maximum events per request in the batch format.
const BATCH_MAX: usize = 100;

/// Identifies the sending registry in payloads.
#[derive(Clone, Debug)]
pub(crate) struct RegistryInfo {
    pub(crate) cluster: ClusterId,
    /// Name and public URL of each region. The sender's region comes first.
    pub(crate) regions: Vec<(String, String)>,
}

impl RegistryInfo {
    /// The sender's region gets the sender's own URL, because its other members may be down.
    pub(crate) fn new(cluster: ClusterId, regions: &[Region], sender: MemberId) -> RegistryInfo {
        let mut entries = Vec::new();
        for region in regions {
            let name = region.name.to_string();
            match region.members.iter().find(|member| member.id == sender) {
                Some(own) => entries.insert(0, (name, own.public_url.clone())),
                None => entries.push((name, region.public_url().to_owned())),
            }
        }
        RegistryInfo { cluster, regions: entries }
    }

    /// Falls back to the sender's region if `region` was removed.
    fn url_and_host(&self, region: &str) -> (&str, &str) {
        let entry = self.regions.iter().find(|(name, _)| name == region).or(self.regions.first());
        let url = entry.map_or("", |(_, url)| url.trim_end_matches('/'));
        (url, url.split_once("://").map_or(url, |(_, host)| host))
    }
}

/// An unsigned webhook request.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// Stable across retries of the same content.
    pub(crate) id: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Message {
    fn new(id: String, content_type: &str, body: impl ToString) -> Message {
        Message { id, headers: vec![("content-type".to_owned(), content_type.to_owned())], body: body.to_string() }
    }
}

/// Maximum events per request.
pub(crate) fn batch_max(format: Format) -> usize {
    if format == Format::CloudEventsBatch { BATCH_MAX } else { 1 }
}

/// True if `notice` passes the webhook's filters. Gaps always pass.
pub(crate) fn should_deliver(subscription: &Subscription, bound_region: Option<&str>, notice: &Notice) -> bool {
    let Some(data) = notice.fact() else { return true };
    let is_other_region =
        data.kind == Kind::RegionReady && subscription.region.is_some() && bound_region != Some(&data.name);
    // These formats report both a manifest push and a tag move as `push`, and send only one per tag.
    let uses_push_action = matches!(subscription.format, Format::DockerV1 | Format::DockerV2 | Format::Acr);
    let is_duplicate = uses_push_action && data.is_tagged && subscription.kinds.contains(Kind::TagMoved);
    let is_skipped = data.is_backfill && subscription.skip_backfill;
    subscription.matches(data) && !is_other_region && !is_duplicate && !is_skipped
}

/// Builds the request for one notice, or for a batch of up to [`batch_max`].
pub(crate) fn message(format: Format, registry: &RegistryInfo, first: &Notice, more: &[Notice]) -> Message {
    let id = first.id(registry.cluster);
    match (format, first) {
        (Format::DockerV1 | Format::DockerV2, Notice::Event(event)) => {
            let body = json!({ "events": [docker_payload(registry, &id, event)] });
            Message::new(id, docker_content_type(format), body)
        }
        (Format::Acr, Notice::Event(event)) => Message::new(id.clone(), JSON, acr_payload(registry, &id, event)),
        (Format::CloudEvents, _) => Message::new(id, CLOUD_EVENT, cloud_event_text(registry, first)),
        (Format::CloudEventsBatch, _) => {
            let all: Vec<_> =
                std::iter::once(first).chain(more).map(|notice| cloud_event_text(registry, notice)).collect();
            let id = more.last().map_or(id.clone(), |last| format!("{id}-{}", last.position()));
            Message::new(id, CLOUD_EVENT_BATCH, ["[", &all.join(","), "]"].concat())
        }
        _ => wrap(format, registry, id, first.to_json(registry.cluster)),
    }
}

/// Builds a request without events, which any healthy receiver accepts.
pub(crate) fn ping(format: Format, registry: &RegistryInfo, at_ms: u64) -> Message {
    let id = format!("ping-{}-{at_ms}", registry.cluster);
    wrap(format, registry, id.clone(), json!({ "id": id, "kind": "ping", "time": format_rfc3339(at_ms) }))
}

/// Wraps Longshore's native JSON in the envelope of `format`.
fn wrap(format: Format, registry: &RegistryInfo, id: String, data: Value) -> Message {
    let kind = data["kind"].as_str().unwrap_or_default().to_owned();
    match format {
        // GitLab rejects an envelope with an unknown action, but accepts an empty one.
        Format::DockerV1 | Format::DockerV2 => {
            Message::new(id, docker_content_type(format), json!({ "events": [], kind: data }))
        }
        Format::Acr => {
            let payload = json!({
                "id": uuid(&id), "timestamp": data["time"], "action": kind,
                "after": data["after"], "through": data["through"],
            });
            Message::new(id, JSON, without_empty_fields(payload))
        }
        Format::CloudEvents => Message::new(id, CLOUD_EVENT, cloud_event(registry, data)),
        Format::CloudEventsBatch => Message::new(id, CLOUD_EVENT_BATCH, json!([cloud_event(registry, data)])),
        Format::CloudEventsBinary => {
            let mut message = Message::new(id, JSON, &data);
            let event = cloud_event(registry, data);
            let header = |name| Some((format!("ce-{name}"), event[name].as_str()?.to_owned()));
            let attributes = ["specversion", "id", "source", "type", "subject", "time"];
            message.headers.extend(attributes.into_iter().filter_map(header));
            message
        }
    }
}

fn cloud_event_text<'a>(registry: &RegistryInfo, notice: &'a Notice) -> Cow<'a, str> {
    let write = || cloud_event(registry, notice.to_json(registry.cluster)).to_string();
    match notice {
        Notice::Event(event) => event.cloud_event.get_or_init(write).into(),
        Notice::Gap { .. } => write().into(),
    }
}

/// Follows CloudEvents 1.0, "Context Attributes" and the JSON event format.
fn cloud_event(registry: &RegistryInfo, data: Value) -> Value {
    without_empty_fields(json!({
        "specversion": "1.0",
        "id": data["id"],
        "source": format!("urn:longshore:{}", registry.cluster),
        "type": format!("longshore.{}", data["kind"].as_str().unwrap_or_default()),
        "subject": data["repository"],
        "time": data["time"],
        "datacontenttype": JSON,
        "data": data,
    }))
}

fn docker_content_type(format: Format) -> &'static str {
    match format {
        Format::DockerV2 => "application/vnd.docker.distribution.events.v2+json",
        _ => "application/vnd.docker.distribution.events.v1+json",
    }
}

/// Derives a version 8 UUID (RFC 9562 §5.8) from an event id, because distribution and ACR receivers expect a UUID.
fn uuid(id: &str) -> String {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&blake3::hash(id.as_bytes()).as_bytes()[..16]);
    // Version and variant.
    (bytes[6], bytes[8]) = (0x80 | (bytes[6] & 0x0f), 0x80 | (bytes[8] & 0x3f));
    domain::upload_id::uuid(&bytes)
}

/// The region to report as the host: the one that replicated the image for `region-ready`, otherwise the one that
/// accepted the request.
fn host_region(event: &Event) -> &str {
    if event.data.kind == Kind::RegionReady { &event.data.name } else { &event.origin.region }
}

/// Follows the "Azure Container Registry webhook reference". The user agent is a constant, because events do not record
/// it.
fn acr_payload(registry: &RegistryInfo, id: &str, event: &Event) -> Value {
    let EventData { kind, repository, tag, digest, media_type, size, .. } = &event.data;
    let (action, method, size) = match kind {
        Kind::ManifestDeleted | Kind::TagDeleted | Kind::BlobDeleted => ("delete", "DELETE", None),
        Kind::BlobMounted => ("mount", "POST", *size),
        _ => ("push", "PUT", *size),
    };
    let target = without_empty_fields(json!({
        "mediaType": media_type,
        "size": size,
        "length": size,
        // Given a digest, receivers would assume that the manifest was deleted too.
        "digest": digest.filter(|_| *kind != Kind::TagDeleted).map(|digest| digest.to_string()),
        "repository": repository.as_ref().map(ToString::to_string),
        "tag": tag.as_ref().map(ToString::to_string),
    }));
    let (_, host) = registry.url_and_host(host_region(event));
    // Receivers expect a request id. Events that the cluster itself causes have none, so use the event id.
    let request = if event.origin.request.is_empty() { &uuid(id) } else { &event.origin.request };
    let request = json!({ "id": request, "host": host, "method": method, "useragent": "longshore" });
    let timestamp = format_rfc3339(event.origin.at_ms);
    json!({ "id": uuid(id), "timestamp": timestamp, "action": action, "target": target, "request": request })
}

/// A superset of the ACR payload. Follows "Work with notifications" in the distribution documentation.
fn docker_payload(registry: &RegistryInfo, id: &str, event: &Event) -> Value {
    let (Event { origin: EventOrigin { actor, address, .. }, data, .. }, region) = (event, host_region(event));
    let (mut payload, (url, host)) = (acr_payload(registry, id, event), registry.url_and_host(region));
    payload["request"]["addr"] = address.as_str().into();
    let actor = Actor::parse(actor);
    payload["actor"] = json!({ "name": actor.name });
    if let Some(kind) = actor.kind {
        payload["actor"]["type"] = kind.name().into();
    }
    payload["source"] = json!({ "addr": host, "instanceID": region });
    let mut resource = "manifests";
    if data.kind == Kind::BlobMounted {
        resource = "blobs";
        payload["target"]["mediaType"] = "application/octet-stream".into();
        payload["target"]["fromRepository"] = data.name.as_str().into();
    }
    if let Some((repository, digest)) =
        data.repository.as_ref().zip(data.digest).filter(|_| payload["action"] != "delete")
    {
        payload["target"]["url"] = format!("{url}/v2/{repository}/{resource}/{digest}").into();
    }
    payload
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::tests::region;

    #[test]
    fn payloads_name_the_sender_as_the_host_of_its_region() {
        let regions = [region("paris", &[1, 2]), region("tokyo", &[3, 4])];
        let registry = RegistryInfo::new(ClusterId([1; 16]), &regions, MemberId(4));
        let hosts = ["paris", "tokyo", "removed"].map(|name| registry.url_and_host(name).1);
        assert_eq!(hosts, ["paris-1.example.com", "tokyo-4.example.com", "tokyo-4.example.com"]);
    }
}
