//! The key spaces, and functions to build and parse their keys. See `docs/internals/storage-format.md`.

mod ordinals;

use domain::{
    Digest, InvitationId, KeyId, MemberId, Network, NodeId, ReplicaId, RepositoryName, RequestId, Revision, StoreId,
    Tag,
};

pub(crate) use self::ordinals::Space;
use crate::codec::DecodeError;

pub(crate) struct KeyBuilder(Vec<u8>);

impl KeyBuilder {
    pub(crate) fn new(space: Space) -> Self {
        let mut key = Vec::with_capacity(96);
        key.push(space as u8);
        KeyBuilder(key)
    }

    pub(crate) fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn u64(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn repository(self, name: &RepositoryName) -> Self {
        self.raw(name.as_str().as_bytes()).raw(&[0])
    }

    pub(crate) fn digest(self, digest: &Digest) -> Self {
        self.raw(&[digest.algorithm() as u8]).raw(digest.raw())
    }

    pub(crate) fn tag(self, tag: &Tag) -> Self {
        self.raw(tag.as_str().as_bytes())
    }

    pub(crate) fn member(self, member: MemberId) -> Self {
        self.raw(&member.0.to_be_bytes())
    }

    pub(crate) fn store(self, store: StoreId) -> Self {
        self.raw(store.as_bytes())
    }

    pub(crate) fn build(self) -> Vec<u8> {
        self.0
    }
}

pub(crate) fn root(space: Space) -> Vec<u8> {
    KeyBuilder::new(space).build()
}

pub(crate) fn time_mark(index: u64) -> Vec<u8> {
    KeyBuilder::new(Space::TimeMarks).u64(index).build()
}

pub(crate) fn request(as_of: Revision, request: RequestId) -> Vec<u8> {
    KeyBuilder::new(Space::Requests).u64(as_of.0).raw(request.as_bytes()).build()
}

pub(crate) fn repository(name: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::Repositories).repository(name).build()
}

pub(crate) fn manifest(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Manifests).repository(repository).digest(digest).build()
}

pub(crate) fn body(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Bodies).repository(repository).digest(digest).build()
}

/// Returns the key prefix of all manifests that reference `child`.
pub(crate) fn parents_prefix(repository: &RepositoryName, child: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Children).repository(repository).digest(child).build()
}

pub(crate) fn child(repository: &RepositoryName, child: &Digest, manifest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Children).repository(repository).digest(child).digest(manifest).build()
}

pub(crate) fn blob_entry(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::BlobEntries).repository(repository).digest(digest).build()
}

pub(crate) fn tag(repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::Tags).repository(repository).tag(tag).build()
}

pub(crate) fn tagged_prefix(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Tagged).repository(repository).digest(digest).build()
}

pub(crate) fn tagged(repository: &RepositoryName, digest: &Digest, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::Tagged).repository(repository).digest(digest).tag(tag).build()
}

pub(crate) fn history_prefix(repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::TagHistory).repository(repository).tag(tag).raw(&[0]).build()
}

pub(crate) fn history(repository: &RepositoryName, tag: &Tag, revision: u64) -> Vec<u8> {
    KeyBuilder::new(Space::TagHistory).repository(repository).tag(tag).raw(&[0]).u64(revision).build()
}

pub(crate) fn referrers_prefix(repository: &RepositoryName, subject: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Referrers).repository(repository).digest(subject).build()
}

pub(crate) fn referrer(repository: &RepositoryName, subject: &Digest, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Referrers).repository(repository).digest(subject).digest(digest).build()
}

pub(crate) fn idle_blob_entry(since_ms: u64, repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::IdleBlobEntries).u64(since_ms).repository(repository).digest(digest).build()
}

pub(crate) fn deleted_tag(since_ms: u64, repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::DeletedTags).u64(since_ms).repository(repository).tag(tag).build()
}

