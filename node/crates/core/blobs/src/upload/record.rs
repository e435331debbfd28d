//! The durable record of an upload session: two checksummed slots in one file, written alternately.
//!
//! A write replaces the older slot and ends with one fdatasync, so a crash always leaves the previous record intact.
//! The slots are 4 KiB apart, so a torn page or sector cannot affect both.
//!
//! ```text
//! slot:  version u8 = 1 | sequence u64 | offset u64 | touched_ms u64 | repository length u8 | repository
//!        | committed u8 (0, 1, 2) [| digest key | size u64 | root 32 | copy 16]
//!        | first 16 bytes of the BLAKE3 of the preceding fields
//! ```
//!
//! Numbers are little-endian. The file is created at its full 8 KiB, so that later writes change no metadata.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use domain::{Blake3Root, Digest, ReplicaId, RepositoryName};

use crate::disk::sync_written;
use crate::model::CommittedBlob;
use crate::staging::window::WINDOW_BYTES_MIN;

const SLOT_BYTES: usize = 4096;
const FILE_BYTES: usize = 2 * SLOT_BYTES;
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 16;
/// The staging file may have holes. A release that knows no journals ignores this record, and cannot commit them.
const COMMITTED_SPARSE: u8 = 2;

/// The durable state of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SessionRecord {
    pub(crate) sequence: u64,
    pub(crate) offset: u64,
    /// The cluster time of the last progress, or 0 if it was not known yet.
    pub(crate) touched_ms: u64,
    pub(crate) repository: RepositoryName,
    pub(crate) committed: Option<CommittedBlob>,
}

impl SessionRecord {
    pub(crate) fn new(repository: RepositoryName, touched_ms: u64) -> Self {
        SessionRecord { sequence: 0, offset: 0, touched_ms, repository, committed: None }
    }

    /// Writes the first record to a new file without syncing. The next write makes it durable.
    pub(crate) fn create(&self, file: &File) -> io::Result<()> {
        file.write_all_at(&[0; FILE_BYTES], 0)?;
        file.write_all_at(&self.encode(), self.slot_offset())
    }

    /// Replaces the older slot, durably. The sequence must be the one after what is stored.
    pub(crate) fn write(&self, file: &File) -> io::Result<()> {
        file.write_all_at(&self.encode(), self.slot_offset())?;
        sync_written(file, SLOT_BYTES as u64)
    }

    fn slot_offset(&self) -> u64 {
        if self.sequence.is_multiple_of(2) { 0 } else { SLOT_BYTES as u64 }
    }

    /// A copy with the next sequence number and an updated time.
    pub(crate) fn next(&self, now_ms: u64) -> Self {
        SessionRecord { sequence: self.sequence + 1, touched_ms: self.touched_ms.max(now_ms), ..self.clone() }
    }

    /// The next record, which names the session's replica.
    pub(crate) fn committing(&self, committed: CommittedBlob, now_ms: u64) -> Self {
        SessionRecord { offset: committed.size, committed: Some(committed), ..self.next(now_ms) }
    }

    /// Reads the newest valid slot, or `None` if both are invalid.
    pub(crate) fn read(file: &File) -> io::Result<Option<Self>> {
        let mut bytes = vec![0; FILE_BYTES];
        let mut filled = 0;
        while filled < FILE_BYTES {
            match file.read_at(&mut bytes[filled..], filled as u64)? {
                0 => break,
                read => filled += read,
            }
        }
        let slots = [&bytes[..SLOT_BYTES], &bytes[SLOT_BYTES..]];
        Ok(slots.into_iter().filter_map(decode).max_by_key(|record| record.sequence))
    }

    fn encode(&self) -> Vec<u8> {
        let SessionRecord { sequence, offset, touched_ms, repository, committed } = self;
        let mut bytes = Vec::with_capacity(512);
        bytes.push(VERSION);
        for number in [sequence, offset, touched_ms] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        let name = repository.as_str().as_bytes();
        bytes.push(u8::try_from(name.len()).expect("repository names have at most 255 bytes"));
        bytes.extend_from_slice(name);
        match committed {
            None => bytes.push(0),
            Some(CommittedBlob { digest, size, root, copy }) => {
                bytes.push(if *size > WINDOW_BYTES_MIN { COMMITTED_SPARSE } else { 1 });
                bytes.extend_from_slice(&digest.to_key());
                bytes.extend_from_slice(&size.to_le_bytes());
                bytes.extend_from_slice(&root.0);
                bytes.extend_from_slice(&copy.0);
            }
        }
        let checksum = blake3::hash(&bytes);
        bytes.extend_from_slice(&checksum.as_bytes()[..CHECKSUM_BYTES]);
        bytes
    }
}

