//! Findings that an operator has accepted for a limited time (format level 14 and later).

use domain::Digest;

/// Selects findings, and identifies an exception.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExceptionKey {
    /// `""` covers all repositories. With `digest`, this is the image's repository.
    pub prefix: String,
    /// Its case does not matter.
    pub advisory: String,
    /// One platform manifest, or an index and its children, or [`ExceptionKey::ANY_IMAGE`].
    pub digest: Option<Digest>,
    /// The name or URL of a package. `None` covers all.
    pub package: Option<String>,
}

impl ExceptionKey {
    /// Stands for all images of one repository, without those below it. To `apply` it is an ordinary digest.
    pub const ANY_IMAGE: Digest = Digest::Sha256([0; 32]);

    /// The only image that it covers.
    pub fn image(&self) -> Option<Digest> {
        self.digest.filter(|digest| *digest != Self::ANY_IMAGE)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanException {
    pub key: ExceptionKey,
    pub reason: String,
    /// See [`domain::actor::Actor`].
    pub author: String,
    /// Unix time.
    pub created_at_ms: u64,
    /// Unix time, for display.
    pub expires_at_ms: u64,
    /// Cluster time from which the exception no longer applies.
    pub until_ms: u64,
}

impl ScanException {
    /// These limits are part of format level 14.
    pub const COUNT_MAX: u64 = 100_000;
    pub const PACKAGE_BYTES_MAX: usize = 512;
    pub const TTL_MS_MAX: u64 = 3_660 * 86_400_000;
    /// How long an expired exception is still listed.
    pub const KEPT_MS: u64 = 30 * 86_400_000;

    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.until_ms <= now_ms
    }
}
