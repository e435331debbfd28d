//! What a seed concentrates on. Each seed leaves out many features and names, so that the rest meet often.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use tests::content::Random;
use tests::layout::Member;

use crate::accident::{Accident, Topology};

/// The repositories that clients push to.
const REPOSITORIES: [&str; 4] = ["team/app", "team/releases/api", "team/web", "eu/app"];

/// The members that a cluster can have. It starts with the first few.
const PLAIN: [Member; 3] = [Member::plain("paris"), Member::plain("virginia"), Member::plain("tokyo")];
/// A region that has grown from one member. With three, it keeps two copies of each blob.
const GROWN: [Member; 5] = [
    Member::plain("paris"),
    Member::new("paris", "paris-2"),
    Member::new("paris", "paris-3"),
    Member::plain("virginia"),
    Member::plain("tokyo"),
];
const PAIRS: [Member; 5] = [
    Member::new("paris", "paris-1").in_zone("a"),
    Member::new("virginia", "virginia-1").in_zone("a"),
    Member::new("paris", "paris-2").in_zone("b"),
    Member::plain("tokyo"),
    Member::new("virginia", "virginia-2").in_zone("b"),
];

/// A group of operations, or a kind of store or network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Feature {
    /// Part of every seed.
    Core,
    Deletes,
    Trash,
    Retention,
    Quotas,
    Protection,
    Placement,
    Residency,
    Caches,
    Imports,
    Mirrors,
    Exports,
    Membership,
    Faults,
    Restores,
    Hours,
    Dns,
    Buckets,
    Limits,
    Siblings,
    Promotions,
    Teams,
    Scans,
    LargeLayers,
    Accidents,
    /// The nodes are so far apart that blobs travel as segments.
    Distance,
    /// Broken, oversized and deleted uploads.
    Uploads,
    /// Deployed images and blocks.
    InUse,
    /// Consent, expiry, the removal of a secret, and what is refused while a node is down.
    Safeguards,
    /// The record of pulls, derived images, and blocks of layers.
    Incidents,
    /// Scheduled backups, which hold the blobs too.
    Backups,
}

pub(crate) struct Swarm {
    weights: BTreeMap<Feature, u64>,
    pub(crate) layout: &'static [Member],
    /// This many members of the layout join before the first step.
    pub(crate) initial_members: usize,
    pub(crate) repositories: Vec<&'static str>,
    /// A pull cache can hide a lost replica from the checks, so most seeds have none.
    pub(crate) has_pull_cache: bool,
    /// All regions but the first share one prefix.
    pub(crate) is_bucket_shared: bool,
    /// The accidents that may happen. The first one follows the initial pushes.
    pub(crate) accidents: Vec<Accident>,
}

