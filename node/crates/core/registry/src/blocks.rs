//! Applies blocks to what clients read, and adds to a block what a refused manifest turns out to contain.

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::{Digest, RepositoryName};
use state::outcome::BlockDenial;
use state::rows::ImageParts;
use state::scope::ReadTarget;
use state::{Command, View};

use crate::fault::ReadFault;
use crate::lookup_cache;
use crate::read::{MetadataClient, blocking};

/// How long a refusal waits for its block to be extended. The next refusal tries again.
const EXTENSION_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Blocks {
    metadata: MetadataClient,
}

impl Blocks {
    pub(crate) fn new(metadata: MetadataClient) -> Self {
        Blocks { metadata }
    }

    /// False if a few reads show that [`Blocks::check_blob`] refuses nothing.
    pub fn may_refuse_blob(&self, repository: &RepositoryName, digest: Digest) -> Result<bool, ReadFault> {
        Ok(lookup_cache::may_block_blob(&self.metadata.reads.local_view()?, repository, digest)?)
    }

    /// Returns the reason if a blob is a blocked layer, or only blocked images use it.
    #[boxed]
    pub async fn check_blob(
        &self,
        repository: &RepositoryName,
        digest: Digest,
    ) -> Result<Option<BlockDenial>, ReadFault> {
        let find = |view: View| {
            let name = repository.clone();
            blocking(move || view.block_of_blob(&name, &digest))
        };
        let mut block = find(self.metadata.reads.local_view()?).await??;
        // The client may have the manifest of a fixed image, which shares this blob, from a node that is ahead.
        if block.as_ref().is_some_and(|block| block.layer.is_none())
            && let Ok(view) =
                self.metadata.view_of(ReadTarget::Manifests(repository), ReadConsistency::Pull, None).await
        {
            block = find(view).await??;
        }
        Ok(block.map(|block| BlockDenial::new(repository, digest, block)))
    }

    /// Returns the reason if a manifest that references `parts` is blocked, and then extends its block.
    #[boxed]
    pub async fn check_unstored(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        parts: ImageParts,
    ) -> Result<Option<BlockDenial>, ReadFault> {
        let view = self.metadata.reads.local_view()?;
        if !view.has_blocks()? {
            return Ok(None);
        }
        let name = repository.clone();
        let find = move || view.block_of_unstored(&name, &digest, &parts).map(|block| (block, parts));
        let (Some(block), parts) = blocking(find).await?? else { return Ok(None) };
        self.extend(repository, digest, parts).await?;
        Ok(Some(BlockDenial::new(repository, digest, block)))
    }

    /// A digest can be blocked before any repository has it. Its body must have been verified against the digest.
    pub(crate) async fn extend(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        parts: ImageParts,
    ) -> Result<(), ReadFault> {
        let view = self.metadata.reads.local_view()?;
        let name = repository.clone();
        let change = blocking(move || view.block_extension(&name, digest, parts)).await??;
        let Some(change) = change.filter(|_| self.metadata.reads.quorum().has_quorum) else { return Ok(()) };
        let proposal = self.metadata.writes.propose(Origin::system(), Command::Gate(change));
        if !matches!(tokio::time::timeout(EXTENSION_TIMEOUT, proposal).await, Ok(Ok(_))) {
            tracing::info!(%repository, %digest, "could not add the parts of a refused manifest to its block");
        }
        Ok(())
    }
}
