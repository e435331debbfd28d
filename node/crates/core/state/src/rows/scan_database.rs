//! The advisory database that scan workers use (format level 14 and later).

use domain::{Digest, Reference, RepositoryName};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanDatabase {
    pub source: Option<DatabaseSource>,
    /// Counts the activations. Findings of a lower generation are outdated.
    pub generation: u64,
    pub active: Option<ActiveDatabase>,
    /// The last candidate that was not activated. Cleared by an activation, and when the source is set.
    pub rejected: Option<RejectedDatabase>,
}

/// Where new databases appear.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseSource {
    pub advisories: DatabaseReference,
    /// The index that identifies JAR files.
    pub java: Option<DatabaseReference>,
    /// A database that was built longer ago than this is stale.
    pub max_age_ms: u64,
    /// An operator lets this candidate lack advisories of the active database. Since format level 15.
    pub accepted: Option<DatabaseCandidate>,
}

#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{repository}{}{reference}", if matches!(reference, Reference::Tag(_)) { ':' } else { '@' })]
pub struct DatabaseReference {
    pub repository: RepositoryName,
    pub reference: Reference,
}

/// The manifests that the source refers to at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseCandidate {
    pub advisories: Digest,
    pub java: Option<Digest>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseArtifact {
    pub repository: RepositoryName,
    pub manifest: Digest,
    /// The archive. It stays while the database is active, even if the manifest is deleted.
    pub layer: Digest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveDatabase {
    pub advisories: DatabaseArtifact,
    pub java: Option<DatabaseArtifact>,
    /// Unix time at which the publisher built the advisories.
    pub built_ms: u64,
    /// Unix time of the activation.
    pub activated_ms: u64,
}

impl ActiveDatabase {
    pub fn artifacts(&self) -> impl Iterator<Item = &DatabaseArtifact> {
        std::iter::once(&self.advisories).chain(&self.java)
    }

    pub fn manifests(&self) -> DatabaseCandidate {
        DatabaseCandidate { advisories: self.advisories.manifest, java: self.java.as_ref().map(|java| java.manifest) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedDatabase {
    pub candidate: DatabaseCandidate,
    /// A worker can choose this text, so escape it.
    pub reason: String,
    /// Unix time.
    pub at_ms: u64,
}

impl ScanDatabase {
    /// True without an active database, and if it exceeds its maximum age at the Unix time `wall_ms`.
    pub fn is_stale(&self, wall_ms: u64) -> bool {
        let database = self.active.as_ref().zip(self.source.as_ref());
        database.is_none_or(|(active, source)| wall_ms.saturating_sub(active.built_ms) > source.max_age_ms)
    }
}
