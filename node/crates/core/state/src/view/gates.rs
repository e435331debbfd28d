//! Reads signers, gates and overrides, and gives verdicts.

use std::collections::BTreeMap;

use domain::{Digest, RepositoryName, Revision};
use kv::database::Snapshot;

use super::{Error, View};
use crate::apply::gates::images::Images;
use crate::apply::gates::query::{GateQuery, MissingFacts, Verdict};
use crate::apply::gates::verdict::Examiner;
use crate::rows::{Gate, GateOverride, GateRow, LastChange, PullNotice, SignatureFact, Signer};
use crate::table::derived;
use crate::table::gate_index::GateIndex;
use crate::table::gates::{self, gate_key, image_key};
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::scan;
use crate::table::space::{self, KeyBuilder, Space};

/// A platform image that a pull gate serves only until its grace period ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledRefusal {
    pub repository: RepositoryName,
    pub digest: Digest,
    pub reason: String,
    pub remaining_ms: u64,
}

type OverrideRow = ((RepositoryName, Digest), GateOverride);

impl View {
    /// Sorted by name, from the name `first` on. They are read lazily.
    pub fn signers_from(&self, first: &str) -> Result<impl Iterator<Item = Result<Signer, Error>> + use<'_>, Error> {
        let rows = self.rows_from::<String, LastChange>(Space::Signers, &named(Space::Signers, first))?;
        Ok(rows.filter_map(|row| row.and_then(|(name, _)| self.signer(&name)).transpose()))
    }

    pub fn signer(&self, name: &str) -> Result<Option<Signer>, Error> {
        let Some(changed) = self.rows.row(&named(Space::Signers, name))? else { return Ok(None) };
        let trust = self.rows.row(&named(Space::SignerTrusts, name))?;
        Ok(trust.map(|trust| Signer { name: name.to_owned(), trust, changed }))
    }

    /// Sorted by [`Gate::id`].
    pub fn gates(&self) -> Result<Vec<(String, GateRow)>, Error> {
        Ok(self.rows.all(Space::Gates)?)
    }

    /// Like [`View::gates`], from the id `first` on. They are read lazily.
    pub fn gates_from(
        &self,
        first: &str,
    ) -> Result<impl Iterator<Item = Result<(String, GateRow), Error>> + use<>, Error> {
        self.rows_from::<String, GateRow>(Space::Gates, &gate_key(first))
    }

    /// The gates on a prefix and on its parents, sorted by id.
    pub fn gates_covering(&self, prefix: &str) -> Result<BTreeMap<String, GateRow>, Error> {
        Ok(BTreeMap::from_iter(gates::gates_of(&self.rows, prefix)?))
    }

    /// Like [`View::gates_covering`], with the gates under the prefix.
    pub fn related_gates(&self, prefix: &str) -> Result<BTreeMap<String, GateRow>, Error> {
        let mut gates = self.gates_covering(prefix)?;
        gates.extend(self.rows.nested::<GateRow>(prefix, gate_key)?);
        Ok(gates)
    }

    /// The ids of the gates that name a signer, sorted.
    pub fn gates_naming(&self, signer: &str) -> Result<Vec<String>, Error> {
        Ok(derived::read::<GateIndex>(&self.rows)?.naming(signer))
    }

    /// True if any gate checks pulls, and does not only observe.
    pub fn has_enforcing_pull_gate(&self) -> Result<bool, Error> {
        Ok(derived::read::<GateIndex>(&self.rows)?.refuses_pulls())
    }

    /// See [`Gate::id`].
    pub fn gate(&self, id: &str) -> Result<Option<GateRow>, Error> {
        Ok(self.rows.row(&gate_key(id))?)
    }

    /// The gates that cover a repository, longest prefix first.
    pub fn gates_of(&self, repository: &RepositoryName) -> Result<Vec<(String, GateRow)>, Error> {
        Ok(gates::gates_of(&self.rows, repository.as_str())?)
    }

    /// Those that have not expired, sorted by repository and digest, from the image `first` on. They are read lazily.
    pub fn gate_overrides_from(
        &self,
        (repository, digest): (&str, Option<&Digest>),
    ) -> Result<impl Iterator<Item = Result<OverrideRow, Error>> + use<>, Error> {
        let now_ms = gates::cluster_time_ms(&self.rows)?;
        let name = KeyBuilder::new(Space::GateOverrides).raw(repository.as_bytes());
        let first = match digest {
            Some(digest) => name.raw(&[0]).digest(digest).build(),
            None => name.build(),
        };
        let rows = self.rows_from::<(RepositoryName, Digest), GateOverride>(Space::GateOverrides, &first)?;
        Ok(rows.filter(move |row| !matches!(row, Ok((_, row)) if row.expires_ms <= now_ms)))
    }

    /// Up to `limit` images in a grace period, sorted by its end.
    pub fn scheduled_refusals(&self, limit: usize) -> Result<Vec<ScheduledRefusal>, Error> {
        let now_ms = gates::cluster_time_ms(&self.rows)?;
        let index = space::root(Space::PullDeadlines);
        let future = [&index[..], &(now_ms + 1).to_be_bytes()].concat();
        let rows = self.rows.list::<(u64, RepositoryName, Digest), PullNotice>(&index, Some(future), limit)?;
        let refusals = rows.into_iter().map(|((ends_ms, repository, digest), PullNotice { reason, .. })| {
            ScheduledRefusal { repository, digest, reason, remaining_ms: ends_ms - now_ms }
        });
        Ok(refusals.collect())
    }

    /// The signature facts of an image that still count, by signer.
    pub fn verified_signers(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Vec<(String, SignatureFact)>, Error> {
        let images = Images::stored(&self.rows, repository);
        let mut valid = Vec::new();
        for (signer, fact) in gates::signature_facts(&self.rows, repository, digest)? {
            if images.is_valid(digest, &signer, &fact)? {
                valid.push((signer, fact));
            }
        }
        Ok(valid)
    }

    pub fn verdict(&self, query: &GateQuery<'_>) -> Result<Verdict, Error> {
        Ok(self.examiner(query).verdict(&self.gates_of(query.repository)?, &query.digest, query.purpose)?)
    }

    /// The stored platforms of a cached index, whose scans the verdict on the pull of the index leaves out.
    pub fn cached_platforms(&self, repository: &RepositoryName, digest: &Digest) -> Result<Vec<Digest>, Error> {
        Ok(Images::stored(&self.rows, repository).cached_platforms(digest)?.unwrap_or_default())
    }

    /// The verdict if this were the only gate, and it had finished its first pass.
    pub fn verdict_under(&self, prefix: &str, gate: &Gate, query: &GateQuery<'_>) -> Result<Verdict, Error> {
        let changed = LastChange { revision: Revision(0), at_ms: 0, actor: String::new() };
        let checked = Some(gate.clone());
        let row = GateRow { gate: gate.clone(), changed, checked, pass_due: None, reverifying: Vec::new() };
        Ok(self.examiner(query).verdict(&[(prefix.to_owned(), row)], &query.digest, query.purpose)?)
    }

    /// What the gates that cover the repository do not know about the image, whatever the query's purpose.
    pub fn missing_facts(&self, query: &GateQuery<'_>) -> Result<MissingFacts, Error> {
        let gates = self.gates_of(query.repository)?;
        let gates: Vec<&Gate> = gates.iter().map(|(_, row)| &row.gate).collect();
        Ok(self.examiner(query).missing_facts(&gates, &query.digest)?)
    }

    /// Like [`View::missing_facts`], if this were the only gate.
    pub fn missing_facts_under(&self, gate: &Gate, query: &GateQuery<'_>) -> Result<MissingFacts, Error> {
        Ok(self.examiner(query).missing_facts(&[gate], &query.digest)?)
    }

    fn examiner<'a>(&'a self, query: &GateQuery<'a>) -> Examiner<'a, Snapshot> {
        let images = Images { put: query.put, ..Images::stored(&self.rows, query.repository) };
        Examiner { images, evidence: query.evidence, wall_ms: self.wall_ms }
    }

    /// Up to `limit` images after `last` whose facts may be incomplete, sorted by repository and digest.
    pub fn gate_queue(
        &self,
        last: Option<&(RepositoryName, Digest)>,
        limit: usize,
    ) -> Result<Vec<(RepositoryName, Digest)>, Error> {
        let last = last.map(|(repository, digest)| image_key(Space::GateQueue, repository, digest));
        Ok(self.rows.keys(&space::root(Space::GateQueue), last, limit)?)
    }

    pub fn is_gate_check_queued(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&image_key(Space::GateQueue, repository, digest))?)
    }

    /// The cluster time that is left until the state needs a tick. Without one, an expired override or exception
    /// would keep letting images through the gates.
    pub fn next_deadline_in_ms(&self) -> Result<Option<u64>, Error> {
        let now_ms = gates::cluster_time_ms(&self.rows)?;
        let mut remaining = Vec::new();
        for index in [space::root(Space::OverrideExpiries), scan::Index::DueExceptions.key().build()] {
            let future = [&index[..], &(now_ms + 1).to_be_bytes()].concat();
            let next: Vec<u64> = self.rows.keys(&index, Some(future), 1)?;
            remaining.extend(next.into_iter().map(|expires_ms| expires_ms - now_ms));
        }
        Ok(remaining.into_iter().min())
    }

    /// The prefixes of the gates under which every image must be checked again.
    #[cfg(test)]
    pub(crate) fn due_gate_passes(&self) -> Result<Vec<String>, Error> {
        Ok(self.gates()?.into_iter().filter(|(_, row)| row.pass_due.is_some()).map(|(prefix, _)| prefix).collect())
    }
}

