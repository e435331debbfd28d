//! Stores and deletes manifests at a remote registry.

use boxed::boxed;
use bytes::Bytes;
use domain::manifest::digest_of;
use domain::{Digest, Reference, RepositoryName, Tag};
use http::Method;

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::transport::Request;

impl Client {
    /// Fails if the registry reports that it stored other bytes.
    #[boxed]
    pub async fn put_manifest(
        &self,
        name: &RepositoryName,
        reference: &Reference,
        media_type: &str,
        body: Bytes,
    ) -> Result<(), Error> {
        let request = Request::new(Method::PUT, self.repository_url(name, &format!("manifests/{reference}")));
        let request = request.body(media_type, body.clone());
        let response = self.send_and_drain(request, &self.scope(name, "pull,push")).await?;
        let stored = response.content_digest();
        if let Some(stored) = stored.filter(|stored| *stored != digest_of(stored.algorithm(), &body)) {
            return Err(response.error(ErrorKind::Invalid, format!("changed the manifest, and stored it as {stored}")));
        }
        Ok(())
    }

    /// Sets a tag to a manifest whose digest is not SHA-256. A PUT to the tag would store it under that algorithm.
    #[boxed]
    pub async fn put_with_digest(
        &self,
        name: &RepositoryName,
        (tag, digest): (&Tag, Digest),
        media_type: &str,
        body: Bytes,
    ) -> Result<(), Error> {
        let mut url = self.repository_url(name, &format!("manifests/{digest}"));
        url.query_pairs_mut().append_pair("tag", tag.as_str());
        let request = Request::new(Method::PUT, url).body(media_type, body);
        let response = self.send_and_drain(request, &self.scope(name, "pull,push")).await?;
        if response.header("oci-tag") == Some(tag.as_str()) {
            return Ok(());
        }
        let what =
            format!("cannot point a tag to a {} digest, and the image must keep that", digest.algorithm().name());
        Err(response.error(ErrorKind::Rejected, what))
    }

    /// Deletes a tag or a manifest. Succeeds if it is already gone.
    #[boxed]
    pub async fn delete_manifest(&self, name: &RepositoryName, reference: &Reference) -> Result<(), Error> {
        let request = Request::new(Method::DELETE, self.repository_url(name, &format!("manifests/{reference}")));
        let error = match self.send(request, &self.scope(name, "delete")).await {
            Ok(_) => return Ok(()),
            Err(error) => error,
        };
        if error.is_not_found() {
            // A registry without this route answers 404 too.
            match self.head_manifest(name, reference).await {
                Ok(_) => {}
                Err(check) if check.is_not_found() => return Ok(()),
                Err(check) => return Err(check),
            }
        } else if !matches!(error.status, Some(405 | 501)) {
            return Err(error);
        }
        Err(Error { kind: ErrorKind::Rejected, ..error }.with_advice("it does not allow this deletion"))
    }
}
