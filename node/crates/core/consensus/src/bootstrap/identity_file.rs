//! The identity file, which ties a data directory to a cluster, node, member and blob store. Bootstrap writes it last,
//! and startup reads it first.

use std::collections::BTreeMap;
use std::path::Path;

use domain::{ClusterId, Incarnation, MemberId, MemberName, NodeId, RegionId, RegionName, StoreId};

use super::Error;
use crate::model::{OwnMember, rejoin_hint, reset_step};

const FILE_NAME: &str = "identity";
const HEADER: &str = "longshore identity 1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdentityFile {
    pub(crate) cluster: ClusterId,
    pub(crate) incarnation: Incarnation,
    pub(crate) node: NodeId,
    pub(crate) member: MemberId,
    pub(crate) member_name: MemberName,
    /// The state decides the region. This copy serves until the state has this node, and for offline commands.
    pub(crate) region: RegionId,
    pub(crate) region_name: RegionName,
    pub(crate) store: StoreId,
}

impl IdentityFile {
    /// The identity header stored in the log and state files. Startup checks that both match it.
    pub(crate) fn identity_header(&self) -> Vec<u8> {
        format!("{}.{}.{}.{}", self.cluster, self.incarnation, self.node, self.store).into_bytes()
    }

    /// The member as far as the file describes it.
    pub(super) fn own_member(&self) -> OwnMember {
        OwnMember {
            name: self.member_name.clone(),
            region: self.region,
            region_name: self.region_name.clone(),
            zone: None,
            is_plain: self.member_name.as_str() == self.region_name.as_str(),
        }
    }

    pub(super) fn rejoin_hint(&self) -> String {
        rejoin_hint(self.node, self.own_member().member_option())
    }

    /// The key `region` holds the member id. A member that started its region and has its name needs no further keys.
    fn encode(&self) -> String {
        let mut body = format!(
            "{HEADER}\ncluster = {}\nincarnation = {}\nnode = {}\nregion = {}\nregion_name = {}\nstore = {}\n",
            self.cluster, self.incarnation, self.node, self.member, self.region_name, self.store
        );
        if self.region.0 != self.member.0 || self.member_name != self.region_name.default_member() {
            body += &format!("region_id = {}\nmember_name = {}\n", self.region, self.member_name);
        }
        let checksum = blake3::hash(body.as_bytes());
        format!("{body}checksum = {}\n", checksum.to_hex())
    }

    fn decode(text: &str) -> Option<Self> {
        let (body, rest) = text.split_once("checksum = ")?;
        if blake3::hash(body.as_bytes()).to_hex().as_str() != rest.trim_end() || !body.starts_with(HEADER) {
            return None;
        }
        let fields: BTreeMap<&str, &str> = body.lines().filter_map(|line| line.split_once(" = ")).collect();
        Some(IdentityFile {
            cluster: ClusterId::from_hex(fields.get("cluster")?)?,
            incarnation: Incarnation(fields.get("incarnation")?.parse().ok()?),
            node: NodeId(fields.get("node")?.parse().ok()?),
            member: MemberId(fields.get("region")?.parse().ok()?),
            member_name: MemberName::parse(fields.get("member_name").or(fields.get("region_name"))?).ok()?,
            region: RegionId(fields.get("region_id").or(fields.get("region"))?.parse().ok()?),
            region_name: RegionName::parse(fields.get("region_name")?).ok()?,
            store: StoreId::from_hex(fields.get("store")?)?,
        })
    }
}

pub(super) fn io_error(path: &Path, error: &std::io::Error) -> Error {
    Error::Storage { detail: format!("cannot access {}: {error}", path.display()) }
}

/// Reads the file, or returns `None` if the node is uninitialized.
pub(crate) fn read(data: &Path) -> Result<Option<IdentityFile>, Error> {
    let path = data.join(FILE_NAME);
    super::version::ensure_supported(&path)?;
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(&path, &error)),
    };
    IdentityFile::decode(&text).map(Some).ok_or_else(|| Error::Identity {
        detail: format!(
            "{} is corrupt; restore that file, or {} and prints the next steps",
            path.display(),
            reset_step()
        ),
    })
}

/// Writes the file durably.
pub(crate) fn write(data: &Path, identity: &IdentityFile) -> Result<(), Error> {
    write_synced(data, FILE_NAME, &identity.encode())
}

/// Writes a small file atomically and durably.
pub(super) fn write_synced(data: &Path, name: &str, text: &str) -> Result<(), Error> {
    atomic_file::write(&data.join(name), text).map_err(|error| io_error(&data.join(name), &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain_identity() -> IdentityFile {
        IdentityFile {
            cluster: ClusterId([1; 16]),
            incarnation: Incarnation(1),
            node: NodeId(2),
            member: MemberId(3),
            member_name: MemberName::parse("paris").expect("valid"),
            region: RegionId(3),
            region_name: RegionName::parse("paris").expect("valid"),
            store: StoreId([4; 16]),
        }
    }

    #[test]
    fn plain_member_has_the_file_of_earlier_releases() {
        let identity = plain_identity();
        let body = format!(
            "longshore identity 1\ncluster = {}\nincarnation = 1\nnode = 2\nregion = 3\nregion_name = paris\n\
             store = {}\n",
            identity.cluster, identity.store
        );
        let text = format!("{body}checksum = {}\n", blake3::hash(body.as_bytes()).to_hex());
        assert_eq!(identity.encode(), text);
        assert_eq!(IdentityFile::decode(&text), Some(identity));
    }

    #[test]
    fn sibling_keeps_its_name_and_region() {
        let named = IdentityFile { member_name: MemberName::parse("paris-2").expect("valid"), ..plain_identity() };
        assert!(named.rejoin_hint().contains("--member paris-2"));
        for identity in [named, IdentityFile { region: RegionId(1), ..plain_identity() }] {
            assert_eq!(IdentityFile::decode(&identity.encode()), Some(identity));
        }
    }

    #[test]
    fn identity_file_round_trips_and_detects_corruption() {
        let dir = tempfile::tempdir().expect("folder");
        assert_eq!(read(dir.path()).expect("reads"), None);
        let identity = plain_identity();
        write(dir.path(), &identity).expect("writes");
        assert_eq!(read(dir.path()).expect("reads"), Some(identity));
        let path = dir.path().join(FILE_NAME);
        let text = std::fs::read_to_string(&path).expect("reads").replace("node = 2", "node = 3");
        std::fs::write(&path, text).expect("writes");
        assert!(matches!(read(dir.path()), Err(Error::Identity { .. })));
    }
}
