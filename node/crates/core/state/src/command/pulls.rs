//! A batch of pull counts from one member.

use domain::{Digest, RepositoryName};

use crate::rows::Pulls;

/// The pulls that the proposing member has served since its previous report.
///
/// A node repeats a report unchanged until it is acknowledged, which can take longer than request ids are remembered.
/// `session` and `sequence` identify the repetitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullReport {
    /// A random number that the node chooses when it starts.
    pub session: u64,
    /// Increases with each new report of a session.
    pub sequence: u64,
    /// False if the node is configured not to count pulls.
    pub is_counting: bool,
    pub images: Vec<(RepositoryName, Digest, Pulls)>,
}

impl PullReport {
    /// Maximum length of `images`. Changing it needs a new format level.
    pub const IMAGES_MAX: usize = 2_000;
}
