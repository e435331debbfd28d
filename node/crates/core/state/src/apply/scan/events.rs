//! Emits `vulnerability-found` once per advisory, severity and repository, when a rescan adds a finding to an image in
//! use or raises its severity.

use domain::{Digest, RepositoryName, Tag};

use crate::apply::ApplyContext;
use crate::apply::deployments::Deployments;
use crate::level::{SAFE_DEFAULTS_LEVEL, VERDICTS_LEVEL};
use crate::rows::{
    EventData, ExceptionKey, NewAdvisory, PackageSet, Policy, RegionPulls, ScanException, ScanFindings, ScanJobId,
};
use crate::table::read::ReadState;
use crate::table::scan::{self, AnnouncedRow, ReadScans as _};
use crate::table::space::{self, Space};
use crate::table::{Error, pulls};

/// These limits are part of format level 14. An image is in use for this long after a pull or a check.
const RECENT_USE_MS: u64 = 7 * 86_400_000;
/// A command that has this many events leaves further package sets to later commands.
const EVENTS_MAX: usize = 1_000;
/// The images of a package set that are searched for one in use.
const IMAGES_MAX: usize = 10_000;
/// The advisories that are remembered per repository. They only have to outlast one database's rescans.
const ANNOUNCED_MAX: usize = 4_096;

fn fingerprint(NewAdvisory { id, severity }: &NewAdvisory, level: u32) -> [u8; 8] {
    let name = if level < VERDICTS_LEVEL { id.clone() } else { format!("{severity} {id}") };
    let hash = blake3::hash(name.as_bytes());
    std::array::from_fn(|index| hash.as_bytes()[index])
}

impl ApplyContext<'_> {
    /// Returns the image, or an index that lists it, if a client has used that recently or it is deployed.
    pub(super) fn recent_use(&self, repository: &RepositoryName, image: &Digest) -> Result<Option<Digest>, Error> {
        for digest in self.state.with_parents(repository, image)? {
            let row: Option<RegionPulls> = self.state.row(&pulls::image_key(repository, &digest))?;
            if row.is_some_and(|row| self.proposal.wall_ms.saturating_sub(row.total().last_used_ms()) <= RECENT_USE_MS)
            {
                return Ok(Some(digest));
            }
        }
        if self.meta.format_level >= SAFE_DEFAULTS_LEVEL {
            let deployments = Deployments::of(&*self.state, repository)?;
            // An index comes first, because it has the tag.
            for digest in self.state.with_parents(repository, image)?.into_iter().rev() {
                if !deployments.of_manifest(&digest)?.is_empty() {
                    return Ok(Some(digest));
                }
            }
        }
        Ok(None)
    }

    /// Writes the events that a package set still owes. Returns false if this command has no room for them.
    pub(super) fn announce_findings(&mut self, repository: &RepositoryName, packages: &Digest) -> Result<bool, Error> {
        let Some(set) = self.state.package_set(repository, packages)?.filter(|set| !set.is_announced) else {
            return Ok(true);
        };
        if self.events.len() >= EVENTS_MAX {
            return Ok(false);
        }
        for image in self.state.set_images(repository, packages, IMAGES_MAX)? {
            if let Some(used) = self.recent_use(repository, &image)? {
                self.emit_advisories(repository, &used, &set.findings.gained)?;
                break;
            }
        }
        self.write_package_set(repository, packages, Some(&PackageSet { is_announced: true, ..set }))?;
        Ok(true)
    }

    /// Writes the events for an image that is about to get `findings`, possibly with another package set. Returns false
    /// if this command has no space for them.
    pub(super) fn announce_recatalog(&mut self, job: &ScanJobId, findings: &ScanFindings) -> Result<bool, Error> {
        if self.meta.format_level < VERDICTS_LEVEL || findings.gained.is_empty() {
            return Ok(true);
        }
        let earlier = self.state.image_findings(&job.repository, &job.digest)?.and_then(|(_, set)| set);
        if earlier.is_some_and(|set| Some(set.findings.document) == findings.previous)
            && let Some(used) = self.recent_use(&job.repository, &job.digest)?
        {
            if self.events.len() >= EVENTS_MAX {
                return Ok(false);
            }
            self.emit_advisories(&job.repository, &used, &findings.gained)?;
        }
        Ok(true)
    }

    fn emit_advisories(
        &mut self,
        repository: &RepositoryName,
        image: &Digest,
        advisories: &[NewAdvisory],
    ) -> Result<(), Error> {
        let key = scan::repository_key(Space::AnnouncedAdvisories, repository);
        let AnnouncedRow(mut announced) = self.state.row(&key)?.unwrap_or_default();
        let tag = self.state.keys::<Tag>(&space::tagged_prefix(repository, image), None, 1)?.pop();
        for advisory in advisories {
            let fingerprint = fingerprint(advisory, self.meta.format_level);
            if !announced.contains(&fingerprint) && !self.is_accepted_everywhere(repository, advisory)? {
                announced.push(fingerprint);
                self.events.push(EventData { tag: tag.clone(), ..advisory.to_event(repository, image) });
            }
        }
        announced.drain(..announced.len().saturating_sub(ANNOUNCED_MAX));
        self.state.put(key, &AnnouncedRow(announced))
    }

    /// True if an exception covers the advisory in all images and packages of the repository.
    fn is_accepted_everywhere(&self, repository: &RepositoryName, advisory: &NewAdvisory) -> Result<bool, Error> {
        for prefix in Policy::prefixes(repository.as_str()) {
            let key = ExceptionKey { prefix: prefix.to_owned(), advisory: advisory.id.clone(), ..Default::default() };
            let exception: Option<ScanException> = self.state.row(&scan::exception_key(&key))?;
            if exception.is_some_and(|exception| !exception.is_expired(self.now_ms())) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
