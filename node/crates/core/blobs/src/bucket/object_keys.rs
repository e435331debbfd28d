//! Builds and parses object keys. The layout is shown in the `bucket` module, and must never change.

use domain::{Algorithm, Digest, ReplicaId, StoreId};
use object_store::path::Path;

use crate::disk::{DataName, blob_key, chunk_hashes_key, parse_data};
use crate::model::BucketSection;

/// The largest blob that is stored as a single object under its digest.
pub(crate) const SINGLE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Builds the keys of one store.
#[derive(Clone, Debug)]
pub(super) struct ObjectKeys {
    /// Empty, or ends with a slash.
    prefix: String,
    /// The prefix of the bucket's top-level store.
    top: String,
}

/// A parsed object name under a digest prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Blob(Digest, ReplicaId),
    ChunkHashes(Digest, ReplicaId),
    /// The pointer object of a large blob, with the blob's size.
    Large(Digest, ReplicaId, u64),
}

impl Entry {
    pub(super) fn parse(algorithm: Algorithm, name: &str) -> Option<Entry> {
        match parse_data(algorithm, name) {
            DataName::Blob(digest, copy) => return Some(Entry::Blob(digest, copy)),
            DataName::ChunkHashes(digest, copy) => return Some(Entry::ChunkHashes(digest, copy)),
            DataName::Foreign => {}
        }
        let (stem, text) = name.rsplit_once('.')?;
        let size = text.parse().ok().filter(|size: &u64| *size > SINGLE_BYTES_MAX && size.to_string() == text)?;
        let DataName::Blob(digest, copy) = parse_data(algorithm, stem) else { return None };
        Some(Entry::Large(digest, copy, size))
    }
}

impl ObjectKeys {
    pub(super) fn with_prefix(prefix: &str) -> ObjectKeys {
        let prefix = prefix.trim_matches('/');
        let top = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        ObjectKeys { prefix: top.clone(), top }
    }

    /// The keys of another store in the same bucket.
    pub(super) fn for_section(&self, section: BucketSection) -> ObjectKeys {
        let top = self.top.clone();
        let prefix = match section {
            BucketSection::Top => top.clone(),
            BucketSection::Member(member) => format!("{top}shared/{member}/"),
        };
        ObjectKeys { prefix, top }
    }

    pub(super) fn key(&self, name: &str) -> Path {
        Path::from(format!("{}{name}", self.prefix))
    }

    pub(super) fn store_marker(&self) -> Path {
        self.key("STORE")
    }

    /// Exists while a store is being migrated to this bucket.
    pub(super) fn migration_marker(&self) -> Path {
        self.key("MOVING")
    }

    /// The parent of other members' stores.
    pub(super) fn sections_prefix(&self) -> Path {
        self.key("shared")
    }

    /// The parent of all probe objects.
    pub(super) fn probes_prefix(&self) -> Path {
        self.key("tried")
    }

    /// The parent of the votes for the store's identity. Like probe objects, they do not count as content.
    pub(super) fn votes(&self) -> Path {
        self.key("tried/claim")
    }

    /// The keys for one capability check.
    pub(super) fn for_probe(&self, id: StoreId) -> ObjectKeys {
        ObjectKeys::with_prefix(&format!("{}tried/{id}", self.prefix))
    }

    /// The parent of all objects of this store.
    pub(super) fn root(&self) -> Path {
        self.key("")
    }

    pub(super) fn algorithm(&self, algorithm: Algorithm) -> Path {
        self.key(&format!("data/{}", algorithm.name()))
    }

    pub(super) fn prefix(&self, algorithm: Algorithm, prefix: u16) -> Path {
        self.key(&format!("data/{}/{prefix:03x}", algorithm.name()))
    }

    pub(super) fn blob(&self, digest: &Digest, copy: ReplicaId) -> Path {
        self.key(&blob_key(digest, copy))
    }

    pub(super) fn chunk_hashes(&self, digest: &Digest, copy: ReplicaId) -> Path {
        self.key(&chunk_hashes_key(digest, copy))
    }

    pub(super) fn large_pointer(&self, digest: &Digest, copy: ReplicaId, size: u64) -> Path {
        self.key(&format!("{}.{size}", blob_key(digest, copy)))
    }

    /// The object that holds a replica's data.
    pub(super) fn data(&self, digest: &Digest, copy: ReplicaId, size: u64) -> Path {
        if size <= SINGLE_BYTES_MAX { self.blob(digest, copy) } else { self.large_data(copy) }
    }

    pub(super) fn large_data(&self, copy: ReplicaId) -> Path {
        let copy = copy.to_string();
        self.key(&format!("large/{}/{copy}", &copy[..3]))
    }
}

#[cfg(test)]
mod tests {
    use domain::MemberId;

    use super::*;

    #[test]
    fn keys_are_stable_and_round_trip() {
        let (digest, copy) = (Digest::Sha256([0xAB; 32]), ReplicaId([0x12; 16]));
        let (hex, id) = ("ab".repeat(32), "12".repeat(16));
        let keys = ObjectKeys::with_prefix("/registry/paris/");
        let stem = format!("registry/paris/data/sha256/aba/{hex}-{id}");
        let large = SINGLE_BYTES_MAX + 1;
        assert_eq!(keys.blob(&digest, copy).as_ref(), stem);
        assert_eq!(keys.data(&digest, copy, SINGLE_BYTES_MAX).as_ref(), stem);
        assert_eq!(keys.chunk_hashes(&digest, copy).as_ref(), format!("{stem}.groups"));
        assert_eq!(keys.large_pointer(&digest, copy, large).as_ref(), format!("{stem}.16777217"));
        assert_eq!(keys.data(&digest, copy, large).as_ref(), format!("registry/paris/large/121/{id}"));
        assert_eq!(keys.prefix(Algorithm::Sha256, 0xABA).as_ref(), "registry/paris/data/sha256/aba");
        assert_eq!(keys.store_marker().as_ref(), "registry/paris/STORE");
        assert_eq!(ObjectKeys::with_prefix("").store_marker().as_ref(), "STORE");
        let section = keys.for_section(BucketSection::Member(MemberId(7)));
        assert_eq!(section.store_marker().as_ref(), "registry/paris/shared/7/STORE");
        assert_eq!(section.for_section(BucketSection::Top).blob(&digest, copy), keys.blob(&digest, copy));
        let parse = |suffix: &str| Entry::parse(Algorithm::Sha256, &format!("{hex}-{id}{suffix}"));
        assert_eq!(parse(""), Some(Entry::Blob(digest, copy)));
        assert_eq!(parse(".groups"), Some(Entry::ChunkHashes(digest, copy)));
        assert_eq!(parse(".16777217"), Some(Entry::Large(digest, copy, large)));
        for foreign in [".16777216", ".016777217", ".groups.16777217", ".x", "."] {
            assert_eq!(parse(foreign), None, "{foreign}");
        }
    }
}
