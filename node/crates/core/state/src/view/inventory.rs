//! Reads the rows that the inventory indexes, and the relations between manifests.

use std::collections::BTreeSet;
use std::ops::Bound;

use domain::{Algorithm, Digest, RepositoryName, Revision, ShortDigest, StoreId, Tag};
use kv::database::prefix_end;

use super::{Error, View};
use crate::apply::attached_tags::companion_subject;
use crate::glob;
use crate::rows::{Blob, BlobEntry, Child, Manifest, Policy, Repository, TagRow};
use crate::table::TABLE;
use crate::table::content::ChildKind;
use crate::table::journal::ContentKey;
use crate::table::read::{Direction, ReadState, decode, parse_key};
use crate::table::retention::RenewalRow;
use crate::table::space::{self, KeyBuilder, Space};

/// The most rows that [`View::scan_content`] passes at a time.
const BATCH_ROWS: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentKind {
    Repository,
    Manifest,
    BlobEntry,
    Tag,
}

/// A row of a repository. `None` means that the row does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    Repository { exists: bool },
    Manifest(Digest, Option<Manifest>),
    BlobEntry(Digest, Option<BlobEntry>),
    Tag(Tag, Option<TagRow>),
}

/// The length of the part of a key that holds its space and its repository.
fn prefix_length(repository: &RepositoryName) -> usize {
    repository.as_str().len() + 2
}

fn decode_content(repository: &RepositoryName, key: &[u8], value: Option<&[u8]>) -> Result<Content, Error> {
    let skip = prefix_length(repository);
    Ok(if key[0] == Space::Manifests as u8 {
        Content::Manifest(parse_key(key, skip)?, value.map(|value| decode(key, value)).transpose()?)
    } else if key[0] == Space::BlobEntries as u8 {
        Content::BlobEntry(parse_key(key, skip)?, value.map(|value| decode(key, value)).transpose()?)
    } else if key[0] == Space::Tags as u8 {
        Content::Tag(parse_key(key, skip)?, value.map(|value| decode(key, value)).transpose()?)
    } else {
        Content::Repository { exists: value.is_some() }
    })
}

/// The manifest that the name of a tag such as `sha256-….sig` refers to. See also [`View::attached_image`].
pub fn tag_subject(tag: &Tag) -> Option<Digest> {
    companion_subject(tag)
}

pub fn is_immutable(policy: &Policy, tag: &Tag) -> bool {
    glob::selects(&policy.immutable_tags, tag.as_str())
}

impl View {
    pub fn content(&self, ContentKey(key): &ContentKey) -> Result<(RepositoryName, Content), Error> {
        let repository: RepositoryName = parse_key(key, 1)?;
        let content = decode_content(&repository, key, self.rows.value(key)?.as_deref())?;
        Ok((repository, content))
    }

    /// Visits the rows of one kind in key order, in batches of one repository. Without `only`, this reads all
    /// repositories and is slow, so use `spawn_blocking`.
    pub fn scan_content(
        &self,
        kind: ContentKind,
        only: Option<&RepositoryName>,
        mut visit: impl FnMut(&RepositoryName, Vec<Content>),
    ) -> Result<(), Error> {
        let space = match kind {
            ContentKind::Repository => Space::Repositories,
            ContentKind::Manifest => Space::Manifests,
            ContentKind::BlobEntry => Space::BlobEntries,
            ContentKind::Tag => Space::Tags,
        };
        let prefix = only.map_or_else(|| space::root(space), |name| KeyBuilder::new(space).repository(name).build());
        let mut entries = self.rows.scan_prefix(TABLE, &prefix)?.peekable();
        while let Some(entry) = entries.next() {
            let (first, value) = entry?;
            let repository: RepositoryName = parse_key(&first, 1)?;
            let shared = &first[..prefix_length(&repository)];
            let mut rows = vec![decode_content(&repository, &first, Some(&value))?];
            while rows.len() < BATCH_ROWS
                && let Some(entry) = entries.next_if(|next| next.as_ref().is_ok_and(|(key, _)| key.starts_with(shared)))
            {
                let (key, value) = entry?;
                rows.push(decode_content(&repository, &key, Some(&value))?);
            }
            visit(&repository, rows);
        }
        Ok(())
    }

