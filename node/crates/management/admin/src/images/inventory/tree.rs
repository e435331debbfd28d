//! Collects the manifests and blobs of an image, and finds out which of them other images also use.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use domain::{Digest, RepositoryName};
use proto::admin::ContentSize;
use state::rows::{Child, Manifest};
use state::view::{Error, View};

use super::document::Document;
use crate::local::inventory_index::bundles::{Bundles, Statement};
use crate::local::inventory_index::sizes::{Sizer, content_size};

/// Reading this much of a manifest costs about as much as reading one row.
const BODY_BYTES_PER_READ: u64 = 512;

#[derive(Clone, Copy)]
pub(super) struct StoredBlob {
    pub(super) bytes: u64,
    /// The manifests of the repository that reference the blob.
    references: u64,
}

/// Everything in a repository that is reachable from one manifest.
#[derive(Default)]
pub(super) struct Tree {
    pub(super) manifests: BTreeMap<Digest, (Manifest, Vec<Child>)>,
    pub(super) blobs: BTreeMap<Digest, StoredBlob>,
    pub(super) missing: BTreeSet<Digest>,
}

impl Tree {
    fn sizes(&self) -> impl Iterator<Item = (&Digest, u64)> {
        let manifests = self.manifests.iter().map(|(digest, (row, _))| (digest, row.size));
        manifests.chain(self.blobs.iter().map(|(digest, blob)| (digest, blob.bytes)))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.sizes().map(|(_, bytes)| bytes).sum()
    }

    pub(super) fn size(&self, shared: &BTreeSet<Digest>) -> ContentSize {
        let shared = self.sizes().filter(|(digest, _)| shared.contains(digest));
        content_size(self.bytes(), shared.map(|(_, bytes)| bytes).sum())
    }
}

/// Reads the images of one repository. An index can reference millions of blobs, so the reader counts its work.
pub(super) struct Reader<'a> {
    pub(super) view: &'a View,
    pub(super) repository: &'a RepositoryName,
    /// Roughly the rows read so far.
    pub(super) reads: u64,
    reads_max: u64,
    blobs: HashMap<Digest, Option<StoredBlob>>,
    /// `None` if the kind of a bundle does not matter.
    pub(super) bundles: Option<&'a Bundles>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(view: &'a View, repository: &'a RepositoryName) -> Self {
        Reader { view, repository, reads: 0, reads_max: 0, blobs: HashMap::new(), bundles: None }
    }

    /// Limits the work from now on.
    pub(super) fn allow(&mut self, reads: u64) {
        self.reads_max = self.reads + reads;
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.reads > self.reads_max
    }

    pub(super) fn manifest(&mut self, digest: &Digest) -> Result<Option<Manifest>, Error> {
        self.reads += 1;
        self.view.manifest(self.repository, digest)
    }

    pub(super) fn children(&mut self, digest: &Digest, row: &Manifest) -> Result<Vec<Child>, Error> {
        let children = self.view.children(self.repository, digest)?;
        self.reads += children.len() as u64 + row.size / BODY_BYTES_PER_READ;
        Ok(children)
    }

    pub(super) fn document(&mut self, digest: &Digest) -> Result<Document, Error> {
        let body = self.view.manifest_body(self.repository, digest)?.unwrap_or_default();
        self.reads += 1 + body.len() as u64 / BODY_BYTES_PER_READ;
        let mut document = Document::parse(&body);
        if let Some(bundles) = self.bundles
            && let Some(layer) = document.claimed_bundle().and_then(|layer| layer.digest())
        {
            let blob = if self.blob(&layer)?.is_some() { self.view.blob(&layer)? } else { None };
            let blob = blob.filter(|blob| blob.size <= signatures::BLOB_BYTES_MAX);
            document.correct(blob.map_or(Statement::Unread, |blob| bundles.look_up(layer, blob)));
        }
        Ok(document)
    }

    /// Returns `None` unless this repository has the blob, so that a sparse manifest cannot probe other repositories.
    pub(super) fn blob(&mut self, digest: &Digest) -> Result<Option<StoredBlob>, Error> {
        if let Some(known) = self.blobs.get(digest) {
            return Ok(*known);
        }
        let blob = match self.view.blob_entry(self.repository, digest)?.filter(|entry| entry.present) {
            Some(entry) => {
                self.view.blob(digest)?.map(|row| StoredBlob { bytes: row.size, references: entry.references })
            }
            None => None,
        };
        self.blobs.insert(*digest, blob);
        Ok(blob)
    }

    /// Returns `None` if the image needs more work than is allowed.
    pub(super) fn tree(&mut self, root: Digest) -> Result<Option<Tree>, Error> {
        let (mut tree, mut pending) = (Tree::default(), vec![root]);
        while let Some(digest) = pending.pop() {
            if tree.manifests.contains_key(&digest) {
                continue;
            }
            if self.is_exhausted() {
                return Ok(None);
            }
            let Some(row) = self.manifest(&digest)? else {
                tree.missing.insert(digest);
                continue;
            };
            let children = self.children(&digest, &row)?;
            for child in &children {
                let blob = if child.blob { self.blob(&child.digest)? } else { None };
                tree.blobs.extend(blob.map(|blob| (child.digest, blob)));
                // A child that was missing at the push may have arrived as a manifest since.
                if child.manifest || blob.is_none() {
                    pending.push(child.digest);
                }
            }
            tree.manifests.insert(digest, (row, children));
        }
        tree.missing.retain(|digest| !tree.blobs.contains_key(digest));
        Ok(Some(tree))
    }

    /// The manifests and blobs of the tree that would still be needed after a deletion of `root`.
    pub(super) fn shared(&self, root: Digest, tree: &Tree, sizer: &Sizer<'_>) -> Result<BTreeSet<Digest>, Error> {
        let mut references: HashMap<Digest, usize> = HashMap::new();
        for child in tree.manifests.values().flat_map(|(_, children)| children) {
            *references.entry(child.digest).or_default() += 1;
        }
        let mut pending = Vec::new();
        for (digest, inside) in references.into_iter().filter(|(digest, _)| *digest != root) {
            let is_shared = match tree.blobs.get(&digest) {
                Some(blob) => blob.references > inside as u64 || sizer.is_in_several_repositories(&digest),
                None => {
                    self.view.parents(self.repository, &digest, inside + 1)?.len() > inside
                        || !self.view.tags_of(self.repository, &digest, 1)?.is_empty()
                }
            };
            pending.extend(is_shared.then_some(digest));
        }
        let mut shared = BTreeSet::new();
        while let Some(digest) = pending.pop() {
            if shared.insert(digest)
                && let Some((_, children)) = tree.manifests.get(&digest)
            {
                pending.extend(children.iter().map(|child| child.digest));
            }
        }
        Ok(shared)
    }
}
