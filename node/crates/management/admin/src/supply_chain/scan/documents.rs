//! Stores the documents of a scan, and serves them and the databases to workers.

use blobs::handle::TenantId;
use boxed::boxed;
use bytes::Bytes;
use consensus::Origin;
use domain::{Algorithm, ByteRange, Digest, RepositoryName};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gates::scan_documents;
use registry::ingest;
use replication::handle::DurabilityRequirement;
use runtime::clock::Instant;
use state::View;
use state::command::ScanChange;

use super::database;
use super::worker::{Worker, parse_digest};
use crate::error::Remedy;
use crate::parse::parse_repository;
use crate::{Error, ErrorKind, Services};

impl From<scan_documents::Error> for Error {
    fn from(error: scan_documents::Error) -> Error {
        let (kind, hint) = match &error {
            scan_documents::Error::Missing => (ErrorKind::NotFound, "a newer scan may have replaced it; retry".into()),
            scan_documents::Error::Outside(_) => (ErrorKind::FailedPrecondition, "".into()),
            scan_documents::Error::Unavailable(_) => (ErrorKind::Unavailable, "retry, or use another region".into()),
            scan_documents::Error::Invalid(_) => {
                (ErrorKind::Internal, Remedy::command("run `cluster-cli scan retry` for the image"))
            }
        };
        Error::new(kind, error, hint)
    }
}

/// A compressed SBOM, package set or list of findings.
#[derive(Clone, Debug)]
pub(super) struct Document {
    pub(super) digest: Digest,
    pub(super) bytes: Bytes,
}

impl Document {
    pub(super) fn new(bytes: Vec<u8>) -> Result<Document, scans::Error> {
        if bytes.len() > scans::document::COMPRESSED_BYTES_MAX {
            return Err(scans::Error::TooLarge);
        }
        Ok(Document { digest: Algorithm::Sha256.digest(&bytes), bytes: bytes.into() })
    }

    /// Writes nothing if the repository has the document already. At the `deadline` it settles for fewer replicas, so
    /// that scans go on during an outage.
    pub(super) async fn store(
        &self,
        services: &Services,
        repository: &RepositoryName,
        deadline: Instant,
    ) -> Result<(), Error> {
        let is_stored = {
            let view = services.metadata.local_view()?;
            view.is_scan_document(repository, &self.digest)? && !view.holders(&self.digest)?.is_empty()
        };
        if is_stored {
            return Ok(());
        }
        let origin = Origin::new(ScanChange::DOCUMENT_ACTOR);
        let size = Some(self.bytes.len() as u64);
        let body = stream::iter([Ok::<Bytes, String>(self.bytes.clone())]).boxed();
        let ingester = services.registry.ingest();
        match Box::pin(ingester.store_blob(origin, repository, self.digest, size, None, body)).await {
            Ok(_) => {}
            Err(ingest::Error::Refused(refusal)) => return Err(refusal.into()),
            Err(error) => {
                return Err(Error::unavailable(format!("the result was not stored: {error}"), "submit it again"));
            }
        }
        let requirement = DurabilityRequirement::of(&services.metadata.local_view()?, repository)?;
        let tenant = TenantId::of(ScanChange::DOCUMENT_ACTOR);
        let digests = [self.digest];
        let wait = services.replication.await_durable(tenant, &digests, requirement, deadline, deadline);
        let _status = Box::pin(wait).await;
        Ok(())
    }
}

/// Fails if strict residency keeps the repository's content out of this region.
pub(super) fn check_residency(services: &Services, repository: &RepositoryName) -> Result<(), Error> {
    // Security control: worker-residency
    let outside = services.registry.residency().outside(repository.as_str())?;
    outside.map_or(Ok(()), |outside| Err(Error::precondition(outside.reason, &outside.advice)))
}

/// True for an archive of the active database or of the candidate.
fn is_database(view: &View, repository: &RepositoryName, digest: Digest) -> Result<bool, Error> {
    let active = view.scan_database()?.active.map(|active| (active.advisories, active.java));
    let next = database::candidate(view)?.map(|next| (next.advisories, next.java));
    let databases = active.into_iter().chain(next);
    let mut artifacts = databases.flat_map(|(advisories, java)| java.into_iter().chain([advisories]));
    Ok(artifacts.any(|artifact| artifact.repository == *repository && artifact.layer == digest))
}

/// The size and the verified bytes of a document or a database. A dry run reads nothing.
#[boxed]
pub async fn download(
    services: &Services,
    worker: &Worker,
    repository: &str,
    digest: &str,
) -> Result<(u64, BoxStream<'static, Result<Bytes, Error>>), Error> {
    let repository = parse_repository(repository)?;
    let digest = parse_digest(digest)?;
    let blob = {
        let view = services.metadata.local_view()?;
        let is_database = is_database(&view, &repository, digest)?;
        if !is_database {
            worker.authorize(repository.as_str())?;
        }
        check_residency(services, &repository)?;
        // Security control: worker-reads-only-documents
        let is_readable = is_database || view.is_scan_document(&repository, &digest)?;
        view.blob(&digest)?.filter(|_| is_readable).ok_or(scan_documents::Error::Missing)?
    };
    let size = blob.size;
    let range = ByteRange { start: 0, end: if worker.origin.is_dry_run { 0 } else { size } };
    // The cause would name nodes and their addresses.
    let failure = || Error::unavailable("no region that stores the document can serve it right now", "retry later");
    let chunks = Box::pin(services.replication.read_for_job(digest, blob, range)).await.map_err(|_| failure())?;
    Ok((size, chunks.map_err(move |_| failure()).boxed()))
}
