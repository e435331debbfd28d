//! What a seed concentrates on. Each seed leaves out many features and names, so that the rest meet often.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use tests::content::Random;

/// The repositories that clients push to.
const REPOSITORIES: [&str; 4] = ["team/app", "team/releases/api", "team/web", "eu/app"];

/// A group of operations, or a kind of store.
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
    Buckets,
    Limits,
}

pub(crate) struct Swarm {
    weights: BTreeMap<Feature, u64>,
    pub(crate) regions: usize,
    pub(crate) repositories: Vec<&'static str>,
    /// A pull cache can hide a lost replica from the checks, so most seeds have none.
    pub(crate) has_pull_cache: bool,
    pub(crate) is_bucket_shared: bool,
}

impl Swarm {
    /// `chosen` replaces the seed's own choice of features, unless it is empty.
    pub(crate) fn draw(seed: u64, chosen: &[Feature]) -> Swarm {
        let mut random = Random::new(seed);
        let mut weights = BTreeMap::new();
        let rarity = 2 + random.below(2);
        // The limits do not use up random numbers, so that a seed makes its other choices with or without them.
        if chosen.contains(&Feature::Limits) || chosen.is_empty() && seed.is_multiple_of(3) {
            weights.insert(Feature::Limits, 1);
        }
        for feature in Feature::value_variants().iter().filter(|feature| **feature != Feature::Limits) {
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
        Swarm {
            weights,
            regions: if needs_regions { 3 } else { 1 },
            repositories,
            has_pull_cache: random.below(3) == 0,
            is_bucket_shared: random.below(3) == 0 && has_buckets,
        }
    }

    pub(crate) fn weight(&self, feature: Feature) -> u64 {
        self.weights.get(&feature).copied().unwrap_or(0)
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.weights.contains_key(&feature)
    }
}

impl fmt::Display for Swarm {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "regions: {}, pull cache: {}, weights: {:?}", self.regions, self.has_pull_cache, self.weights)
    }
}
