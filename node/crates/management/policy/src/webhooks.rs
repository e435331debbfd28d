//! The defaults of a webhook's settings.

use domain::event::{Format, Kind, Kinds};

pub const TIMEOUT_MS: u64 = 15_000;
pub const THRESHOLD: u32 = 10;
pub const BACKOFF_MS: u64 = 1_000;

/// The event kinds that a webhook gets if it names none.
pub fn default_kinds(format: Format, has_region: bool) -> Vec<Kind> {
    match format {
        Format::CloudEvents | Format::CloudEventsBinary | Format::CloudEventsBatch => Kinds::DEFAULT.iter().collect(),
        // In the order in which a node lists them, so that they compare equal to stored settings.
        Format::DockerV1 | Format::DockerV2 => {
            vec![Kind::ManifestPushed, Kind::ManifestDeleted, Kind::TagMoved, Kind::TagDeleted]
        }
        Format::Acr if has_region => vec![Kind::ManifestDeleted, Kind::RegionReady],
        Format::Acr => vec![Kind::ManifestPushed, Kind::ManifestDeleted, Kind::TagMoved],
    }
}

/// True for the kinds of events that have a repository. Only those can reach a team's webhook.
pub fn is_repository_kind(kind: Kind) -> bool {
    !matches!(
        kind,
        Kind::PolicyChanged
            | Kind::RegionJoined
            | Kind::RegionCordoned
            | Kind::RegionUncordoned
            | Kind::RegionLeft
            | Kind::CopyDamaged
            | Kind::ClusterRecovered
    )
}
