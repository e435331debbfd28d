//! Stores objects in a bucket. Not every server can list multipart uploads, so a marker object names each of them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use backup_format::layout::{self, UPLOADS};
use backup_format::name::Series;
use blobs::{BucketConfig, BucketFolder, FolderEntry, FolderUpload};
use bytes::Bytes;

use crate::storage::{Content, Listing, OBJECTS_MAX, Object, Storage, Upload, read_only, too_many_objects};

const MARKER_BYTES_MAX: u64 = 4096;

pub(crate) struct Bucket {
    folder: Arc<BucketFolder>,
    writer: Option<Series>,
}

impl Bucket {
    pub(crate) fn connect(config: &BucketConfig, writer: Option<Series>) -> io::Result<Bucket> {
        Ok(Bucket { folder: Arc::new(BucketFolder::connect(config)?), writer })
    }
}

impl Storage for Bucket {
    fn list(&self, folder: &str) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for entry in self.folder.list(folder)? {
            match entry {
                FolderEntry::Object { name, bytes, modified_ms } => {
                    listing.objects.push(Object { name, bytes, modified_ms });
                }
                FolderEntry::Folder(name) => listing.folders.push(name),
            }
        }
        if listing.objects.len() > OBJECTS_MAX { Err(too_many_objects(folder)) } else { Ok(listing) }
    }

    fn size_of(&self, name: &str) -> io::Result<Option<u64>> {
        self.folder.size_of(name)
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.folder.read(name, range)
    }

    fn mark(&self, name: &str) -> io::Result<()> {
        self.folder.put(name, Bytes::new())
    }

    fn put(&self, name: &str, bytes: Bytes, _content: Content) -> io::Result<()> {
        self.folder.put(name, bytes)
    }

    fn start_upload(&self, name: &str, _bytes: u64, _content: Content) -> io::Result<Box<dyn Upload>> {
        let marker = layout::new_temporary(UPLOADS, self.writer.as_ref().ok_or_else(read_only)?);
        let upload = self.folder.start_upload(name)?;
        let upload = MultipartUpload { folder: Arc::clone(&self.folder), name: name.to_owned(), marker, upload };
        let text = format!("{name}\n{}", upload.upload.id);
        self.folder.put(&upload.marker, text.into()).inspect_err(|_| drop(upload.discard()))?;
        Ok(Box::new(upload))
    }

    fn discard_upload(&self, temporary: &str) -> io::Result<()> {
        if let Some(size @ 1..=MARKER_BYTES_MAX) = self.folder.size_of(temporary)?
            && let Ok(text) = String::from_utf8(self.folder.read(temporary, 0..size)?.into())
            && let Some((name, id)) = text.split_once('\n')
        {
            self.folder.abort_upload(name, id)?;
        }
        self.folder.remove(temporary)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.folder.remove(name)
    }
}

struct MultipartUpload {
    folder: Arc<BucketFolder>,
    name: String,
    marker: String,
    upload: FolderUpload,
}

impl Upload for MultipartUpload {
    fn put_part(&self, number: usize, _offset: u64, bytes: Bytes) -> io::Result<()> {
        self.folder.put_part(&self.upload, number, bytes)
    }

    fn finish(&self) -> io::Result<()> {
        // Another node has been faster.
        if self.folder.size_of(&self.name)?.is_some() {
            drop(self.discard());
            return Ok(());
        }
        self.folder.complete_upload(&self.upload)?;
        drop(self.folder.remove(&self.marker));
        Ok(())
    }

    fn discard(&self) -> io::Result<()> {
        self.folder.abort_upload(&self.name, &self.upload.id)?;
        self.folder.remove(&self.marker)
    }
}
