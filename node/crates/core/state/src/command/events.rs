//! Commands for the event log, webhooks and edge sites (format level 8 and later).

use domain::event::{Kinds, Position};
use domain::site::SiteId;
use domain::{MemberId, NodeId, RepositoryName, Revision, Tag};

use crate::rows::{Deliveries, Egress, SiteContact, SiteUse, Subscription};

/// Reports that a tag is no longer pending in a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub repository: RepositoryName,
    pub tag: Tag,
    /// The revision at which the tag became pending. The report is ignored if the tag has moved since.
    pub since: Revision,
    /// True if the member has the complete image. False if it never will, because the image is placed elsewhere or a
    /// child was deleted.
    pub is_complete: bool,
}

/// A progress report from the node that owns a webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryReport {
    /// Name of the webhook.
    pub name: String,
    /// Revision of the owner's claim.
    pub fence: Revision,
    /// The full progress, and the attempts since the last report.
    pub deliveries: Deliveries,
}

/// The latest poll of an edge site at the proposing node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteReport {
    pub site: SiteId,
    /// The site was not listed when it polled. Only such a report adds it, so a delayed one cannot undo a removal.
    pub is_new: bool,
    pub contact: SiteContact,
}

impl SiteReport {
    /// Maximum number of reports in one command. Changing it needs a new format level.
    pub const BATCH_MAX: usize = 1_000;
}

/// A change to one webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebhookChange {
    /// Adds or replaces the webhook. A new webhook starts at the next event, and a replaced one keeps its cursor.
    Set {
        subscription: Box<Subscription>,
        /// The expected `changed` revision of the existing webhook. `None` requires that there is none.
        replaces: Option<Revision>,
    },
    Remove,
    /// Pauses or resumes delivery.
    Pause(bool),
    /// Moves the cursor so that delivery continues at this revision.
    Replay(Revision),
    /// Redelivers these events. An empty list redelivers all dead-lettered events.
    Redeliver(Vec<Position>),
    /// Drops the dead-lettered events. From format level 9, also cancels redeliveries and resets the gap count.
    Discard,
}

/// A change to the event log, to webhooks or to edge sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventsChange {
    /// Sets the event log's limits and the kinds that it records. `None` leaves a field unchanged.
    SetRetention {
        events_max: Option<u64>,
        /// Maximum age in cluster time.
        age_ms_max: Option<u64>,
        kinds: Option<Kinds>,
    },
    /// Sets the destinations that webhooks may connect to.
    SetEgress(Egress),
    /// Changes the named webhook.
    Webhook(String, WebhookChange),
    /// Makes a node the owner of these webhooks. The entry's revision becomes the fencing token.
    Claim(NodeId, Vec<String>),
    /// Records delivery progress.
    Report(Vec<DeliveryReport>),
    /// Reports the tags whose images have arrived in the node's member.
    ReportArrivals(NodeId, Vec<Arrival>),
    /// Marks the next page of existing tags as pending in a member that has started a backfill.
    AdvanceTagScan(MemberId),
    /// Records polls of edge sites. Repeating a report changes nothing.
    ReportSites(Vec<SiteReport>),
    RemoveSite(SiteId),
    /// Records that a site has reported every use so far. `apply` sets the time.
    ReportSiteUse(SiteId, SiteUse),
}
