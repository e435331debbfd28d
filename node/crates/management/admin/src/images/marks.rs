//! How a block affects an image, for the listings and pages that mark it.

use domain::{Digest, RepositoryName};
use state::view::{Error, View};

#[derive(Default)]
pub(crate) struct BlockMark {
    /// The reason of a block that refuses the manifest, or an empty string.
    pub(crate) reason: String,
    /// The manifest is served, but it lists one that is refused.
    pub(crate) is_partial: bool,
}

impl BlockMark {
    pub(crate) fn of(view: &View, repository: &RepositoryName, digest: Digest) -> Result<BlockMark, Error> {
        Ok(match view.block_of(repository, &digest)? {
            Some(block) => BlockMark { reason: block.reason, is_partial: false },
            None => BlockMark { reason: String::new(), is_partial: view.block_within(repository, digest)?.is_some() },
        })
    }
}
