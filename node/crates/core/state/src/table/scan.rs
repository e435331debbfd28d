//! Keys, row encodings and reads for scan results, jobs, the advisory database and exceptions.

use domain::{Digest, Reference, RepositoryName, Revision};

use super::Error;
use super::gates::requires_scan;
use super::identity::named;
use super::read::{ReadState, decode};
use super::remote::FlagRow;
use super::space::{self, KeyBuilder, KeyPart, Space};
use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::rows::{
    ActiveDatabase, DatabaseArtifact, DatabaseCandidate, DatabaseReference, DatabaseSource, ExceptionKey,
    FindingCounts, ImageScan, NewAdvisory, PackageSet, Policy, RejectedDatabase, ScanCounts, ScanDatabase,
    ScanDocuments, ScanException, ScanFindings, ScanJob, ScanJobId, ScanJobKind, ScanLease, ScanOrigin, ScanPriority,
    ScanStatus, ScanWorker, ScanWorkerReport, TeamPolicyRow,
};

/// The second byte of the keys in [`Space::ScanIndexes`].
#[derive(Clone, Copy)]
pub(crate) enum Index {
    /// `image ‖ repository` → empty.
    ImageRepositories = 1,
    /// `packages ‖ repository` → empty.
    SetRepositories = 2,
    /// `repository ‖ packages ‖ image` → whether the image is trashed.
    SetImages = 3,
    /// `due ‖ the exception's key` → empty. It is due when it expires, and again when it is to be deleted.
    DueExceptions = 4,
}

impl Index {
    pub(crate) fn key(self) -> KeyBuilder {
        KeyBuilder::new(Space::ScanIndexes).raw(&[self as u8])
    }
}

/// The results that no longer satisfy an image, by the revision before which they were made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outdated {
    pub(crate) all: Revision,
    /// For failed and incomplete results.
    pub(crate) failed: Revision,
}

/// A pass over the manifests under a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackfillRow {
    /// The last repository, with its last manifest unless it is finished.
    pub(crate) cursor: Option<(RepositoryName, Option<Digest>)>,
    pub(crate) outdated: Outdated,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TotalsRow {
    /// Indexed by `ScanJobKind as usize`.
    pub(crate) jobs: [u64; 2],
    pub(crate) exceptions: u64,
}

/// Hashes of the advisories that have caused an event in a repository, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AnnouncedRow(pub(crate) Vec<[u8; 8]>);

impl_row!(ImageScan { status, reason, documents, origin, is_trashed });
impl_row!(ScanDocuments { sbom, packages });
impl_row!(ScanOrigin { scanner, account, revision, at_ms });
impl_row!(FindingCounts { all, fixable });
impl_row!(ScanFindings { document, counts, previous, gained, uncovered });
impl_row!(NewAdvisory { id, severity });
impl_row!(PackageSet { findings, generation, origin, images, is_announced });
impl_row!(ScanCounts { statuses, worst, changed });
impl_row!(ScanJobId { kind, digest, repository });
impl_row!(ScanJob { priority, position, queued_ms, attempts, generation, problem, not_before });
impl_row!(ScanLease { repository, fence, account, generation, since_ms, until_ms });
impl_row!(ScanWorkerReport { name, scanner, isolation });
impl_row!(ScanWorker { report, account, region, seen_ms });
impl_row!(ScanDatabase { source, generation, active, rejected });
impl_row!(DatabaseReference { repository, reference });
impl_row!(DatabaseCandidate { advisories, java });
impl_row!(DatabaseArtifact { repository, manifest, layer });
impl_row!(ActiveDatabase { advisories, java, built_ms, activated_ms });
impl_row!(RejectedDatabase { candidate, reason, at_ms });
impl_row!(ExceptionKey { prefix, advisory, digest, package });
impl_row!(ScanException { key, reason, author, created_at_ms, expires_at_ms, until_ms });
impl_row!(Outdated { all, failed });
impl_row!(BackfillRow { cursor, outdated });
impl_row!(TotalsRow { jobs, exceptions });
impl_row!(AnnouncedRow(_));

