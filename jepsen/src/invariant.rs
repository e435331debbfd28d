//! The invariants that a run checks. `docs/internals/testing.md` lists them by number.

use serde::{Deserialize, Serialize};

/// A guarantee of the registry that the checker gives a verdict on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Invariant {
    DocumentedResponses,
    LinearizableTags,
    WriteOrder,
    Durability,
    CompleteImages,
    ContentIntegrity,
    Convergence,
    GarbageCollection,
    RegionLoss,
    MembershipChanges,
    Policies,
    ResumableUploads,
    ListPages,
    StateAgreement,
    Liveness,
    ClockIndependence,
    Authorization,
    WebhookDelivery,
    DnsFailover,
    ReadLeases,
    Cutover,
    ZoneLoss,
    SiblingsCountOnce,
}

impl Invariant {
    /// Every invariant, in the order of reports.
    #[cfg(test)]
    pub(crate) const ALL: [Invariant; 23] = [
        Invariant::DocumentedResponses,
        Invariant::LinearizableTags,
        Invariant::WriteOrder,
        Invariant::Durability,
        Invariant::CompleteImages,
        Invariant::ContentIntegrity,
        Invariant::Convergence,
        Invariant::GarbageCollection,
        Invariant::RegionLoss,
        Invariant::MembershipChanges,
        Invariant::Policies,
        Invariant::ResumableUploads,
        Invariant::ListPages,
        Invariant::StateAgreement,
        Invariant::Liveness,
        Invariant::ClockIndependence,
        Invariant::Authorization,
        Invariant::WebhookDelivery,
        Invariant::DnsFailover,
        Invariant::ReadLeases,
        Invariant::Cutover,
        Invariant::ZoneLoss,
        Invariant::SiblingsCountOnce,
    ];

    /// The number in the documentation. Two independent checks share number 1.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Invariant::DocumentedResponses => 0,
            Invariant::LinearizableTags | Invariant::WriteOrder => 1,
            Invariant::Durability => 2,
            Invariant::CompleteImages => 3,
            Invariant::ContentIntegrity => 4,
            Invariant::Convergence => 5,
            Invariant::GarbageCollection => 6,
            Invariant::RegionLoss => 7,
            Invariant::MembershipChanges => 8,
            Invariant::Policies => 9,
            Invariant::ResumableUploads => 10,
            Invariant::ListPages => 11,
            Invariant::StateAgreement => 12,
            Invariant::Liveness => 13,
            Invariant::ClockIndependence => 14,
            Invariant::Authorization => 15,
            Invariant::WebhookDelivery => 16,
            Invariant::DnsFailover => 17,
            Invariant::ReadLeases => 18,
            Invariant::Cutover => 19,
            Invariant::ZoneLoss => 20,
            Invariant::SiblingsCountOnce => 21,
        }
    }

    /// True if it has no check of its own, and states that all other invariants hold under some kind of fault.
    pub(crate) const fn is_derived(self) -> bool {
        matches!(self, Invariant::MembershipChanges | Invariant::ClockIndependence | Invariant::ReadLeases)
    }
}
