//! Signers, gates and overrides, and the facts about images on which gates decide (format level 14 and later).

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, Revision, Severity};

/// Which signatures count as a signer's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SignerTrust {
    /// A public key in PEM format.
    Key(String),
    Keyless {
        issuer: String,
        /// A glob.
        identity: String,
        /// JSON. `None` stands for the root of the public Sigstore instance.
        trusted_root: Option<String>,
    },
}

impl SignerTrust {
    /// True if both are keyless, and differ at most in their trusted roots.
    pub(crate) fn has_same_identity(&self, other: &SignerTrust) -> bool {
        let Self::Keyless { issuer: own_issuer, identity: own_identity, .. } = self else { return false };
        matches!(other, Self::Keyless { issuer, identity, .. } if issuer == own_issuer && identity == own_identity)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signer {
    pub name: String,
    pub trust: SignerTrust,
    /// `changed.revision` identifies `trust`. Signatures that were verified under another revision do not count.
    pub changed: LastChange,
}

impl Signer {
    pub const COUNT_MAX: usize = 1000;
    /// All texts of its [`SignerTrust`].
    pub const BYTES_MAX: usize = 272 * 1024;
}

/// Who last changed a setting, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastChange {
    pub revision: Revision,
    /// The proposer's Unix time.
    pub at_ms: u64,
    /// See [`domain::actor::Actor`].
    pub actor: String,
}

/// What the images under a prefix must satisfy. It needs `signed_by`, `deny` or both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    /// Globs of the tags that can only move to an image that passes. They do not limit `pulls`.
    pub tags: Vec<String>,
    /// An image needs a signature by any one of these signers.
    pub signed_by: Vec<String>,
    /// Refuses findings of this severity or a higher one.
    pub deny: Option<Severity>,
    /// `deny` counts only the findings that have a fix.
    pub fixable: bool,
    /// `deny` accepts an image whose scan ended without a result, and a database that is too old.
    pub allow_unscanned: bool,
    /// `deny` accepts Helm charts and other artifacts that are not container images. Since format level 15.
    pub allow_artifacts: bool,
    /// Also refuses pulls of every image under the prefix that does not pass.
    pub pulls: bool,
    /// Only reports what it would refuse.
    pub observe: bool,
}

impl Gate {
    pub const COUNT_MAX: usize = 10_000;
    pub const SIGNERS_MAX: usize = 32;
    /// How long a pull gate keeps serving an image that has stopped passing, in cluster time.
    pub const GRACE_MS: u64 = 7 * 86_400_000;
    const TEAM_SUFFIX: &str = "@team";

    /// A prefix can have a gate of the operators and, from format level 16, one of its team. Keys, commands and
    /// verdicts name a gate by this id, which for the operators is just the prefix.
    pub fn id(prefix: &str, is_team: bool) -> String {
        format!("{prefix}{}", if is_team { Self::TEAM_SUFFIX } else { "" })
    }

    pub fn prefix_of(id: &str) -> &str {
        id.strip_suffix(Self::TEAM_SUFFIX).unwrap_or(id)
    }

    pub fn is_team(id: &str) -> bool {
        id.ends_with(Self::TEAM_SUFFIX)
    }

    /// Names a gate in a sentence, without an article.
    pub fn label(id: &str) -> String {
        match Self::prefix_of(id) {
            "" => "gate for all repositories".to_owned(),
            prefix if Self::is_team(id) => format!("team gate for `{prefix}`"),
            prefix => format!("gate for `{prefix}`"),
        }
    }

    /// True if the facts that `other` needs are enough for this gate.
    pub(crate) fn needs_only_facts_of(&self, other: &Gate) -> bool {
        self.signed_by.iter().all(|name| other.signed_by.contains(name))
            && (self.deny.is_none() || other.deny.is_some())
    }
}

