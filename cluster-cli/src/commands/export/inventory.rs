//! Reads the inventories that `--since` names, and writes the one of `--inventory-only`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use archive::layout::{DOCUMENT_BYTES_MAX, INDEX_FILE, INVENTORY_FILE};
use archive::tree::Tree;
use domain::Digest;
use domain::encoding::read_text;

use crate::Failure;
use crate::failure::describe_io_error;

const TAR_MAGIC_OFFSET: u64 = 257;

pub(super) fn read_all(paths: &[PathBuf]) -> Result<BTreeSet<Digest>, Failure> {
    let mut digests = BTreeSet::new();
    for path in paths {
        let text = read(path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => error.to_string(),
            _ => describe_io_error(&error),
        });
        let parsed = text.and_then(|text| archive::inventory::parse(&text).map_err(|error| error.to_string()));
        digests.extend(parsed.map_err(|reason| {
            let hint = format!("pass an earlier export, its {INVENTORY_FILE}, or a file with one digest per line");
            Failure::usage(format!("cannot read the inventory {}: {reason}", path.display()), hint)
        })?);
    }
    Ok(digests)
}

fn read(path: &Path) -> io::Result<String> {
    let (file, mut magic) = (File::open(path)?, [0; 6]);
    let is_tar = file.read_exact_at(&mut magic, TAR_MAGIC_OFFSET).is_ok() && matches!(&magic, b"ustar " | b"ustar\0");
    if !is_tar && !path.is_dir() {
        return read_text(file, DOCUMENT_BYTES_MAX / 1024);
    }
    let export = Tree::open(&path.canonicalize()?)?;
    match export.file(INDEX_FILE).and_then(|_| export.file(INVENTORY_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::other("it is not a finished export")),
        inventory => read_text(inventory?, DOCUMENT_BYTES_MAX / 1024),
    }
}

pub(super) fn write(path: &Path, content: &[u8]) -> Result<(), Failure> {
    let failure = |error: io::Error| Failure::io("write", path, &error, "choose a new path with --output");
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failure)?;
    file.write_all(content).and_then(|()| file.sync_all()).inspect_err(|_| drop(fs::remove_file(path))).map_err(failure)
}
