//! Lists the capability probes and runs them against a bucket. The probes cover the differences between servers that
//! docs/operating/object-stores.md describes.

use std::io;

use super::BucketConfig;
use super::driver::IntegrityMode;
use super::object_keys::ObjectKeys;
use super::probe::Prober;

pub(super) const CHECKSUM: [&str; 2] = ["checksum", "checksum of parts"];
pub(super) const SIGNATURE: [&str; 2] = ["signed hash", "signed hash of parts"];
pub(super) const CONDITIONAL_CREATE: &str = "create once";
pub(super) const UNEQUAL_PARTS: &str = "unequal parts";
/// Attempts for required and integrity probes, whose data may be corrupted in transit.
const ATTEMPTS: usize = 3;

/// Which probes to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Depth {
    /// Only probes that take a few small requests.
    Cheap,
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Importance {
    /// The bucket is unusable without this capability.
    Required,
    /// Determines the integrity mode.
    Integrity,
    /// A node works without this capability.
    Optional,
}

type ProbeSpec = (&'static str, Importance, Depth, fn(&Prober) -> io::Result<String>);

const PROBES: [ProbeSpec; 21] = [
    ("read after write", Importance::Required, Depth::Cheap, Prober::read_after_write),
    ("ranges", Importance::Required, Depth::Cheap, Prober::ranges),
    ("listing", Importance::Required, Depth::Cheap, Prober::listing),
    ("deletion", Importance::Required, Depth::Cheap, Prober::deletion),
    ("parts", Importance::Required, Depth::Full, Prober::parts),
    (CHECKSUM[0], Importance::Integrity, Depth::Cheap, |prober| prober.object_integrity(IntegrityMode::Checksum)),
    (CHECKSUM[1], Importance::Integrity, Depth::Full, |prober| prober.part_integrity(IntegrityMode::Checksum)),
    (SIGNATURE[0], Importance::Integrity, Depth::Cheap, |prober| prober.object_integrity(IntegrityMode::Signature)),
    (SIGNATURE[1], Importance::Integrity, Depth::Full, |prober| prober.part_integrity(IntegrityMode::Signature)),
    (CONDITIONAL_CREATE, Importance::Optional, Depth::Full, Prober::conditional_create),
    ("open uploads", Importance::Optional, Depth::Cheap, Prober::open_uploads),
    ("lifecycle", Importance::Optional, Depth::Full, Prober::lifecycle),
    ("old versions", Importance::Optional, Depth::Full, Prober::old_versions),
    ("clock", Importance::Optional, Depth::Cheap, Prober::clock),
    ("suffix ranges", Importance::Optional, Depth::Full, Prober::suffixes),
    ("listing in order", Importance::Optional, Depth::Full, Prober::order),
    ("update", Importance::Optional, Depth::Full, Prober::conditional_update),
    ("small parts", Importance::Optional, Depth::Full, Prober::small_parts),
    (UNEQUAL_PARTS, Importance::Optional, Depth::Full, Prober::unequal_parts),
    ("complete twice", Importance::Optional, Depth::Full, Prober::repeated_completion),
    ("round trip", Importance::Optional, Depth::Full, Prober::round_trips),
];

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capability {
    pub name: &'static str,
    /// A description of the success or failure.
    pub outcome: Result<String, String>,
    /// False if the server was unreachable, throttled the request or denied access. It may then still have the
    /// capability.
    pub is_conclusive: bool,
    pub(super) importance: Importance,
}

impl Capability {
    /// Whether the bucket is unusable without this capability.
    pub fn is_required(&self) -> bool {
        self.importance == Importance::Required
    }
}

/// The probes whose results a node needs.
pub(super) fn essential_probe_names() -> impl Iterator<Item = &'static str> {
    PROBES.iter().filter(|(_, importance, ..)| *importance != Importance::Optional).map(|(name, ..)| *name)
}

/// Describes the required capabilities that are missing, if any.
pub(super) fn describe_missing<'a>(capabilities: impl IntoIterator<Item = &'a Capability>) -> Option<String> {
    let missing = capabilities.into_iter().filter(|capability| capability.is_required());
    let missing = missing.filter_map(|capability| Some((capability.name, capability.outcome.as_ref().err()?)));
    let missing: Vec<String> = missing.map(|(name, reason)| format!("{name}: {reason}")).collect();
    (!missing.is_empty()).then(|| format!("the object store lacks required capabilities: {}", missing.join("; ")))
}

pub(super) struct CheckResults {
    pub(super) capabilities: Vec<Capability>,
    /// All probe objects were deleted.
    pub(super) is_cleaned_up: bool,
}

/// Runs the probes under the prefix of `keys`, then deletes everything under that prefix. Blocks.
pub(super) fn check(config: &BucketConfig, keys: ObjectKeys, depth: Depth) -> io::Result<CheckResults> {
    let (prober, mut capabilities) = (Prober::new(config, keys)?, Vec::new());
    for (name, importance, _, probe) in PROBES.into_iter().filter(|spec| spec.2 <= depth) {
        let mut outcome = probe(&prober);
        for _ in 1..if importance == Importance::Optional { 1 } else { ATTEMPTS } {
            // Do not retry against an unreachable server. Integrity probes are the exception: a server may reject a
            // flipped bit by closing the connection.
            if outcome.as_ref().is_err_and(|error| importance == Importance::Integrity || prober.is_conclusive(error)) {
                outcome = probe(&prober);
            }
        }
        let is_conclusive = outcome.as_ref().err().is_none_or(|error| prober.is_conclusive(error));
        let outcome = outcome.map_err(|error| error.to_string());
        capabilities.push(Capability { name, outcome, is_conclusive, importance });
        if !is_conclusive && importance == Importance::Required {
            // If the server is unreachable or denies access, all other probes would fail the same way.
            break;
        }
    }
    let is_reachable = capabilities.first().is_some_and(|first| first.is_conclusive);
    Ok(CheckResults { capabilities, is_cleaned_up: is_reachable && prober.clean_up().is_ok() })
}
