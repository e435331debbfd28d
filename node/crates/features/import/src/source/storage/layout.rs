//! An OCI layout, or an archive of `docker save`, as the source of an import.

use std::collections::BTreeMap;

use archive::docker::MANIFEST_FILE;
use archive::index::{self, Entry, Repository, Target};
use archive::inventory::parse_base;
use archive::layout::{
    BASE_FILE, DOCUMENT_BYTES_MAX, INDEX_FILE, INVENTORY_FILE, MARKER_FILE, blob_path, parse_marker,
};
use archive::provenance::Provenance;
use bytes::Bytes;
use domain::limits::MANIFEST_BYTES_MAX;
use domain::{Blake3Root, Digest, Reference, RepositoryName, Tag};
use runtime::spawn_blocking;

use super::files::{File, Files, missing_manifest, optional};
use super::saved::Saved;
use crate::failure::Failure;
use crate::source::{BlobStream, Listing, Reply, Source, SourceKind, SourceManifest, one_page};

pub(super) struct Layout {
    files: Files,
    repositories: BTreeMap<String, Repository>,
    /// The blobs that an incremental export omits.
    base: BTreeMap<Digest, Blake3Root>,
    /// The earlier exports that hold them.
    bases: Vec<Box<dyn Source>>,
    provenance: Option<Provenance>,
    saved: Saved,
    notices: Vec<String>,
}

async fn read_provenance(files: &Files) -> Result<Option<Provenance>, Failure> {
    let Some(file) = optional(files.open(INVENTORY_FILE).await)? else { return Ok(None) };
    let body = file.read(DOCUMENT_BYTES_MAX).await?;
    let parsed = spawn_blocking(move || Provenance::parse(&String::from_utf8_lossy(&body))).await?;
    let Some(mut provenance) = parsed else { return Ok(None) };
    if provenance.prefix.is_none()
        && let Some(marker) = optional(files.open(MARKER_FILE).await)?
    {
        provenance.prefix = parse_marker(&marker.read(MANIFEST_BYTES_MAX as u64).await?);
    }
    Ok(Some(provenance))
}

async fn read_index(files: &Files) -> Result<Vec<Entry>, Failure> {
    let Some(file) = optional(files.open(INDEX_FILE).await)? else { return Ok(Vec::new()) };
    let body = file.read(DOCUMENT_BYTES_MAX).await?;
    spawn_blocking(move || index::entries(&body)).await?.map_err(|error| file.invalid(&error))
}

fn describe_computed(computed: &[(Digest, Option<String>)]) -> Option<String> {
    let (digest, name) = computed.first()?;
    let name = name.as_deref().unwrap_or("an image without a name");
    let others = if computed.len() > 1 { format!(", and for {} more", computed.len() - 1) } else { String::new() };
    Some(format!(
        "the archive has no manifest for {name:.200}, so its digest was computed: {digest}{others}. Signatures and \
         pinned digests from the original registry do not match a computed digest"
    ))
}

/// Says where to find an image, unless it has a tag.
fn describe_unnamed(repositories: &BTreeMap<String, Repository>, image: Digest) -> Option<String> {
    let (name, repository) = repositories.iter().find(|(_, repository)| repository.manifests.contains_key(&image))?;
    let is_tagged = repository.tags.values().any(|targets| targets.contains_key(&image));
    (!is_tagged).then(|| format!("the source has no tag for its image; pull it as {name}@{image}, after any --prefix"))
}

impl Layout {
    pub(super) async fn open(files: Files, default_repository: String) -> Result<Layout, Failure> {
        let mut entries = read_index(&files).await?;
        let listing = if entries.is_empty() && files.has(MANIFEST_FILE).await? { MANIFEST_FILE } else { INDEX_FILE };
        let saved = Saved::read(&files, &mut entries).await?;
        let sole_image = entries.iter().find(|entry| entry.is_cosign_image() || entries.len() == 1);
        let sole_image = sole_image.and_then(Entry::digest);
        let repositories = match spawn_blocking(move || index::group(entries, &default_repository)).await? {
            Ok(repositories) if !repositories.is_empty() => repositories,
            Ok(_) => return Err(files.open(listing).await?.invalid(&"it lists no images")),
            Err(error) => return Err(files.open(listing).await?.invalid(&error)),
        };
        let mut notices = Vec::from_iter(describe_computed(&saved.computed));
        notices.extend(sole_image.and_then(|image| describe_unnamed(&repositories, image)));
        let mut base = BTreeMap::new();
        if let Some(file) = optional(files.open(BASE_FILE).await)? {
            let body = file.read(DOCUMENT_BYTES_MAX).await?;
            let parsed = spawn_blocking(move || parse_base(&String::from_utf8_lossy(&body))).await?;
            base = parsed.map_err(|error| file.invalid(&error))?;
        }
        let provenance = read_provenance(&files).await?;
        Ok(Layout { files, repositories, base, bases: Vec::new(), provenance, saved, notices })
    }

