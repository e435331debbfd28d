//! Event kinds, event positions and webhook payload formats.

use std::str::FromStr;

use crate::ids::Revision;

/// Defines an enum with stable ordinals and user-facing names.
macro_rules! named {
    ($(#[$about:meta])* $name:ident $label:literal
        { $($(#[$doc:meta])* $variant:ident = $ordinal:literal $text:literal,)+ }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$doc])* $variant = $ordinal,)+
        }

        impl $name {
            pub const ALL: &[$name] = &[$($name::$variant),+];

            /// The user-facing name.
            pub fn name(self) -> &'static str {
                match self {
                    $($name::$variant => $text,)+
                }
            }

            pub fn from_ordinal(ordinal: u32) -> Option<$name> {
                $name::ALL.iter().copied().find(|variant| *variant as u32 == ordinal)
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<$name, String> {
                let found = $name::ALL.iter().copied().find(|variant| variant.name().eq_ignore_ascii_case(text));
                found.ok_or_else(||
                    format!("unknown {} `{text:.100}`; expected one of: {}", $label, [$($text),+].join(", ")))
            }
        }
    };
}

named! {
    /// The type of an event.
    Kind "event kind" {
        /// A manifest was added to a repository.
        ManifestPushed = 0 "manifest-pushed",
        /// A client or a retention policy deleted a manifest.
        ManifestDeleted = 1 "manifest-deleted",
        /// A tag was created or now points to a different manifest.
        TagMoved = 2 "tag-moved",
        /// A tag was deleted, directly or together with its manifest.
        TagDeleted = 3 "tag-deleted",
        /// A client mounted a blob.
        BlobMounted = 4 "blob-mounted",
        /// A client deleted a blob from a repository.
        BlobDeleted = 5 "blob-deleted",
        /// A member of a region is the first there to have applied a tag and to store all of its blobs.
        RegionReady = 6 "region-ready",
        /// A repository received its first push.
        RepositoryCreated = 7 "repository-created",
        /// The policy of a prefix was set.
        PolicyChanged = 8 "policy-changed",
        /// A region's first member finished its backfill, so the region counts towards durability.
        RegionJoined = 9 "region-joined",
        /// Every member of a region is now cordoned.
        RegionCordoned = 10 "region-cordoned",
        /// A cordoned region has an uncordoned member again.
        RegionUncordoned = 11 "region-uncordoned",
        /// A region's last member was removed, or the region was merged into another.
        RegionLeft = 12 "region-left",
        /// A region found its replica of a blob corrupt or missing.
        CopyDamaged = 13 "copy-damaged",
        /// Disaster recovery started a new incarnation of the cluster. The most recent earlier writes may be lost.
        ClusterRecovered = 14 "cluster-recovered",
        /// A repository was deleted and has left the catalog.
        RepositoryDeleted = 15 "repository-deleted",
        /// An import changed a repository. This replaces the events for its manifests and tags.
        RepositoryImported = 16 "repository-imported",
        /// An upstream no longer has a tag that the cache still serves.
        UpstreamTagGone = 17 "upstream-tag-gone",
        /// A new advisory database added a finding to an image that was used in the last seven days.
        VulnerabilityFound = 18 "vulnerability-found",
        /// A pull gate will refuse an image that it serves, when the grace period ends.
        PullRefusalScheduled = 19 "pull-refusal-scheduled",
        /// An image or a layer was blocked.
        ImageBlocked = 20 "image-blocked",
        /// A block was removed.
        ImageUnblocked = 21 "image-unblocked",
    }
}

named! {
    /// The payload format of a webhook.
    Format "format" {
        /// CloudEvents 1.0, structured mode.
        CloudEvents = 1 "cloudevents",
        /// CloudEvents 1.0, binary mode: attributes in headers.
        CloudEventsBinary = 2 "cloudevents-binary",
        /// CloudEvents 1.0, batched mode.
        CloudEventsBatch = 3 "cloudevents-batch",
        /// The notifications of distribution 2, which GitLab reads.
        DockerV1 = 4 "docker-v1",
        /// Like `DockerV1`, with the media type of distribution 3.
        DockerV2 = 5 "docker-v2",
        /// The webhooks of Azure Container Registry.
        Acr = 6 "acr",
    }
}

impl Format {
    /// The event kinds that this format can represent.
    pub fn kinds(self) -> Kinds {
        let images =
            Kinds::from_slice(&[Kind::ManifestPushed, Kind::ManifestDeleted, Kind::TagMoved, Kind::RegionReady]);
        match self {
            Format::CloudEvents | Format::CloudEventsBinary | Format::CloudEventsBatch => Kinds::from_slice(Kind::ALL),
            Format::DockerV1 | Format::DockerV2 => {
                images.union(Kinds::from_slice(&[Kind::TagDeleted, Kind::BlobMounted, Kind::BlobDeleted]))
            }
            // ACR receivers treat every `delete` as a manifest deletion.
            Format::Acr => images,
        }
    }
}

/// A bit set of event kinds, indexed by ordinal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kinds(pub u32);

impl Kinds {
    /// The kinds recorded by default: all kinds of format level 8 except blob mounts and blob deletions.
    pub const DEFAULT: Kinds = Kinds(0x7fcf);
    /// The kinds that are recorded regardless of the settings.
    pub const ALWAYS: Kinds = Kinds(
        1 << Kind::RepositoryImported as u32
            | 1 << Kind::UpstreamTagGone as u32
            | 1 << Kind::VulnerabilityFound as u32
            | 1 << Kind::PullRefusalScheduled as u32
            | 1 << Kind::ImageBlocked as u32
            | 1 << Kind::ImageUnblocked as u32,
    );

    pub fn from_slice(kinds: &[Kind]) -> Kinds {
        Kinds(kinds.iter().fold(0, |bits, kind| bits | 1 << *kind as u32))
    }

    pub fn contains(self, kind: Kind) -> bool {
        self.0 & 1 << kind as u32 != 0
    }

    pub fn union(self, other: Kinds) -> Kinds {
        Kinds(self.0 | other.0)
    }

    pub fn iter(self) -> impl Iterator<Item = Kind> {
        Kind::ALL.iter().copied().filter(move |kind| self.contains(*kind))
    }
}

/// The position of an event in the cluster-wide order, written as `128/2`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{revision}/{number}")]
pub struct Position {
    /// The Raft log entry that caused the event.
    pub revision: Revision,
    /// The event's number within that entry, starting at 1.
    pub number: u32,
}

impl Position {
    /// The position after all events of earlier revisions and before those of `revision`.
    pub fn before(revision: Revision) -> Position {
        Position { revision, number: 0 }
    }

    pub fn previous(self) -> Position {
        Position { number: self.number.saturating_sub(1), ..self }
    }
}

impl FromStr for Position {
    type Err = String;

    /// Accepts a position, or a full event id, which ends with a position.
    fn from_str(text: &str) -> Result<Position, String> {
        let mut parts = text.rsplit('/');
        let mut read = || {
            let number = parts.next()?.parse().ok()?;
            Some(Position { revision: Revision(parts.next()?.parse().ok()?), number })
        };
        read().ok_or_else(|| format!("invalid event position `{text:.100}`: expected REVISION/NUMBER, such as 128/2"))
    }
}

/// `REVISION/NUMBER[@TIME]`: an event that a reader has seen. A cluster that returns to a snapshot uses the same
/// positions again, but at other times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermark {
    pub position: Position,
    /// Unknown if the event had expired. A stored watermark may also lack it.
    pub at_ms: Option<u64>,
}

impl std::fmt::Display for Watermark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.position)?;
        self.at_ms.map_or(Ok(()), |at_ms| write!(f, "@{at_ms}"))
    }
}

impl FromStr for Watermark {
    type Err = String;

    fn from_str(text: &str) -> Result<Watermark, String> {
        let Some((position, time)) = text.split_once('@') else {
            return Ok(Watermark { position: text.parse()?, at_ms: None });
        };
        let invalid = |_| format!("invalid event time `{time:.100}`: expected Unix time in milliseconds");
        Ok(Watermark { position: position.parse()?, at_ms: Some(time.parse().map_err(invalid)?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_events_and_later_kinds_are_off_by_default() {
        let off: Vec<_> =
            Kind::ALL.iter().filter(|kind| !Kinds::DEFAULT.union(Kinds::ALWAYS).contains(**kind)).collect();
        assert_eq!(off, [&Kind::BlobMounted, &Kind::BlobDeleted, &Kind::RepositoryDeleted]);
    }

    #[test]
    fn parses_position_and_full_event_id() {
        let position = Position { revision: Revision(128), number: 2 };
        assert_eq!((position.to_string().parse(), "7f3a-1/128/2".parse()), (Ok(position), Ok(position)));
        for text in ["", "128", "/2", "128/", "128/-1", "a/b"] {
            assert!(text.parse::<Position>().is_err(), "{text}");
        }
    }
}
