//! Why a gate refuses an image, and why a signer, gate or override is invalid (format level 14 and later).

use std::fmt;

use domain::text::escape;
use domain::{Digest, RepositoryName, Severity, Tag};

use crate::rows::{Gate, GateOverride};

/// Reasons that a message spells out.
const REASONS_SHOWN_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateError {
    #[error("signer `{}` not found; run `cluster-cli signer list` to list the signers", escape(.name))]
    UnknownSigner { name: String },
    #[error("the prefix has no gate; run `cluster-cli gate list` to list the gates")]
    UnknownGate,
    #[error("the image has no override, or it has expired")]
    UnknownOverride,
    /// A gate names a signer that does not exist.
    #[error("signer `{}` does not exist; add it first with `cluster-cli signer create`", escape(.name))]
    MissingSigner { name: String },
    #[error("the gate would check nothing; name a signer, or a severity to deny")]
    NoRequirement,
    #[error("the gate would apply to nothing; name the tags that it guards, or let it guard pulls")]
    NoTarget,
    #[error("the settings for fixes, artifacts and unscanned images have no effect; name a severity to deny")]
    NoSeverity,
    #[error("an override or a block needs a reason of 1 to {} bytes", GateOverride::REASON_BYTES_MAX)]
    Reason,
}

/// One requirement that an image does not meet. `image` is the image itself, or a manifest under its index.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum GateCause {
    /// None of these signers has a verified signature.
    #[display("it has no valid signature by `{}`", signers.join("` or `"))]
    Unsigned { signers: Vec<String> },
    /// The repository is not scanned, or there is no database.
    #[display("it needs a vulnerability scan, but scanning is not set up")]
    ScanningOff,
    /// The image has not been scanned yet, or not with the active database.
    #[display("the scan of {} has not finished", short(image))]
    ScanPending { image: Digest },
    /// The scan ended without a result. `status` is its code, such as `no_packages`.
    #[display("{} was not fully scanned ({status})", short(image))]
    NotScanned { image: Digest, status: String },
    #[display("the vulnerability database is older than its maximum age")]
    DatabaseStale,
    /// The findings have not been compared with the current exceptions.
    #[display("the findings of {} have not been compared with the exceptions yet", short(image))]
    Unassessed { image: Digest },
    /// `severity` is the highest, and `advisory` is an example of it.
    #[display("{} has {} {} ({severity})", short(image), vulnerabilities(*count), escape(advisory))]
    Vulnerable { image: Digest, severity: Severity, count: u32, advisory: String },
    #[display("{} is not in the repository, so it has no scan", short(image))]
    MissingImage { image: Digest },
    /// The index has more manifests than a gate examines.
    #[display("the index has too many manifests to check")]
    TooManyImages,
    /// No gate is needed for this, and nothing exempts from it.
    #[display("it is blocked: {}", escape(reason))]
    Blocked { reason: String },
}

