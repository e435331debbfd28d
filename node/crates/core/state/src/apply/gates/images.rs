//! Reads the manifests and signatures of an image as they will be once the current command is applied.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use domain::manifest::artifact;
use domain::manifest::attachment::{self, Attachment};
use domain::media_type::{DOCKER_LIST, OCI_INDEX};
use domain::{Digest, RepositoryName, Tag};

use crate::apply::graph::Graph;
use crate::command::PutManifest;
use crate::rows::SignatureFact;
use crate::table::content::BodyRow;
use crate::table::gates::{is_fetching_cache, signature_tag, signer_revision};
use crate::table::read::ReadState;
use crate::table::trash::{self, TrashedManifest};
use crate::table::{Error, space};

/// The most manifests that are examined in one image. Part of the format level.
const MANIFESTS_MAX: usize = 1000;
/// The most manifests that are examined above an image.
const ANCESTORS_MAX: usize = 256;

/// What a restore is about to bring back from the trash.
#[derive(Clone, Copy)]
pub(crate) struct Restoring<'a> {
    pub(crate) manifests: &'a [Digest],
    pub(crate) tags: &'a BTreeMap<Tag, Digest>,
}

pub(crate) struct Images<'a, S> {
    pub(crate) state: &'a S,
    pub(crate) repository: &'a RepositoryName,
    pub(crate) put: Option<&'a PutManifest>,
    pub(crate) restoring: Option<Restoring<'a>>,
}

/// A manifest's body, and its children if it is an index.
struct Content {
    body: Bytes,
    entries: Option<Vec<Digest>>,
}

/// The manifests of an image that a runtime can select.
#[derive(Default)]
pub(super) struct Platforms {
    pub(super) images: Vec<Digest>,
    /// They call themselves attachments, so no scanner reads them.
    pub(super) disguised: Vec<Digest>,
    pub(super) missing: Vec<Digest>,
}

fn is_index(media_type: &str) -> bool {
    [OCI_INDEX, DOCKER_LIST].contains(&media_type)
}

impl<'a, S: ReadState> Images<'a, S> {
    pub(crate) fn stored(state: &'a S, repository: &'a RepositoryName) -> Self {
        Images { state, repository, put: None, restoring: None }
    }

    fn restored(&self, digest: &Digest) -> Result<Option<TrashedManifest>, Error> {
        match self.restoring {
            Some(plan) if plan.manifests.contains(digest) => {
                self.state.row(&trash::manifest_key(self.repository, digest))
            }
            _ => Ok(None),
        }
    }

    fn content(&self, digest: &Digest) -> Result<Option<Content>, Error> {
        if let Some(put) = self.put.filter(|put| put.digest == *digest) {
            let entries = is_index(&put.media_type).then(|| put.children.iter().map(|child| child.digest).collect());
            return Ok(Some(Content { body: put.body.clone(), entries }));
        }
        let rows = match self.state.manifest(self.repository, digest)? {
            Some(row) => self.state.body(self.repository, digest)?.map(|body| (row, body)),
            None => self.restored(digest)?.map(|trashed| (trashed.row, trashed.body)),
        };
        Ok(rows.map(|(row, BodyRow { children, body })| {
            let entries = is_index(&row.media_type).then(|| children.iter().map(|(child, _)| *child).collect());
            Content { body, entries }
        }))
    }

    /// `None` if the image has too many manifests.
    pub(super) fn platforms(&self, image: &Digest) -> Result<Option<Platforms>, Error> {
        let mut platforms = Platforms::default();
        // Each manifest comes with whether a runtime can select it.
        let mut pending = vec![(*image, true)];
        let mut seen = BTreeSet::new();
        while let Some((digest, is_selectable)) = pending.pop() {
            if !seen.insert((digest, is_selectable)) {
                continue;
            }
            if seen.len() > MANIFESTS_MAX {
                return Ok(None);
            }
            match self.content(&digest)? {
                None => platforms.missing.push(digest),
                Some(Content { body, entries: Some(entries) }) => {
                    let unselectable = attachment::unselectable_children(&body);
                    pending.extend(entries.iter().rev().map(|child| (*child, !unselectable.contains(child))));
                }
                Some(Content { body, entries: None }) => match attachment::classify(&body) {
                    None => platforms.images.push(digest),
                    // Security control: gate-disguised-child
                    Some(Attachment::ImageShaped { .. }) if is_selectable => platforms.disguised.push(digest),
                    Some(Attachment::Artifact) if digest == *image => platforms.disguised.push(digest),
                    Some(_) => {}
                },
            }
        }
        Ok(Some(platforms))
    }

