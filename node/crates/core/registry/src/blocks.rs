//! Applies blocks to what clients read, and adds to a block what a refused manifest turns out to contain.

use std::time::Duration;

use boxed::boxed;
use consensus::Origin;
use domain::{Digest, RepositoryName};
use state::Command;
use state::outcome::BlockDenial;
use state::rows::ImageParts;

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
        let view = self.metadata.reads.local_view()?;
        let name = repository.clone();
        let block = blocking(move || view.block_of_blob(&name, &digest)).await??;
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
