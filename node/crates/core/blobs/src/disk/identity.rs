//! The `STORE` file, which holds a store's id and its cluster.

use std::fs;
use std::io::{self, ErrorKind};

use domain::{ClusterId, MemberId, StoreId, StoreIdentity};

use super::layout::Layout;

const HEADER: &str = "longshore store 1";

/// The contents of a `STORE` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreMarker {
    pub(crate) store: StoreId,
    pub(crate) cluster: ClusterId,
    /// The owning member, which the file calls `region`. Set only for buckets, because several members may be
    /// configured with the same one.
    pub(crate) member: Option<MemberId>,
    /// For a section of a shared bucket, the bucket's top-level store.
    pub(crate) bucket: Option<StoreId>,
}

impl StoreMarker {
    pub(crate) fn for_disk(store: StoreId, cluster: ClusterId) -> StoreMarker {
        StoreMarker { store, cluster, member: None, bucket: None }
    }

    /// The identity as the replicated state records it. The top-level store of a bucket names itself.
    pub(crate) fn to_store_identity(self) -> StoreIdentity {
        StoreIdentity { id: self.store, bucket: self.bucket.or(self.member.map(|_| self.store)) }
    }
}

/// Returns `None` if the `STORE` file is missing or malformed.
pub(crate) fn read_identity(layout: &Layout) -> io::Result<Option<StoreMarker>> {
    match fs::read_to_string(layout.store_file()) {
        Ok(text) => refuse_newer(&text).map(|()| parse_identity(&text)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A store of a newer release must not be mistaken for a missing one.
pub(crate) fn refuse_newer(text: &str) -> io::Result<()> {
    let version = text.lines().next().and_then(|line| line.strip_prefix("longshore store ")?.parse::<u32>().ok());
    let Some(version @ 2..) = version else { return Ok(()) };
    let detail = format!("STORE has format version {version}, which this release cannot read; install a newer release");
    Err(io::Error::new(ErrorKind::Unsupported, detail))
}

pub(crate) fn parse_identity(text: &str) -> Option<StoreMarker> {
    let mut lines = text.lines();
    if lines.next()? != HEADER {
        return None;
    }
    let store = StoreId::from_hex(lines.next()?.strip_prefix("id ")?)?;
    let cluster = ClusterId::from_hex(lines.next()?.strip_prefix("cluster ")?)?;
    let mut identity = StoreMarker::for_disk(store, cluster);
    let mut next = lines.next();
    if let Some(member) = next.and_then(|line| line.strip_prefix("region ")) {
        identity.member = Some(MemberId(member.parse().ok()?));
        next = lines.next();
    }
    if let Some(bucket) = next.and_then(|line| line.strip_prefix("bucket ")) {
        identity.bucket = Some(StoreId::from_hex(bucket)?);
        next = lines.next();
    }
    next.is_none().then_some(identity)
}

pub(crate) fn encode_identity(identity: StoreMarker) -> String {
    let StoreMarker { store, cluster, member, bucket } = identity;
    let member = member.map(|member| format!("region {member}\n")).unwrap_or_default();
    let bucket = bucket.map(|bucket| format!("bucket {bucket}\n")).unwrap_or_default();
    format!("{HEADER}\nid {store}\ncluster {cluster}\n{member}{bucket}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_store_in_a_bucket_names_the_top_level_store() {
        let disk = StoreMarker::for_disk(StoreId([1; 16]), ClusterId([3; 16]));
        let top = StoreMarker { member: Some(MemberId(7)), ..disk };
        let section = StoreMarker { store: StoreId([2; 16]), bucket: Some(top.store), ..top };
        let buckets = [disk, top, section].map(|marker| marker.to_store_identity().bucket);
        assert_eq!(buckets, [None, Some(top.store), Some(top.store)]);
    }

    #[test]
    fn store_file_format_is_stable() {
        let identity = StoreMarker::for_disk(StoreId([0xAB; 16]), ClusterId([3; 16]));
        let text = format!("longshore store 1\nid {}\ncluster {}\n", "ab".repeat(16), "03".repeat(16));
        assert_eq!(encode_identity(identity), text);
        assert_eq!(parse_identity(&text), Some(identity));
        assert_eq!(parse_identity(&text[..text.len() - 3]), None);
        let top = StoreMarker { member: Some(MemberId(7)), ..identity };
        let shared = StoreMarker { bucket: Some(StoreId([0xCD; 16])), ..top };
        for (identity, more) in [(top, String::new()), (shared, format!("bucket {}\n", "cd".repeat(16)))] {
            let text = format!("{text}region 7\n{more}");
            assert_eq!(encode_identity(identity), text);
            assert_eq!(parse_identity(&text), Some(identity));
            assert_eq!(parse_identity(&format!("{text}more\n")), None);
        }
    }
}