pub(crate) fn idle_blob(since_ms: u64, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::IdleBlobs).u64(since_ms).digest(digest).build()
}

pub(crate) fn blob(digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Blobs).digest(digest).build()
}

pub(crate) fn holders_prefix(digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Holders).digest(digest).build()
}

pub(crate) fn holder(digest: &Digest, store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Holders).digest(digest).store(store).build()
}

pub(crate) fn held_prefix(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Held).store(store).build()
}

pub(crate) fn held(store: StoreId, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Held).store(store).digest(digest).build()
}

pub(crate) fn wanted_prefix(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Wanted).member(member).build()
}

pub(crate) fn wanted(member: MemberId, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Wanted).member(member).digest(digest).build()
}

pub(crate) fn surplus(store: StoreId, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Surplus).store(store).digest(digest).build()
}

pub(crate) fn condemned_prefix(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Condemned).store(store).build()
}

pub(crate) fn condemned(store: StoreId, digest: &Digest, replica: ReplicaId) -> Vec<u8> {
    KeyBuilder::new(Space::Condemned).store(store).digest(digest).raw(replica.as_bytes()).build()
}

pub(crate) fn member(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Members).member(member).build()
}

pub(crate) fn member_counters(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::MemberCounters).member(member).build()
}

pub(crate) fn decommission(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Decommissions).member(member).build()
}

pub(crate) fn node(node: NodeId) -> Vec<u8> {
    KeyBuilder::new(Space::Nodes).u64(node.0).build()
}

pub(crate) fn store(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::Stores).store(store).build()
}

pub(crate) fn store_counters(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::StoreCounters).store(store).build()
}

pub(crate) fn blob_placement(digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::BlobPlacements).digest(digest).build()
}

pub(crate) fn witness(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Witnesses).member(member).build()
}

pub(crate) fn paused(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Paused).member(member).build()
}

pub(crate) fn rebuilding(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::Rebuilding).member(member).build()
}

pub(crate) fn shared_bucket(store: StoreId) -> Vec<u8> {
    KeyBuilder::new(Space::SharedBuckets).store(store).build()
}

pub(crate) fn placement(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Placements).raw(prefix.as_bytes()).build()
}

pub(crate) fn policy(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Policies).raw(prefix.as_bytes()).build()
}

pub(crate) fn own_settings(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::OwnSettings).raw(prefix.as_bytes()).build()
}

pub(crate) fn residency(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Residencies).raw(prefix.as_bytes()).build()
}

pub(crate) fn quota(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Quotas).raw(prefix.as_bytes()).build()
}

pub(crate) fn retention(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Retentions).raw(prefix.as_bytes()).build()
}

pub(crate) fn removal(revision: Revision) -> Vec<u8> {
    KeyBuilder::new(Space::Removals).u64(revision.0).build()
}

pub(crate) fn age(number: u64) -> Vec<u8> {
    KeyBuilder::new(Space::Ages).u64(number).build()
}

pub(crate) fn untagged(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Untagged).repository(repository).digest(digest).build()
}

pub(crate) fn pull(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Pulls).repository(repository).digest(digest).build()
}

pub(crate) fn tag_renewal(repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::TagRenewals).repository(repository).tag(tag).build()
}

pub(crate) fn manifest_renewal(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::ManifestRenewals).repository(repository).digest(digest).build()
}

/// Returns the key of the author row for the grant with the key `grant`.
pub(crate) fn grant_author(grant: &[u8]) -> Vec<u8> {
    KeyBuilder::new(Space::GrantAuthors).raw(grant.get(1..).unwrap_or_default()).build()
}

pub(crate) fn operator(key: KeyId) -> Vec<u8> {
    KeyBuilder::new(Space::Operators).raw(key.as_bytes()).build()
}

pub(crate) fn oidc_binding(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::OidcBindings).raw(name.as_bytes()).build()
}

pub(crate) fn session(key: KeyId) -> Vec<u8> {
    KeyBuilder::new(Space::Sessions).raw(key.as_bytes()).build()
}

