//! Says which images must exist. It does no I/O, and shares no code with the product.
//!
//! Where the product has a choice, such as which image to evict, the model says which changes are permitted. It then
//! follows the change that it observes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::rc::Rc;

use crate::artifact::Artifact;
use crate::policies::{Policies, is_under};

/// These repositories have the same name in the cluster and in the other registry.
pub(crate) const CACHED: &str = "vendor/base";
pub(crate) const IMPORTED: &str = "team/tool";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) repository: &'static str,
    pub(crate) tag: String,
}

impl Name {
    pub(crate) fn new(repository: &'static str, tag: &str) -> Name {
        Name { repository, tag: tag.to_owned() }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.repository, self.tag)
    }
}

#[derive(Clone)]
pub(crate) struct Tagged {
    pub(crate) artifact: Rc<Artifact>,
    /// Retention counts the tag as pushed in one of these steps.
    pub(crate) pushed: RangeInclusive<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JobKind {
    Upstream,
    Import,
    Mirror,
}

/// A connection to the other registry.
#[derive(Clone, Default)]
pub(crate) struct Job {
    /// The cache evicts, the import prunes, or the mirror deletes.
    pub(crate) deletes: bool,
    /// The region that does the work, if `--via` names one.
    pub(crate) via: Option<&'static str>,
    pub(crate) is_paused_by_restore: bool,
    pub(crate) is_secret_lost: bool,
}

#[derive(Clone)]
pub(crate) struct Zone {
    pub(crate) ttl_s: u64,
    pub(crate) issuers: Vec<&'static str>,
    /// The region to which the network of [`Zone::CLIENT`] is mapped.
    pub(crate) mapped: Option<&'static str>,
    /// [`Zone::OTHER_NAME`] is served beside [`Zone::NAME`], as the current or as a former name.
    pub(crate) has_other_name: bool,
}

impl Zone {
    pub(crate) const NAME: &str = "registry.longshore.test";
    pub(crate) const OTHER_NAME: &str = "images.longshore.test";
    /// Appears only as the client subnet of queries.
    pub(crate) const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 81, 0, 0);
}

impl Default for Zone {
    fn default() -> Self {
        Zone { ttl_s: 5, issuers: Vec::new(), mapped: None, has_other_name: false }
    }
}

/// What a backup holds.
#[derive(Clone, Default)]
pub(crate) struct Metadata {
    pub(crate) tags: BTreeMap<Name, Tagged>,
    /// Tags that must be restorable. The cluster's trash may hold more.
    pub(crate) trash: BTreeMap<Name, Tagged>,
    /// Every tag and digest that a restore from the trash may bring back.
    pub(crate) deleted: BTreeSet<(Name, String)>,
    /// The tags that a reporter protects.
    pub(crate) deployed: BTreeSet<Name>,
    pub(crate) policies: Policies,
    pub(crate) jobs: BTreeMap<JobKind, Job>,
    /// The burst of each rate limit, by subject.
    pub(crate) bursts: BTreeMap<String, u64>,
    pub(crate) zone: Option<Zone>,
    /// The indexes of the cordoned members.
    pub(crate) cordoned: BTreeSet<usize>,
    /// The blob with the SBOM of each scanned image, by the image's repository and digest.
    pub(crate) sboms: BTreeMap<(String, String), String>,
}

impl Metadata {
    /// Follows a region that leaves, or that is merged into `successor`.
    pub(crate) fn move_mapping(&mut self, region: &str, successor: Option<&'static str>) {
        if let Some(zone) = self.zone.as_mut().filter(|zone| zone.mapped == Some(region)) {
            zone.mapped = successor;
        }
    }
}

