//! Copies one blob to the destination, several parts at a time.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use backup_format::layout;
use backup_format::list::BlobRef;
use blobs::{ChunkHashes, chunk_count};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::OwnedSemaphorePermit;

use crate::destination::Destination;
use crate::reader::{CHUNK_BYTES, hash_chunks};
use crate::source::{Source, SourceError, Throttle};
use crate::storage::{Content, PART_BYTES, Storage, Upload, invalid_data, parts};

/// S3's limit.
const PARTS_MAX: u64 = 10_000;
const PARTS_IN_FLIGHT: usize = 8;

#[derive(Debug)]
pub(crate) enum SendError {
    Source(SourceError),
    Destination(io::Error),
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        SendError::Destination(error)
    }
}

pub(crate) struct Sender {
    pub(crate) destination: Destination,
    pub(crate) source: Arc<dyn Source>,
    pub(crate) throttle: Throttle,
}

impl Sender {
    pub(crate) async fn send(&self, blob: BlobRef, copy: u32) -> Result<(), SendError> {
        let name = layout::blob_copy(&blob.digest, copy);
        if blob.size <= PART_BYTES {
            let (bytes, permit) = self.read(blob, 0..blob.size).await?;
            let put = self.destination.run(move |destination| {
                let _permit = permit;
                put_hashes(&*destination.storage, &blob, &name, hash_chunks(&blob, 0, &bytes))?;
                destination.storage.put(&name, bytes, Content::Blob)
            });
            return Ok(put.await?);
        }
        let target = name.clone();
        let start =
            move |destination: &Destination| destination.storage.start_upload(&target, blob.size, Content::Blob);
        let upload: Arc<dyn Upload> = self.destination.run(start).await?.into();
        let result = self.send_parts(blob, name, Arc::clone(&upload)).await;
        if result.is_err() {
            // If this fails too, the next attempt finds the leftover.
            drop(self.destination.run(move |_| upload.discard()).await);
        }
        result
    }

    async fn send_parts(&self, blob: BlobRef, name: String, upload: Arc<dyn Upload>) -> Result<(), SendError> {
        let part_bytes = PART_BYTES.max(blob.size.div_ceil(PARTS_MAX).next_multiple_of(CHUNK_BYTES));
        let ranges = Vec::from_iter(parts(blob.size, part_bytes).enumerate());
        let sends =
            stream::iter(ranges).map(|(number, range)| self.send_part(blob, Arc::clone(&upload), number, range));
        let hashes: Vec<u8> = sends.buffered(PARTS_IN_FLIGHT).try_concat().await?;
        let finish = self.destination.run(move |destination| {
            put_hashes(&*destination.storage, &blob, &name, hashes)?;
            upload.finish()
        });
        Ok(finish.await?)
    }

    /// Returns the hashes of the part's chunks.
    async fn send_part(
        &self,
        blob: BlobRef,
        upload: Arc<dyn Upload>,
        number: usize,
        range: Range<u64>,
    ) -> Result<Vec<u8>, SendError> {
        let offset = range.start;
        let (bytes, permit) = self.read(blob, range).await?;
        let put = self.destination.run(move |_| {
            let _permit = permit;
            let hashes = hash_chunks(&blob, offset, &bytes);
            upload.put_part(number, offset, bytes).map(|()| hashes)
        });
        Ok(put.await?)
    }

    async fn read(&self, blob: BlobRef, range: Range<u64>) -> Result<(Bytes, OwnedSemaphorePermit), SendError> {
        let permit = self.throttle.admit(range.end - range.start, || self.source.is_serving_clients()).await;
        Ok((self.source.read(blob, range).await.map_err(SendError::Source)?, permit))
    }
}

/// Fails unless the hashes show that the bytes were the blob's, so that a wrong copy never gets its name.
fn put_hashes(storage: &dyn Storage, blob: &BlobRef, copy: &str, hashes: Vec<u8>) -> io::Result<()> {
    let hashes = ChunkHashes::from_untrusted(blob.size, &blob.root, hashes.into())
        .ok_or_else(|| invalid_data(format!("blob {} was corrupted in memory", blob.digest)))?;
    let name = layout::chunk_hashes(copy);
    // An interrupted attempt may have stored them.
    if chunk_count(blob.size) == 1 || storage.size_of(&name)?.is_some() {
        return Ok(());
    }
    storage.put(&name, hashes.as_bytes().clone(), Content::Blob)
}
