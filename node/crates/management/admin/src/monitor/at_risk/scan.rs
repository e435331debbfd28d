//! Finds, for all regions in one pass, the blobs that have no replica elsewhere, and then the images that need them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use domain::{Digest, MemberId, NodeId, RegionId, RepositoryName};
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Serialize;
use state::rows::{FailureDomains, Holder};
use state::view::{Error, View};

/// Rows read per step.
const PAGE_SIZE: usize = 500;
/// Per region: the blobs whose images are looked for, and the images that are listed.
const TRACED_BLOBS_MAX: u64 = 10_000;
const IMAGES_MAX: usize = 50;
const TAGS_MAX: usize = 5;

/// What the destruction of a region and its storage would cost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Loss {
    /// Blobs with no replica on other storage. Siblings, and regions that share a bucket, count as one replica.
    pub blobs: u64,
    pub bytes: u64,
    /// Further blobs whose other replicas are all in unreachable regions.
    pub unconfirmed_blobs: u64,
    pub unconfirmed_bytes: u64,
    /// Up to 50 images that need one of `blobs`.
    pub images: Vec<AffectedImage>,
    /// True if more images may be affected.
    pub images_truncated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct AffectedImage {
    pub repository: String,
    pub digest: String,
    /// Up to 5 of its tags.
    pub tags: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Safe,
    Unconfirmed,
    Lost,
}

/// What becomes of a blob if the members for which `is_destroyed` is true lose their storage.
fn fate(holders: &[Holder], unreachable: &BTreeSet<NodeId>, is_destroyed: impl Fn(MemberId) -> bool) -> Fate {
    let mut others = holders.iter().filter(|holder| !is_destroyed(holder.member)).peekable();
    if others.peek().is_none() {
        Fate::Lost
    } else if others.all(|holder| unreachable.contains(&holder.node)) {
        Fate::Unconfirmed
    } else {
        Fate::Safe
    }
}

/// True if the member is in the region, or shares its bucket.
fn is_lost_with(domains: &FailureDomains, region: RegionId, member: MemberId) -> bool {
    let mut inside = domains.0.iter().filter(|(_, domain)| domain.region == region);
    inside.any(|(id, _)| *id == member || domains.shares_bucket(*id, member))
}

enum Position {
    Blobs { after: Option<Digest> },
    Manifests { repository: RepositoryName, after: Option<Digest> },
    Done,
}

pub(super) struct Scan {
    pub(super) losses: BTreeMap<RegionId, Loss>,
    unreachable: BTreeSet<NodeId>,
    /// The regions with which each traced blob would be lost.
    sole_holders: HashMap<Digest, Vec<RegionId>>,
    position: Position,
}

impl Scan {
    pub(super) fn new(view: &View, unreachable: BTreeSet<NodeId>) -> Result<Scan, Error> {
        let losses = view.regions()?.iter().map(|region| (region.id, Loss::default())).collect();
        Ok(Scan { losses, unreachable, sole_holders: HashMap::new(), position: Position::Blobs { after: None } })
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.position, Position::Done)
    }

    /// Reads about one page.
    pub(super) fn advance(&mut self, view: &View) -> Result<(), Error> {
        let mut rows = 0;
        while rows < PAGE_SIZE {
            rows += 1 + match std::mem::replace(&mut self.position, Position::Done) {
                Position::Blobs { after } => self.scan_blobs(view, after)?,
                Position::Manifests { repository, after } => self.scan_manifests(view, repository, after)?,
                Position::Done => break,
            };
        }
        Ok(())
    }

    fn scan_blobs(&mut self, view: &View, after: Option<Digest>) -> Result<usize, Error> {
        let (page, domains) = (view.blobs(after.as_ref(), PAGE_SIZE)?, view.failure_domains()?);
        for (digest, blob) in &page {
            let holders = view.holders(digest)?;
            for region in holders.iter().filter_map(|holder| domains.region_of(holder.member)).sorted().dedup() {
                let Some(loss) = self.losses.get_mut(&region) else { continue };
                match fate(&holders, &self.unreachable, |member| is_lost_with(&domains, region, member)) {
                    Fate::Safe => {}
                    Fate::Unconfirmed => {
                        loss.unconfirmed_blobs += 1;
                        loss.unconfirmed_bytes += blob.size;
                    }
                    Fate::Lost => {
                        loss.blobs += 1;
                        loss.bytes += blob.size;
                        loss.images_truncated = loss.blobs > TRACED_BLOBS_MAX;
                        if !loss.images_truncated {
                            self.sole_holders.entry(*digest).or_default().push(region);
                        }
                    }
                }
            }
        }
        self.position = match page.get(PAGE_SIZE - 1) {
            Some((last, _)) => Position::Blobs { after: Some(*last) },
            None => self.next_repository(view, None)?,
        };
        Ok(page.len())
    }

    fn needs_more_images(&self) -> bool {
        self.losses.values().any(|loss| loss.blobs > 0 && !loss.is_list_full())
    }

    fn next_repository(&self, view: &View, last: Option<&str>) -> Result<Position, Error> {
        let next = view.repositories(last, 1)?.pop().filter(|_| self.needs_more_images());
        Ok(next.map_or(Position::Done, |repository| Position::Manifests { repository, after: None }))
    }

    fn scan_manifests(
        &mut self,
        view: &View,
        repository: RepositoryName,
        after: Option<Digest>,
    ) -> Result<usize, Error> {
        let page = view.manifests(&repository, after.as_ref(), PAGE_SIZE)?;
        for digest in &page {
            let blobs = view.children(&repository, digest)?.into_iter().filter(|child| child.blob);
            for region in blobs.filter_map(|blob| self.sole_holders.get(&blob.digest)).flatten().unique() {
                self.losses.entry(*region).or_default().add_images(view, &repository, *digest)?;
            }
        }
        self.position = match page.get(PAGE_SIZE - 1).filter(|_| self.needs_more_images()) {
            Some(last) => Position::Manifests { repository, after: Some(*last) },
            None => self.next_repository(view, Some(repository.as_str()))?,
        };
        Ok(page.len())
    }
}

