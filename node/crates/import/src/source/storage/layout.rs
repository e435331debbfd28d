//! An OCI layout as the source of an import.

use std::collections::BTreeMap;

use archive::index::{self, Repository, Target};
use archive::inventory::parse_base;
use archive::layout::{
    BASE_FILE, DOCUMENT_BYTES_MAX, INDEX_FILE, INVENTORY_FILE, MARKER_FILE, blob_path, parse_marker,
};
use archive::provenance::Provenance;
use domain::limits::MANIFEST_BYTES_MAX;
use domain::{Blake3Root, Digest, Reference, RepositoryName, Tag};
use runtime::spawn_blocking;
use tokio::task::JoinError;

use super::files::{Files, missing_manifest, optional};
use crate::source::{BlobStream, Reply, Source, SourceError, SourceKind, SourceManifest};

pub(super) struct Layout {
    files: Files,
    repositories: BTreeMap<String, Repository>,
    /// The blobs that an incremental export omits.
    base: BTreeMap<Digest, Blake3Root>,
    provenance: Option<Provenance>,
}

async fn read_provenance(files: &Files) -> Result<Option<Provenance>, SourceError> {
    let Some(file) = optional(files.open(INVENTORY_FILE).await)? else { return Ok(None) };
    let body = file.read(DOCUMENT_BYTES_MAX).await?;
    let parsed = spawn_blocking(move || Provenance::parse(&String::from_utf8_lossy(&body))).await;
    let Some(mut provenance) = parsed.map_err(|error| SourceError::Transient(error.to_string()))? else {
        return Ok(None);
    };
    if provenance.prefix.is_none()
        && let Some(marker) = optional(files.open(MARKER_FILE).await)?
    {
        provenance.prefix = parse_marker(&marker.read(MANIFEST_BYTES_MAX as u64).await?);
    }
    Ok(Some(provenance))
}

impl Layout {
    pub(super) async fn open(files: Files, default_repository: String) -> Result<Layout, SourceError> {
        let stopped = |error: JoinError| SourceError::Transient(error.to_string());
        let file = files.open(INDEX_FILE).await?;
        let body = file.read(DOCUMENT_BYTES_MAX).await?;
        let parsed = spawn_blocking(move || index::parse(&body, &default_repository)).await.map_err(stopped)?;
        let repositories = parsed.map_err(|error| file.invalid(&error))?;
        if repositories.is_empty() {
            return Err(file.invalid(&"it lists no images"));
        }
        let mut base = BTreeMap::new();
        if let Some(file) = optional(files.open(BASE_FILE).await)? {
            let body = file.read(DOCUMENT_BYTES_MAX).await?;
            let parsed = spawn_blocking(move || parse_base(&String::from_utf8_lossy(&body))).await.map_err(stopped)?;
            base = parsed.map_err(|error| file.invalid(&error))?;
        }
        Ok(Layout { provenance: read_provenance(&files).await?, files, repositories, base })
    }

    fn repository(&self, name: &RepositoryName) -> Result<&Repository, SourceError> {
        let found = self.repositories.get(name.as_str());
        found.ok_or_else(|| SourceError::NotFound(format!("the layout has no repository `{name}`")))
    }

    fn tag(&self, name: &RepositoryName, tag: &Tag) -> Result<(Digest, &Target), SourceError> {
        let mut targets = self.repository(name)?.tags.get(tag.as_str()).into_iter().flatten();
        match (targets.next(), targets.next()) {
            (None, _) => Err(SourceError::NotFound(format!("the layout has no image `{name}:{tag}`"))),
            (Some((digest, target)), None) => Ok((*digest, target)),
            (Some((first, _)), Some((second, _))) => Err(SourceError::Permanent(format!(
                "{INDEX_FILE} gives the name `{name}:{tag}` to both {first} and {second}; rename one of them"
            ))),
        }
    }
}

impl Source for Layout {
    fn kind(&self) -> SourceKind {
        SourceKind::Layout
    }

    fn provenance(&self) -> Option<&Provenance> {
        self.provenance.as_ref()
    }

    fn is_delta(&self) -> bool {
        !self.base.is_empty()
    }

    fn omitted_root(&self, digest: &Digest) -> Option<Blake3Root> {
        self.base.get(digest).copied()
    }

    fn repositories(&self) -> Reply<'_, Vec<String>> {
        Box::pin(async { Ok(self.repositories.keys().cloned().collect()) })
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<String>> {
        Box::pin(async { Ok(self.repository(repository)?.tags.keys().cloned().collect()) })
    }

    fn manifests<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>> {
        Box::pin(async { Ok(self.repository(repository)?.manifests.keys().copied().collect()) })
    }

    fn resolve<'a>(&'a self, repository: &'a RepositoryName, tag: &'a Tag) -> Reply<'a, Digest> {
        Box::pin(async { Ok(self.tag(repository, tag)?.0) })
    }

    fn manifest<'a>(&'a self, repository: &'a RepositoryName, reference: &'a Reference) -> Reply<'a, SourceManifest> {
        Box::pin(async move {
            let (digest, target) = match reference {
                Reference::Tag(tag) => self.tag(repository, tag).map(|(digest, target)| (digest, Some(target)))?,
                Reference::Digest(digest) => (*digest, self.repository(repository)?.manifests.get(digest)),
            };
            let file = self.files.open(&blob_path(&digest)).await;
            let file = if target.is_some() { file.map_err(|error| missing_manifest(&digest, error))? } else { file? };
            let Target { media_type, pushed_at_ms } = target.cloned().unwrap_or_default();
            let body = file.read(MANIFEST_BYTES_MAX as u64).await?;
            Ok(SourceManifest { digest, body, media_type, modified_ms: pushed_at_ms })
        })
    }

    fn blob_size<'a>(&'a self, _repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64> {
        Box::pin(async { Ok(self.files.open(&blob_path(digest)).await?.size) })
    }

    fn blob<'a>(&'a self, _repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, BlobStream> {
        Box::pin(async { Ok(self.files.open(&blob_path(digest)).await?.into_stream()) })
    }
}
