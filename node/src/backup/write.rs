//! Streams a snapshot of the state to the destination, in the format of `cluster-cli backup`, and verifies it.

use admin::Services;
use tls::ClusterKey;

use super::destination::PART_BYTES;
use super::name::BackupName;
use super::worker::Worker;

pub(super) struct Summary {
    pub(super) revision: u64,
    pub(super) bytes: u64,
}

/// Leaves a verified backup that is not committed yet.
pub(super) async fn write(services: &Services, worker: &Worker, name: &BackupName) -> Result<Summary, String> {
    let key = worker.read_key().await?;
    // Begin first, so that retries against a broken destination cost no snapshots.
    let mut writer = PartWriter::begin(worker, name).await?;
    let failed = |error: std::io::Error| format!("cannot take a snapshot of the state: {error}; check storage.data");
    let mut snapshot = services.metadata.back_up().await.map_err(failed)?;
    // Read the keys after the state. A key is added before it seals anything, so none can be missing.
    let key_section = key.map(|key| seal_keys(services, &key)).transpose()?.unwrap_or_default();
    let mut is_intact = false;
    while let Some(chunk) = snapshot.next_chunk().await.map_err(failed)? {
        // The last chunk is the hash of all others.
        is_intact = writer.hasher.finalize() == chunk[..];
        writer.write(&chunk).await?;
    }
    if !is_intact {
        return Err(failed(std::io::Error::other("the snapshot file does not match its checksum")));
    }
    let summary = Summary { revision: snapshot.revision().0, bytes: snapshot.bytes() + key_section.len() as u64 };
    // The snapshot holds back log compaction.
    drop(snapshot);
    writer.write(&key_section).await?;
    writer.finish().await?;
    Ok(summary)
}

fn seal_keys(services: &Services, key: &ClusterKey) -> Result<Vec<u8>, String> {
    let keys = admin::cluster::backup::cluster_keys(services)
        .map_err(|error| format!("cannot use backup.key_file: {error}"))?;
    key.seal_backup_section(&keys).ok_or_else(|| "the cluster has too many keys; unset backup.key_file".to_owned())
}

/// Holds at most one part in memory.
struct PartWriter<'a> {
    worker: &'a Worker,
    name: &'a BackupName,
    part: Vec<u8>,
    hasher: blake3::Hasher,
}

impl<'a> PartWriter<'a> {
    async fn begin(worker: &'a Worker, name: &'a BackupName) -> Result<PartWriter<'a>, String> {
        let owned = name.clone();
        worker.run("write to", move |destination| destination.begin(&owned)).await?;
        Ok(PartWriter { worker, name, part: Vec::new(), hasher: blake3::Hasher::new() })
    }

    async fn write(&mut self, mut bytes: &[u8]) -> Result<(), String> {
        self.hasher.update(bytes);
        while !bytes.is_empty() {
            if self.part.len() == PART_BYTES {
                self.flush(false).await?;
            }
            let (head, rest) = bytes.split_at(bytes.len().min(PART_BYTES - self.part.len()));
            self.part.extend_from_slice(head);
            bytes = rest;
        }
        Ok(())
    }

    async fn flush(&mut self, is_last: bool) -> Result<(), String> {
        let (name, part) = (self.name.clone(), std::mem::take(&mut self.part));
        self.worker.run("write to", move |destination| destination.append(&name, part.into(), is_last)).await
    }

    async fn finish(mut self) -> Result<(), String> {
        self.flush(true).await?;
        let (name, hash) = (self.name.clone(), self.hasher.finalize());
        self.worker.run("verify the backup in", move |destination| destination.verify(&name, hash)).await
    }
}

#[cfg(test)]
mod tests {
    use super::super::name::Entry;
    use super::*;
    use crate::config::Config;

    #[tokio::test]
    async fn backup_that_changes_at_the_destination_fails_verification() {
        let directory = tempfile::tempdir().unwrap();
        let text = format!("[storage]\ndata = {0:?}\n[backup]\ndirectory = {0:?}", directory.path());
        let worker = Worker::new(Config::parse("node.toml", &text, &[], false, false).unwrap().config.into());
        let name = format!("longshore-paris-20270115T080000Z-{}-1-000001.backup", "ab".repeat(16));
        let name = Entry::parse(&name).unwrap().name;
        let mut writer = PartWriter::begin(&worker, &name).await.unwrap();
        writer.write(&vec![7; PART_BYTES + 1]).await.unwrap();
        std::fs::write(directory.path().join(name.partial()), "corrupt").unwrap();
        assert!(writer.finish().await.unwrap_err().contains("differs from what was written"));
    }
}
