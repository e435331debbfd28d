//! Checks that tags behave as linearizable registers. Performs no I/O.
//!
//! Revisions order all writes, so no search is needed. A history is linearizable if no read returns less than what any
//! client had seen when it began, every write is ordered after all of that, and every value read was really written.

use std::collections::BTreeMap;

use domain::{Digest, RepositoryName, Revision, Tag};

pub const REPOSITORIES: [&str; 3] = ["own/api", "own/web", "other/api"];
pub const TAGS: [&str; 2] = ["latest", "edge"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub repository: &'static str,
    pub tag: &'static str,
}

impl Key {
    pub fn all() -> impl Iterator<Item = Key> {
        REPOSITORIES.into_iter().flat_map(|repository| TAGS.map(|tag| Key { repository, tag }))
    }

    pub fn repository(self) -> RepositoryName {
        RepositoryName::parse(self.repository).expect("valid repository name")
    }

    pub fn tag(self) -> Tag {
        Tag::parse(self.tag).expect("valid tag")
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.repository, self.tag)
    }
}

/// The kind of response from which a client learned of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    #[default]
    Write,
    LinearizableRead,
    LocalRead,
}

/// The oldest revision of a tag that a linearizable read may return.
#[derive(Clone, Copy, Debug, Default)]
pub struct LowerBound {
    revision: Revision,
    source: Source,
}

impl LowerBound {
    pub fn check(self, key: Key, seen: Revision) -> Result<(), String> {
        if seen >= self.revision {
            return Ok(());
        }
        let earlier = match self.source {
            Source::Write => "was acknowledged",
            Source::LinearizableRead => "was returned by a linearizable read",
            Source::LocalRead => "was returned by a local read",
        };
        Err(format!("returned {key} at revision {seen} after {} {earlier}", self.revision))
    }
}

/// Everything that clients have seen.
#[derive(Default)]
pub struct Oracle {
    bounds: BTreeMap<Key, LowerBound>,
    values: BTreeMap<Revision, (Key, Digest)>,
    /// For each write, the newest revision that any client had seen when it began.
    writes: BTreeMap<Digest, Revision>,
}

impl Oracle {
    /// Call this when a read begins.
    pub fn lower_bound(&self, key: Key) -> LowerBound {
        self.bounds.get(&key).copied().unwrap_or_default()
    }

    /// Every write has its own digest.
    pub fn begin_write(&mut self, digest: Digest) {
        self.writes.insert(digest, self.values.keys().next_back().copied().unwrap_or_default());
    }

    /// Records a response. Returns true if it raises the tag's lower bound.
    pub fn observe(&mut self, key: Key, revision: Revision, digest: Digest, source: Source) -> Result<bool, String> {
        let earlier = self.writes.get(&digest).ok_or_else(|| format!("{key} names {digest}, which no client wrote"))?;
        if revision <= *earlier {
            return Err(format!("a write to {key} has revision {revision}, but began after {earlier} was visible"));
        }
        if *self.values.entry(revision).or_insert((key, digest)) != (key, digest) {
            return Err(format!("clients saw two different writes at revision {revision}"));
        }
        let is_newer = revision > self.lower_bound(key).revision;
        if is_newer {
            self.bounds.insert(key, LowerBound { revision, source });
        }
        Ok(is_newer)
    }

    /// The writes that were acknowledged or read. All must be in the final state.
    pub fn values(&self) -> &BTreeMap<Revision, (Key, Digest)> {
        &self.values
    }
}