impl GateCause {
    /// Outcomes store these codes, so they must not change.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unsigned { .. } => "unsigned",
            Self::ScanningOff => "scanning_off",
            Self::ScanPending { .. } => "scan_pending",
            Self::NotScanned { .. } => "not_scanned",
            Self::DatabaseStale => "database_stale",
            Self::Unassessed { .. } => "unassessed",
            Self::Vulnerable { .. } => "vulnerable",
            Self::MissingImage { .. } => "missing_image",
            Self::TooManyImages => "too_many_images",
            Self::Blocked { .. } => "blocked",
        }
    }

    /// The next step, for the image `digest` that the gate has examined.
    pub fn remedy(&self, repository: &RepositoryName, digest: &Digest) -> String {
        match self {
            Self::Unsigned { .. } => format!(
                "push the image by digest and sign it, or run `cluster-cli gate check {repository}@{digest}` to see \
                 why its signatures do not count"
            ),
            Self::ScanningOff => format!(
                "ask an operator to set a vulnerability database and to run `cluster-cli policy set {repository} \
                 --scan on`"
            ),
            Self::ScanPending { .. } => {
                format!("run `cluster-cli wait --for scanned={repository}@{digest}`, then try again")
            }
            Self::NotScanned { image, .. } => format!(
                "run `cluster-cli scan show {repository}@{image}` to see why, or ask an operator for an override"
            ),
            Self::DatabaseStale => "ask an operator to update it; see `cluster-cli scan status`".to_owned(),
            Self::Unassessed { .. } => "try again in a few seconds".to_owned(),
            Self::Vulnerable { image, .. } => format!(
                "fix the findings that `cluster-cli scan show {repository}@{image}` lists, or ask an operator for an \
                 exception"
            ),
            Self::MissingImage { .. } => "push it by digest or with a tag that no gate guards first".to_owned(),
            Self::TooManyImages => "split the index, or ask an operator for an override".to_owned(),
            Self::Blocked { .. } => "use another image, or ask an operator".to_owned(),
        }
    }
}

/// Introduces the advisory that a cause names.
fn vulnerabilities(count: u32) -> String {
    if count == 1 { "the vulnerability".to_owned() } else { format!("{count} vulnerabilities, such as") }
}

/// The algorithm and 12 hex digits.
pub(super) fn short(digest: &Digest) -> String {
    digest.to_string().chars().take(19).collect()
}

/// A tag move or a pull that gates refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateDenial {
    pub repository: RepositoryName,
    pub digest: Digest,
    /// The tag that may not move. `None` for a pull.
    pub tag: Option<Tag>,
    /// The first few causes, each with the prefix of its gate. Never empty.
    pub reasons: Vec<(String, GateCause)>,
}

impl GateDenial {
    /// The message for a reader without a role, if the usual one names `cluster-cli`.
    pub fn without_cli(&self) -> Option<String> {
        let remedy = match self.reasons.first()?.1 {
            GateCause::Unassessed { .. }
            | GateCause::MissingImage { .. }
            | GateCause::TooManyImages
            | GateCause::Blocked { .. } => return None,
            GateCause::Unsigned { .. } => "push the image by digest and sign it, or ask an operator",
            GateCause::DatabaseStale => "ask an operator to update it",
            GateCause::Vulnerable { .. } => {
                "fix the findings that the console lists, or ask an operator for an exception"
            }
            GateCause::ScanPending { .. } => "try again once the scan has finished",
            GateCause::NotScanned { .. } => "see the reason in the console, or ask an operator for an override",
            GateCause::ScanningOff => "ask an operator to set it up",
        };
        Some(format!("{}; {remedy}", self.causes()))
    }

    /// The message without its remedy.
    pub fn causes(&self) -> String {
        let GateDenial { repository, digest, tag, reasons } = self;
        let mut text = match tag {
            Some(tag) => format!("tag `{repository}:{tag}` cannot move to {}", short(digest)),
            None => format!("image {} of `{repository}` is refused", short(digest)),
        };
        let mut previous = None;
        for (prefix, cause) in reasons.iter().take(REASONS_SHOWN_MAX) {
            let joint = if previous.is_some() { ", and" } else { "" };
            if previous.replace(prefix) == Some(prefix) {
                text += &format!(", and {cause}");
            } else if matches!(cause, GateCause::Blocked { .. }) {
                text += &format!(", because {cause}");
            } else {
                text += &format!("{joint} under the {}: {cause}", Gate::label(prefix));
            }
        }
        if reasons.len() > REASONS_SHOWN_MAX {
            text += ", among other causes";
        }
        text
    }
}

impl fmt::Display for GateDenial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GateDenial { repository, digest, reasons, .. } = self;
        f.write_str(&self.causes())?;
        reasons.first().map_or(Ok(()), |(_, cause)| write!(f, "; {}", cause.remedy(repository, digest)))
    }
}