    async fn read_manifest(&self, digest: &Digest) -> Result<Bytes, Failure> {
        if let Some(body) = self.saved.manifests.get(digest) {
            return body.clone();
        }
        let path = if self.saved.is_flat { format!("{}.{MANIFEST_FILE}", digest.hex()) } else { blob_path(digest) };
        self.files.open(&path).await?.read(MANIFEST_BYTES_MAX as u64).await
    }

    async fn open_blob(&self, digest: &Digest) -> Result<File, Failure> {
        let path = match self.saved.paths.get(digest) {
            Some(path) => path.clone(),
            None if self.saved.is_flat => digest.hex(),
            None => blob_path(digest),
        };
        self.files.open(&path).await
    }

    /// Asks the bases for a blob that is missing here.
    async fn or_from_bases<'a, T>(
        &'a self,
        mut result: Result<T, Failure>,
        read: impl Fn(&'a dyn Source) -> Reply<'a, T>,
    ) -> Result<T, Failure> {
        for base in &self.bases {
            if matches!(result, Err(Failure::Missing(_))) {
                result = read(&**base).await;
            }
        }
        result
    }

    fn repository(&self, name: &RepositoryName) -> Result<&Repository, Failure> {
        let found = self.repositories.get(name.as_str());
        found.ok_or_else(|| Failure::Missing(format!("the layout has no repository `{name}`")))
    }

    fn tag(&self, name: &RepositoryName, tag: &Tag) -> Result<(Digest, &Target), Failure> {
        let mut targets = self.repository(name)?.tags.get(tag.as_str()).into_iter().flatten();
        match (targets.next(), targets.next()) {
            (None, _) => Err(Failure::Missing(format!("the layout has no image `{name}:{tag}`"))),
            (Some((digest, target)), None) => Ok((*digest, target)),
            (Some((first, _)), Some((second, _))) => Err(Failure::Permanent(format!(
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

    fn add_base(&mut self, base: Box<dyn Source>) {
        self.bases.push(base);
    }

    fn is_delta(&self) -> bool {
        !self.base.is_empty()
    }

    fn omitted_root(&self, digest: &Digest) -> Option<Blake3Root> {
        self.base.get(digest).copied()
    }

    fn notices(&self) -> Vec<String> {
        if self.bases.is_empty() { self.notices.clone() } else { Vec::new() }
    }

    fn repositories(&self) -> Listing<'_> {
        one_page(move || Box::pin(async move { Ok(self.repositories.keys().cloned().collect()) }))
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Listing<'a> {
        one_page(move || Box::pin(async move { Ok(self.repository(repository)?.tags.keys().cloned().collect()) }))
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
            let body = self.read_manifest(&digest).await;
            let body = if target.is_some() { body.map_err(|error| missing_manifest(&digest, error))? } else { body? };
            let Target { media_type, pushed_at_ms } = target.cloned().unwrap_or_default();
            Ok(SourceManifest { digest, body, media_type, modified_ms: pushed_at_ms })
        })
    }

    fn blob_size<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64> {
        Box::pin(async {
            let size = self.open_blob(digest).await.map(|file| file.size);
            self.or_from_bases(size, |base| base.blob_size(repository, digest)).await
        })
    }

    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest, offset: u64) -> Reply<'a, BlobStream> {
        Box::pin(async move {
            let stream = self.open_blob(digest).await.map(|file| file.into_stream(offset));
            self.or_from_bases(stream, move |base| base.blob(repository, digest, offset)).await
        })
    }
}