fn decode(slot: &[u8]) -> Option<SessionRecord> {
    let mut rest = slot;
    let mut take = |count: usize| {
        let (head, tail) = rest.split_at_checked(count)?;
        rest = tail;
        Some(head)
    };
    if take(1)? != [VERSION] {
        return None;
    }
    let mut number = || take(8).and_then(|raw| raw.try_into().ok()).map(u64::from_le_bytes);
    let (sequence, offset, touched_ms) = (number()?, number()?, number()?);
    let length = usize::from(take(1)?[0]);
    let repository = RepositoryName::parse(std::str::from_utf8(take(length)?).ok()?).ok()?;
    let committed = match take(1)?[0] {
        0 => None,
        1 | COMMITTED_SPARSE => {
            let (digest, tail) = Digest::split_key(rest).ok()?;
            let (size, tail) = tail.split_first_chunk()?;
            let (root, tail) = tail.split_first_chunk()?;
            let (copy, tail) = tail.split_first_chunk()?;
            rest = tail;
            let size = u64::from_le_bytes(*size);
            Some(CommittedBlob { digest, size, root: Blake3Root(*root), copy: ReplicaId(*copy) })
        }
        _ => return None,
    };
    let (body, checksum) = (&slot[..slot.len() - rest.len()], rest.get(..CHECKSUM_BYTES)?);
    let record = SessionRecord { sequence, offset, touched_ms, repository, committed };
    (blake3::hash(body).as_bytes()[..CHECKSUM_BYTES] == *checksum).then_some(record)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any};
    use proptest::{prop_assert_eq, proptest};

    use super::*;

    fn records() -> impl Strategy<Value = SessionRecord> {
        let committed = proptest::option::of((any::<bool>(), any::<[u8; 32]>(), any::<u64>(), any::<[u8; 16]>()));
        (any::<u64>(), any::<u64>(), any::<u64>(), "[a-z]{1,255}", committed).prop_map(
            |(sequence, offset, touched_ms, name, committed)| SessionRecord {
                sequence,
                offset,
                touched_ms,
                repository: RepositoryName::parse(&name).unwrap(),
                committed: committed.map(|(long, raw, size, copy)| CommittedBlob {
                    digest: if long { Digest::Sha512([raw[0]; 64]) } else { Digest::Sha256(raw) },
                    size,
                    root: Blake3Root(raw),
                    copy: ReplicaId(copy),
                }),
            },
        )
    }

    proptest! {
        #[test]
        fn records_round_trip_and_torn_records_are_rejected(
            record in records(),
            cut in any::<proptest::sample::Index>()
        ) {
            let bytes = record.encode();
            let mut slot = vec![0; SLOT_BYTES];
            slot[..bytes.len()].copy_from_slice(&bytes);
            prop_assert_eq!(decode(&slot), Some(record));
            slot[cut.index(bytes.len())] ^= 0x10;
            prop_assert_eq!(decode(&slot), None);
        }
    }

    #[test]
    fn golden_bytes() {
        let record = SessionRecord {
            sequence: 2,
            offset: 3,
            touched_ms: 4,
            repository: RepositoryName::parse("a/b").unwrap(),
            committed: None,
        };
        let hex = "010200000000000000030000000000000004000000000000000361 2f6200";
        let encoded = record.encode();
        let body = &encoded[..encoded.len() - CHECKSUM_BYTES];
        assert_eq!(domain::digest::encode_hex(body), hex.replace(' ', ""));
    }

    #[test]
    fn golden_bytes_of_committed_record() {
        let committed = CommittedBlob {
            digest: Digest::Sha256([0xAA; 32]),
            size: 5,
            root: Blake3Root([0xBB; 32]),
            copy: ReplicaId([0xCC; 16]),
        };
        let repository = RepositoryName::parse("a").unwrap();
        let record = SessionRecord { sequence: 1, offset: 5, touched_ms: 0, repository, committed: Some(committed) };
        let head = "0101000000000000000500000000000000000000000000000001610101";
        let tail = format!("{}0500000000000000{}{}", "aa".repeat(32), "bb".repeat(32), "cc".repeat(16));
        let encoded = record.encode();
        assert_eq!(domain::digest::encode_hex(&encoded[..encoded.len() - CHECKSUM_BYTES]), format!("{head}{tail}"));
    }

    #[test]
    fn torn_write_falls_back_to_previous_record() {
        let file = tempfile::tempfile().unwrap();
        let mut record = SessionRecord {
            sequence: 0,
            offset: 0,
            touched_ms: 0,
            repository: RepositoryName::parse("a").unwrap(),
            committed: None,
        };
        record.create(&file).unwrap();
        for step in 1..5u64 {
            record.sequence = step;
            record.offset = step * 100;
            record.write(&file).unwrap();
            assert_eq!(SessionRecord::read(&file).unwrap(), Some(record.clone()));
        }
        // Sequence 4 is in the first slot. Tearing it falls back to sequence 3.
        file.write_all_at(&[0xFF; 7], 3).unwrap();
        assert_eq!(SessionRecord::read(&file).unwrap().map(|record| record.offset), Some(300));
        file.write_all_at(&[0xFF; 7], SLOT_BYTES as u64).unwrap();
        assert_eq!(SessionRecord::read(&file).unwrap(), None);
        file.set_len(10).unwrap();
        assert_eq!(SessionRecord::read(&file).unwrap(), None);
    }
}
