//! Recognizes text files written by a newer release, so that they are not reported as corrupt.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

use super::Error;

const HEADER_BYTES_MAX: u64 = 64;

/// Fails if the file's first line is `longshore KIND N` with N above 1. Other problems are left to the file's parser.
pub(super) fn ensure_supported(path: &Path) -> Result<(), Error> {
    let header =
        File::open(path).ok().and_then(|file| BufReader::new(file.take(HEADER_BYTES_MAX)).lines().next()?.ok());
    let version = header.and_then(|line| line.strip_prefix("longshore ")?.split_once(' ')?.1.parse::<u32>().ok());
    let Some(version @ 2..) = version else { return Ok(()) };
    let detail = format!(
        "{} has format version {version}, which this release cannot read; install a newer release",
        path.display()
    );
    Err(Error::Identity { detail })
}
