//! Events and webhooks: since format level 8.

use domain::event::{Kinds, Position};
use domain::{NodeId, RegionId, RepositoryName, Revision, Tag};

use crate::rows::{Deliveries, Egress, Subscription};

/// A tag that a region waits for no longer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The repository.
    pub repository: RepositoryName,
    /// The tag.
    pub tag: Tag,
    /// Since when it waited: if the tag has moved again, it waits on.
    pub since: Revision,
    /// It holds all of the image. Otherwise it never will: the image is placed elsewhere, or lacks a part.
    pub is_whole: bool,
}

/// What the owner of a webhook has done since its last report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The webhook.
    pub name: String,
    /// Revision of the owner's claim.
    pub fence: Revision,
    /// Its whole progress, and the attempts that are new.
    pub deliveries: Deliveries,
}

/// A change of one webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookChange {
    /// Adds it, to begin with the next event; or replaces it, and keeps its place.
    Set {
        /// What it sends, and to whom.
        subscription: Box<Subscription>,
        /// When the one that it replaces was set; none when there must be none.
        replaces: Option<Revision>,
    },
    /// Removes it.
    Remove,
    /// Pauses it, or lets it go on.
    Pause(bool),
    /// It goes on with the events of this revision.
    Replay(Revision),
    /// It sends these events once more; without any, those that are parked.
    Redeliver(Vec<Position>),
    /// It forgets the events that are parked; since format level 9 also those to be sent once more, and its gaps.
    Discard,
}

/// A change of events and webhooks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Events {
    /// Says which events are kept. What is none stays as it is.
    Keep {
        /// How many.
        events_max: Option<u64>,
        /// For how long. Unit: milliseconds of cluster time.
        age_ms_max: Option<u64>,
        /// Which kinds.
        kinds: Option<Kinds>,
    },
    /// Says where webhooks may send.
    Allow(Egress),
    /// Changes the webhook of that name.
    Hook(String, HookChange),
    /// A node sends for these webhooks from now on; the revision is its fence.
    Claim(NodeId, Vec<String>),
    /// Owners say how far they have come.
    Report(Vec<Report>),
    /// A node says which tags have arrived in its region.
    Arrived(NodeId, Vec<Arrival>),
    /// A region that was filled anew waits for more of the tags from before.
    AwaitMore(RegionId),
}
