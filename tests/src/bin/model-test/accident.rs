//! The accidents of infrastructure, and the cluster that each one needs.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Accident {
    /// The only node's data volume returns to a snapshot.
    RevertedData,
    /// A blob volume returns to a snapshot.
    RevertedBlobs,
    /// A follower returns to a snapshot, with or without its blobs.
    RevertedFollower,
    /// A reverted voter and one that was down form a majority.
    RevertedMajority,
    /// Everything but the blob files returns to a snapshot.
    UnknownFiles,
    /// A copy of a running node boots.
    Clone,
    /// A machine boots after a backup was restored in its place.
    ReturningMachine,
    /// A blob volume is unmounted under a running node.
    MissingVolume,
    /// A blob volume becomes read-only.
    ReadOnlyVolume,
    /// Two nodes get new peer addresses.
    ChangedAddresses,
    /// A node's clock is 20 minutes behind.
    WrongClock,
    /// An import runs while the clock is a month ahead.
    FutureClock,
    /// A node loses all contact with its peers.
    Partition,
    /// Every region is cordoned.
    CordonedCluster,
    /// All blob files are lost, and the operator follows `status`.
    LostBlobs,
    /// An image expires in the trash while another one shares a layer.
    TrashExpiry,
    /// The centre of an edge site is restored from a backup.
    RestoredCentre,
    /// The centre of an edge site returns to a snapshot.
    RevertedCentre,
    /// A script deletes the tags of a site's centre one by one.
    DrainedCentre,
    /// Not an accident: a site's centre replaces all its tags with a new release, and the site crashes once.
    RoutineRelease,
    /// Two nodes lose contact with each other, but not with the rest.
    BrokenLink,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topology {
    OneNode,
    /// At least three nodes.
    Quorum,
    Any,
}

impl Accident {
    /// Two seeds in three concentrate on an accident.
    pub(crate) fn of_seed(seed: u64) -> Option<Accident> {
        let all = Accident::value_variants();
        (!seed.is_multiple_of(3)).then(|| all[((seed - seed / 3) % all.len() as u64) as usize])
    }

    pub(crate) fn topology(self) -> Topology {
        match self {
            Self::RevertedData | Self::UnknownFiles | Self::ReturningMachine | Self::RevertedCentre => {
                Topology::OneNode
            }
            Self::RevertedFollower
            | Self::RevertedMajority
            | Self::Clone
            | Self::ChangedAddresses
            | Self::WrongClock
            | Self::BrokenLink
            | Self::Partition => Topology::Quorum,
            _ => Topology::Any,
        }
    }

    pub(crate) fn needs_disks(self) -> bool {
        matches!(
            self,
            Self::RevertedBlobs
                | Self::UnknownFiles
                | Self::MissingVolume
                | Self::ReadOnlyVolume
                | Self::WrongClock
                | Self::RevertedCentre
        )
    }
}