    /// Lists the repositories whose names start with this text, in byte order. This is a scan.
    pub fn repositories_starting_with(&self, start: &str) -> Result<Vec<(RepositoryName, Repository)>, Error> {
        let prefix = KeyBuilder::new(Space::Repositories).raw(start.as_bytes()).build();
        let mut repositories = Vec::new();
        for entry in self.rows.scan_prefix(TABLE, &prefix)? {
            let (key, value) = entry?;
            repositories.push((parse_key(&key, 1)?, decode(&key, &value)?));
        }
        Ok(repositories)
    }

    /// Visits all blobs. This is slow, so use `spawn_blocking`.
    pub fn scan_blobs(&self, mut visit: impl FnMut(Digest, Blob)) -> Result<(), Error> {
        self.visit_rows(&space::root(Space::Blobs), |digest, blob| {
            visit(digest, blob);
            Ok(())
        })
    }

    /// Lists up to `limit` children of manifests after `last`, sorted by repository and digest. Each appears once per
    /// repository, as its first parent references it. The references of further parents are not read.
    pub fn distinct_children(
        &self,
        last: Option<&(RepositoryName, Child)>,
        limit: usize,
    ) -> Result<Vec<(RepositoryName, Child)>, Error> {
        let all = space::root(Space::Children);
        let end = prefix_end(&all);
        let seek = |last: Option<&(RepositoryName, Child)>| {
            let first = match last {
                // No digest starts with 0xff, so this sorts after all parents of the child.
                Some((repository, child)) => [space::parents_prefix(repository, &child.digest), vec![u8::MAX]].concat(),
                None => all.clone(),
            };
            let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            self.rows.scan(TABLE, (Bound::Included(first.as_slice()), upper))
        };
        let mut entries = seek(last)?;
        let mut page: Vec<(RepositoryName, Child)> = Vec::new();
        while page.len() < limit
            && let Some(entry) = entries.next()
        {
            let (key, value) = entry?;
            let (repository, digest, _parent): (RepositoryName, Digest, Digest) = parse_key(&key, 1)?;
            if page.last().is_some_and(|(name, child)| child.digest == digest && *name == repository) {
                entries = seek(page.last())?;
            } else {
                let ChildKind { manifest, blob, missing } = decode(&key, &value)?;
                page.push((repository, Child { digest, manifest, blob, missing }));
            }
        }
        Ok(page)
    }