pub(crate) fn audit(revision: Revision) -> Vec<u8> {
    KeyBuilder::new(Space::Audit).u64(revision.0).build()
}

pub(crate) fn token(id: InvitationId) -> Vec<u8> {
    KeyBuilder::new(Space::Tokens).raw(id.as_bytes()).build()
}

pub(crate) fn principal(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Principals).raw(name.as_bytes()).build()
}

pub(crate) fn dns_member(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::DnsMembers).member(member).build()
}

pub(crate) fn dns_network(network: Network) -> Vec<u8> {
    let (first, length) = network.parts();
    KeyBuilder::new(Space::DnsNetworks).raw(&first.to_be_bytes()).raw(&[length]).build()
}

pub(crate) fn dns_txt(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::DnsTxtRecords).raw(name.as_bytes()).build()
}

/// Returns the key prefix of a user's robots.
pub(crate) fn robots_prefix(user: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Principals).raw(user.as_bytes()).raw(b"+").build()
}

pub(crate) fn grant(prefix: &str, grantee: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Grants).raw(prefix.as_bytes()).raw(&[0]).raw(grantee.as_bytes()).build()
}

/// Splits a grant key into prefix and grantee.
pub(crate) fn parse_grant_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key.get(1..)?).ok()?.split_once('\0')
}

/// A typed part of a key. A tuple parses its parts in order.
pub(crate) trait KeyPart: Sized {
    /// Consumes the part from the front of `key`.
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError>;
}

fn take<const N: usize>(key: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (front, rest) = key.split_first_chunk().ok_or(DecodeError("key is truncated"))?;
    *key = rest;
    Ok(*front)
}

impl KeyPart for u64 {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(u64::from_be_bytes)
    }
}

impl KeyPart for Revision {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        u64::parse(key).map(Revision)
    }
}

impl KeyPart for NodeId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        u64::parse(key).map(NodeId)
    }
}

impl KeyPart for MemberId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(u32::from_be_bytes).map(MemberId)
    }
}

impl KeyPart for StoreId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(StoreId)
    }
}

impl KeyPart for ReplicaId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(ReplicaId)
    }
}

impl KeyPart for KeyId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        take(key).map(KeyId)
    }
}

impl KeyPart for Digest {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let (digest, rest) = Digest::split_key(key).map_err(|_| DecodeError("digest in key is malformed"))?;
        *key = rest;
        Ok(digest)
    }
}

impl KeyPart for Network {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let (first, [length]) = (u128::from_be_bytes(take(key)?), take(key)?);
        Network::from_parts(first, length).ok_or(DecodeError("network in key is malformed"))
    }
}

impl KeyPart for RepositoryName {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let end = key.iter().position(|&byte| byte == 0).ok_or(DecodeError("repository in key is unterminated"))?;
        let name = std::str::from_utf8(&key[..end]).map_err(|_| DecodeError("repository in key is not UTF-8"))?;
        *key = &key[end + 1..];
        RepositoryName::parse(name).map_err(|_| DecodeError("repository in key is malformed"))
    }
}

impl KeyPart for Tag {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let text = std::str::from_utf8(std::mem::take(key)).map_err(|_| DecodeError("tag in key is not UTF-8"))?;
        Tag::parse(text).map_err(|_| DecodeError("tag in key is malformed"))
    }
}

impl KeyPart for String {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        String::from_utf8(std::mem::take(key).to_vec()).map_err(|_| DecodeError("text in key is not UTF-8"))
    }
}

impl<A: KeyPart, B: KeyPart> KeyPart for (A, B) {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok((A::parse(key)?, B::parse(key)?))
    }
}

impl<A: KeyPart, B: KeyPart, C: KeyPart> KeyPart for (A, B, C) {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok((A::parse(key)?, B::parse(key)?, C::parse(key)?))
    }
}
