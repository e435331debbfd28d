//! An export to a directory. Each file is written as `NAME.part`, and renamed once it is complete.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use domain::Digest;

use super::store::{Found, OpenError, Store, create_directory, open_file, open_locked, sync};
use crate::layout::{BASE_FILE, INDEX_FILE, MARKER_FILE, blob_path, parse_blob_path};
use crate::slice::Slice;

/// Children come before their parent.
const SUBDIRECTORIES: [&str; 3] = ["blobs/sha256", "blobs/sha512", "blobs"];

struct Directory {
    root: PathBuf,
    is_new: bool,
    blobs: BTreeSet<Digest>,
    partial: Option<PathBuf>,
    _lock: Slice,
}

pub(super) fn open(root: &Path, marker: &str) -> Result<Box<dyn Store>, OpenError> {
    let has = |name: &str| root.join(name).symlink_metadata().is_ok();
    let is_new = !root.exists();
    if !is_new && !root.is_dir() {
        return Err(OpenError::Occupied("it exists and is not a directory".to_owned()));
    }
    create_directory(root)?;
    // The root of a new file system has `lost+found`.
    let is_empty = fs::read_dir(root)?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"));
    if !is_empty && !has(MARKER_FILE) {
        return Err(OpenError::Occupied("the directory is not empty".to_owned()));
    }
    let lock = open_locked(&root.join(MARKER_FILE))?;
    if has(INDEX_FILE) {
        return Err(OpenError::Finished);
    }
    if let Some(name) = SUBDIRECTORIES.iter().find(|name| root.join(name).is_symlink()) {
        return Err(OpenError::Occupied(format!("{name} in it is a symbolic link")));
    }
    if !marker.as_bytes().starts_with(&lock.read_at(0, marker.len() as u64 + 1)?) {
        return Err(OpenError::OtherPrefix);
    }
    lock.file.write_all_at(marker.as_bytes(), 0)?;
    lock.file.sync_all()?;
    create_directory(&root.join("blobs"))?;
    Ok(Box::new(Directory { root: root.to_owned(), is_new, blobs: BTreeSet::new(), partial: None, _lock: lock }))
}

impl Directory {
    fn subdirectories(&self) -> Vec<&'static str> {
        SUBDIRECTORIES.into_iter().filter(|name| self.root.join(name).exists()).collect()
    }

    fn create_partial(&mut self, name: &str) -> io::Result<Slice> {
        self.discard_partial()?;
        let path = self.root.join(format!("{name}.part"));
        create_directory(path.parent().unwrap_or(&self.root))?;
        let file = open_file(&path)?;
        file.set_len(0)?;
        self.partial = Some(path);
        Slice::whole(file)
    }

    fn rename_partial(&mut self, name: &str) -> io::Result<()> {
        fs::rename(self.partial.take().ok_or(io::ErrorKind::InvalidInput)?, self.root.join(name))
    }
}

impl Store for Directory {
    fn visit(&mut self, visitor: &mut dyn FnMut(Found) -> io::Result<()>) -> io::Result<()> {
        for directory in self.subdirectories() {
            for entry in fs::read_dir(self.root.join(directory))? {
                let entry = entry?;
                let name = format!("{directory}/{}", entry.file_name().display());
                let stem = name.strip_suffix(".part");
                let Some(digest) = parse_blob_path(stem.unwrap_or(&name)) else { continue };
                visitor(Found { digest, data: Slice::whole(open_file(&entry.path())?)?, is_partial: stem.is_some() })?;
                if stem.is_some() {
                    self.discard_partial()?;
                    self.partial = Some(entry.path());
                } else {
                    self.blobs.insert(digest);
                }
            }
        }
        Ok(())
    }

    fn create(&mut self, digest: &Digest, _size: u64) -> io::Result<Slice> {
        self.create_partial(&blob_path(digest))
    }

    fn commit(&mut self, digest: &Digest, _written: &Slice) -> io::Result<()> {
        self.blobs.insert(*digest);
        self.rename_partial(&blob_path(digest))
    }

    fn discard_partial(&mut self) -> io::Result<()> {
        self.partial.take().map_or(Ok(()), fs::remove_file)
    }

    fn finish(&mut self, keep: &BTreeSet<Digest>, documents: &[(&str, Vec<u8>)]) -> io::Result<()> {
        for digest in &self.blobs {
            let path = self.root.join(blob_path(digest));
            if keep.contains(digest) { sync(&path)? } else { fs::remove_file(&path)? }
        }
        self.subdirectories().iter().try_for_each(|name| sync(&self.root.join(name)))?;
        // The interrupted run may have been incremental, unlike this one.
        if self.root.join(BASE_FILE).exists() {
            fs::remove_file(self.root.join(BASE_FILE))?;
        }
        for (name, content) in documents {
            let file = self.create_partial(name)?.file;
            file.write_all_at(content, 0)?;
            file.sync_all()?;
            self.rename_partial(name)?;
            sync(&self.root)?;
        }
        Ok(())
    }

    fn remove(&mut self) -> io::Result<()> {
        self.subdirectories().iter().try_for_each(|name| fs::remove_dir(self.root.join(name)))?;
        fs::remove_file(self.root.join(MARKER_FILE))?;
        if self.is_new { fs::remove_dir(&self.root) } else { Ok(()) }
    }
}
