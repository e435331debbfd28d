//! Records sessions that have no data yet as slots in one shared file, so that a small blob needs no file other than
//! its replica.
//!
//! ```text
//! slot:  version u8 = 1 | session 16 | touched_ms u64 | repository length u8 | repository
//!        | first 16 bytes of the BLAKE3 of the preceding fields and the machine's boot id
//! ```
//!
//! Numbers are little-endian, and slots are 512 bytes apart. A slot is free if its version is 0 or its checksum is
//! wrong. The file needs no sync, because an empty session has no acknowledged data to lose. A power failure could
//! thus revive ended sessions, so the boot id invalidates all slots after a reboot. On a system without a boot id,
//! freeing a slot syncs the file instead.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use domain::RepositoryName;
use parking_lot::Mutex;

use super::record::SessionRecord;
use crate::model::SessionKey;

const SLOT_BYTES: usize = 512;
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 16;

#[derive(Debug, Default)]
struct SlotAllocator {
    /// A stack of the free slots below `end`.
    free: Vec<u32>,
    end: u32,
}

/// A store's `OPENED` file. Opening is retried on each use, so that a read-only disk can still serve pulls.
#[derive(Clone, Debug)]
pub(super) struct EmptySessions {
    path: Arc<Path>,
    file: Arc<OnceLock<File>>,
    /// Empty if the system has none.
    boot_id: Arc<[u8]>,
    slots: Arc<Mutex<SlotAllocator>>,
}

/// An allocated slot, freed on drop.
#[derive(Debug)]
pub(super) struct EmptySlot {
    sessions: EmptySessions,
    number: u32,
}

pub(super) type RecoveredSession = (SessionKey, SessionRecord, EmptySlot);

impl EmptySessions {
    /// Loads the recorded sessions. On an unwritable disk it finds none, and creating a session reports the error.
    /// Blocks.
    pub(super) fn open(path: &Path) -> (Self, Vec<RecoveredSession>) {
        EmptySessions::open_with_boot_id(path, platform::process::boot_id().unwrap_or_default().as_bytes())
    }

    /// Loads the sessions that were recorded under this boot id.
    fn open_with_boot_id(path: &Path, boot_id: &[u8]) -> (Self, Vec<RecoveredSession>) {
        let sessions =
            EmptySessions { path: path.into(), file: Arc::default(), boot_id: boot_id.into(), slots: Arc::default() };
        let mut bytes = Vec::new();
        if let Err(error) = sessions.file().and_then(|mut file| file.read_to_end(&mut bytes)) {
            tracing::warn!(
                code = "empty_uploads_lost",
                path = %path.display(),
                %error,
                "cannot load the upload sessions that have no data yet; clients must restart them"
            );
        }
        let mut recovered = Vec::new();
        for (number, slot) in (0..).zip(bytes.chunks(SLOT_BYTES)) {
            match decode(slot, boot_id) {
                Some((key, record)) => recovered.push((key, record, EmptySlot { sessions: sessions.clone(), number })),
                None => sessions.slots.lock().free.push(number),
            }
            sessions.slots.lock().end = number + 1;
        }
        (sessions, recovered)
    }

    fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&self.path)?;
        // Losing the race is harmless, because both handles refer to the same file.
        Ok(self.file.get_or_init(|| file))
    }

    pub(super) fn allocate(&self) -> EmptySlot {
        let mut slots = self.slots.lock();
        let number = slots.free.pop().unwrap_or_else(|| {
            slots.end += 1;
            slots.end - 1
        });
        drop(slots);
        EmptySlot { sessions: self.clone(), number }
    }
}

impl EmptySlot {
    fn offset(&self) -> u64 {
        u64::from(self.number) * SLOT_BYTES as u64
    }

    /// Records a session in this slot. Blocks.
    pub(super) fn write(&self, session: SessionKey, record: &SessionRecord) -> io::Result<()> {
        self.sessions.file()?.write_all_at(&encode(session, record, &self.sessions.boot_id), self.offset())
    }

    /// Marks this slot as free in the file. Blocks.
    pub(super) fn clear(&self) -> io::Result<()> {
        let file = self.sessions.file()?;
        file.write_all_at(&[0], self.offset())?;
        if self.sessions.boot_id.is_empty() { file.sync_data() } else { Ok(()) }
    }
}

