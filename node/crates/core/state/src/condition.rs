//! Conditions that make a command a compare-and-set on one resource.

use domain::{Digest, RegionId, RepositoryName, Tag};

use crate::rows::RemoteKind;

/// Something that operators read and change as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    /// All settings of a prefix, without those that it inherits.
    Policy(String),
    Principal(String),
    /// The members of a group. The name has no `@`.
    Group(String),
    Grant {
        prefix: String,
        grantee: String,
    },
    Webhook(String),
    /// By subject.
    RateLimit(String),
    /// Which of a region's members are cordoned or paused.
    Region(RegionId),
    Repository(RepositoryName),
    Tag(RepositoryName, Tag),
    /// An upstream, import or mirror, by name.
    Remote(RemoteKind, String),
    /// The members of the group `NAMESPACE/NAME`.
    TeamGroup(String),
    /// By prefix.
    TeamPolicy(String),
    Description(RepositoryName),
    Signer(String),
    /// By prefix.
    Gate(String),
    GateOverride(RepositoryName, Digest),
}

/// A hash of a resource's settings. It is equal on all nodes, and does not change with usage or progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{:032x}", u128::from_be_bytes(self.0))]
pub struct Version(pub [u8; 16]);

/// `apply` refuses the command unless the resource has this version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub resource: Resource,
    /// `None` requires that the resource does not exist.
    pub version: Option<Version>,
}
