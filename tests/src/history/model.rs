//! A sequential in-memory model of the registry.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::event::{Condition, Put, Read, ReadTarget, Request, ResponseDetail};
use super::name::Name;

/// The references of one manifest.
#[derive(Clone, Debug, Default)]
pub struct ManifestRefs {
    /// The config and the layers.
    pub blobs: Vec<Name>,
    /// The children of an index.
    pub manifests: Vec<Name>,
    pub subject: Option<Name>,
    /// The artifact type that a referrers list reports.
    pub artifact_type: Option<Name>,
}

/// Every manifest that clients may put, by digest.
pub type ManifestCatalog = BTreeMap<Name, ManifestRefs>;

/// The response that the model predicts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedResponse {
    /// HTTP status.
    pub status: u16,
    pub detail: ResponseDetail,
    /// For a no-op put, the revision at which its tags or manifest last changed.
    pub unchanged_since: Option<u64>,
}

impl fmt::Display for ExpectedResponse {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ExpectedResponse { status, detail, unchanged_since } = self;
        write!(out, "{status}, {detail}")?;
        unchanged_since.map_or(Ok(()), |revision| write!(out, ", unchanged since revision {revision}"))
    }
}

fn expect(status: u16, detail: ResponseDetail) -> ExpectedResponse {
    ExpectedResponse { status, detail, unchanged_since: None }
}

fn error(status: u16, code: &str) -> ExpectedResponse {
    expect(status, ResponseDetail::Code(code.into()))
}

#[derive(Clone, Debug, Default)]
struct Repository {
    links: BTreeSet<Name>,
    /// The blobs of deleted manifests. They cannot be read, but a client can still reference or delete them.
    hidden: BTreeSet<Name>,
    /// The revision at which each manifest was added.
    manifests: BTreeMap<Name, u64>,
    /// Each tag's digest and the revision at which it was set.
    tags: BTreeMap<Name, (Name, u64)>,
}

impl Repository {
    fn knows(&self, blob: &Name) -> bool {
        self.links.contains(blob) || self.hidden.contains(blob)
    }
}

/// The state of all repositories after some writes.
#[derive(Clone, Debug)]
pub struct Model {
    contents: Arc<ManifestCatalog>,
    repositories: BTreeMap<Name, Repository>,
    /// Every blob ever uploaded. The model assumes that no garbage collection runs during a history.
    recorded: BTreeSet<Name>,
}

impl Model {
    /// An empty registry.
    pub fn new(contents: Arc<ManifestCatalog>) -> Model {
        Model { contents, repositories: BTreeMap::new(), recorded: BTreeSet::new() }
    }

    fn content(&self, digest: &Name) -> ManifestRefs {
        self.contents.get(digest).cloned().unwrap_or_default()
    }

    /// Whether a repository holds a blob.
    pub fn has_blob(&self, repository: &Name, digest: &Name) -> bool {
        self.repositories.get(repository).is_some_and(|repository| repository.links.contains(digest))
    }

    fn is_referenced(&self, repository: &Repository, blob: &Name) -> bool {
        let references =
            |manifest: &Name| self.contents.get(manifest).is_some_and(|content| content.blobs.contains(blob));
        repository.manifests.keys().any(references)
    }

    /// Whether some repository holds a blob.
    pub fn is_linked_somewhere(&self, digest: &Name) -> bool {
        self.repositories.values().any(|repository| repository.links.contains(digest))
    }

