//! Protobuf conversions for fields that several messages share.

use std::collections::BTreeSet;

use bytes::Bytes;
use domain::{
    AvailabilityZone, Boot, Coordinates, Digest, Durability, MemberName, NodeId, RegionId, RegionName, ReplicaId,
    RepositoryName, StorageKind, StoreId, Tag,
};
use proto::log;

use super::Error;
use crate::command::{NewNode, ReplicaRef, StoreClaim};
use crate::rows::{MemberState, Placement};

pub(super) fn invalid_field(field: &'static str) -> Error {
    Error::Field { field }
}

pub(super) fn required<T>(value: Option<T>, field: &'static str) -> Result<T, Error> {
    value.ok_or(Error::Field { field })
}

pub(super) fn array<const N: usize>(raw: &Bytes, field: &'static str) -> Result<[u8; N], Error> {
    raw.as_ref().try_into().map_err(|_| invalid_field(field))
}

pub(super) fn digest(value: &Digest) -> Bytes {
    Bytes::from(value.to_key())
}

pub(super) fn digests(values: &[Digest]) -> Vec<Bytes> {
    values.iter().map(digest).collect()
}

pub(super) fn read_digest(raw: &Bytes) -> Result<Digest, Error> {
    Digest::from_key(raw).map_err(|_| invalid_field("digest"))
}

pub(super) fn read_digests(raw: &[Bytes]) -> Result<Vec<Digest>, Error> {
    raw.iter().map(read_digest).collect()
}

pub(super) fn read_repository(text: &str) -> Result<RepositoryName, Error> {
    RepositoryName::parse(text).map_err(|_| invalid_field("repository"))
}

pub(super) fn read_tag(text: &str) -> Result<Tag, Error> {
    Tag::parse(text).map_err(|_| invalid_field("tag"))
}

pub(super) fn id(raw: &[u8]) -> Bytes {
    Bytes::copy_from_slice(raw)
}

pub(super) fn durability(value: Durability) -> log::Durability {
    use log::durability::Kind;
    let kind = match value {
        Durability::Local => Kind::Local(true),
        Durability::Majority => Kind::Majority(true),
        Durability::All => Kind::All(true),
        Durability::AtLeast(count) => Kind::AtLeast(count),
    };
    log::Durability { kind: Some(kind) }
}

pub(super) fn read_durability(message: &log::Durability) -> Result<Durability, Error> {
    use log::durability::Kind;
    match required(message.kind, "durability")? {
        Kind::Local(true) => Ok(Durability::Local),
        Kind::Majority(true) => Ok(Durability::Majority),
        Kind::All(true) => Ok(Durability::All),
        Kind::AtLeast(count) => Ok(Durability::AtLeast(count)),
        Kind::Local(false) | Kind::Majority(false) | Kind::All(false) => Err(invalid_field("durability")),
    }
}

pub(super) fn placement(value: &Placement) -> log::Placement {
    let regions = match value {
        Placement::Everywhere => Vec::new(),
        Placement::Regions(regions) => regions.iter().map(|region| region.0).collect(),
    };
    log::Placement { regions }
}

pub(super) fn read_placement(message: log::Placement) -> Placement {
    let regions: BTreeSet<RegionId> = message.regions.into_iter().map(RegionId).collect();
    if regions.is_empty() { Placement::Everywhere } else { Placement::Regions(regions) }
}

pub(super) fn member_state(value: MemberState) -> log::RegionState {
    match value {
        MemberState::Joining => log::RegionState::Joining,
        MemberState::Backfilling => log::RegionState::Backfilling,
        MemberState::Ready => log::RegionState::Ready,
        MemberState::Leaving => log::RegionState::Leaving,
    }
}

