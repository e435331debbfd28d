//! The images that clusters report as deployed (format level 20 and later). The limits are part of that level.

/// A cluster, or anything else that reports what it runs. Its id is `NAME`, or `ACCOUNT/NAME` for a registry account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reporter {
    /// The Unix time of its last report.
    pub at_ms: u64,
    /// The tags and digests in its list, including those that have left it.
    pub entries: u32,
    /// Why its last report may lack images. Empty if it was complete (format level 21 and later).
    pub problem: String,
}

impl Reporter {
    pub const COUNT_MAX: usize = 20_000;
    pub const OF_ACCOUNT_MAX: usize = 2_000;
    pub const ENTRIES_MAX: usize = 1_000_000;

    /// The account in an id, which is empty if there is none, and the name.
    pub fn split(id: &str) -> (&str, &str) {
        id.rsplit_once('/').unwrap_or(("", id))
    }
}

/// A tag or a digest in a reporter's list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deployment {
    /// Set once it has left the list: the cluster time until which it stays protected.
    pub until_ms: Option<u64>,
}

impl Deployment {
    /// Covers a rollback.
    pub const GRACE_MS: u64 = 7 * 86_400_000;

    pub fn is_active(self, now_ms: u64) -> bool {
        self.until_ms.is_none_or(|until_ms| now_ms < until_ms)
    }
}

/// A deployment, as its reporter's list stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeploymentEntry {
    pub deployment: Deployment,
    /// The kinds of Kubernetes objects that name the image, sorted. Empty if they are unknown.
    pub kinds: Vec<String>,
}