/// Facts belong to images that exist, and the indexes match their rows.
#[cfg(any(test, feature = "simulated"))]
#[allow(clippy::unwrap_used, reason = "the checker panics on the first violated invariant")]
pub(super) fn check_invariants(rows: &Snapshot) {
    use crate::table::trash::Item;

    let images = |space| rows.keys::<(RepositoryName, Digest)>(&space::root(space), None, usize::MAX).unwrap();
    let is_live = |repository: &RepositoryName, image: &Digest| rows.manifest(repository, image).unwrap().is_some();
    for (repository, image) in [images(Space::SignatureFacts), images(Space::Assessments)].concat() {
        let is_trashed = rows.contains_key(&Item::manifest(&image).key(&repository)).unwrap();
        assert!(is_trashed || is_live(&repository, &image), "a fact has outlived {repository}@{image}");
    }
    for (repository, image) in images(Space::GateQueue) {
        assert!(is_live(&repository, &image), "{repository}@{image} is queued for the gates, but is not live");
    }
    let mut deadlines = 0;
    for ((repository, image), notice) in rows.all::<(RepositoryName, Digest), PullNotice>(Space::PullNotices).unwrap() {
        assert!(is_live(&repository, &image), "a notice has outlived {repository}@{image}");
        if let Some(ends_ms) = notice.ends_ms {
            assert_eq!(rows.row(&gates::deadline_key(ends_ms, &repository, &image)).unwrap(), Some(notice));
            deadlines += 1;
        }
    }
    assert_eq!(rows.all::<u64, PullNotice>(Space::PullDeadlines).unwrap().len(), deadlines, "the notices' deadlines");
    let names = |space| rows.keys::<String>(&space::root(space), None, usize::MAX).unwrap();
    assert_eq!(names(Space::Signers), names(Space::SignerTrusts), "the two rows of each signer");
    let overrides = rows.all::<(RepositoryName, Digest), GateOverride>(Space::GateOverrides).unwrap();
    let mut expected: Vec<_> =
        overrides.into_iter().map(|((name, image), row)| (row.expires_ms, name, image)).collect();
    let mut indexed: Vec<(u64, RepositoryName, Digest)> =
        rows.keys(&space::root(Space::OverrideExpiries), None, usize::MAX).unwrap();
    expected.sort();
    indexed.sort();
    assert_eq!(indexed, expected, "the expiries of the overrides");
}
