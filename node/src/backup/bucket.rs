//! Stores backups in a bucket. Objects cannot be renamed, so a marker object under the partial name exists until the
//! backup is verified. The marker holds the id of the multipart upload, if there is one.

use std::io;

use blobs::{BucketConfig, BucketFolder, FolderUpload};
use bytes::Bytes;

use super::destination::{Destination, ENTRIES_MAX, PART_BYTES};
use super::name::{BackupName, Entry};

const MARKER_BYTES_MAX: u64 = 4096;

pub(super) struct Bucket {
    folder: BucketFolder,
    upload: Option<FolderUpload>,
}

impl Bucket {
    pub(super) fn connect(config: &BucketConfig) -> io::Result<Bucket> {
        Ok(Bucket { folder: BucketFolder::connect(config)?, upload: None })
    }
}

impl Destination for Bucket {
    fn scan(&self) -> io::Result<Vec<Entry>> {
        self.folder.list(ENTRIES_MAX, Entry::parse)
    }

    fn begin(&mut self, name: &BackupName) -> io::Result<()> {
        self.upload = None;
        self.folder.put(&name.partial(), Bytes::new())
    }

    fn append(&mut self, name: &BackupName, part: Bytes, is_last: bool) -> io::Result<()> {
        let mut upload = match self.upload.take() {
            Some(upload) => upload,
            None if is_last => return self.folder.put(&name.to_string(), part),
            None => {
                let upload = self.folder.start_upload(&name.to_string())?;
                self.folder.put(&name.partial(), upload.id.clone().into())?;
                upload
            }
        };
        self.folder.put_part(&mut upload, part)?;
        if is_last {
            return self.folder.complete_upload(upload);
        }
        self.upload = Some(upload);
        Ok(())
    }

    fn copy_to(&self, entry: &Entry, output: &mut dyn io::Write) -> io::Result<()> {
        let name = entry.name.to_string();
        let size = self.folder.size_of(&name)?.ok_or(io::ErrorKind::NotFound)?;
        for offset in (0..size).step_by(PART_BYTES) {
            output.write_all(&self.folder.read(&name, offset..size.min(offset + PART_BYTES as u64))?)?;
        }
        Ok(())
    }

    fn commit(&mut self, name: &BackupName) -> io::Result<()> {
        self.folder.remove(&name.partial())
    }

    fn discard(&mut self, name: &BackupName) -> io::Result<()> {
        let marker = name.partial();
        let upload_id = match self.folder.size_of(&marker)? {
            // A stale listing can show the marker of a backup that was committed.
            None => return Ok(()),
            Some(size @ 1..=MARKER_BYTES_MAX) => String::from_utf8(self.folder.read(&marker, 0..size)?.into()).ok(),
            Some(_) => None,
        };
        self.folder.abort_uploads(&name.to_string(), upload_id)?;
        self.remove(name)?;
        self.folder.remove(&marker)
    }

    fn remove(&self, name: &BackupName) -> io::Result<()> {
        self.folder.remove(&name.to_string())
    }
}
