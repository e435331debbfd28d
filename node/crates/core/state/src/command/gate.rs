//! Commands for signers, gates and overrides, and the evidence for a gate (format level 14 and later).

use domain::{Digest, Reference, RepositoryName, Revision};

use super::deployments::ImageName;
use super::details::{Details, prefix_or_all};
use crate::rows::{Assessment, Gate, SignatureFact, SignerTrust};

/// What a node has found out about images in the repository of its command. `apply` ignores outdated items, decides
/// with the others, and stores them unless it refuses the command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    pub signatures: Vec<VerifiedSignature>,
    /// By the digest of an image manifest.
    pub assessments: Vec<(Digest, Assessment)>,
}

impl Evidence {
    /// Signatures and assessments in one proposal. Also limits the lists of [`GateChange::RecordFacts`].
    pub const ITEMS_MAX: usize = 2000;
    pub const NONE: &'static Evidence = &Evidence { signatures: Vec::new(), assessments: Vec::new() };

    pub fn len(&self) -> usize {
        self.signatures.len() + self.assessments.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedSignature {
    pub image: Digest,
    pub signer: String,
    pub fact: SignatureFact,
}

/// What a block has from format level 21 on. See [`crate::rows::Block`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockDetails {
    pub layers: Vec<Digest>,
    pub blobs: Vec<Digest>,
    /// One covered image of each repository, for the events. The first also names the block.
    pub images: Vec<ImageName>,
    /// Only for a block that an import copies.
    pub since_ms: u64,
}

impl BlockDetails {
    pub(crate) fn image(&self) -> String {
        match self.images.first() {
            Some((repository, Reference::Tag(tag))) => format!("{repository}:{tag}"),
            Some((repository, Reference::Digest(digest))) => format!("{repository}@{digest}"),
            None => String::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateChange {
    /// Adds or replaces a signer, or removes it even if gates name it. Setting the same value again changes nothing.
    SetSigner {
        name: String,
        trust: Option<SignerTrust>,
    },
    /// Adds, replaces or removes a gate. `prefix` is its [`Gate::id`], and `""` covers all repositories.
    SetGate {
        prefix: String,
        gate: Option<Gate>,
    },
    /// Adds or replaces an override. The image need not exist yet.
    SetOverride {
        repository: RepositoryName,
        digest: Digest,
        reason: String,
        ttl_ms: u64,
    },
    RemoveOverride {
        repository: RepositoryName,
        digest: Digest,
    },
    /// Adds or replaces a block, or removes it if there is no `reason`.
    SetBlock {
        digest: Digest,
        /// The import that follows the registry where the block was made. Empty for this cluster's own.
        import: String,
        reason: Option<String>,
        parts: Vec<Digest>,
        details: Box<BlockDetails>,
    },
    /// Adds the contents of a blocked manifest to its blocks, once a push or an upstream has shown them.
    ExtendBlocks {
        manifest: Digest,
        parts: Vec<Digest>,
        blobs: Vec<Digest>,
    },
    /// Adds one page of the content from before an upgrade to the index of digests.
    AdvanceDigestIndex,
    /// Stores facts, and takes the `checked` images off the queue unless they were queued after revision `seen`.
    /// Queues the `deferred` images, which the proposer could not check.
    RecordFacts {
        repository: RepositoryName,
        evidence: Evidence,
        checked: Vec<Digest>,
        deferred: Vec<Digest>,
        seen: Revision,
    },
    /// Reports that every image under a gate has been checked, in a pass that began at revision `seen`.
    FinishPass {
        prefix: String,
        seen: Revision,
        /// The gate [is settled](crate::rows::GateRow::is_settled), so reads need not wait for this command.
        is_settled: bool,
    },
}

impl GateChange {
    /// False for the commands that only nodes propose. The others are audited.
    pub(crate) fn is_operator_change(&self) -> bool {
        !matches!(
            self,
            Self::RecordFacts { .. } | Self::FinishPass { .. } | Self::ExtendBlocks { .. } | Self::AdvanceDigestIndex
        )
    }

    /// The action, target and details. Audit records store them, so they must not change.
    pub(crate) fn describe(&self) -> (&'static str, String, Details) {
        let or_all = |prefix: &str| prefix_or_all(prefix).to_owned();
        match self {
            Self::SetSigner { name, trust: Some(trust) } => ("signer.set", name.clone(), trust_details(trust)),
            Self::SetSigner { name, trust: None } => ("signer.remove", name.clone(), vec![]),
            Self::SetGate { prefix, gate: Some(gate) } => ("gate.set", or_all(prefix), gate_details(gate)),
            Self::SetGate { prefix, gate: None } => ("gate.remove", or_all(prefix), vec![]),
            Self::SetOverride { repository, digest, reason, ttl_ms } => {
                let details = vec![("reason", reason.clone()), ("ttl-ms", ttl_ms.to_string())];
                ("gate.override", format!("{repository}@{digest}"), details)
            }
            Self::RemoveOverride { repository, digest } => {
                ("gate.override.remove", format!("{repository}@{digest}"), vec![])
            }
            Self::SetBlock { digest, import, reason, details, .. } => {
                let action = if reason.is_some() { "block.create" } else { "block.remove" };
                let named = details.images.first().map(|(repository, _)| format!("{repository}@{digest}"));
                (action, named.unwrap_or_else(|| digest.to_string()), block_details(import, reason.as_deref(), details))
            }
            Self::ExtendBlocks { manifest, parts, .. } => {
                ("block.extend", manifest.to_string(), vec![("parts", parts.len().to_string())])
            }
            Self::AdvanceDigestIndex => ("digest.index", String::new(), vec![]),
            Self::RecordFacts { repository, evidence, checked, .. } => {
                let details = vec![("facts", evidence.len().to_string()), ("checked", checked.len().to_string())];
                ("gate.facts", repository.to_string(), details)
            }
            Self::FinishPass { prefix, seen, .. } => ("gate.pass", or_all(prefix), vec![("seen", seen.to_string())]),
        }
    }
}

fn block_details(import: &str, reason: Option<&str>, block: &BlockDetails) -> Details {
    /// An image has one for each platform.
    const LAYERS_MAX: usize = 16;
    let layers = Vec::from_iter(block.layers.iter().take(LAYERS_MAX).map(Digest::to_string));
    let mut details = vec![
        ("image", block.image()),
        ("reason", reason.unwrap_or_default().to_owned()),
        ("import", import.to_owned()),
        ("layers", layers.join(" ")),
    ];
    details.retain(|(_, value)| !value.is_empty());
    details
}

/// A key or a trusted root appears as the digest of its text.
fn trust_details(trust: &SignerTrust) -> Details {
    let digest = |text: &String| domain::Algorithm::Sha256.digest(text.as_bytes()).to_string();
    match trust {
        SignerTrust::Key(pem) => vec![("key-pem", digest(pem))],
        SignerTrust::Keyless { issuer, identity, trusted_root } => {
            let mut details = vec![("issuer", issuer.clone()), ("identity", identity.clone())];
            details.extend(trusted_root.as_ref().map(|root| ("trusted-root", digest(root))));
            details
        }
    }
}

fn gate_details(gate: &Gate) -> Details {
    let Gate { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe } = gate;
    let flag = |is_set: &bool| if *is_set { "true".to_owned() } else { String::new() };
    let mut details = vec![
        ("tags", tags.join(" ")),
        ("signed-by", signed_by.join(" ")),
        ("deny", deny.map(|severity| severity.to_string()).unwrap_or_default()),
        ("fixable", flag(fixable)),
        ("allow-unscanned", flag(allow_unscanned)),
        ("allow-artifacts", flag(allow_artifacts)),
        ("pulls", flag(pulls)),
        ("observe", flag(observe)),
    ];
    details.retain(|(_, value)| !value.is_empty());
    details
}