    /// Predicts the response to a request in the current state.
    pub fn predict(&self, request: &Request) -> ExpectedResponse {
        match request {
            Request::PushBlob { .. } => expect(201, ResponseDetail::Nothing),
            Request::MountBlob { repository: _, from, digest } => {
                let exists = match from {
                    Some(from) => self.has_blob(from, digest),
                    None => self.is_linked_somewhere(digest),
                };
                expect(if exists { 201 } else { 202 }, ResponseDetail::Nothing)
            }
            Request::DeleteBlob { repository, digest } => match self.repositories.get(repository) {
                Some(row) if row.links.contains(digest) && self.is_referenced(row, digest) => error(405, "DENIED"),
                Some(row) if row.knows(digest) => expect(202, ResponseDetail::Nothing),
                _ => error(404, "BLOB_UNKNOWN"),
            },
            Request::PutManifest(put) => self.predict_put(put),
            Request::DeleteManifest { repository, digest } => match self.repositories.get(repository) {
                None => error(404, "NAME_UNKNOWN"),
                Some(row) if row.manifests.contains_key(digest) => expect(202, ResponseDetail::Nothing),
                Some(_) => error(404, "MANIFEST_UNKNOWN"),
            },
            Request::DeleteTag { repository, tag } => match self.repositories.get(repository) {
                None => error(404, "NAME_UNKNOWN"),
                Some(row) if row.tags.contains_key(tag) => expect(202, ResponseDetail::Nothing),
                Some(_) => error(404, "MANIFEST_UNKNOWN"),
            },
            Request::Read(read) => self.predict_read(read),
        }
    }

    fn predict_put(&self, put: &Put) -> ExpectedResponse {
        let empty = Repository::default();
        let row = self.repositories.get(&put.repository).unwrap_or(&empty);
        let stored = row.manifests.get(&put.digest);
        let currents: Vec<Option<&Name>> = if put.tags.is_empty() {
            vec![stored.map(|_| &put.digest)]
        } else {
            put.tags.iter().map(|tag| row.tags.get(tag).map(|(digest, _)| digest)).collect()
        };
        // The HTTP layer checks `If-Match: *` before the manifest's references are validated.
        if put.condition == Condition::Present && currents.contains(&None) {
            return expect(412, ResponseDetail::Current(None));
        }
        let content = self.content(&put.digest);
        let mut missing: Vec<Name> = content.blobs.iter().filter(|blob| !row.knows(blob)).cloned().collect();
        missing.extend(content.manifests.iter().filter(|child| !row.manifests.contains_key(*child)).cloned());
        if !missing.is_empty() {
            missing.sort();
            missing.dedup();
            return expect(400, ResponseDetail::Missing(missing));
        }
        let holds = |current: &Option<&Name>| match &put.condition {
            Condition::Always | Condition::Present => true,
            Condition::Absent => current.is_none(),
            Condition::Matches(digests) => current.is_some_and(|current| digests.contains(current)),
        };
        if let Some(current) = currents.iter().find(|current| !holds(current)) {
            return expect(412, ResponseDetail::Current(current.cloned()));
        }
        let revisions = put.tags.iter().map(|tag| match row.tags.get(tag) {
            Some((digest, revision)) if *digest == put.digest => Some(*revision),
            _ => None,
        });
        let since = stored.copied().into_iter().map(Some).chain(revisions).collect::<Option<Vec<u64>>>();
        let unchanged_since = if stored.is_some() { since.and_then(|since| since.into_iter().max()) } else { None };
        ExpectedResponse { status: 201, detail: ResponseDetail::Nothing, unchanged_since }
    }

