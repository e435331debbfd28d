//! Events and webhooks (format level 8 and later).

use domain::event::{Format, Kind, Kinds, Position};
use domain::{Digest, Network, NodeId, RegionId, RepositoryName, Revision, Tag};

/// The details of an event. Fields that do not apply to its kind are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventData {
    pub kind: Kind,
    pub repository: Option<RepositoryName>,
    pub tag: Option<Tag>,
    /// The manifest or the blob.
    pub digest: Option<Digest>,
    /// Media type of the manifest.
    pub media_type: String,
    /// Size of the manifest or blob in bytes.
    pub size: Option<u64>,
    /// The tag's digest before the move.
    pub previous: Option<Digest>,
    /// Depending on the kind: a region name, a policy prefix, an import, an upstream, or the source of a mount.
    pub name: String,
    /// The manifest was pushed with tags, whose events follow this one.
    pub is_tagged: bool,
    /// Marks a `region-ready` event for a tag that predates the region's backfill.
    pub is_backfill: bool,
}

impl EventData {
    /// Creates an event about a region or a prefix.
    pub fn for_name(kind: Kind, name: impl ToString) -> EventData {
        EventData {
            kind,
            repository: None,
            tag: None,
            digest: None,
            media_type: String::new(),
            size: None,
            previous: None,
            name: name.to_string(),
            is_tagged: false,
            is_backfill: false,
        }
    }

    /// Creates an event about a manifest or a blob.
    pub fn for_content(kind: Kind, repository: &RepositoryName, digest: &Digest) -> EventData {
        EventData { repository: Some(repository.clone()), digest: Some(*digest), ..EventData::for_name(kind, "") }
    }
}

/// The request metadata shared by all events of one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventOrigin {
    /// Disambiguates revisions, which a later incarnation of the cluster may reuse.
    pub incarnation: u32,
    /// The proposer's Unix time.
    pub at_ms: u64,
    pub actor: String,
    /// The region that received the request.
    pub region: String,
    /// The client's address, or empty if unknown.
    pub address: String,
    /// The request id, or empty if unknown.
    pub request: String,
}

/// An entry in the event log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub position: Position,
    pub origin: EventOrigin,
    pub data: EventData,
}

/// The settings and counters of the event log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventLog {
    pub events_max: u64,
    /// Maximum event age in cluster time.
    pub age_ms_max: u64,
    /// Kinds that operators have enabled.
    pub kinds: Kinds,
    /// Kinds that webhooks subscribe to, which are also recorded.
    pub subscribed: Kinds,
    /// Number of events ever written.
    pub written: u64,
    /// Number of events currently stored.
    pub retained: u64,
    /// Position of the newest evicted event.
    pub dropped: Position,
    /// Position of the newest event.
    pub newest: Position,
    /// Incarnations after the first, with the revisions at which they began.
    pub recoveries: Vec<(u32, Revision)>,
}

impl EventLog {
    /// The kinds that are recorded.
    pub fn recorded_kinds(&self) -> Kinds {
        self.kinds.union(self.subscribed)
    }
}

/// The configuration of a webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// Scheme, host and port of the receiver. The rest of a URL may be a secret.
    pub receiver: String,
    /// The full URL, headers and signing keys, sealed with the cluster key.
    pub sealed: Vec<u8>,
    pub format: Format,
    pub kinds: Kinds,
    /// Repository prefix filter. Empty matches all events.
    pub prefix: String,
    /// Tag glob filter. Empty matches all events.
    pub tags: Vec<String>,
    /// The region that delivers, which also limits `region-ready` events to that region. With `None`, the leader
    /// delivers and includes all regions.
    pub region: Option<RegionId>,
    /// Timeout of one delivery request.
    pub timeout_ms: u64,
    /// Consecutive failures after which the receiver is considered down, or the event is suspected to be the cause.
    pub threshold: u32,
    /// Initial retry delay while the receiver is down.
    pub backoff_ms: u64,
    /// Omits events with [`EventData::is_backfill`].
    pub skip_backfill: bool,
    /// Set when the webhook is created, and never changed. See [`Subscription::namespace`].
    pub belongs_to_team: bool,
}

/// A webhook's configuration and ownership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    pub subscription: Subscription,
    /// Revision at which the subscription was last set.
    pub changed: Revision,
    /// A paused webhook delivers nothing and keeps its cursor.
    pub is_paused: bool,
    /// The node that has claimed the webhook and delivers its events.
    pub owner: Option<NodeId>,
    /// Fencing token: the revision of the last claim or revocation. Reports with a different token are ignored.
    pub fence: Revision,
}

/// A webhook's progress through the event log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryProgress {
    /// Every event up to here has been delivered, dead-lettered or filtered out.
    pub cursor: Position,
    /// Finished events after the cursor. Repositories are delivered independently, so events can finish out of order.
    pub done: Vec<Position>,
    /// Events that the receiver keeps rejecting while it accepts others.
    pub dead_lettered: Vec<Position>,
    /// Events to redeliver, either at an operator's request or because they were dead-lettered while the receiver was
    /// only busy.
    pub redeliver: Vec<Position>,
    /// Total delivered events.
    pub delivered: u64,
    /// Total failed attempts.
    pub failed: u64,
    /// Number of times that events were evicted before delivery. `Discard` resets it.
    pub gaps: u64,
}

/// One request to a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The event, or the first event of a batch.
    pub position: Position,
    /// The sender's Unix time.
    pub at_ms: u64,
    pub took_ms: u32,
    /// The HTTP status. Values below 100 encode why there was no response, see `docs/internals/storage-format.md`.
    pub result: u32,
}

/// A webhook's delivery progress and history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deliveries {
    pub progress: DeliveryProgress,
    /// The most recent attempts, oldest first.
    pub attempts: Vec<Attempt>,
}

/// The webhook egress allowlist. HTTPS to public addresses on ports 443 and 8443 is always allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Egress {
    /// Allowed private networks.
    pub networks: Vec<Network>,
    /// Additional allowed ports.
    pub ports: Vec<u16>,
    /// Allows plain HTTP.
    pub plain: bool,
}
