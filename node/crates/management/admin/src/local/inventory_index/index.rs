//! A compact copy of the names, sizes and push times in the state, which can be scanned in milliseconds.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::OnceLock;

use domain::{Digest, RepositoryName, Tag};
use itertools::Itertools as _;
use state::ContentKey;
use state::rows::BlobEntry;
use state::view::{Content, ContentKind, Error, View};

use super::sorted_list::SortedList;
use super::tag_window::TagWindow;
use crate::Visibility;

/// The first 128 bits of a digest. Only reports depend on them being unique.
pub(crate) type ShortDigest = [u8; 16];

pub(crate) fn shorten(digest: &Digest) -> ShortDigest {
    digest.raw().first_chunk().copied().unwrap_or_default()
}

pub(crate) struct TagEntry {
    pub(crate) name: Tag,
    pub(crate) revision: u64,
    pub(crate) at_ms: u64,
    /// Whether the tag's manifest is a signature or the like. The first query that needs to know sets it.
    pub(crate) holds_attachments: OnceLock<bool>,
}

pub(crate) struct ManifestEntry {
    pub(crate) digest: ShortDigest,
    pub(crate) bytes: u64,
    pub(crate) revision: u64,
    pub(crate) at_ms: u64,
}

pub(crate) struct IndexedBlobEntry {
    /// The blob's position in [`Blobs`].
    pub(crate) slot: u32,
    pub(crate) is_referenced: bool,
}

/// Each list is sorted by name or digest.
#[derive(Default)]
pub(crate) struct Repository {
    exists: bool,
    pub(crate) tags: SortedList<TagEntry>,
    pub(crate) manifests: SortedList<ManifestEntry>,
    pub(crate) blob_entries: SortedList<IndexedBlobEntry>,
    /// Valid until a tag or a manifest changes.
    pub(crate) tag_window: parking_lot::Mutex<Option<Box<TagWindow>>>,
}

impl Repository {
    pub(crate) fn pushed_at_ms(&self) -> u64 {
        let manifests = self.manifests.iter().map(|manifest| manifest.at_ms);
        self.tags.iter().map(|tag| tag.at_ms).chain(manifests).max().unwrap_or(0)
    }

