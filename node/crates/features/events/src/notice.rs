//! The entries of the event stream: events, and gaps that replace expired events.

use std::sync::{Arc, OnceLock};

use domain::ClusterId;
use domain::actor::Actor;
use domain::calendar::format_rfc3339;
use domain::event::{Kind, Position};
use serde_json::{Value, json};
use state::access::covers;
use state::rows::{Event, EventData, EventOrigin, Gate};
use state::view::{self, View};

/// An event or a gap. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    Event(Arc<SharedEvent>),
    /// The reader fell too far behind. Exactly the events in `(after, through]` have expired.
    Gap {
        /// The last event that the reader received.
        after: Position,
        /// The last event that the reader missed.
        through: Position,
        /// The cluster's incarnation when the gap was detected.
        incarnation: u32,
    },
}

/// An event shared by all webhooks that read it in the same page.
#[derive(Debug, PartialEq, Eq, derive_more::Deref)]
pub struct SharedEvent {
    #[deref]
    event: Event,
    /// The serialized CloudEvent, cached by the first webhook that sends it.
    pub(crate) cloud_event: OnceLock<String>,
    /// Set if the namespace has been removed since: see [`View::audience`].
    audience: Option<String>,
}

impl From<Event> for Notice {
    fn from(event: Event) -> Self {
        Notice::Event(Arc::new(SharedEvent { event, cloud_event: OnceLock::new(), audience: None }))
    }
}

/// Formats an event id. Ids are unique, and identical in every region.
pub(crate) fn id(cluster: ClusterId, incarnation: u32, position: Position) -> String {
    format!("{cluster}-{incarnation}/{position}")
}

/// Removes null and empty-string fields from a JSON object.
pub(crate) fn without_empty_fields(mut value: Value) -> Value {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null() && field.as_str() != Some(""));
    }
    value
}

impl Notice {
    /// Reads up to `limit` notices after a position, oldest first. `limit` must be at least 1.
    pub(crate) fn read_after(view: &View, after: Position, limit: usize) -> Result<Vec<Notice>, view::Error> {
        let (log, mut notices) = (view.event_log()?, Vec::new());
        if after < log.dropped {
            let incarnation = view.meta()?.map_or(0, |meta| meta.incarnation);
            notices.push(Notice::Gap { after, through: log.dropped, incarnation });
        }
        if after < log.newest {
            for event in view.events(after, limit - notices.len())? {
                let name = event.data.repository.as_ref().map_or("", domain::RepositoryName::as_str);
                let audience = view.audience(name, event.position.revision)?;
                let audience = (audience != name).then(|| audience.to_owned());
                notices.push(Notice::Event(Arc::new(SharedEvent { event, cloud_event: OnceLock::new(), audience })));
            }
        }
        Ok(notices)
    }

    /// The reader's cursor after it has consumed this notice.
    pub fn position(&self) -> Position {
        match self {
            Notice::Event(event) => event.position,
            Notice::Gap { through, .. } => *through,
        }
    }

    /// The event's content, or `None` for a gap.
    pub fn fact(&self) -> Option<&EventData> {
        match self {
            Notice::Event(event) => Some(&event.data),
            Notice::Gap { .. } => None,
        }
    }

    /// For an event of a namespace that has been removed since, the parent that a reader must have access to.
    pub fn restricted_to(&self) -> Option<&str> {
        let Notice::Event(event) = self else { return None };
        event.audience.as_deref()
    }

    /// What a team's webhook may be told. `None` for an event of another namespace or of the cluster. Otherwise the
    /// event lacks the client's address, and the source of a mount from another namespace.
    pub(crate) fn confined_to(&self, namespace: &str) -> Option<Notice> {
        let Notice::Event(shared) = self else { return Some(self.clone()) };
        // Security control: team-webhook-events
        if !shared.data.is_under(namespace) {
            return None;
        }
        if self.restricted_to().is_some_and(|parent| !covers(namespace, parent)) {
            return None;
        }
        let mut event = Event::clone(shared);
        event.origin.address.clear();
        // Security control: team-webhook-mount-source
        if event.data.kind == Kind::BlobMounted && !covers(namespace, &event.data.name) {
            event.data.name.clear();
        }
        Some(event.into())
    }

    /// What a client that has not logged in may be told.
    pub fn without_account(&self) -> Notice {
        let Notice::Event(shared) = self else { return self.clone() };
        let mut event = Event::clone(shared);
        event.origin.actor = Actor::parse(&event.origin.actor).concealed().to_stored();
        event.into()
    }