    fn predict_read(&self, read: &Read) -> ExpectedResponse {
        let row = self.repositories.get(&read.repository);
        let unknown = || error(404, if row.is_some() { "MANIFEST_UNKNOWN" } else { "NAME_UNKNOWN" });
        match &read.target {
            ReadTarget::Tag(tag) => match row.and_then(|row| row.tags.get(tag)) {
                Some((digest, _)) => expect(200, ResponseDetail::Digest(digest.clone())),
                None => unknown(),
            },
            ReadTarget::Manifest(digest) => match row.and_then(|row| row.manifests.get(digest)) {
                Some(_) => expect(200, ResponseDetail::Digest(digest.clone())),
                None => unknown(),
            },
            ReadTarget::HeadBlob(digest) | ReadTarget::GetBlob(digest) => {
                if self.has_blob(&read.repository, digest) {
                    expect(200, ResponseDetail::Nothing)
                } else {
                    error(404, "BLOB_UNKNOWN")
                }
            }
            ReadTarget::Tags { rows, last, walk: _ } => {
                let Some(row) = row else { return error(404, "NAME_UNKNOWN") };
                let rest = row.tags.keys().filter(|tag| last.as_ref().is_none_or(|last| *tag > last));
                let mut tags: Vec<Name> = rest.cloned().collect();
                let rows = rows.unwrap_or(usize::MAX);
                let more = rows > 0 && tags.len() > rows;
                tags.truncate(rows);
                expect(200, ResponseDetail::Tags { tags, more })
            }
            ReadTarget::Referrers { subject, artifact_type } => {
                let refers = |manifest: &&Name| {
                    self.contents.get(*manifest).is_some_and(|content| {
                        content.subject.as_ref() == Some(subject)
                            && (artifact_type.is_none() || content.artifact_type == *artifact_type)
                    })
                };
                let listed = row.into_iter().flat_map(|row| row.manifests.keys()).filter(refers);
                expect(200, ResponseDetail::Referrers(listed.cloned().collect()))
            }
        }
    }

    /// Applies a write at `revision`. Fails with a reason if the write could not have changed this state.
    pub fn apply(&mut self, request: &Request, revision: u64) -> Result<(), String> {
        let expected = self.predict(request);
        let succeeds = match request {
            Request::Read(_) => return Err("a read cannot be applied".to_owned()),
            // The node looks for a source repository before proposing the mount. That link may have been deleted since.
            Request::MountBlob { from: None, digest, .. } => self.recorded.contains(digest),
            Request::MountBlob { .. } => expected.status == 201,
            _ => expected.status < 300 && expected.unchanged_since.is_none(),
        };
        if !succeeds {
            return Err(format!("before this write, the model returns {expected}"));
        }
        match request {
            Request::PushBlob { repository, digest } | Request::MountBlob { repository, digest, .. } => {
                self.recorded.insert(digest.clone());
                self.repositories.entry(repository.clone()).or_default().links.insert(digest.clone());
            }
            Request::DeleteBlob { repository, digest } => {
                let row = self.repositories.entry(repository.clone()).or_default();
                row.links.remove(digest);
                row.hidden.remove(digest);
            }
            Request::PutManifest(put) => {
                let blobs = self.content(&put.digest).blobs;
                let row = self.repositories.entry(put.repository.clone()).or_default();
                row.links.extend(blobs);
                row.manifests.entry(put.digest.clone()).or_insert(revision);
                for tag in &put.tags {
                    if row.tags.get(tag).is_none_or(|(digest, _)| *digest != put.digest) {
                        row.tags.insert(tag.clone(), (put.digest.clone(), revision));
                    }
                }
            }
            Request::DeleteManifest { repository, digest } => self.delete_manifest(repository, digest),
            Request::DeleteTag { repository, tag } => {
                self.repositories.entry(repository.clone()).or_default().tags.remove(tag);
            }
            Request::Read(_) => {}
        }
        Ok(())
    }

    fn delete_manifest(&mut self, repository: &Name, digest: &Name) {
        let mut row = self.repositories.remove(repository).unwrap_or_default();
        row.manifests.remove(digest);
        row.tags.retain(|_, (named, _)| named != digest);
        for blob in self.content(digest).blobs {
            if !self.is_referenced(&row, &blob) {
                row.links.remove(&blob);
                row.hidden.insert(blob);
            }
        }
        self.repositories.insert(repository.clone(), row);
    }

    /// True if the manifest exists and all the put's tags already point to it.
    pub fn is_noop_put(&self, put: &Put) -> bool {
        let Some(row) = self.repositories.get(&put.repository) else { return false };
        let references = |tag: &Name| row.tags.get(tag).is_some_and(|(digest, _)| *digest == put.digest);
        row.manifests.contains_key(&put.digest) && put.tags.iter().all(references)
    }
}
