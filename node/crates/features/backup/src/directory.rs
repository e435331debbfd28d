//! Stores objects in a directory. Each is written under a temporary name, synced, and then linked to its own.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use backup_format::layout::{self, FOLDERS, UPLOADS};
use backup_format::name::Series;
use blobs::Reserve;
use bytes::Bytes;
use domain::limits::RESERVE_BYTES_MIN;

use crate::storage::{Content, Listing, OBJECTS_MAX, Object, Storage, Upload, if_exists, read_only, too_many_objects};

/// The node's own directories, whose disks a backup must not fill.
#[derive(Clone, Debug)]
pub struct Disks {
    pub data: PathBuf,
    pub blobs: PathBuf,
    /// Applies to the destination's disk too.
    pub reserve: Reserve,
}

#[derive(Clone)]
pub(crate) struct Directory {
    path: PathBuf,
    writer: Option<Arc<Writer>>,
}

struct Writer {
    series: Series,
    disks: Disks,
    /// The bytes of running writes, which the disk's free space may not reflect yet.
    writing_bytes: AtomicU64,
}

impl Writer {
    /// The metadata may use the reserve, so that it still fits when the blobs no longer do.
    fn spare_bytes(&self, file: &File, content: Content) -> io::Result<u64> {
        let device = file.metadata()?.dev();
        let shares_disk = |path: &Path| fs::metadata(path).is_ok_and(|other| other.dev() == device);
        let disk = rustix::fs::fstatvfs(file)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let total = disk.f_blocks.saturating_mul(disk.f_frsize);
        let kept = match content {
            // Some network and FUSE file systems report no size.
            _ if total == 0 => return Ok(u64::MAX),
            Content::Metadata if shares_disk(&self.disks.data) => RESERVE_BYTES_MIN,
            Content::Metadata => 0,
            Content::Blob if blobs::spare_inodes(disk.f_files, disk.f_favail) == 0 => free,
            // Pushes stop at the reserve, so the backup must stop before it.
            Content::Blob if shares_disk(&self.disks.blobs) => {
                self.disks.reserve.bytes_for(total).saturating_add(Reserve::Default.bytes_for(total) / 2)
            }
            Content::Blob => self.disks.reserve.bytes_for(total),
        };
        Ok(free.saturating_sub(kept))
    }

    fn require_space(&self, file: &File, bytes: u64, content: Content) -> io::Result<()> {
        if self.spare_bytes(file, content)? < bytes {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full, except for its reserve"));
        }
        Ok(())
    }
}

impl Directory {
    pub(crate) fn new(path: &Path, writer: Option<(Series, Disks)>) -> io::Result<Directory> {
        let writer = writer.map(|(series, disks)| Arc::new(Writer { series, disks, writing_bytes: AtomicU64::new(0) }));
        Ok(Directory { path: std::path::absolute(path)?, writer })
    }

    /// The node creates all folders, because it could not use one that a restore has created as root.
    fn create_folders(&self) -> io::Result<()> {
        FOLDERS.iter().try_for_each(|folder| create_directory(&self.path.join(folder)))
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|path| !path.exists()).count();
    if missing > 0 {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("an object is inside the destination")
}

/// A backup must not push the blobs that clients pull out of the page cache, and a check must read the disk.
fn drop_cache(file: &File, offset: u64, bytes: usize) {
    drop(platform::file::drop_cache(file, offset, NonZeroU64::new(bytes as u64)));
}

impl Storage for Directory {
    fn list(&self, folder: &str) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for entry in if_exists(fs::read_dir(self.path.join(folder)))?.into_iter().flatten() {
            let entry = entry?;
            let Some(metadata) = if_exists(fs::metadata(entry.path()))? else { continue };
            let name = entry.file_name().to_string_lossy().into_owned();
            if metadata.is_dir() {
                listing.folders.push(name);
            } else if metadata.is_file() {
                let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                let modified_ms = modified.as_millis().try_into().unwrap_or(u64::MAX);
                listing.objects.push(Object { name, bytes: metadata.len(), modified_ms });
            }
            if listing.objects.len() + listing.folders.len() > OBJECTS_MAX {
                return Err(too_many_objects(folder));
            }
        }
        Ok(listing)
    }

    fn size_of(&self, name: &str) -> io::Result<Option<u64>> {
        Ok(if_exists(fs::metadata(self.path.join(name)))?.map(|metadata| metadata.len()))
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        let file = File::open(self.path.join(name))?;
        let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, range.start)?;
        drop_cache(&file, range.start, bytes.len());
        Ok(bytes.into())
    }

    fn mark(&self, name: &str) -> io::Result<()> {
        if self.writer.is_some() {
            self.create_folders()?;
        }
        let path = self.path.join(name);
        match create_private(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created.and_then(|_| File::open(parent(&path))?.sync_all()),
        }
    }

    fn put(&self, name: &str, bytes: Bytes, content: Content) -> io::Result<()> {
        let upload = self.start_upload(name, bytes.len() as u64, content)?;
        upload.put_part(0, 0, bytes).and_then(|()| upload.finish()).inspect_err(|_| drop(upload.discard()))
    }

    fn start_upload(&self, name: &str, bytes: u64, content: Content) -> io::Result<Box<dyn Upload>> {
        let writer = self.writer.clone().ok_or_else(read_only)?;
        self.create_folders()?;
        writer.require_space(&File::open(&self.path)?, bytes, content)?;
        let temporary = self.path.join(layout::new_temporary(UPLOADS, &writer.series));
        let file = create_private(&temporary)?;
        Ok(Box::new(NewFile { file, temporary, target: self.path.join(name), writer, content }))
    }

    fn discard_upload(&self, temporary: &str) -> io::Result<()> {
        self.remove(temporary)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if_exists(fs::remove_file(self.path.join(name))).map(drop)
    }
}

struct NewFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
    writer: Arc<Writer>,
    content: Content,
}

impl Upload for NewFile {
    fn put_part(&self, _number: usize, offset: u64, bytes: Bytes) -> io::Result<()> {
        let length = bytes.len() as u64;
        let others = self.writer.writing_bytes.fetch_add(length, Ordering::SeqCst);
        let written = self.writer.require_space(&self.file, others + length, self.content).and_then(|()| {
            self.file.write_all_at(&bytes, offset)?;
            // Sync every part: one large sync at the end would stall the Raft log on a shared disk.
            self.file.sync_all()
        });
        self.writer.writing_bytes.fetch_sub(length, Ordering::SeqCst);
        drop_cache(&self.file, offset, bytes.len());
        written
    }

    /// Unlike a rename, a link replaces nothing, and works in an append-only directory.
    fn finish(&self) -> io::Result<()> {
        create_directory(parent(&self.target))?;
        // Some file systems have no links.
        if fs::hard_link(&self.temporary, &self.target).is_err() && !fs::exists(&self.target)? {
            fs::rename(&self.temporary, &self.target)?;
        }
        drop(self.discard());
        File::open(parent(&self.target))?.sync_all()
    }

    fn discard(&self) -> io::Result<()> {
        if_exists(fs::remove_file(&self.temporary)).map(drop)
    }
}
