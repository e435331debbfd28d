//! The checkpoints of a staging file, in `NAME.journal`. All I/O here blocks.
//!
//! Each line has the BLAKE3 hash of a JSON object, a space, and that object. A checkpoint is appended after the data
//! up to its offset is synced. The journal ends at its first invalid line.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use domain::ReplicaId;
use runtime::threads::heartbeat;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::bucket::SavedUpload;
use crate::disk::{JOURNAL_EXTENSION, Layout, StagingName, if_exists, sync_directory, sync_written};

/// The distance between checkpoints.
pub const CHECKPOINT_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) offset: u64,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub(super) digest_state: Vec<u8>,
    /// The hashes of the chunks that end before `offset`. A line omits those of earlier lines.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub(crate) chunk_hashes: Vec<u8>,
    /// The hash of the rest, up to `offset`.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub(super) last_hash: Vec<u8>,
    pub(super) upload: Option<SavedUpload>,
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

fn path_of(staged: &Path) -> PathBuf {
    staged.with_extension(JOURNAL_EXTENSION)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), sync_directory)
}

fn decode(line: &[u8]) -> Option<Checkpoint> {
    let (hash, json) = std::str::from_utf8(line).ok()?.strip_suffix('\n')?.split_once(' ')?;
    (blake3::hash(json.as_bytes()).to_hex().as_str() == hash).then(|| serde_json::from_str(json).ok())?
}

pub(crate) fn exists(staged: &Path) -> bool {
    path_of(staged).exists()
}

pub(super) fn append(staged: &Path, checkpoint: &Checkpoint) -> io::Result<()> {
    let json = serde_json::to_string(checkpoint)?;
    let mut file = File::options().append(true).create(true).open(path_of(staged))?;
    let is_new = file.metadata()?.len() == 0;
    file.write_all(format!("{} {json}\n", blake3::hash(json.as_bytes())).as_bytes())?;
    sync_written(&file, 0)?;
    if is_new { sync_parent(staged) } else { Ok(()) }
}

/// Combines the checkpoints up to `offset_max`. Also returns the length of their lines.
fn combine(journal: &File, offset_max: u64) -> io::Result<(Checkpoint, u64)> {
    let mut lines = BufReader::new(journal);
    let mut combined = Checkpoint::default();
    let mut length = 0;
    loop {
        let mut line = Vec::new();
        lines.read_until(b'\n', &mut line)?;
        let Some(next) = decode(&line).filter(|next| next.offset <= offset_max) else { return Ok((combined, length)) };
        combined.offset = next.offset;
        combined.digest_state = next.digest_state;
        combined.last_hash = next.last_hash;
        combined.chunk_hashes.extend(next.chunk_hashes);
        combined.upload = next.upload.map(|upload| upload.after(combined.upload));
        length += line.len() as u64;
        heartbeat();
    }
}

/// The last checkpoint up to `offset_max`. Its offset is 0 if there is none.
pub(crate) fn read(staged: &Path, offset_max: u64) -> io::Result<Checkpoint> {
    let Some(journal) = if_exists(File::open(path_of(staged)))? else { return Ok(Checkpoint::default()) };
    Ok(combine(&journal, offset_max)?.0)
}

/// Cuts a staging file and its journal to `length`, and returns the last checkpoint that remains.
pub(crate) fn truncate(staged: &Path, file: &File, length: u64) -> io::Result<Checkpoint> {
    let mut checkpoint = Checkpoint::default();
    if let Some(journal) = if_exists(File::options().read(true).write(true).open(path_of(staged)))? {
        let (last, journal_length) = combine(&journal, length)?;
        checkpoint = last;
        // The later checkpoints must be gone before other bytes take their place.
        journal.set_len(journal_length)?;
        sync_written(&journal, 0)?;
    }
    if file.metadata()?.len() > length {
        file.set_len(length)?;
    }
    Ok(checkpoint)
}

/// Durably deletes a journal, so that it cannot reappear beside another file of the same name.
pub(crate) fn remove(staged: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(path_of(staged)))?.map_or(Ok(()), |()| sync_parent(staged))
}

/// Deletes a staging file and its journal, if they exist.
pub(crate) fn remove_with_data(staged: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(staged))?;
    remove(staged)
}

/// Renames a staging file and its journal.
pub(crate) fn rename_with_data(from: &Path, to: &Path) -> io::Result<()> {
    remove(to)?;
    fs::rename(from, to)?;
    if exists(from) {
        // The journal must not arrive before the data.
        sync_parent(to)?;
        fs::rename(path_of(from), path_of(to))?;
    }
    Ok(())
}

/// Deletes the journals that have no data. Only for use at startup.
pub(crate) fn remove_orphans(layout: &Layout) -> io::Result<()> {
    let journals = layout.list_staged(StagingName::Journal)?;
    journals.iter().filter(|journal| !journal.with_extension("").exists()).try_for_each(fs::remove_file)
}

/// The copy ids of the multipart uploads that can be resumed.
pub(crate) fn saved_uploads(layout: &Layout) -> io::Result<BTreeSet<ReplicaId>> {
    let mut copies = BTreeSet::new();
    for journal in layout.list_staged(StagingName::Journal)? {
        copies.extend(read(&journal, u64::MAX)?.upload.and_then(|upload| upload.copy()));
    }
    Ok(copies)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Journals of this format exist on users' disks.
    fn stored(number: u64) -> Checkpoint {
        let upload = serde_json::json!({
            "copy": "01".repeat(16), "id": "x", "integrity": "Checksum", "plan": [{"count": 9, "bytes": 8}],
            "first_part": number - 1, "parts": [{"id": "tag", "is_verified": true}],
        });
        let json = serde_json::json!({
            "offset": number * 10, "digest_state": "AQ==", "chunk_hashes": "Ag==", "last_hash": "", "upload": upload,
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn torn_checkpoint_is_dropped_and_the_journal_continues() {
        let directory = tempfile::tempdir().unwrap();
        let staged = directory.path().join("staged");
        let file = File::create(&staged).unwrap();
        (1..=3).for_each(|number| append(&staged, &stored(number)).unwrap());
        let whole = fs::read_to_string(path_of(&staged)).unwrap();
        for torn in [&whole[..whole.len() - 1], &whole[..whole.len() - 50], &whole.replace(":30,", ":31,")] {
            fs::write(path_of(&staged), torn).unwrap();
            assert_eq!(truncate(&staged, &file, 99).unwrap().offset, 20);
            append(&staged, &stored(3)).unwrap();
            let last = read(&staged, 99).unwrap();
            assert_eq!((last.offset, last.chunk_hashes, last.upload.unwrap().stored_bytes()), (30, vec![2; 3], 24));
        }
        truncate(&staged, &file, 19).unwrap();
        assert_eq!(read(&staged, 99).unwrap().offset, 10);
    }
}