    /// Lists up to `limit` manifests that reference `digest`, each with the kind of its reference.
    pub fn references_to(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        limit: usize,
    ) -> Result<Vec<(Digest, Child)>, Error> {
        let rows = self.rows.list(&space::parents_prefix(repository, &digest), None, limit)?;
        let reference =
            |(parent, ChildKind { manifest, blob, missing })| (parent, Child { digest, manifest, blob, missing });
        Ok(rows.into_iter().map(reference).collect())
    }
    /// Reads `limit` blobs after `last`, and returns those with no replica in `stores`. Also returns where to resume.
    pub fn blobs_outside(
        &self,
        stores: &BTreeSet<StoreId>,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<(BTreeSet<Digest>, Option<Digest>), Error> {
        let page: Vec<Digest> = self.rows.keys(&space::root(Space::Blobs), last.map(space::blob), limit)?;
        let mut outside = BTreeSet::from_iter(page.iter().copied());
        let Some((first, end)) = page.first().zip(page.last()) else { return Ok((outside, None)) };
        // Both spaces are sorted by digest, so one range has all replicas of the page.
        let lower = space::holders_prefix(first);
        let upper = space::holder(end, StoreId([u8::MAX; 16]));
        for (key, _) in
            self.rows.entries(Bound::Included(&lower), Bound::Included(&upper), Direction::Ascending, usize::MAX)?
        {
            let (digest, store): (Digest, StoreId) = parse_key(&key, 1)?;
            if stores.contains(&store) {
                outside.remove(&digest);
            }
        }
        Ok((outside, (page.len() == limit).then_some(*end)))
    }
    /// The number of all blobs, and their size in bytes.
    pub fn blob_totals(&self) -> Result<(u64, u64), Error> {
        let totals = self.rows.totals()?;
        Ok((totals.blobs, totals.bytes))
    }
    /// True if the store has a replica of every blob. Reads only counters.
    pub fn has_every_blob(&self, store: StoreId) -> Result<bool, Error> {
        Ok(self.rows.store_counters(store)?.blobs == self.rows.totals()?.blobs)
    }
    /// Returns the first manifest of a repository whose raw digest starts with `first`.
    pub fn manifest_with_digest_prefix(
        &self,
        repository: &RepositoryName,
        first: &[u8],
    ) -> Result<Option<Digest>, Error> {
        let manifests = KeyBuilder::new(Space::Manifests).repository(repository).build();
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            let prefix = [&manifests[..], &[algorithm as u8], first].concat();
            if let Some((key, _)) = self.rows.entries_with_prefix(&prefix, None, 1)?.pop() {
                return Ok(Some(parse_key(&key, manifests.len())?));
            }
        }
        Ok(None)
    }
    /// The matches among a repository's manifests, blob entries and trash. Each takes 2^32 hashes to make, so they are
    /// few.
    pub fn digests_starting_with(
        &self,
        repository: &RepositoryName,
        short: &ShortDigest,
    ) -> Result<BTreeSet<Digest>, Error> {
        let mut digests = BTreeSet::new();
        for space in [Space::Manifests, Space::BlobEntries, Space::TrashEntries] {
            let start = KeyBuilder::new(space).repository(repository).build();
            let prefix = [&start[..], &short.key_prefix()].concat();
            let mut last: Option<Vec<u8>> = None;
            while let Some((key, _)) = self.rows.entries_with_prefix(&prefix, last.as_deref(), 1)?.pop() {
                let digest: Digest = parse_key(&key, start.len())?;
                // In the trash, the digest's tags follow it.
                last = Some([&start[..], &digest.to_key(), &[u8::MAX]].concat());
                digests.extend(short.is_start_of(&digest).then_some(digest));
            }
        }
        Ok(digests)
    }
    /// Lists up to `limit` of a subject's referrers.
    pub fn referrer_digests(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        limit: usize,
    ) -> Result<Vec<Digest>, Error> {
        Ok(self.rows.keys(&space::referrers_prefix(repository, subject), None, limit)?)
    }
    /// Lists up to `limit` tags whose [`tag_subject`] is `subject`, with their targets.
    pub fn attached_tags(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        limit: usize,
    ) -> Result<Vec<(Tag, Digest)>, Error> {
        let tags = KeyBuilder::new(Space::Tags).repository(repository).build();
        let prefix = [&tags, subject.algorithm().name().as_bytes(), b"-", subject.hex().as_bytes()].concat();
        let mut attached = Vec::new();
        for (key, value) in self.rows.entries_with_prefix(&prefix, None, limit)? {
            let tag = parse_key(&key, tags.len())?;
            if tag_subject(&tag) == Some(*subject) {
                attached.push((tag, decode::<TagRow>(&key, &value)?.digest));
            }
        }
        Ok(attached)
    }
    /// Returns the revision at which a manifest that already existed was last pushed.
    pub fn pushed_again_at(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<Revision>, Error> {
        let row: Option<RenewalRow> = self.rows.row(&space::manifest_renewal(repository, digest))?;
        Ok(row.map(|row| row.pushed))
    }
    /// Returns the newest revision that is known to be at least `age_ms` old, in cluster time.
    pub fn revision_older_than(&self, age_ms: u64) -> Result<Revision, Error> {
        let now_ms = self.cluster_time_ms()?;
        Ok(self.rows.revision_older_than(now_ms, age_ms)?)
    }
}