impl Row for DatabaseSource {
    fn write(&self, writer: &mut Writer) {
        self.advisories.write_field(writer);
        writer.flag_pair([self.java.is_some(), self.accepted.is_some()]);
        self.java.iter().for_each(|java| java.write_field(writer));
        self.accepted.iter().for_each(|accepted| accepted.write_field(writer));
        writer.u64(self.max_age_ms);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let advisories = Field::read_field(reader)?;
        let [has_java, has_accepted] = reader.flag_pair()?;
        let java = has_java.then(|| DatabaseReference::read_field(reader)).transpose()?;
        let accepted = has_accepted.then(|| DatabaseCandidate::read_field(reader)).transpose()?;
        Ok(DatabaseSource { advisories, java, accepted, max_age_ms: reader.u64()? })
    }
}

/// Encodes an enum as its ordinal, which is its index in `$all`.
macro_rules! impl_ordinal {
    ($name:ty, $all:expr) => {
        impl Field for $name {
            fn write_field(&self, writer: &mut Writer) {
                writer.u8(*self as u8);
            }

            fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                $all.get(usize::from(reader.u8()?)).copied().ok_or(DecodeError("unknown ordinal"))
            }
        }
    };
}

impl_ordinal!(ScanStatus, ScanStatus::ALL);
impl_ordinal!(ScanPriority, ScanPriority::ALL);
impl_ordinal!(ScanJobKind, [ScanJobKind::Catalog, ScanJobKind::Match]);

/// Encodes an array of counters without its length.
macro_rules! impl_counters {
    ($number:ty) => {
        impl<const N: usize> Field for [$number; N] {
            fn write_field(&self, writer: &mut Writer) {
                self.iter().for_each(|count| count.write_field(writer));
            }

            fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                let mut counts: [$number; N] = [0; N];
                for count in &mut counts {
                    *count = Field::read_field(reader)?;
                }
                Ok(counts)
            }
        }
    };
}

impl_counters!(u32);
impl_counters!(u64);

impl KeyPart for ScanJobId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(std::mem::take(key));
        let kind = ScanJobKind::read_field(&mut reader)?;
        *key = reader.0;
        let (digest, repository) = KeyPart::parse(key)?;
        Ok(ScanJobId { kind, digest, repository })
    }
}

/// The length of a key in the queue, up to its job.
pub(crate) const QUEUE_KEY_PREFIX_BYTES: usize = 10;
/// The most indexes that are examined for one image.
const PARENTS_MAX: usize = 256;

pub(crate) fn setting_key(prefix: &str) -> Vec<u8> {
    named(Space::ScanSettings, prefix)
}

/// The key prefix of a repository's rows in a space, or the key of its only row.
pub(crate) fn repository_key(space: Space, repository: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(space).repository(repository).build()
}

pub(crate) fn image_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::ImageScans).repository(repository).digest(digest).build()
}

pub(crate) fn set_key(repository: &RepositoryName, packages: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::PackageSets).repository(repository).digest(packages).build()
}

pub(crate) fn entry_key(repository: &RepositoryName, blob: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::ScanBlobEntries).repository(repository).digest(blob).build()
}

pub(crate) fn set_images_prefix(repository: &RepositoryName, packages: &Digest) -> KeyBuilder {
    Index::SetImages.key().repository(repository).digest(packages)
}

fn with_job(key: KeyBuilder, job: &ScanJobId) -> KeyBuilder {
    key.raw(&[job.kind as u8]).digest(&job.digest)
}

/// The key prefix of the jobs for the same digest in all repositories.
pub(crate) fn siblings_prefix(job: &ScanJobId) -> Vec<u8> {
    with_job(KeyBuilder::new(Space::ScanJobs), job).build()
}

pub(crate) fn job_key(job: &ScanJobId) -> Vec<u8> {
    with_job(KeyBuilder::new(Space::ScanJobs), job).repository(&job.repository).build()
}

