//! The `STORE` file, which holds a store's id and its cluster.

use std::fs;
use std::io::{self, ErrorKind};

use domain::{ClusterId, RegionId, StoreId, StoreIdentity};

use super::layout::Layout;

const HEADER: &str = "longshore store 1";

/// The contents of a `STORE` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreMarker {
    pub(crate) store: StoreId,
    pub(crate) cluster: ClusterId,
    /// The owning region. Set only for buckets, because several regions may be configured with the same one.
    pub(crate) region: Option<RegionId>,
    /// For a section of a shared bucket, the bucket's top-level store.
    pub(crate) bucket: Option<StoreId>,
}

impl StoreMarker {
    pub(crate) fn for_disk(store: StoreId, cluster: ClusterId) -> StoreMarker {
        StoreMarker { store, cluster, region: None, bucket: None }
    }

    /// The identity as the replicated state records it.
    pub(crate) fn to_store_identity(self) -> StoreIdentity {
        StoreIdentity { id: self.store, bucket: self.bucket }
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
    if let Some(region) = next.and_then(|line| line.strip_prefix("region ")) {
        identity.region = Some(RegionId(region.parse().ok()?));
        next = lines.next();
    }
    if let Some(bucket) = next.and_then(|line| line.strip_prefix("bucket ")) {
        identity.bucket = Some(StoreId::from_hex(bucket)?);
        next = lines.next();
    }
    next.is_none().then_some(identity)
}

pub(crate) fn encode_identity(identity: StoreMarker) -> String {
    let StoreMarker { store, cluster, region, bucket } = identity;
    let region = region.map(|region| format!("region {region}\n")).unwrap_or_default();
    let bucket = bucket.map(|bucket| format!("bucket {bucket}\n")).unwrap_or_default();
    format!("{HEADER}\nid {store}\ncluster {cluster}\n{region}{bucket}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_file_format_is_stable() {
        let identity = StoreMarker::for_disk(StoreId([0xAB; 16]), ClusterId([3; 16]));
        let text = format!("longshore store 1\nid {}\ncluster {}\n", "ab".repeat(16), "03".repeat(16));
        assert_eq!(encode_identity(identity), text);
        assert_eq!(parse_identity(&text), Some(identity));
        assert_eq!(parse_identity(&text[..text.len() - 3]), None);
        let top = StoreMarker { region: Some(RegionId(7)), ..identity };
        let shared = StoreMarker { bucket: Some(StoreId([0xCD; 16])), ..top };
        for (identity, more) in [(top, String::new()), (shared, format!("bucket {}\n", "cd".repeat(16)))] {
            let text = format!("{text}region 7\n{more}");
            assert_eq!(encode_identity(identity), text);
            assert_eq!(parse_identity(&text), Some(identity));
            assert_eq!(parse_identity(&format!("{text}more\n")), None);
        }
    }
}
