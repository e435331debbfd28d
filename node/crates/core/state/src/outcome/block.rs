//! Why a block refuses an image (format level 20 and later).

use std::fmt;

use domain::text::escape;
use domain::{Digest, RepositoryName, Tag};

use super::gate::short;
use super::{GateCause, GateDenial, Refusal};
use crate::rows::ActiveBlock;

/// A pull, a push or a tag move that a block refuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockDenial {
    pub repository: RepositoryName,
    /// The manifest or the blob.
    pub digest: Digest,
    /// The tag that may not come back from the trash.
    pub tag: Option<Tag>,
    /// The blocked layer, if that is the cause.
    pub layer: Option<Digest>,
    pub reason: String,
}

impl BlockDenial {
    pub fn new(repository: &RepositoryName, digest: Digest, block: ActiveBlock) -> BlockDenial {
        BlockDenial { repository: repository.clone(), digest, tag: None, layer: block.layer, reason: block.reason }
    }
}

impl fmt::Display for BlockDenial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BlockDenial { repository, digest, tag, layer, reason } = self;
        match tag {
            Some(tag) => write!(f, "tag `{repository}:{tag}` cannot move to {}", short(digest))?,
            None => write!(f, "{} of `{repository}` is refused", short(digest))?,
        }
        write!(f, ", because it is blocked")?;
        if let Some(layer) = layer.filter(|layer| layer != digest) {
            write!(f, " for its layer {}", short(&layer))?;
        }
        write!(f, ": {}; use another image, or ask an operator", escape(reason))
    }
}

impl GateDenial {
    /// A verdict names a block in place of all gates.
    pub fn as_block(&self) -> Option<BlockDenial> {
        let GateDenial { repository, digest, tag, reasons } = self;
        let [(_, GateCause::Blocked { reason })] = &reasons[..] else { return None };
        Some(BlockDenial {
            repository: repository.clone(),
            digest: *digest,
            tag: tag.clone(),
            layer: None,
            reason: reason.clone(),
        })
    }
}

impl From<GateDenial> for Refusal {
    fn from(denial: GateDenial) -> Refusal {
        match denial.as_block() {
            Some(block) => Refusal::Blocked(Box::new(block)),
            None => Refusal::Gated(Box::new(denial)),
        }
    }
}