    fn set(&mut self, content: Content, blobs: &mut Blobs) {
        if matches!(content, Content::Tag(..) | Content::Manifest(..)) {
            *self.tag_window.get_mut() = None;
        }
        match content {
            Content::Repository { exists } => self.exists = exists,
            Content::Tag(name, row) => {
                let entry = row.map(|row| TagEntry {
                    name: name.clone(),
                    revision: row.revision.0,
                    at_ms: row.at_ms,
                    holds_attachments: OnceLock::new(),
                });
                self.tags.set(|tag| tag.name.cmp(&name), entry);
            }
            Content::Manifest(digest, row) => {
                let digest = shorten(&digest);
                let entry = row.map(|row| ManifestEntry {
                    digest,
                    bytes: row.size,
                    revision: row.revision.0,
                    at_ms: row.pushed_at_ms,
                });
                self.manifests.set(|manifest| manifest.digest.cmp(&digest), entry);
            }
            Content::BlobEntry(digest, row) => {
                let digest = shorten(&digest);
                let to_entry = |row: BlobEntry| IndexedBlobEntry {
                    slot: blobs.acquire(digest),
                    is_referenced: row.references > 0,
                };
                let entry = row.filter(|row| row.present).map(to_entry);
                if let Some(old) = self.blob_entries.set(|old| blobs.get(old.slot).digest.cmp(&digest), entry) {
                    blobs.release(old.slot);
                }
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct IndexedBlob {
    pub(crate) digest: ShortDigest,
    pub(crate) bytes: u64,
    /// The number of repositories that have the blob.
    pub(crate) repositories: u32,
}

/// The blobs that have entries, numbered densely so that a query can count them in an array.
#[derive(Default)]
pub(crate) struct Blobs {
    entries: Vec<IndexedBlob>,
    slots: HashMap<ShortDigest, u32>,
    free: Vec<u32>,
}

impl Blobs {
    pub(crate) fn get(&self, slot: u32) -> &IndexedBlob {
        &self.entries[slot as usize]
    }

    pub(crate) fn slot(&self, digest: &Digest) -> Option<u32> {
        self.slots.get(&shorten(digest)).copied()
    }

    pub(crate) fn slot_count(&self) -> usize {
        self.entries.len()
    }

    fn acquire(&mut self, digest: ShortDigest) -> u32 {
        let slot = *self.slots.entry(digest).or_insert_with(|| self.free.pop().unwrap_or(self.entries.len() as u32));
        if slot as usize == self.entries.len() {
            self.entries.push(IndexedBlob::default());
        }
        let entry = &mut self.entries[slot as usize];
        entry.digest = digest;
        entry.repositories += 1;
        slot
    }

    fn release(&mut self, slot: u32) {
        let entry = &mut self.entries[slot as usize];
        entry.repositories -= 1;
        if entry.repositories == 0 {
            self.slots.remove(&std::mem::take(entry).digest);
            self.free.push(slot);
        }
    }

    pub(crate) fn set_size(&mut self, digest: &Digest, bytes: u64) {
        if let Some(slot) = self.slot(digest) {
            self.entries[slot as usize].bytes = bytes;
        }
    }
}

/// A repository name, in the order of a tree walk. In byte order, `team-b` would be between `team` and `team/api`.
#[derive(PartialEq, Eq)]
struct TreeKey(Box<str>);

impl Ord for TreeKey {
    fn cmp(&self, other: &Self) -> Ordering {
        match self.0.bytes().zip(other.0.bytes()).find(|(a, b)| a != b) {
            Some((a, b)) => (a != b'/', a).cmp(&(b != b'/', b)),
            None => self.0.len().cmp(&other.0.len()),
        }
    }
}

impl PartialOrd for TreeKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The repositories of a partial index.
#[derive(Default)]
pub(crate) struct Selection {
    /// The index has only their names.
    pub(crate) listed: Vec<RepositoryName>,
    /// The index has their content too.
    pub(crate) loaded: Vec<RepositoryName>,
}

impl Selection {
    /// About how many rows the partial index costs.
    pub(super) fn count_rows(&self, view: &View) -> Result<u64, Error> {
        let mut rows = self.listed.len() as u64;
        for name in &self.loaded {
            rows += view.repository(name)?.map_or(0, |row| row.tags + row.manifests + 2 * row.blob_entries);
        }
        Ok(rows)
    }
}

#[derive(Default)]
pub(crate) struct Index {
    repositories: BTreeMap<TreeKey, Box<Repository>>,
    pub(crate) blobs: Blobs,
    /// Set if the index has only the tags and manifests of this repository.
    pub(super) only: Option<RepositoryName>,
}

impl Index {
    /// Reads the first half of an index: repositories, manifests and tags.
    pub(super) fn read_names(view: &View) -> Result<Index, Error> {
        let mut index = Index::default();
        for kind in [ContentKind::Repository, ContentKind::Manifest, ContentKind::Tag] {
            view.scan_content(kind, None, |name, rows| index.set_all(name, rows))?;
        }
        Ok(index)
    }

    /// Reads the tags and manifests of one repository.
    pub(super) fn read_names_of(view: &View, repository: RepositoryName) -> Result<Index, Error> {
        let mut index = Index::default();
        for kind in [ContentKind::Repository, ContentKind::Manifest, ContentKind::Tag] {
            view.scan_content(kind, Some(&repository), |name, rows| index.set_all(name, rows))?;
        }
        Ok(Index { only: Some(repository), ..index })
    }

    /// Reads the second half of an index: blob entries and blobs.
    pub(super) fn read_blob_entries(view: &View) -> Result<Index, Error> {
        let mut index = Index::default();
        view.scan_content(ContentKind::BlobEntry, None, |name, rows| index.set_all(name, rows))?;
        view.scan_blobs(|digest, blob| index.blobs.set_size(&digest, blob.size))?;
        Ok(index)
    }

    /// Completes the first half with the second.
    pub(super) fn add_blob_entries(&mut self, second: Index) {
        for (name, repository) in second.repositories {
            self.repositories.entry(name).or_default().blob_entries = repository.blob_entries;
        }
        self.blobs = second.blobs;
    }

    /// Reads some repositories. Their sizes are valid only for a caller who may see all others too, because the entries
    /// of a blob are counted from its row. The index cannot be updated.
    pub(super) fn partial(view: &View, selection: &Selection) -> Result<Index, Error> {
        let mut index = Index::default();
        for name in &selection.listed {
            index.set(name, Content::Repository { exists: true });
        }
        // In key order, neighbouring blobs are read from the same page.
        let mut blobs = BTreeSet::new();
        for name in &selection.loaded {
            for kind in [ContentKind::Repository, ContentKind::Manifest, ContentKind::BlobEntry, ContentKind::Tag] {
                view.scan_content(kind, Some(name), |name, rows| {
                    for row in &rows {
                        if let Content::BlobEntry(digest, _) = row {
                            blobs.insert(*digest);
                        }
                    }
                    index.set_all(name, rows);
                })?;
            }
        }
        for digest in blobs {
            let Some((slot, blob)) = index.blobs.slot(&digest).zip(view.blob(&digest)?) else { continue };
            let entry = &mut index.blobs.entries[slot as usize];
            entry.bytes = blob.size;
            if blob.references > u64::from(entry.repositories) {
                let live = blob.references.saturating_sub(view.trash_blob_entries(&digest)?);
                entry.repositories = u32::try_from(live).unwrap_or(u32::MAX);
            }
        }
        Ok(index)
    }

    /// Reads the changed rows again. Their order does not matter.
    pub(super) fn update(&mut self, view: &View, changed: &BTreeSet<ContentKey>) -> Result<(), Error> {
        for key in changed {
            let (repository, content) = view.content(key)?;
            if self.only.as_ref().is_some_and(|only| *only != repository || matches!(content, Content::BlobEntry(..))) {
                continue;
            }
            let blob = match &content {
                Content::BlobEntry(digest, Some(_)) => view.blob(digest)?.map(|blob| (*digest, blob.size)),
                _ => None,
            };
            self.set(&repository, content);
            if let Some((digest, bytes)) = blob {
                self.blobs.set_size(&digest, bytes);
            }
        }
        Ok(())
    }

    pub(crate) fn set(&mut self, name: &RepositoryName, content: Content) {
        self.set_all(name, [content]);
    }

    fn set_all(&mut self, name: &RepositoryName, rows: impl IntoIterator<Item = Content>) {
        let entry = self.repositories.entry(TreeKey(name.as_str().into())).or_default();
        rows.into_iter().for_each(|content| entry.set(content, &mut self.blobs));
        if !entry.exists && entry.tags.is_empty() && entry.manifests.is_empty() && entry.blob_entries.is_empty() {
            self.repositories.remove(&TreeKey(name.as_str().into()));
        }
    }

    pub(crate) fn repository(&self, name: &RepositoryName) -> Option<&Repository> {
        self.repositories.get(&TreeKey(name.as_str().into())).map(Box::as_ref).filter(|entry| entry.exists)
    }

    /// The visible repositories that equal `prefix` or are under it, in tree order.
    pub(crate) fn repositories<'a>(
        &'a self,
        visibility: &'a Visibility,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Repository)> {
        let under = |first: TreeKey| {
            // `-` is the lowest character of a name, apart from `/`.
            let end = TreeKey(format!("{}-", first.0).into());
            let end = if first.0.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
            self.repositories.range((Bound::Included(first), end))
        };
        let prefixes = visibility.prefixes_within(prefix).into_iter().map(|prefix| TreeKey(prefix.into()));
        let entries = prefixes.sorted().flat_map(under);
        entries.filter(|(_, entry)| entry.exists).map(|(name, entry)| (&*name.0, &**entry))
    }
}
