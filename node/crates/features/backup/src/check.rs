//! Checks blobs at a destination, and leaves notes about damaged ones for the next scheduled backup.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use backup_format::layout::{self, DAMAGED};
use backup_format::list::{BlobList, BlobRef};
use boxed::boxed;
use domain::Digest;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::destination::Destination;
use crate::reader::Condition;
use crate::source::Throttle;
use crate::storage::{PART_BYTES, parts};

pub(crate) const BLOBS_IN_FLIGHT: usize = 16;

impl Destination {
    /// Returns the blobs that are damaged or missing. Compares only sizes, unless `reads_data`.
    #[boxed]
    pub async fn check_blobs(&self, list: &BlobList, reads_data: bool) -> io::Result<Vec<(BlobRef, Condition)>> {
        let throttle = &Throttle::default();
        let check = |index: usize| async move {
            let blob = list.blobs[index];
            let condition = if reads_data {
                self.verify_blob(blob, throttle, &|| false).await?
            } else {
                self.run(move |destination| destination.probe_blob(&blob)).await?
            };
            Ok::<_, io::Error>((condition != Condition::Intact).then_some((blob, condition)))
        };
        let checks = stream::iter(0..list.blobs.len()).map(check).buffered(BLOBS_IN_FLIGHT);
        checks.try_filter_map(|found| std::future::ready(Ok(found))).try_collect().await
    }

    /// Reads every byte.
    pub(crate) async fn verify_blob(
        &self,
        blob: BlobRef,
        throttle: &Throttle,
        is_busy: &(dyn Fn() -> bool + Sync),
    ) -> io::Result<Condition> {
        let read = async {
            let reader = Arc::new(self.run(move |destination| destination.open_blob(blob)).await?);
            for range in parts(blob.size, PART_BYTES) {
                let permit = throttle.admit(range.end - range.start, is_busy).await;
                let reader = Arc::clone(&reader);
                self.run(move |_| reader.read(range).map(|_| drop(permit))).await?;
            }
            Ok(if reader.is_rehashed { Condition::Damaged } else { Condition::Intact })
        };
        read.await.or_else(Condition::from_error)
    }

    /// Makes the next backup that needs the blob check it, whatever its share is.
    pub fn note_damage(&self, digest: &Digest) -> io::Result<()> {
        self.storage.mark(&layout::numbered(DAMAGED, digest, self.newest_copy(digest)?.saturating_add(1)))
    }

    /// The blobs that have been noted as damaged, and have not got a new copy since.
    pub(crate) fn noted_damage(&self) -> io::Result<HashSet<Digest>> {
        let mut noted = HashSet::new();
        for note in self.storage.list(DAMAGED)?.objects {
            if let Some((digest, wanted)) = layout::parse_numbered(&note.name)
                && self.newest_copy(&digest)? < wanted
            {
                noted.insert(digest);
            }
        }
        Ok(noted)
    }

    /// A note that cannot be deleted costs at most another check.
    pub(crate) fn remove_note(&self, digest: &Digest, copy: u32) {
        drop(self.storage.remove(&layout::numbered(DAMAGED, digest, copy)));
    }
}