/// Blobs, by where their files are.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Stored {
    /// In the store of any member of the cluster.
    pub(crate) anywhere: BTreeSet<String>,
    /// In the store of a running member.
    pub(crate) reachable: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Model {
    pub(crate) step: u64,
    /// The step of the last restore.
    pub(crate) restored: u64,
    pub(crate) metadata: Metadata,
    /// Everything that the test has generated, by digest.
    pub(crate) artifacts: BTreeMap<String, Rc<Artifact>>,
    /// The repository and digest of every attempted push and import.
    pub(crate) uploads: BTreeSet<(&'static str, String)>,
    /// Changes that the current step may have made. `None` deletes the tag.
    pub(crate) permitted: BTreeSet<(Name, Option<String>)>,
    /// What the cluster must keep, for as long as an image uses it. Only an injected fault takes a blob out of it.
    pub(crate) owed: Stored,
    /// Blobs that are newer than the restored backup. Their files stay until an operator confirms the restore.
    pub(crate) unconfirmed: BTreeSet<String>,
    /// A fault has made some blob unreachable, perhaps of an untagged image.
    pub(crate) has_had_loss: bool,
    /// Cached images that must outlast an outage of the upstream.
    pub(crate) cached: BTreeMap<Name, Rc<Artifact>>,
    /// The tags of the other registry that its own clients pushed.
    pub(crate) foreign: BTreeMap<Name, Rc<Artifact>>,
    /// Every value that a tag of the other registry has had.
    pub(crate) remote_history: BTreeSet<(Name, Option<String>)>,
    /// Layers that only one repository has, and that were pushed under its current residency.
    pub(crate) confined: BTreeMap<String, &'static str>,
}

impl Model {
    pub(crate) fn set_tag(&mut self, name: &Name, artifact: &Rc<Artifact>, pushed: RangeInclusive<u64>) {
        self.uploads.insert((name.repository, artifact.digest().to_owned()));
        // A manifest that is pushed again leaves the trash.
        self.metadata.trash.retain(|other, old| {
            other != name && (other.repository != name.repository || old.artifact.digest() != artifact.digest())
        });
        self.metadata.tags.insert(name.clone(), Tagged { artifact: artifact.clone(), pushed });
    }

    pub(crate) fn delete_tag(&mut self, name: &Name) {
        let Some(tagged) = self.metadata.tags.remove(name) else { return };
        let digest = tagged.artifact.digest();
        let has_trash = self.metadata.policies.has_trash(name.repository);
        if has_trash || self.metadata.policies.has_default_trash(name.repository) {
            self.metadata.deleted.insert((name.clone(), digest.to_owned()));
        }
        if has_trash {
            self.metadata.trash.insert(name.clone(), tagged);
        }
    }

    pub(crate) fn tags_in(&self, repository: &str) -> impl Iterator<Item = (&Name, &Tagged)> {
        self.metadata.tags.iter().filter(move |(name, _)| name.repository == repository)
    }

    /// The tags that point to a manifest.
    pub(crate) fn tags_of(&self, repository: &str, digest: &str) -> Vec<Name> {
        let tags = self.tags_in(repository).filter(|(_, tagged)| tagged.artifact.digest() == digest);
        tags.map(|(name, _)| name.clone()).collect()
    }

    /// True for an immutable tag, and for the signature of an image that has one.
    pub(crate) fn is_protected(&self, name: &Name) -> bool {
        let Some(tagged) = self.metadata.tags.get(name) else { return false };
        match &tagged.artifact.subject {
            Some(subject) => self.tags_of(name.repository, subject).iter().any(|image| self.is_protected(image)),
            None => self.metadata.policies.is_immutable(name.repository, &name.tag),
        }
    }

    /// True for a reported tag, and for the signature of an image that has one.
    pub(crate) fn is_deployed(&self, name: &Name) -> bool {
        match self.metadata.tags.get(name).and_then(|tagged| tagged.artifact.subject.as_ref()) {
            Some(subject) => self.tags_of(name.repository, subject).iter().any(|image| self.is_deployed(image)),
            None => self.metadata.deployed.contains(name),
        }
    }

    /// True if retention or eviction may delete the tag now.
    pub(crate) fn may_expire(&self, name: &Name) -> bool {
        let Some(tagged) = self.metadata.tags.get(name).filter(|_| !self.is_protected(name) && !self.is_deployed(name))
        else {
            return false;
        };
        let Some((prefix, rules)) = self.metadata.policies.above(name.repository, "retention").next() else {
            return false;
        };
        if let Some(subject) = &tagged.artifact.subject {
            return self.tags_of(name.repository, subject).iter().all(|image| self.may_expire(image));
        }
        let newer = self.tags_in(name.repository).filter(|(other, rival)| {
            *other != name && rival.artifact.subject.is_none() && rival.pushed.end() >= tagged.pushed.start()
        });
        let newer = newer.count() as u64;
        let limit = |rule: &str| rules.split(',').find_map(|text| parse_limit(text.strip_prefix(rule)?));
        limit("last=").is_some_and(|last| newer >= last)
            || limit("size=").is_some_and(|size| self.bytes_max(prefix) > size)
    }

    /// True if the import may give the tag this value.
    pub(crate) fn may_import(&self, name: &Name, digest: Option<&String>) -> bool {
        let Some(job) = self.metadata.jobs.get(&JobKind::Import) else { return false };
        name.repository == IMPORTED
            && !job.is_paused_by_restore
            && !self.is_protected(name)
            && (digest.is_some() || job.deletes)
            && self.remote_history.contains(&(name.clone(), digest.cloned()))
    }

    /// Cached content does not count.
    pub(crate) fn may_exceed_quota(&self, repository: &str) -> bool {
        let mut quotas = self.metadata.policies.above(repository, "quota");
        quotas.any(|(prefix, quota)| parse_limit(quota).is_some_and(|bytes| self.bytes_max(prefix) > bytes))
    }

    /// An upper bound of the size of a prefix.
    fn bytes_max(&self, prefix: &str) -> u64 {
        let uploads = self.uploads.iter().filter(|(repository, _)| is_under(repository, prefix));
        uploads.map(|(_, digest)| self.artifacts[digest].bytes()).sum()
    }

    /// True if `--via` of a job names the region.
    pub(crate) fn has_job_in(&self, region: &str) -> bool {
        self.metadata.jobs.values().any(|job| job.via == Some(region))
    }

    /// A new member is cordoned if its region is.
    pub(crate) fn add_member(&mut self, member: usize, siblings: &[usize]) {
        let cordoned = &mut self.metadata.cordoned;
        if !siblings.is_empty() && siblings.iter().all(|sibling| cordoned.contains(sibling)) {
            cordoned.insert(member);
        } else {
            cordoned.remove(&member);
        }
    }

    /// The blobs of everything that the test has generated, and the SBOMs.
    pub(crate) fn all_blobs(&self) -> BTreeSet<String> {
        let blobs = self.artifacts.values().flat_map(|artifact| artifact.blobs());
        blobs.chain(self.metadata.sboms.values().cloned()).collect()
    }

    pub(crate) fn must_be_pullable(&self, artifact: &Artifact) -> bool {
        artifact.blobs().all(|blob| self.owed.reachable.contains(&blob))
    }

    /// Holds the cluster to the files that it has now, in addition to those that it had.
    pub(crate) fn owe(&mut self, stored: Stored) {
        let Metadata { tags, trash, sboms, .. } = &mut self.metadata;
        let images = || tags.iter().chain(trash.iter());
        sboms.retain(|(repository, digest), _| {
            images().any(|(name, tagged)| name.repository == repository && tagged.artifact.digest() == digest)
        });
        let layers = images().flat_map(|(_, tagged)| tagged.artifact.blobs());
        let used: BTreeSet<String> = layers.chain(sboms.values().cloned()).collect();
        self.unconfirmed = &self.unconfirmed - &used;
        self.owed.anywhere = &(&self.owed.anywhere | &stored.anywhere) & &(&used | &self.unconfirmed);
        self.owed.reachable = &(&self.owed.reachable | &stored.reachable) & &used;
    }

    /// Excuses the cluster for what an injected fault has taken.
    pub(crate) fn suffer_fault(&mut self, before: &Stored, after: Stored) {
        self.has_had_loss |= !before.reachable.is_subset(&after.reachable);
        self.owed = after;
        self.cached.clear();
    }

    /// An export brings back its blobs. It also decides the tags, if it is newer than the restored backup.
    pub(crate) fn load_export(&mut self, export: &Metadata, is_newer: bool) {
        if is_newer {
            for name in Vec::from_iter(self.metadata.tags.keys().cloned()) {
                self.delete_tag(&name);
            }

            export.tags.iter().for_each(|(name, tagged)| self.set_tag(name, &tagged.artifact, 0..=self.step));
        }
        self.unconfirmed.clear();
        // An export has no scan documents.
        self.metadata.sboms.clear();
        // The import drops the trash entries whose blobs are lost.
        self.metadata.trash.clear();
        let is_live =
            |name: &Name, tagged: &Tagged| !self.tags_of(name.repository, tagged.artifact.digest()).is_empty();
        let live = export.tags.iter().filter(|(name, tagged)| is_live(name, tagged));
        let blobs: BTreeSet<String> = live.flat_map(|(_, tagged)| tagged.artifact.blobs()).collect();
        self.owe(Stored { anywhere: blobs.clone(), reachable: blobs });
    }

    pub(crate) fn restore(&mut self, backup: Metadata, has_keys: bool) {
        self.metadata = backup;
        self.restored = self.step;
        self.has_had_loss = true;
        self.confined.clear();
        for (kind, job) in &mut self.metadata.jobs {
            job.is_secret_lost |= !has_keys;
            job.is_paused_by_restore = *kind == JobKind::Mirror || *kind == JobKind::Import && job.deletes;
        }
    }
}

/// A count, or a size in bytes.
fn parse_limit(text: &str) -> Option<u64> {
    text.replace("KB", "000").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policies::TeamPolicy;

    /// `v1` with a signature, and the newer `prod`, under `last=1`.
    fn signed_and_superseded() -> (Model, [Name; 3]) {
        let mut model = Model::default();
        let names = ["v1", "signature", "prod"].map(|tag| Name::new("team/app", tag));
        let image = Artifact::image(1, 10);
        model.set_tag(&names[0], &image, 1..=1);
        model.set_tag(&names[2], &Artifact::image(2, 10), 2..=2);
        model.set_tag(&names[1], &Artifact::signature(3, &image, false), 3..=3);
        model.metadata.policies.set("team/app", "retention", "last=1");
        (model, names)
    }

    #[test]
    fn old_tag_expires_with_its_signature() {
        let (model, names) = signed_and_superseded();
        assert_eq!(names.map(|name| model.may_expire(&name)), [true, true, false]);
    }

    #[test]
    fn inherited_immutability_protects_a_tag_and_its_signature() {
        let (mut model, names) = signed_and_superseded();
        model.metadata.policies.set("team", "immutable-tags", "v*");
        assert_eq!(names.map(|name| model.may_expire(&name)), [false; 3]);
    }

    #[test]
    fn teams_add_to_the_protections_of_operators() {
        let (mut model, names) = signed_and_superseded();
        let policies = &mut model.metadata.policies;
        policies.set("team", "trash", "7d");
        policies.teams.insert("team".to_owned(), TeamPolicy { immutable_tags: Some("v*"), trash_ms: Some(0) });
        assert!(policies.has_trash("team/app"));
        assert_eq!(names.map(|name| model.may_expire(&name)), [false; 3]);
    }

    #[test]
    fn new_member_is_cordoned_only_if_all_its_siblings_are() {
        let mut model = Model::default();
        model.metadata.cordoned = BTreeSet::from([0, 4]);
        model.add_member(2, &[0, 1]);
        model.add_member(3, &[0]);
        model.add_member(4, &[]);
        assert_eq!(model.metadata.cordoned, BTreeSet::from([0, 3]));
    }

    #[test]
    fn only_a_fault_excuses_a_missing_file() {
        let (mut model, _) = signed_and_superseded();
        let image = Artifact::image(1, 10);
        let stored = Stored { anywhere: image.blobs().collect(), reachable: image.blobs().collect() };
        model.owe(stored.clone());
        model.owe(Stored::default());
        assert!(model.must_be_pullable(&image));
        model.suffer_fault(&stored, Stored::default());
        assert!(!model.must_be_pullable(&image));
    }
}
