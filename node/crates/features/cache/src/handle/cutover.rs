//! Manifest reads, pushes and deletions while the old registry is still in use. Local writes take precedence over it.

use boxed::boxed;
use consensus::Origin;
use domain::{Reference, RepositoryName};
use registry::manifest::{DeleteError, PutError, PutOutcome, PutRequest, StoredManifest};
use registry::{AsOf, Condition, ReadOptions, ingest};
use state::outcome::{GateDenial, Refusal};

use super::{Error, Handle, ManifestRequest, Served, Warning};
use crate::answer::{Answer, Content, Found, Mode, Query};
use crate::health::Failure;
use crate::lookup::parse_parts;
use crate::source::Source;

impl Handle {
    pub(super) async fn manifest_with_fallback(
        &self,
        source: &Source,
        request: ManifestRequest<'_>,
        mut stored: Option<StoredManifest>,
    ) -> Result<Served<StoredManifest>, Error> {
        if let Some(manifest) = stored.take_if(|_| matches!(request.reference, Reference::Digest(_))) {
            return Ok(manifest.into());
        }
        if self.is_overridden(source, request.reference)? {
            return self.read_confirmed(request).await;
        }
        // A client abandons its push if this check fails, whereas a 404 only makes it send the manifest.
        let can_do_without = stored.is_some() || request.may_be_pushing;
        let timeout = can_do_without.then(|| source.remote.settings.timeout());
        let query = Query::Manifest(request.reference.clone());
        let Answer { found, failure, revision, .. } = self.lookups.ask(source, &query, Mode::Cached, timeout).await;
        // The lookup or a client may have changed the tag in the meantime.
        let options = ReadOptions { min_revision: request.options.min_revision.max(Some(revision)), ..request.options };
        let view = self.registry.manifests().view(request.repository, options).await?;
        let warning = match (found, failure) {
            _ if source.is_detached(&view)? || source.is_overridden(&view, request.reference)? => None,
            (_, Some(failure)) if !can_do_without => return Err(failure.into()),
            (_, Some(_)) => Some(Warning::Stale),
            (Found::Missing, None) => Some(Warning::Gone),
            (Found::Unstored(content), None) if !source.is_overridden(&view, &Reference::Digest(content.digest))? => {
                match Box::pin(self.promotion_denial(request, &content)).await? {
                    // A stale view may lack a local push or deletion, so the response must carry its warning.
                    None => {
                        let as_of = AsOf::from_view(&view);
                        return Ok(StoredManifest { as_of, ..self.unstored(content) }.into());
                    }
                    Some(denial) if !can_do_without => return Err(PutError::Gated(Box::new(denial)).into()),
                    Some(_) => Some(Warning::Stale),
                }
            }
            (_, None) => None,
        };
        Ok(Served { warning, ..self.read_confirmed(ManifestRequest { options, ..request }).await? })
    }

    /// Serving the source's manifest under a tag amounts to moving the tag, so the promotion gate applies.
    async fn promotion_denial(
        &self,
        request: ManifestRequest<'_>,
        content: &Content,
    ) -> Result<Option<GateDenial>, Error> {
        let Reference::Tag(tag) = request.reference else { return Ok(None) };
        let manifest = self.unstored(content.clone());
        Ok(self.registry.manifests().check_unstored_tag(request.repository, tag, &manifest).await?)
    }

    /// Stores a client's manifest. During a cut-over, the client may have sent its children to the source.
    #[boxed]
    pub async fn manifest_put(&self, put: PutRequest) -> Result<PutOutcome, Error> {
        // A read-only repository may have had its cut-over. If that cannot be confirmed, the push itself fails.
        if matches!(self.reads.local_view().and_then(|view| view.push_refusal(&put.repository)), Ok(Some(_))) {
            drop(Box::pin(self.catch_up(&put.repository)).await);
        }
        let copied = match self.fallback(&put.repository)? {
            Some(source) => Box::pin(self.copy_children(&source, &put)).await,
            None => Ok(()),
        };
        match (self.registry.manifests().put(put).await, copied) {
            (Err(PutError::Missing { .. }), Err(failure)) => Err(failure.into()),
            (result, _) => Ok(result?),
        }
    }

    async fn copy_children(&self, source: &Source, put: &PutRequest) -> Result<(), Failure> {
        let parts = parse_parts(put.body.clone(), put.content_type.clone()).await?;
        // Catch up with blobs that were just pushed to other regions.
        self.reads.view(consensus::ReadConsistency::Pull, None).await.map(drop).map_err(Failure::other)?;
        self.lookups.copy_for_push(source, parts).await
    }

    /// Deletes a tag or manifest. One that exists only at the source of a cut-over is stored first, so that its
    /// deletion is checked like any other and leaves a tombstone.
    #[boxed]
    pub async fn manifest_delete(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        condition: Option<Condition>,
        origin: Origin,
    ) -> Result<AsOf, Error> {
        let delete = || self.registry.manifests().delete(repository, reference, condition.clone(), origin.clone());
        let result = delete().await;
        let is_unknown = matches!(result, Err(DeleteError::Unknown { .. } | DeleteError::UnknownRepository { .. }));
        if is_unknown && Box::pin(self.store_for_deletion(repository, reference)).await? {
            return Ok(delete().await?);
        }
        Ok(result?)
    }

    /// Stores a tag or manifest from the source of a cut-over. Returns false if there is nothing to store.
    #[boxed]
    pub async fn store_for_deletion(&self, repository: &RepositoryName, reference: &Reference) -> Result<bool, Error> {
        let Some(source) = self.fallback(repository)? else { return Ok(false) };
        if self.is_overridden(&source, reference)? {
            return Ok(false);
        }
        let content = match self.lookups.ask(&source, &Query::Manifest(reference.clone()), Mode::Cached, None).await {
            Answer { failure: Some(failure), .. } => return Err(failure.into()),
            Answer { found: Found::Unstored(content), .. } => content,
            Answer { found, .. } => return Ok(found != Found::Missing),
        };
        let tag = match reference {
            Reference::Tag(tag) => Some((tag.clone(), Condition::Absent)),
            Reference::Digest(_) => None,
        };
        match self.lookups.put(&source, &content, tag).await {
            // After a concurrent push, copy or deletion, the state decides.
            Ok(()) | Err(ingest::Error::Refused(Refusal::Precondition { .. } | Refusal::Remote(_))) => Ok(true),
            Err(error) => Err(Failure::other(format!("cannot record the deletion of `{reference}`: {error}")).into()),
        }
    }

    fn fallback(&self, repository: &RepositoryName) -> Result<Option<Source>, Error> {
        Ok(self.sources.resolve(repository)?.filter(Source::is_fallback))
    }

    fn is_overridden(&self, source: &Source, reference: &Reference) -> Result<bool, Error> {
        Ok(source.is_overridden(&self.reads.local_view()?, reference)?)
    }
}
