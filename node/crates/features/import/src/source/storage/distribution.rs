//! The storage of CNCF distribution as the source of an import. Content counts only if the repository links to it, as
//! in distribution itself, because deleted data stays on disk until garbage collection.

use archive::storage::{self, LINK_BYTES_MAX, MANIFESTS, REPOSITORIES};
use domain::limits::{MANIFEST_BYTES_MAX, REPOSITORY_NAME_BYTES_MAX};
use domain::{Algorithm, Digest, Reference, RepositoryName, Tag};
use futures_util::future::join_all;

use super::files::{File, Files, required};
use crate::failure::Failure;
use crate::source::{BlobStream, Listing, REPOSITORIES_MAX, Reply, Source, SourceKind, SourceManifest, one_page};

const CONCURRENCY: usize = 16;
const DIRECTORIES_MAX: usize = 4 * REPOSITORIES_MAX;

pub(super) struct Distribution(pub(super) Files);

impl Distribution {
    /// Returns the link's target, and the time of the push that wrote it.
    async fn link(&self, path: &str) -> Result<(Digest, Option<u64>), Failure> {
        let file = self.0.open(path).await?;
        let target = storage::parse_link(&file.read(LINK_BYTES_MAX).await?);
        Ok((target.ok_or_else(|| file.invalid(&"it does not contain a digest"))?, file.modified_ms))
    }

    async fn tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<(Digest, Option<u64>), Failure> {
        self.link(&storage::tag_link(repository, tag)).await
    }

    async fn follow(&self, link: &str) -> Result<(File, Option<u64>), Failure> {
        let (target, linked_ms) = self.link(link).await?;
        Ok((self.0.open(&storage::blob(&target)).await.map_err(required)?, linked_ms))
    }

    async fn open_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<File, Failure> {
        Ok(self.follow(&storage::layer_link(repository, digest)).await?.0)
    }

    /// A directory that cannot be searched is returned as a repository, so that it is reported and the rest is copied.
    async fn walk(&self) -> Result<Vec<String>, Failure> {
        let (mut found, mut pending, mut seen) = (Vec::new(), vec![REPOSITORIES.to_owned()], 0);
        while !pending.is_empty() {
            let batch = pending.split_off(pending.len().saturating_sub(CONCURRENCY));
            let listings: Vec<_> = batch.iter().map(|path| self.0.subdirectories(path)).collect();
            for (path, listing) in batch.iter().zip(join_all(listings).await) {
                if path != REPOSITORIES && matches!(listing, Err(Failure::Permanent(_))) {
                    found.push(path.clone());
                    continue;
                }
                for child in listing? {
                    let below = format!("{path}/{}", child.name);
                    let is_too_deep = below.len() > REPOSITORIES.len() + 1 + REPOSITORY_NAME_BYTES_MAX;
                    seen += usize::from(!child.name.starts_with('_'));
                    match child.name.as_str() {
                        MANIFESTS => found.push(path.clone()),
                        name if name.starts_with(['_', '.']) => {}
                        _ if child.is_link || is_too_deep => found.push(below),
                        _ => pending.push(below),
                    }
                }
            }
            if seen > DIRECTORIES_MAX || found.len() > REPOSITORIES_MAX {
                return Err(Failure::Permanent(format!(
                    "the storage has more than {REPOSITORIES_MAX} repositories or {DIRECTORIES_MAX} directories; \
                     name the repositories with --repositories-file"
                )));
            }
        }
        Ok(found.iter().filter_map(|path| Some(path.split_once('/')?.1.to_owned())).collect())
    }

    async fn tag_names(&self, repository: &RepositoryName) -> Result<Vec<String>, Failure> {
        let children = self.0.subdirectories(&format!("{REPOSITORIES}/{repository}")).await?;
        if !children.iter().any(|child| child.name == MANIFESTS) {
            return Err(Failure::Permanent(format!(
                "{REPOSITORIES}/{repository} is not a repository: it has no {MANIFESTS} directory"
            )));
        }
        Ok(self.0.subdirectories(&storage::tags(repository)).await?.into_iter().map(|tag| tag.name).collect())
    }

    async fn revisions(&self, repository: &RepositoryName) -> Result<Vec<Digest>, Failure> {
        let (mut listed, mut linked) = (Vec::<Digest>::new(), Vec::new());
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            for directory in self.0.subdirectories(&storage::revisions(repository, algorithm)).await? {
                listed.extend(Digest::parse(&format!("{}:{}", algorithm.name(), directory.name)));
            }
        }
        for batch in listed.chunks(CONCURRENCY) {
            let paths: Vec<_> = batch.iter().map(|digest| storage::revision_link(repository, digest)).collect();
            let checks: Vec<_> = paths.iter().map(|path| self.0.has(path)).collect();
            for (digest, has_link) in batch.iter().zip(join_all(checks).await) {
                // A damaged link is reported when its manifest is copied.
                if matches!(has_link, Err(Failure::Permanent(_))) || has_link? {
                    linked.push(*digest);
                }
            }
        }
        Ok(linked)
    }
}

impl Source for Distribution {
    fn kind(&self) -> SourceKind {
        SourceKind::Storage
    }

    fn repositories(&self) -> Listing<'_> {
        one_page(move || Box::pin(self.walk()))
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Listing<'a> {
        one_page(move || Box::pin(self.tag_names(repository)))
    }

    fn manifests<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>> {
        Box::pin(self.revisions(repository))
    }

    fn resolve<'a>(&'a self, repository: &'a RepositoryName, tag: &'a Tag) -> Reply<'a, Digest> {
        Box::pin(async { Ok(self.tag(repository, tag).await?.0) })
    }

    fn manifest<'a>(&'a self, repository: &'a RepositoryName, reference: &'a Reference) -> Reply<'a, SourceManifest> {
        Box::pin(async move {
            let (digest, tagged_ms) = match reference {
                Reference::Tag(tag) => self.tag(repository, tag).await?,
                Reference::Digest(digest) => (*digest, None),
            };
            let (file, pushed_ms) = self.follow(&storage::revision_link(repository, &digest)).await?;
            let body = file.read(MANIFEST_BYTES_MAX as u64).await?;
            Ok(SourceManifest { digest, body, media_type: None, modified_ms: tagged_ms.or(pushed_ms) })
        })
    }

    fn blob_size<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64> {
        Box::pin(async { Ok(self.open_blob(repository, digest).await?.size) })
    }

    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest, offset: u64) -> Reply<'a, BlobStream> {
        Box::pin(async move { Ok(self.open_blob(repository, digest).await?.into_stream(offset)) })
    }
}
