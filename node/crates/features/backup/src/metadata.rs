//! Writes the metadata of a backup, in the format of `cluster-cli backup`, and then the list of its blobs.

use std::io;
use std::sync::Arc;

use backup_format::layout::{self, Checksum, ListName, UPLOADS};
use backup_format::list::{BlobList, BlobRef};
use backup_format::name::BackupName;
use domain::RegionId;
use state::View;

use crate::destination::{Destination, Location};
use crate::source::{Eligibility, Host, Registry};
use crate::storage::{Content, PART_BYTES, Upload, invalid_data, parts};

pub(crate) struct Written {
    pub(crate) revision: u64,
    pub(crate) bytes: u64,
    /// `None` if blobs are off.
    pub(crate) list: Option<(ListName, Arc<BlobList>)>,
}

pub(crate) fn require_eligible(host: &dyn Host) -> Result<(), String> {
    match host.eligibility() {
        Eligibility::Eligible => Ok(()),
        Eligibility::Inactive => Err("this node is not an active member".to_owned()),
        Eligibility::Untrusted => {
            Err("this node's state is outdated, corrupt or has diverged; repair it first".to_owned())
        }
    }
}

pub(crate) fn destination_error(location: &Location, action: &str, error: &io::Error) -> String {
    location.describe(action, error) + "; check the destination"
}

fn snapshot_error(error: impl std::fmt::Display) -> String {
    format!("cannot take a snapshot of the state: {error}; check storage.data")
}

pub(crate) async fn write(
    registry: &Registry,
    destination: &Destination,
    location: &Location,
    name: &BackupName,
    stores_blobs: bool,
) -> Result<Written, String> {
    let failed = |error: io::Error| destination_error(location, "write to", &error);
    let host = Arc::clone(&registry.host);
    let key = destination.run(move |_| Ok(host.read_key())).await.map_err(failed)??;
    // Try a write first, so that retries against a broken destination cost no snapshots.
    let probe = format!("{UPLOADS}/{}probe", layout::temporary_prefix(&name.series));
    let probe = destination.run(move |it| it.storage.mark(&probe).map(|()| drop(it.storage.remove(&probe))));
    probe.await.map_err(failed)?;
    let mut writer = ObjectWriter::new(destination, name.to_string());
    let (mut snapshot, view) = registry.metadata.back_up_with_view().await.map_err(snapshot_error)?;
    let region = registry.metadata.region();
    let needed = runtime::spawn_blocking(move || stores_blobs.then(|| needed_blobs(&view, region)).transpose());
    let list = needed.await.map_err(snapshot_error)?.map_err(snapshot_error)?.map(Arc::new);
    // Read the keys after the state. A key is added before it seals anything, so none can be missing.
    let key_section = match key {
        Some(key) => key
            .seal_backup_section(&registry.host.cluster_keys()?)
            .ok_or("the cluster has too many keys; unset backup.key_file")?,
        None => Vec::new(),
    };
    let mut checksum: Option<Checksum> = None;
    while let Some(chunk) = snapshot.next_chunk().await.map_err(snapshot_error)? {
        // The last chunk is the hash of all others.
        checksum = Some(*writer.hasher.finalize().as_bytes()).filter(|hash| hash[..] == chunk[..]);
        writer.write(&chunk).await.map_err(failed)?;
    }
    let checksum = checksum.ok_or_else(|| snapshot_error("the snapshot file does not match its checksum"))?;
    let revision = snapshot.revision().0;
    // The snapshot holds back log compaction.
    drop(snapshot);
    writer.write(&key_section).await.map_err(failed)?;
    // Divergence may have been detected in the meantime.
    require_eligible(&*registry.host)?;
    let bytes = writer.finish().await.map_err(failed)?;
    let list = list.map(|list| (ListName { backup: name.clone(), checksum }, list));
    if let Some((name, list)) = &list
        && let Err(error) = write_list(destination, name, list).await
    {
        // Each retry would leave another backup without blobs, and these would rotate out the complete ones.
        let file = name.backup.to_string();
        drop(destination.run(move |destination| destination.storage.remove(&file)).await);
        return Err(failed(error));
    }
    Ok(Written { revision, bytes, list })
}

