//! An incremental export together with its bases. They supply only blobs, so their deleted images never return.

use std::sync::Arc;

use archive::provenance::Provenance;
use domain::{Blake3Root, Digest, Reference, RepositoryName, Tag};

use super::{BlobStream, Listing, Reply, Source, SourceKind, SourceManifest};
use crate::failure::Failure;

pub(crate) struct Series {
    newest: Arc<dyn Source>,
    bases: Vec<Arc<dyn Source>>,
}

impl Series {
    pub(crate) fn new(newest: Arc<dyn Source>, bases: Vec<Arc<dyn Source>>) -> Result<Series, Failure> {
        let invalid = |message: &str| Err(Failure::Permanent(message.to_owned()));
        for base in &bases {
            let Some((base, newest)) = base.provenance().zip(newest.provenance()) else {
                return invalid("with --base, every source must be an export; name what `cluster-cli export` wrote");
            };
            if base.cluster == newest.cluster
                && (base.incarnation, base.revision) > (newest.incarnation, newest.revision)
            {
                return invalid("a --base is newer than --from; pass the newest export as --from");
            }
        }
        Ok(Series { newest, bases })
    }

    async fn find<'a, T>(&'a self, read: impl Fn(&'a dyn Source) -> Reply<'a, T>) -> Result<T, Failure> {
        let mut result = read(&*self.newest).await;
        for base in &self.bases {
            if matches!(result, Err(Failure::Missing(_))) {
                result = read(&**base).await;
            }
        }
        result
    }
}

impl Source for Series {
    fn kind(&self) -> SourceKind {
        self.newest.kind()
    }

    fn provenance(&self) -> Option<&Provenance> {
        self.newest.provenance()
    }

    fn is_delta(&self) -> bool {
        self.newest.is_delta()
    }

    fn omitted_root(&self, digest: &Digest) -> Option<Blake3Root> {
        self.newest.omitted_root(digest)
    }

    fn repositories(&self) -> Listing<'_> {
        self.newest.repositories()
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Listing<'a> {
        self.newest.tags(repository)
    }

    fn manifests<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>> {
        self.newest.manifests(repository)
    }

    fn resolve<'a>(&'a self, repository: &'a RepositoryName, tag: &'a Tag) -> Reply<'a, Digest> {
        self.newest.resolve(repository, tag)
    }

    fn manifest<'a>(&'a self, repository: &'a RepositoryName, reference: &'a Reference) -> Reply<'a, SourceManifest> {
        self.newest.manifest(repository, reference)
    }

    fn blob_size<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64> {
        Box::pin(self.find(|source| source.blob_size(repository, digest)))
    }

    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest, offset: u64) -> Reply<'a, BlobStream> {
        Box::pin(self.find(move |source| source.blob(repository, digest, offset)))
    }
}
