//! Reads and checks the bases that `--since` names, and writes the inventory of `--inventory-only`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use archive::layout::{BASE_FILE, DOCUMENT_BYTES_MAX, INDEX_FILE, INVENTORY_FILE, blob_path};
use archive::tree::Tree;
use domain::Digest;
use domain::encoding::read_text;

use crate::failure::describe_io_error;
use crate::output::{errln, units};
use crate::{Failure, Progress};

const TAR_MAGIC_OFFSET: u64 = 257;
const DAMAGED_LISTED_MAX: usize = 10;

/// What the bases of an export hold.
#[derive(Default)]
pub(super) struct Bases {
    /// Read from an export, and found intact.
    verified: BTreeSet<Digest>,
    /// Named by an inventory file, or omitted by an incremental export.
    listed: BTreeSet<Digest>,
    /// Missing or corrupt in an export that should have them.
    damaged: BTreeSet<Digest>,
}

impl Bases {
    pub(super) fn read(paths: &[PathBuf]) -> Result<Bases, Failure> {
        let mut bases = Bases::default();
        for path in paths {
            bases.add(path).map_err(|error| {
                let reason = match error.kind() {
                    io::ErrorKind::InvalidData => error.to_string(),
                    _ => describe_io_error(&error),
                };
                let hint = format!("pass an earlier export, its {INVENTORY_FILE}, or a file with one digest per line");
                Failure::usage(format!("cannot read the inventory {}: {reason}", path.display()), hint)
            })?;
        }
        Ok(bases)
    }

    /// The digests that the new export may omit.
    pub(super) fn usable(&self) -> BTreeSet<Digest> {
        self.listed.difference(&self.damaged).chain(&self.verified).copied().collect()
    }

    pub(super) fn is_verified(&self, digest: &Digest) -> bool {
        self.verified.contains(digest)
    }

    fn add(&mut self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        if !is_tar(&file) && !path.is_dir() {
            self.listed.extend(read_inventory(file)?);
            return Ok(());
        }
        let export = Tree::open(&path.canonicalize()?)?;
        let mut stored = match export.file(INDEX_FILE).and_then(|_| export.file(INVENTORY_FILE)) {
            Err(error) if is_missing(&error) => return Err(io::Error::other("it is not a finished export")),
            inventory => read_inventory(inventory?)?,
        };
        let omitted = match export.file(BASE_FILE) {
            Err(error) if is_missing(&error) => String::new(),
            base => read_text(base?, DOCUMENT_BYTES_MAX / 1024)?,
        };
        let omitted = archive::inventory::parse_base(&omitted).map_err(invalid)?;
        stored.retain(|digest| !omitted.contains_key(digest));
        self.listed.extend(omitted.into_keys());
        let damaged = find_damaged(&export, path, &stored)?;
        warn_of_damage(path, &damaged);
        self.verified.extend(stored.difference(&damaged));
        self.damaged.extend(damaged);
        Ok(())
    }
}

fn is_tar(file: &File) -> bool {
    let mut magic = [0; 6];
    file.read_exact_at(&mut magic, TAR_MAGIC_OFFSET).is_ok() && matches!(&magic, b"ustar " | b"ustar\0")
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn invalid(error: archive::inventory::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn read_inventory(file: impl io::Read) -> io::Result<BTreeSet<Digest>> {
    archive::inventory::parse(&read_text(file, DOCUMENT_BYTES_MAX / 1024)?).map_err(invalid)
}

/// Reads every byte. A file that this user may not read is an error, because it may well be intact.
fn find_damaged(export: &Tree, path: &Path, digests: &BTreeSet<Digest>) -> io::Result<BTreeSet<Digest>> {
    let progress = Progress::stderr();
    let mut damaged = BTreeSet::new();
    for (done, digest) in (0..).zip(digests) {
        progress.show_with_bar(&format!("verifying {}", path.display()), done, digests.len() as u64);
        match export.file(&blob_path(digest)).and_then(|file| archive::verify::has_digest(&file, *digest)) {
            Ok(true) => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            Ok(false) | Err(_) => damaged.extend([*digest]),
        }
    }
    Ok(damaged)
}

fn warn_of_damage(path: &Path, damaged: &BTreeSet<Digest>) {
    if damaged.is_empty() {
        return;
    }
    let files = units::count(damaged.len() as u64, "missing or corrupt file");
    errln!("warning: {} has {files}; the new export includes those that its images need", path.display());
    damaged.iter().take(DAMAGED_LISTED_MAX).for_each(|digest| errln!("  {digest}"));
}

pub(super) fn write(path: &Path, content: &[u8]) -> Result<(), Failure> {
    let failure = |error: io::Error| Failure::io("write", path, &error, "choose a new path with --output");
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failure)?;
    file.write_all(content).and_then(|()| file.sync_all()).inspect_err(|_| drop(fs::remove_file(path))).map_err(failure)
}