pub(crate) async fn write_list(destination: &Destination, name: &ListName, list: &Arc<BlobList>) -> io::Result<()> {
    let list = Arc::clone(list);
    let bytes = destination.run(move |_| Ok(list.encode())).await?;
    let mut writer = ObjectWriter::new(destination, name.to_string());
    writer.write(&bytes).await?;
    writer.finish().await.map(drop)
}

fn needed_blobs(view: &View, region: RegionId) -> Result<BlobList, state::view::Error> {
    let mut blobs = Vec::new();
    let left_out = view.visit_blobs_to_back_up(region, &mut |digest, blob| {
        blobs.push(BlobRef { digest, size: blob.size, root: blob.root });
    })?;
    blobs.sort_unstable_by_key(|blob| blob.digest);
    Ok(BlobList { blobs, left_out: left_out.into_iter().collect() })
}

/// Writes an object of unknown size, and holds at most one part of it in memory. A failed write leaves its upload for
/// the next attempt to discard.
struct ObjectWriter<'a> {
    destination: &'a Destination,
    name: String,
    /// `None` until there is more than one part.
    upload: Option<Arc<dyn Upload>>,
    part: Vec<u8>,
    parts_sent: usize,
    hasher: blake3::Hasher,
}

impl<'a> ObjectWriter<'a> {
    fn new(destination: &'a Destination, name: String) -> ObjectWriter<'a> {
        ObjectWriter { destination, name, upload: None, part: Vec::new(), parts_sent: 0, hasher: blake3::Hasher::new() }
    }

    async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.part.len() as u64 == PART_BYTES {
                self.flush().await?;
            }
            let (head, rest) = bytes.split_at(bytes.len().min(PART_BYTES as usize - self.part.len()));
            self.hasher.update(head);
            self.part.extend_from_slice(head);
            bytes = rest;
        }
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        let name = self.name.clone();
        let start = move |destination: &Destination| destination.storage.start_upload(&name, 0, Content::Metadata);
        let upload = match self.upload.take() {
            Some(upload) => upload,
            None => self.destination.run(start).await?.into(),
        };
        self.upload = Some(Arc::clone(&upload));
        let part = std::mem::take(&mut self.part);
        let number = self.parts_sent;
        self.parts_sent += 1;
        self.destination.run(move |_| upload.put_part(number, number as u64 * PART_BYTES, part.into())).await
    }

    /// Reads the object back, and deletes it if it differs. Returns its size.
    async fn finish(mut self) -> io::Result<u64> {
        if self.upload.is_some() {
            self.flush().await?;
        }
        let ObjectWriter { destination, name, upload, part, hasher, .. } = self;
        let finish = destination.run(move |destination| {
            match upload {
                Some(upload) => upload.finish()?,
                None => destination.storage.put(&name, part.into(), Content::Metadata)?,
            }
            let mut read_back = blake3::Hasher::new();
            for range in parts(destination.storage.size_of(&name)?.unwrap_or(0), PART_BYTES) {
                read_back.update(&destination.storage.read(&name, range)?);
            }
            if read_back.finalize() != hasher.finalize() {
                drop(destination.storage.remove(&name));
                return Err(invalid_data("the data read back differs from what was written"));
            }
            Ok(hasher.count())
        });
        finish.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Fixture;

    #[tokio::test]
    async fn backup_that_changes_at_the_destination_fails_verification() {
        let fixture = Fixture::new();
        let destination = fixture.writer("paris").sender.destination;
        let mut writer = ObjectWriter::new(&destination, "first.backup".to_owned());
        writer.write(&vec![7; PART_BYTES as usize + 1]).await.unwrap();
        std::fs::write(&fixture.files("uploads")[0], "corrupt").unwrap();
        assert_eq!(writer.finish().await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(!fixture.path("first.backup").exists());
    }
}