impl Swarm {
    /// `chosen` replaces the seed's own choice of features, unless it is empty.
    pub(crate) fn draw(seed: u64, chosen: &[Feature]) -> Swarm {
        let mut random = Random::new(seed);
        let mut weights = BTreeMap::new();
        let rarity = 2 + random.below(2);
        // These do not use up random numbers, so that a seed makes its other choices with or without them.
        if chosen.contains(&Feature::Limits) || chosen.is_empty() && seed.is_multiple_of(3) {
            weights.insert(Feature::Limits, 1);
        }
        let is_on = |feature: Feature, is_default: bool| chosen.contains(&feature) || chosen.is_empty() && is_default;
        let by_seed = [
            (Feature::Promotions, seed % 7 < 4, 2),
            (Feature::Teams, seed % 11 < 5, 2),
            (Feature::Scans, seed % 13 < 4, 2),
            (Feature::LargeLayers, seed % 17 < 2, 2),
            (Feature::Distance, seed % 19 < 6, 0),
            (Feature::Uploads, seed % 23 < 8, 1),
            (Feature::InUse, seed % 31 < 12, 2),
            (Feature::Safeguards, seed % 37 < 14, 1),
            (Feature::Incidents, seed % 41 < 12, 1),
            (Feature::Backups, seed % 43 < 10, 1),
            (Feature::Dns, seed % 29 < 15, 1),
        ];
        for (feature, is_default, weight) in by_seed {
            weights.extend(is_on(feature, is_default).then_some((feature, weight)));
        }
        let has_siblings = is_on(Feature::Siblings, seed % 5 < 2);
        if has_siblings {
            weights.insert(Feature::Siblings, 2);
        }
        let mut decided = vec![Feature::Limits, Feature::Siblings, Feature::Accidents];
        decided.extend(by_seed.map(|(feature, ..)| feature));
        for feature in Feature::value_variants().iter().filter(|feature| !decided.contains(feature)) {
            let is_drawn = random.below(if *feature == Feature::Buckets { 6 } else { rarity }) == 0;
            let weight = 1 + random.below(3);
            if chosen.contains(feature) || chosen.is_empty() && is_drawn {
                weights.insert(*feature, weight);
            }
        }
        weights.insert(Feature::Core, 2);
        let has_buckets = weights.contains_key(&Feature::Buckets);
        if has_buckets {
            // An object store refuses the signature of a client whose clock is wrong.
            weights.remove(&Feature::Hours);
        }
        let needs_regions = [Feature::Placement, Feature::Residency].iter().any(|key| weights.contains_key(key));
        let mut repositories = REPOSITORIES.to_vec();
        for _ in 0..1 + random.below(2) {
            repositories.remove(random.below(repositories.len() as u64) as usize);
        }
        let (layout, initial_members): (&[Member], usize) = match (has_siblings, seed.is_multiple_of(2)) {
            (false, _) => (&PLAIN, if needs_regions { 3 } else { 1 }),
            (true, true) => (&GROWN, if needs_regions { 4 } else { 3 }),
            (true, false) => (&PAIRS, if needs_regions { 4 } else { 3 }),
        };
        Swarm {
            weights,
            layout,
            initial_members,
            repositories,
            has_pull_cache: random.below(3) == 0,
            is_bucket_shared: random.below(3) == 0 && has_buckets,
            accidents: Vec::new(),
        }
    }

    /// Adds accidents, and changes the cluster to suit the first one.
    pub(crate) fn with_accidents(mut self, accidents: Vec<Accident>) -> Swarm {
        let Some(&first) = accidents.first() else { return self };
        self.accidents = accidents;
        self.weights.insert(Feature::Accidents, 2);
        // Accidents change the addresses of nodes, and bring their own proxies.
        self.weights.remove(&Feature::Distance);
        self.weights.remove(&Feature::Dns);
        match first.topology() {
            Topology::OneNode => self.initial_members = 1,
            Topology::Quorum => self.initial_members = 3,
            Topology::Any => {}
        }
        if first.needs_disks() {
            self.weights.remove(&Feature::Buckets);
            self.is_bucket_shared = false;
        }
        if first == Accident::ReturningMachine {
            self.weights.insert(Feature::Buckets, 1);
            self.weights.remove(&Feature::Hours);
        }
        if matches!(first, Accident::RevertedData | Accident::UnknownFiles) && !self.has(Feature::Buckets) {
            self.weights.insert(Feature::Hours, 1);
        }
        self
    }

    pub(crate) fn weight(&self, feature: Feature) -> u64 {
        self.weights.get(&feature).copied().unwrap_or(0)
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.weights.contains_key(&feature)
    }

    /// True if several members may store their blobs under one bucket prefix.
    pub(crate) fn has_shared_prefix(&self) -> bool {
        self.is_bucket_shared || self.has(Feature::Buckets) && self.has(Feature::Siblings)
    }
}

impl fmt::Display for Swarm {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = Vec::from_iter(self.layout[..self.initial_members].iter().map(|member| member.name));
        write!(formatter, "members: {members:?}, pull cache: {}, weights: {:?}", self.has_pull_cache, self.weights)
    }
}