impl Loss {
    fn is_list_full(&self) -> bool {
        self.images_truncated && self.images.len() == IMAGES_MAX
    }

    /// Lists a manifest and the indexes above it. An untagged platform of an index is not an image of its own.
    fn add_images(&mut self, view: &View, repository: &RepositoryName, manifest: Digest) -> Result<(), Error> {
        let mut pending = vec![manifest];
        for _ in 0..2 * IMAGES_MAX {
            let Some(digest) = pending.pop().filter(|_| !self.is_list_full()) else { break };
            let parents = view.parents(repository, &digest, IMAGES_MAX + 1)?;
            let tags = view.tags_of(repository, &digest, TAGS_MAX)?.iter().map(ToString::to_string).collect();
            let image = AffectedImage { repository: repository.to_string(), digest: digest.to_string(), tags };
            if (parents.is_empty() || !image.tags.is_empty()) && !self.images.contains(&image) {
                if self.images.len() < IMAGES_MAX {
                    self.images.push(image);
                } else {
                    self.images_truncated = true;
                }
            }
            pending.extend(parents);
        }
        self.images_truncated |= !pending.is_empty();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use domain::{ReplicaId, StoreId};
    use state::rows::ReplicaAccess;

    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    fn holders(count: u32) -> Vec<Holder> {
        let (store, access, replica) = (StoreId([0; 16]), ReplicaAccess::Local, ReplicaId([0; 16]));
        let holder = |id| Holder { store, member: MemberId(id), node: NodeId(id.into()), access, replica, since_ms: 0 };
        (1..=count).map(holder).collect()
    }

    #[test]
    fn replica_in_an_unreachable_region_is_unconfirmed() {
        let fates = [1, 2, 3].map(|count| fate(&holders(count), &[NodeId(2)].into(), |member| member.0 == 1));
        assert_eq!(fates, [Fate::Lost, Fate::Unconfirmed, Fate::Safe]);
    }

    #[test]
    fn replica_at_a_sibling_is_lost_with_the_region() {
        let mut fixture = fixture_with_blobs(0);
        fixture.join("paris", "paris-2");
        fixture.join("tokyo", "tokyo");
        let domains = fixture.view().unwrap().failure_domains().unwrap();
        let is_destroyed = |member| is_lost_with(&domains, RegionId(1), member);
        assert_eq!([2, 3].map(|count| fate(&holders(count), &BTreeSet::new(), is_destroyed)), [Fate::Lost, Fate::Safe]);
    }

    #[test]
    fn paged_scan_counts_each_blob_once() {
        let fixture = fixture_with_blobs(520);
        let view = fixture.view().unwrap();
        let mut scan = Scan::new(&view, BTreeSet::new()).unwrap();
        scan.advance(&view).unwrap();
        assert_eq!(scan.losses[&RegionId(1)].blobs, PAGE_SIZE as u64);
        (0..20).for_each(|_| scan.advance(&view).unwrap());
        assert!(scan.is_done());
        assert_eq!(scan.losses[&RegionId(1)], Loss { blobs: 520, bytes: (0..520).sum(), ..Loss::default() });
    }
}