    /// True for a chart or another manifest that no runtime runs.
    pub(super) fn is_artifact(&self, digest: &Digest) -> Result<bool, Error> {
        Ok(self.content(digest)?.is_some_and(|content| artifact::is_artifact(&content.body)))
    }

    /// The stored platforms of an index in a cache. `None` for other manifests. Each platform is fetched when a client
    /// first pulls it, so its scan must not decide on the pulls of the others.
    pub(crate) fn cached_platforms(&self, digest: &Digest) -> Result<Option<Vec<Digest>>, Error> {
        if !is_fetching_cache(self.state, self.repository)?
            || self.content(digest)?.is_none_or(|content| content.entries.is_none())
        {
            return Ok(None);
        }
        Ok(self.platforms(digest)?.map(|platforms| [platforms.images, platforms.disguised].concat()))
    }

    /// If the manifest is an attachment or an index of attachments, returns its layers that a runtime might unpack.
    pub(super) fn attachment_layers(&self, digest: &Digest) -> Result<Option<Vec<Digest>>, Error> {
        let Some(Content { body, entries }) = self.content(digest)? else { return Ok(None) };
        let Some(entries) = entries else {
            return Ok(attachment::classify(&body).map(|attachment| match attachment {
                Attachment::Artifact => Vec::new(),
                Attachment::ImageShaped { layers } => layers,
            }));
        };
        if entries.len() > MANIFESTS_MAX {
            return Ok(None);
        }
        for child in &entries {
            if self.content(child)?.and_then(|content| attachment::classify(&content.body)).is_none() {
                return Ok(None);
            }
        }
        // The pull of a child gets its own verdict.
        Ok(Some(Vec::new()))
    }

    /// The live indexes that list a manifest, directly or through other indexes.
    pub(super) fn ancestors(&self, digest: &Digest) -> Result<Vec<Digest>, Error> {
        let mut ancestors = Vec::new();
        let mut pending = vec![*digest];
        let mut remaining = ANCESTORS_MAX;
        while let Some(child) = pending.pop() {
            let parents: Vec<Digest> =
                self.state.keys(&space::parents_prefix(self.repository, &child), None, remaining)?;
            remaining -= parents.len();
            for parent in parents {
                // Any manifest can name the digest as one of its layers.
                let row = self.state.manifest(self.repository, &parent)?;
                if row.is_some_and(|row| is_index(&row.media_type)) && !ancestors.contains(&parent) {
                    ancestors.push(parent);
                    pending.push(parent);
                }
            }
        }
        Ok(ancestors)
    }

    /// True if the signer is unchanged, and the signature is still attached to the image.
    pub(crate) fn is_valid(&self, image: &Digest, signer: &str, fact: &SignatureFact) -> Result<bool, Error> {
        // Security control: gate-signer-revision
        let is_same_signer = signer_revision(self.state, signer)? == Some(fact.signer_revision);
        // Security control: gate-signature-attached
        let is_attached = self.is_attached(&fact.manifest, image)?;
        Ok(is_same_signer && is_attached)
    }

    pub(super) fn is_attached(&self, signature: &Digest, image: &Digest) -> Result<bool, Error> {
        let graph = Graph { state: self.state, repository: self.repository };
        if self.restoring.is_none() && graph.is_hidden_part(signature)? {
            return Ok(false);
        }
        if self.state.contains_key(&space::referrer(self.repository, image, signature))? {
            return Ok(true);
        }
        let restored = self.restored(signature)?;
        if restored.as_ref().is_some_and(|trashed| trashed.row.subject == Some(*image)) {
            return Ok(true);
        }
        let Some(tag) = signature_tag(image) else { return Ok(false) };
        if let Some(row) = self.state.tag(self.repository, &tag)? {
            return Ok(row.digest == *signature);
        }
        Ok(self.restoring.is_some_and(|plan| plan.tags.get(&tag) == Some(signature))
            && (restored.is_some() || self.state.manifest(self.repository, signature)?.is_some()))
    }
}