pub(crate) fn queue_prefix(priority: ScanPriority) -> KeyBuilder {
    KeyBuilder::new(Space::ScanQueue).raw(&[priority as u8])
}

pub(crate) fn queue_key(job: &ScanJobId, row: &ScanJob) -> Vec<u8> {
    with_job(queue_prefix(row.priority).u64(row.position.0), job).repository(&job.repository).build()
}

pub(crate) fn lease_key(job: &ScanJobId) -> Vec<u8> {
    with_job(KeyBuilder::new(Space::ScanLeases), job).build()
}

pub(crate) fn worker_key(account: Option<&str>, name: &str) -> Vec<u8> {
    let key = KeyBuilder::new(Space::ScanWorkers).raw(account.unwrap_or_default().as_bytes());
    key.raw(&[0]).raw(name.as_bytes()).build()
}

fn exceptions_prefix(prefix: &str) -> KeyBuilder {
    KeyBuilder::new(Space::ScanExceptions).raw(prefix.as_bytes()).raw(&[0])
}

/// The case of the advisory does not matter.
pub(crate) fn exception_key(key: &ExceptionKey) -> Vec<u8> {
    let canonical = ExceptionKey { advisory: key.advisory.to_ascii_uppercase(), ..key.clone() };
    exceptions_prefix(&key.prefix).raw(blake3::hash(&canonical.encode()).as_bytes()).build()
}

pub(crate) fn due_key(due_ms: u64, exception_key: &[u8]) -> Vec<u8> {
    Index::DueExceptions.key().u64(due_ms).raw(exception_key).build()
}

/// Typed reads of the scan rows.
pub(crate) trait ReadScans: ReadState + Sized {
    /// Returns the longest prefix of `name` that sets scanning on or off, and its setting.
    fn scan_setting(&self, name: &str) -> Result<(String, bool), Error> {
        let (prefix, FlagRow(is_on)) = self.effective(name, setting_key)?;
        Ok((prefix, is_on))
    }

    /// True if the operators' setting, a team policy or a gate turns scanning on.
    fn is_scanning(&self, name: &str) -> Result<bool, Error> {
        for prefix in Policy::prefixes(name) {
            if self.row::<TeamPolicyRow>(&named(Space::TeamPolicies, prefix))?.is_some_and(|row| row.policy.scan) {
                return Ok(true);
            }
        }
        Ok(self.scan_setting(name)?.1 || requires_scan(self, name)?)
    }

    fn scan_database(&self) -> Result<ScanDatabase, Error> {
        Ok(self.row(&space::root(Space::ScanDatabase))?.unwrap_or_default())
    }

    /// The manifests that the source refers to. `None` unless all of them exist.
    fn resolve_database(&self, source: &DatabaseSource) -> Result<Option<DatabaseCandidate>, Error> {
        let resolve = |DatabaseReference { repository, reference }: &DatabaseReference| -> Result<_, Error> {
            Ok(match reference {
                Reference::Tag(tag) => self.tag(repository, tag)?.map(|row| row.digest),
                Reference::Digest(digest) => self.manifest(repository, digest)?.map(|_| *digest),
            })
        };
        let Some(advisories) = resolve(&source.advisories)? else { return Ok(None) };
        Ok(match &source.java {
            Some(java) => resolve(java)?.map(|java| DatabaseCandidate { advisories, java: Some(java) }),
            None => Some(DatabaseCandidate { advisories, java: None }),
        })
    }

    /// What the source refers to, unless that is active or was rejected.
    fn database_candidate(&self) -> Result<Option<DatabaseCandidate>, Error> {
        let ScanDatabase { source: Some(source), active, rejected, .. } = self.scan_database()? else {
            return Ok(None);
        };
        let known = [active.map(|active| active.manifests()), rejected.map(|rejected| rejected.candidate)];
        Ok(self.resolve_database(&source)?.filter(|candidate| !known.contains(&Some(*candidate))))
    }