impl Drop for EmptySlot {
    fn drop(&mut self) {
        self.sessions.slots.lock().free.push(self.number);
    }
}

/// Detects torn slots, and slots from before a reboot.
fn checksum(slot: &[u8], boot_id: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = *blake3::Hasher::new().update(slot).update(boot_id).finalize().as_bytes();
    std::array::from_fn(|offset| hash[offset])
}

fn encode(session: SessionKey, record: &SessionRecord, boot_id: &[u8]) -> Vec<u8> {
    let name = record.repository.as_str().as_bytes();
    let mut bytes = Vec::with_capacity(SLOT_BYTES);
    bytes.push(VERSION);
    bytes.extend_from_slice(&session.0);
    bytes.extend_from_slice(&record.touched_ms.to_le_bytes());
    bytes.push(u8::try_from(name.len()).expect("repository names have at most 255 bytes"));
    bytes.extend_from_slice(name);
    bytes.extend_from_slice(&checksum(&bytes, boot_id));
    bytes.resize(SLOT_BYTES, 0);
    bytes
}

fn decode(slot: &[u8], boot_id: &[u8]) -> Option<(SessionKey, SessionRecord)> {
    let (head, rest) = slot.split_at_checked(26)?;
    let (name, rest) = rest.split_at_checked(usize::from(head[25]))?;
    if head[0] != VERSION || rest.get(..CHECKSUM_BYTES)? != checksum(&slot[..head.len() + name.len()], boot_id) {
        return None;
    }
    let touched_ms = u64::from_le_bytes(head[17..25].try_into().ok()?);
    let repository = RepositoryName::parse(std::str::from_utf8(name).ok()?).ok()?;
    Some((SessionKey(head[1..17].try_into().ok()?), SessionRecord::new(repository, touched_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str) -> SessionRecord {
        SessionRecord::new(RepositoryName::parse(name).unwrap(), 4)
    }

    #[test]
    fn golden_bytes() {
        let slot = encode(SessionKey([0xAB; 16]), &record("a/b"), b"boot");
        let head = format!("01{}040000000000000003612f62", "ab".repeat(16));
        assert_eq!((slot.len(), domain::digest::encode_hex(&slot[..29])), (SLOT_BYTES, head));
        assert_eq!(decode(&slot, b"boot"), Some((SessionKey([0xAB; 16]), record("a/b"))));
        for offset in 0..29 + CHECKSUM_BYTES {
            let mut torn = slot.clone();
            torn[offset] ^= 0x10;
            assert_eq!(decode(&torn, b"boot"), None, "byte {offset}");
        }
    }

    #[test]
    fn restart_recovers_sessions_and_reuses_slots() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("OPENED");
        let longest = "a".repeat(255);
        let (sessions, recovered) = EmptySessions::open(&path);
        assert!(recovered.is_empty());
        let slots: Vec<EmptySlot> = (0..3).map(|_| sessions.allocate()).collect();
        for (number, entry) in (1..).zip(&slots) {
            entry.write(SessionKey([number; 16]), &record(&longest)).unwrap();
        }
        slots[1].clear().unwrap();
        let (sessions, recovered) = EmptySessions::open(&path);
        let loaded: Vec<_> =
            recovered.iter().map(|(session, record, entry)| (session.0[0], record.clone(), entry.number)).collect();
        assert_eq!(loaded, [(1, record(&longest), 0), (3, record(&longest), 2)]);
        assert_eq!([sessions.allocate(), sessions.allocate()].map(|entry| entry.number), [1, 3]);
        drop(recovered);
        assert_eq!(sessions.slots.lock().free.len(), 4);
        drop(slots);
        // After a power failure the file may be stale, so it is ignored.
        assert!(EmptySessions::open_with_boot_id(&path, b"another start").1.is_empty());
    }

    #[test]
    fn restart_without_a_boot_id_recovers_only_open_sessions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("OPENED");
        let (sessions, _) = EmptySessions::open_with_boot_id(&path, b"");
        let slots = [sessions.allocate(), sessions.allocate()];
        for (number, slot) in (1..).zip(&slots) {
            slot.write(SessionKey([number; 16]), &record("a")).unwrap();
        }
        slots[0].clear().unwrap();
        let (_, recovered) = EmptySessions::open_with_boot_id(&path, b"");
        assert_eq!(recovered.iter().map(|(session, ..)| session.0[0]).collect::<Vec<_>>(), [2]);
    }
}
