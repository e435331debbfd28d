//! Identifiers. The state machine allocates numeric ids, and nodes generate random ids. No id is ever reused.

use crate::digest::{decode_hex, encode_hex};

macro_rules! bytes {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug, derive_more::Display)]
        #[debug("{}", encode_hex(&self.0))]
        #[display("{}", encode_hex(&self.0))]
        pub struct $name(pub [u8; $len]);

        impl $name {
            /// Returns `None` if the length is wrong.
            pub fn from_slice(raw: &[u8]) -> Option<Self> {
                raw.try_into().ok().map($name)
            }

            /// Parses lower-case hex of the exact length.
            pub fn from_hex(hex: &str) -> Option<Self> {
                decode_hex(hex).map($name)
            }

            pub fn as_bytes(&self) -> &[u8] {
                &self.0
            }
        }
    };
}

/// Identifies a member: one node with its store and its backlog. It outlives the replacement of that node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct MemberId(pub u32);

/// Identifies a region, which is a group of members. It has the number of its first member, and keeps it after that
/// member has left. Only the replicated state knows a member's region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct RegionId(pub u32);

/// Identifies a node, in Raft too. Allocated when the node joins and never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct NodeId(pub u64);

/// The log index of the running process's `OpenStore` entry. It is the fencing token for that process's replica
/// reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Boot(pub u64);

/// A Raft log index as shown to users, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Revision(pub u64);

/// Starts at 1 and increases with each recovery from quorum loss. Nodes of a different incarnation are rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Incarnation(pub u32);

bytes!(
    /// Identifies a cluster. Generated randomly at bootstrap.
    ClusterId,
    16
);
bytes!(
    /// The random id of a formatted blob store. A wiped or replaced disk gets a new id.
    StoreId,
    16
);
bytes!(
    /// A random id that a node generates before it requests a node id. A node that lost its Raft vote or log generates
    /// a new one, so it never gets its previous node id back.
    JoinAttemptId,
    16
);
bytes!(
    /// The random id of one replica of a blob. Never reused.
    ReplicaId,
    16
);
bytes!(
    /// Identifies a Raft proposal across all of its retries.
    RequestId,
    16
);
bytes!(
    /// The SHA-256 of a public key's SubjectPublicKeyInfo (RFC 5280), as encoded in certificates.
    KeyId,
    32
);

/// The identity of a blob store, as its node reports it to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    pub id: StoreId,
    /// For a store in a bucket, the id of the store at the root of its prefix, which can be this store.
    pub bucket: Option<StoreId>,
}

/// Where a member keeps its blobs. The members of a region must all have the same value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StorageKind {
    #[default]
    Disk,
    /// The root store identifies the bucket and the prefix. It is `None` while the prefix is empty.
    Bucket { root: Option<StoreId> },
}

/// The member for which a blob store is formatted, and the stores that its cluster knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreApplicant {
    pub member: MemberId,
    /// The region has other members. The member then shares their bucket, even without `storage.bucket_shared`.
    pub has_siblings: bool,
    /// Each member with each of its stores, or with `None` if it has not opened one yet. Empty if unknown.
    pub stores: Vec<(MemberId, Option<StoreId>)>,
}

impl StoreApplicant {
    /// The member that uses a store which was created for `creator`. `None` if that member has left.
    pub fn user_of(&self, store: StoreId, creator: MemberId) -> Option<MemberId> {
        let user = self.stores.iter().find(|(_, known)| *known == Some(store)).map(|(member, _)| *member);
        user.or((self.stores.is_empty() || self.stores.contains(&(creator, None))).then_some(creator))
    }
}

impl From<StoreId> for StoreIdentity {
    /// A store on a disk.
    fn from(id: StoreId) -> Self {
        StoreIdentity { id, bucket: None }
    }
}

impl KeyId {
    /// Splits the concatenated key ids of a node's row. The active key comes last.
    pub fn decode_list(row: &[u8]) -> impl Iterator<Item = KeyId> {
        row.chunks(KeyId::default().0.len()).filter_map(KeyId::from_slice)
    }
}

bytes!(
    /// Identifies a join token or enrollment token by a hash that does not reveal its secret.
    InvitationId,
    32
);
bytes!(
    /// The root of a blob's BLAKE3 tree, which equals the blob's plain BLAKE3 hash.
    Blake3Root,
    32
);