/// A gate, and how far the leader has collected the facts that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateRow {
    pub gate: Gate,
    pub changed: LastChange,
    /// The latest settings for which every image has been checked. Until they equal `gate`, a pull is refused only if
    /// both refuse it.
    pub checked: Option<Gate>,
    /// While every image must be checked again, the revision of the latest reason.
    pub pass_due: Option<Revision>,
    /// The signers with a new trusted root, each with its oldest revision whose facts count for pulls until a pass has
    /// verified the signatures again.
    pub reverifying: Vec<(String, Revision)>,
}

impl GateRow {
    /// False until the first pass over the images has ended.
    pub fn is_ready(&self) -> bool {
        self.checked.as_ref() == Some(&self.gate)
    }

    /// True if the end of a pass changes no verdict.
    pub fn is_settled(&self) -> bool {
        self.is_ready() && self.reverifying.is_empty()
    }
}

/// Lets one digest in one repository pass every gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateOverride {
    pub reason: String,
    /// In cluster time.
    pub expires_ms: u64,
    pub changed: LastChange,
}

impl GateOverride {
    pub const COUNT_MAX: usize = 10_000;
    pub const REASON_BYTES_MAX: usize = 1024;
    pub const TTL_MS_MAX: u64 = 90 * 86_400_000;
}

/// Keeps a platform image served after its scan has stopped passing the pull gates (format level 15 and later).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PullNotice {
    /// The end of the grace period in cluster time. `None` while the image only waits for a scan or an assessment.
    pub ends_ms: Option<u64>,
    /// The worst finding, or the status of the scan.
    pub reason: String,
}

/// Records that a node has verified a signer's signature of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignatureFact {
    /// The signer's revision.
    pub signer_revision: Revision,
    /// The manifest that holds the signature. The fact counts only while that is a referrer of the image, or the target
    /// of its `.sig` tag.
    pub manifest: Digest,
}

/// The findings of one image that no exception covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    /// The findings document that it was made from.
    pub findings: Digest,
    /// The revision of the exceptions that it was made from.
    pub exceptions: Revision,
    /// Cluster time at which the first of the exceptions that it used expires.
    pub expires_ms: Option<u64>,
    /// See [`OpenFindings::group`].
    pub open: Vec<OpenFindings>,
}

impl Assessment {
    /// The findings that a gate with these settings denies, worst first.
    pub(crate) fn denied(&self, severity: Severity, only_fixable: bool) -> Vec<&OpenFindings> {
        let is_denied = |open: &&OpenFindings| open.severity >= severity && (open.is_fixable || !only_fixable);
        let mut denied: Vec<&OpenFindings> = self.open.iter().filter(is_denied).collect();
        denied.sort_by_key(|open| std::cmp::Reverse(open.severity));
        denied
    }
}

/// The findings of one severity, either with or without a fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenFindings {
    pub severity: Severity,
    pub is_fixable: bool,
    /// Distinct advisories.
    pub count: u32,
    /// One of them, for messages.
    pub advisory: String,
}

impl OpenFindings {
    pub(crate) const GROUPS_MAX: usize = 2 * Severity::ALL.len();
    pub(crate) const ADVISORY_BYTES_MAX: usize = 128;

    /// Groups findings, each of which is a severity, whether it has a fix, and an advisory.
    pub fn group<'a>(findings: impl IntoIterator<Item = (Severity, bool, &'a str)>) -> Vec<OpenFindings> {
        let mut groups: BTreeMap<(Severity, bool), BTreeSet<&str>> = BTreeMap::new();
        for (severity, is_fixable, advisory) in findings {
            groups.entry((severity, is_fixable)).or_default().insert(advisory);
        }
        let summarize = |((severity, is_fixable), advisories): ((Severity, bool), BTreeSet<&str>)| {
            let first = advisories.first().copied().unwrap_or_default();
            OpenFindings {
                severity,
                is_fixable,
                count: u32::try_from(advisories.len()).unwrap_or(u32::MAX),
                advisory: first[..first.floor_char_boundary(Self::ADVISORY_BYTES_MAX)].to_owned(),
            }
        };
        groups.into_iter().map(summarize).collect()
    }
}