pub(super) fn read_member_state(value: i32) -> Result<MemberState, Error> {
    match log::RegionState::try_from(value) {
        Ok(log::RegionState::Joining) => Ok(MemberState::Joining),
        Ok(log::RegionState::Backfilling) => Ok(MemberState::Backfilling),
        Ok(log::RegionState::Ready) => Ok(MemberState::Ready),
        Ok(log::RegionState::Leaving) => Ok(MemberState::Leaving),
        Ok(log::RegionState::Unspecified) | Err(_) => Err(invalid_field("state")),
    }
}

pub(super) fn new_node(node: &NewNode) -> log::NewNode {
    let NewNode { region, member, zone, storage, location, public_url, peer_address, certificate } = node;
    let member = node.has_name_or_zone().then(|| log::NamedMember {
        region: region.to_string(),
        name: member.to_string(),
        zone: zone.as_ref().map(ToString::to_string).unwrap_or_default(),
    });
    log::NewNode {
        region: if member.is_some() { String::new() } else { region.to_string() },
        latitude_micros: location.latitude_micros,
        longitude_micros: location.longitude_micros,
        public_url: public_url.clone(),
        peer_address: peer_address.clone(),
        certificate: id(certificate),
        member,
        bucket: match storage {
            StorageKind::Disk => None,
            StorageKind::Bucket { root } => Some(root.map(|root| id(root.as_bytes())).unwrap_or_default()),
        },
    }
}

pub(super) fn read_new_node(message: Option<log::NewNode>) -> Result<NewNode, Error> {
    let node = required(message, "node")?;
    let plain = || log::NamedMember { region: node.region.clone(), name: node.region.clone(), zone: String::new() };
    let log::NamedMember { region, name, zone } = node.member.clone().unwrap_or_else(plain);
    let zone = (!zone.is_empty()).then(|| AvailabilityZone::parse(&zone));
    Ok(NewNode {
        region: read_region_name(&region)?,
        member: MemberName::parse(&name).map_err(|_| invalid_field("member"))?,
        zone: zone.transpose().map_err(|_| invalid_field("zone"))?,
        storage: match &node.bucket {
            None => StorageKind::Disk,
            Some(root) if root.is_empty() => StorageKind::Bucket { root: None },
            Some(root) => StorageKind::Bucket { root: Some(StoreId(array(root, "bucket")?)) },
        },
        location: Coordinates { latitude_micros: node.latitude_micros, longitude_micros: node.longitude_micros },
        public_url: node.public_url,
        peer_address: node.peer_address,
        certificate: node.certificate.to_vec(),
    })
}

pub(super) fn read_region_name(text: &str) -> Result<RegionName, Error> {
    RegionName::parse(text).map_err(|_| invalid_field("region"))
}

pub(super) fn claim(value: &StoreClaim) -> log::Claim {
    let StoreClaim { store, node, boot } = value;
    log::Claim { store: id(store.as_bytes()), node: node.0, boot: boot.0 }
}

pub(super) fn read_claim(message: Option<log::Claim>) -> Result<StoreClaim, Error> {
    let log::Claim { store, node, boot } = required(message, "claim")?;
    Ok(StoreClaim { store: StoreId(array(&store, "store")?), node: NodeId(node), boot: Boot(boot) })
}

pub(super) fn report(from: &StoreClaim, replicas: &[ReplicaRef]) -> log::Report {
    let replica = |ReplicaRef { digest: blob, replica }: &ReplicaRef| log::HeldCopy {
        digest: digest(blob),
        copy: id(replica.as_bytes()),
    };
    log::Report { claim: Some(claim(from)), copies: replicas.iter().map(replica).collect() }
}

pub(super) fn read_report(message: log::Report) -> Result<(StoreClaim, Vec<ReplicaRef>), Error> {
    let log::Report { claim, copies: replicas } = message;
    let convert = |log::HeldCopy { digest, copy: replica }: &log::HeldCopy| {
        Ok(ReplicaRef { digest: read_digest(digest)?, replica: ReplicaId(array(replica, "copy")?) })
    };
    Ok((read_claim(claim)?, replicas.iter().map(convert).collect::<Result<_, Error>>()?))
}
