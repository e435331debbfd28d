//! The names of the objects at a destination.
//!
//! ```text
//! BACKUP                             the metadata, in the format of `cluster-cli backup`; written first
//! lists/BACKUP.HASH                  the blobs that it needs; written before any of them
//! lists/BACKUP.HASH.complete         empty; written after all of them
//! lists/BACKUP.HASH.ID.pin           empty; a restore or a check is reading the backup
//! lists/BACKUP.HASH.MS.grace         empty; the backup is gone, and its blobs stay for that many milliseconds
//! blobs/ALGORITHM/XX/HEX             a blob
//! repaired/ALGORITHM-HEX-N           its later copies, from 1
//! COPY.hashes                        the chunk hashes of a copy above 1 MiB; written before it
//! damaged/ALGORITHM-HEX-N            empty; a check has found that the blob needs copy N
//! locks/WRITER.ID                    empty; a node is deleting blobs
//! locks/WRITER.ID.released           empty; it has finished, but could not delete its lock
//! uploads/WRITER.ID                  an unfinished file, or the name and id of a multipart upload
//! ```
//!
//! `HASH` is the checksum at the end of the metadata, which identifies a backup after it has been renamed. Every blob
//! is in a list, so nothing ever lists `blobs`.

use std::fmt;

use domain::digest::{decode_hex, encode_hex};
use domain::{Algorithm, Digest};

use crate::name::{BackupName, Series};

pub const LISTS: &str = "lists";
pub const REPAIRED: &str = "repaired";
pub const DAMAGED: &str = "damaged";
pub const LOCKS: &str = "locks";
pub const UPLOADS: &str = "uploads";
pub const FOLDERS: [&str; 6] = [LISTS, "blobs", REPAIRED, DAMAGED, LOCKS, UPLOADS];

pub const COMPLETE_SUFFIX: &str = ".complete";
pub const PIN_SUFFIX: &str = ".pin";
pub const GRACE_SUFFIX: &str = ".grace";
pub const RELEASED_SUFFIX: &str = ".released";
/// Earlier releases mark an unfinished backup with this.
pub const PARTIAL_SUFFIX: &str = ".part";

pub type Checksum = [u8; 32];

/// Displays as the path of the list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ListName {
    pub backup: BackupName,
    pub checksum: Checksum,
}

impl ListName {
    /// Splits a name in [`LISTS`] into the list that it concerns, and what follows that.
    pub fn split(name: &str) -> Option<(ListName, &str)> {
        let (backup, rest) = name.split_at(name.rfind(".backup.")? + ".backup".len());
        let (checksum, suffix) = rest[1..].split_at_checked(2 * size_of::<Checksum>())?;
        Some((ListName { backup: BackupName::parse(backup)?, checksum: decode_hex(checksum)? }, suffix))
    }

    pub fn complete_mark(&self) -> String {
        format!("{self}{COMPLETE_SUFFIX}")
    }

    pub fn grace_mark(&self, grace_ms: u64) -> String {
        format!("{self}.{grace_ms}{GRACE_SUFFIX}")
    }

    pub fn new_pin(&self) -> String {
        format!("{self}.{}{PIN_SUFFIX}", random_id())
    }
}

impl fmt::Display for ListName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{LISTS}/{}.{}", self.backup, encode_hex(&self.checksum))
    }
}

/// The milliseconds of a grace mark, given what follows the name of its list.
pub fn parse_grace(suffix: &str) -> Option<u64> {
    suffix.strip_prefix('.')?.strip_suffix(GRACE_SUFFIX)?.parse().ok()
}

/// Copy 0 is the first.
pub fn blob_copy(digest: &Digest, copy: u32) -> String {
    let hex = digest.hex();
    match copy {
        0 => format!("blobs/{}/{}/{hex}", digest.algorithm().name(), &hex[..2]),
        _ => numbered(REPAIRED, digest, copy),
    }
}

pub fn chunk_hashes(copy: &str) -> String {
    format!("{copy}.hashes")
}

/// A name in [`REPAIRED`] or [`DAMAGED`].
pub fn numbered(folder: &str, digest: &Digest, copy: u32) -> String {
    format!("{folder}/{}-{}-{copy}", digest.algorithm().name(), digest.hex())
}

pub fn parse_numbered(name: &str) -> Option<(Digest, u32)> {
    let (digest, copy) = name.rsplit_once('-')?;
    let (algorithm, hex) = digest.split_once('-')?;
    let digest = Digest::from_raw(Algorithm::parse(algorithm).ok()?, &domain::digest::decode_hex_bytes(hex)?).ok()?;
    Some((digest, copy.parse().ok()?))
}

/// A name in [`LOCKS`] or [`UPLOADS`]. It has no incarnation, so that a restored node cleans up after the lost one.
pub fn new_temporary(folder: &str, writer: &Series) -> String {
    format!("{folder}/{}{}", temporary_prefix(writer), random_id())
}

pub fn temporary_prefix(writer: &Series) -> String {
    format!("{}-{}.", writer.cluster, writer.member)
}

fn random_id() -> String {
    encode_hex(&runtime::random::bytes::<8>())
}