    fn image_scan(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<ImageScan>, Error> {
        self.row(&image_key(repository, digest))
    }

    fn package_set(&self, repository: &RepositoryName, packages: &Digest) -> Result<Option<PackageSet>, Error> {
        self.row(&set_key(repository, packages))
    }

    fn image_findings(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(ImageScan, Option<PackageSet>)>, Error> {
        let Some(scan) = self.image_scan(repository, digest)? else { return Ok(None) };
        let set = scan.documents.map(|documents| self.package_set(repository, &documents.packages)).transpose()?;
        Ok(Some((scan, set.flatten())))
    }

    /// Lists up to `limit` live images of a package set.
    fn set_images(&self, repository: &RepositoryName, packages: &Digest, limit: usize) -> Result<Vec<Digest>, Error> {
        const PAGE: usize = 256;
        let prefix = set_images_prefix(repository, packages).build();
        let mut images = Vec::new();
        let mut last = None;
        while images.len() < limit {
            let page: Vec<(Digest, FlagRow)> = self.list(&prefix, last.take(), PAGE)?;
            images.extend(page.iter().filter(|(_, FlagRow(is_trashed))| !is_trashed).map(|(image, _)| *image));
            let Some((image, _)) = page.get(PAGE - 1) else { break };
            last = Some(set_images_prefix(repository, packages).digest(image).build());
        }
        images.truncate(limit);
        Ok(images)
    }

    /// Returns the image, followed by the indexes that list it.
    fn with_parents(&self, repository: &RepositoryName, digest: &Digest) -> Result<Vec<Digest>, Error> {
        let parents: Vec<Digest> = self.keys(&space::parents_prefix(repository, digest), None, PARENTS_MAX)?;
        Ok(std::iter::once(*digest).chain(parents).collect())
    }

    fn scan_totals(&self) -> Result<TotalsRow, Error> {
        Ok(self.row(&space::root(Space::ScanTotals))?.unwrap_or_default())
    }

    fn scan_job(&self, job: &ScanJobId) -> Result<Option<ScanJob>, Error> {
        self.row(&job_key(job))
    }

    fn scan_lease(&self, job: &ScanJobId) -> Result<Option<ScanLease>, Error> {
        self.row(&lease_key(job))
    }

    /// The exceptions that are set on `name` or on a shorter prefix, including expired ones.
    fn inherited_exceptions(&self, name: &str) -> Result<Vec<ScanException>, Error> {
        let mut exceptions = Vec::new();
        for prefix in Policy::prefixes(name) {
            exceptions.extend(self.rows_under::<ScanException>(&exceptions_prefix(prefix).build())?);
        }
        Ok(exceptions)
    }

    /// The exceptions that apply to an image at the cluster time `now_ms`.
    fn image_exceptions(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        now_ms: u64,
    ) -> Result<Vec<ScanException>, Error> {
        let images = self.with_parents(repository, digest)?;
        let covers = |key: &ExceptionKey| {
            (key.digest.is_none() || key.prefix == repository.as_str())
                && key.image().is_none_or(|digest| images.contains(&digest))
        };
        let mut exceptions = self.inherited_exceptions(repository.as_str())?;
        // Security control: scan-exception-expiry
        exceptions.retain(|exception| !exception.is_expired(now_ms) && covers(&exception.key));
        Ok(exceptions)
    }

    /// The last revision that set or removed an exception for the repository. An expiry does not count.
    fn exceptions_revision(&self, repository: &RepositoryName) -> Result<Revision, Error> {
        let mut newest = Revision(0);
        for prefix in Policy::prefixes(repository.as_str()) {
            newest = newest.max(self.row(&named(Space::ExceptionRevisions, prefix))?.unwrap_or_default());
        }
        Ok(newest)
    }

    /// Decodes all rows whose key starts with `prefix`.
    fn rows_under<R: Row>(&self, prefix: &[u8]) -> Result<Vec<R>, Error> {
        let entries = self.entries_with_prefix(prefix, None, usize::MAX)?;
        entries.iter().map(|(key, value)| decode(key, value)).collect()
    }
}

impl<S: ReadState> ReadScans for S {}

#[cfg(test)]
mod tests;
