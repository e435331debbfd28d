//! Changes the list of a reporter of deployed images (format level 20 and later).

use domain::{Reference, RepositoryName};

pub type ImageName = (RepositoryName, Reference);

/// A part of the difference between a report and the stored list. Without changes, it shows that the reporter is alive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeploymentReport {
    /// See [`crate::rows::Reporter`].
    pub reporter: String,
    pub added: Vec<ImageName>,
    /// These start their grace period.
    pub released: Vec<ImageName>,
    /// These lose their protection immediately.
    pub removed: Vec<ImageName>,
    /// The reporter goes with its last entry.
    pub is_removal: bool,
    /// The kinds of objects that name the `added` images (format level 21 and later).
    pub kinds: Vec<String>,
    /// Replaces the reporter's [`problem`](crate::rows::Reporter::problem) (format level 21 and later).
    pub problem: Option<String>,
}

impl DeploymentReport {
    /// Changes in one command. Each writes two rows.
    pub const CHANGES_MAX: usize = 1_000;
}