    pub fn kind(&self) -> &'static str {
        self.fact().map_or("gap", |data| data.kind.name())
    }

    /// The id that receivers deduplicate by, and that feed clients resume from.
    pub fn id(&self, cluster: ClusterId) -> String {
        match self {
            Notice::Event(event) => id(cluster, event.origin.incarnation, event.position),
            Notice::Gap { through, incarnation, .. } => format!("gap-{}", id(cluster, *incarnation, *through)),
        }
    }

    /// The JSON used in the feed and as CloudEvent `data` (docs/reference/events.md).
    pub fn to_json(&self, cluster: ClusterId) -> Value {
        let mut value = match self {
            Notice::Gap { after, through, .. } => json!({ "after": after.to_string(), "through": through.to_string() }),
            Notice::Event(event) => {
                let EventOrigin { at_ms, actor, region, request, incarnation: _, address: _ } = &event.origin;
                let EventData {
                    kind,
                    repository,
                    tag,
                    digest,
                    media_type,
                    size,
                    previous,
                    name,
                    is_tagged: _,
                    is_backfill,
                } = &event.data;
                let actor = Actor::parse(actor);
                let advisory = event.data.advisory();
                let refused_at_ms = (*kind == Kind::PullRefusalScheduled).then_some(at_ms + Gate::GRACE_MS);
                let name_key = match kind {
                    Kind::PolicyChanged => "prefix",
                    Kind::BlobMounted => "from",
                    Kind::RepositoryImported => "import",
                    Kind::UpstreamTagGone => "upstream",
                    Kind::VulnerabilityFound => "advisory",
                    Kind::PullRefusalScheduled | Kind::ImageBlocked | Kind::ImageUnblocked => "reason",
                    _ => "region",
                };
                without_empty_fields(json!({
                    "time": format_rfc3339(*at_ms),
                    "actor": actor.name,
                    "actor_type": actor.type_name(),
                    "accepted_in": region,
                    "request_id": request,
                    "repository": repository.as_ref().map(ToString::to_string),
                    "tag": tag.as_ref().map(ToString::to_string),
                    "digest": digest.map(|digest| digest.to_string()),
                    "previous_digest": previous.map(|digest| digest.to_string()),
                    "media_type": media_type,
                    "size": size,
                    name_key: advisory.as_ref().map_or(name, |advisory| &advisory.id),
                    "severity": advisory.as_ref().map(|advisory| advisory.severity.as_str()),
                    "refused_at": refused_at_ms.map(format_rfc3339),
                    "backfill": is_backfill.then_some(true),
                }))
            }
        };
        value["id"] = self.id(cluster).into();
        value["kind"] = self.kind().into();
        value["revision"] = self.position().revision.0.into();
        value
    }
}

#[cfg(test)]
mod tests {
    use domain::RepositoryName;

    use super::*;

    fn notice(data: EventData, actor: &str) -> Notice {
        let origin = EventOrigin { actor: actor.to_owned(), address: "192.0.2.1".to_owned(), ..EventOrigin::default() };
        Event { position: Position::default(), origin, data }.into()
    }

    fn mount(repository: &str, source: &str) -> Notice {
        let repository = RepositoryName::parse(repository).ok();
        notice(EventData { repository, ..EventData::for_name(Kind::BlobMounted, source) }, "robot:ci")
    }

    #[test]
    fn team_is_not_told_of_other_namespaces_or_the_cluster() {
        assert_eq!(mount("payments2/api", "payments/base").confined_to("payments"), None);
        assert_eq!(notice(EventData::for_name(Kind::PolicyChanged, "payments"), "ada").confined_to("payments"), None);
    }

    #[test]
    fn team_sees_only_its_own_mount_sources_and_no_address() {
        for (source, expected) in [("payments/base", "payments/base"), ("search/base", "")] {
            let Some(Notice::Event(event)) = mount("payments/api", source).confined_to("payments") else {
                panic!("the mount from {source} is hidden");
            };
            assert_eq!((event.data.name.as_str(), event.origin.address.as_str()), (expected, ""));
        }
    }

    #[test]
    fn vulnerability_has_its_advisory_and_severity() {
        let data = EventData::for_name(Kind::VulnerabilityFound, "critical CVE-2099-0001");
        let event = notice(data, "robot:scanner").to_json(ClusterId([1; 16]));
        assert_eq!((&event["advisory"], &event["severity"]), (&json!("CVE-2099-0001"), &json!("critical")));
    }

    #[test]
    fn robot_and_operator_of_one_name_differ_in_their_type() {
        for (stored, expected) in
            [("robot:ada", json!("robot")), ("operator:ada", json!("operator")), ("ada", Value::Null)]
        {
            let event = notice(EventData::for_name(Kind::RegionLeft, "paris"), stored).to_json(ClusterId([1; 16]));
            assert_eq!((&event["actor"], &event["actor_type"]), (&json!("ada"), &expected));
        }
    }
}
