//! The `WATERMARK` file or object, which records the newest metadata that has used a store.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use domain::{Incarnation, NodeId};
use itertools::Itertools as _;

use super::errors::is_unreadable;
use super::files::if_exists;

const HEADER: &str = "longshore watermark 1 ";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermark {
    pub incarnation: Incarnation,
    pub node: NodeId,
    pub term: u64,
    pub revision: u64,
    /// A random id of the process that recorded the revision.
    pub writer: u64,
    /// The [`crate::Handle::host_id`] of the process that opened the store last.
    pub host: u64,
}

impl Watermark {
    pub(crate) fn encode(&self) -> String {
        let Watermark { incarnation, node, term, revision, writer, host } = self;
        let body = format!("{HEADER}{incarnation} {node} {term} {revision} {writer} {host}");
        format!("{body} {}\n", blake3::hash(body.as_bytes()))
    }

    /// Ignores what follows the first line, which may be the rest of a longer one.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Watermark> {
        let text = String::from_utf8_lossy(bytes);
        let (body, checksum) = text.lines().next()?.rsplit_once(' ')?;
        let numbers = body.strip_prefix(HEADER)?.split(' ').map_while(|number| number.parse::<u64>().ok());
        let (incarnation, node, term, revision, writer, host) = numbers.collect_tuple()?;
        let incarnation = Incarnation(incarnation.try_into().ok()?);
        let is_intact = blake3::hash(body.as_bytes()).to_string() == checksum;
        is_intact.then_some(Watermark { incarnation, node: NodeId(node), term, revision, writer, host })
    }

    /// `None` if the file is missing or damaged. Blocks.
    pub fn read_file(path: &Path) -> io::Result<Option<Watermark>> {
        match if_exists(fs::read(path)) {
            Err(error) if is_unreadable(&error) => Ok(None),
            read => Ok(read?.as_deref().and_then(Watermark::parse)),
        }
    }

    /// Overwrites in place, which works on a full disk. Does not sync: an older watermark is still true. Blocks.
    pub fn write_file(&self, path: &Path) -> io::Result<()> {
        File::options().write(true).create(true).truncate(false).open(path)?.write_all_at(self.encode().as_bytes(), 0)
    }
}

/// Identifies a lock file within one boot of one machine.
pub(crate) fn host_id(lock: &File) -> io::Result<u64> {
    let boot = platform::process::boot_id().unwrap_or_default();
    let file = lock.metadata()?;
    let hash = blake3::hash(format!("{boot} {} {}", file.dev(), file.ino()).as_bytes());
    Ok(u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_stable_and_damage_is_detected() {
        let mark = Watermark { incarnation: Incarnation(1), node: NodeId(2), term: 3, revision: 4, writer: 5, host: 6 };
        let body = "longshore watermark 1 1 2 3 4 5 6";
        let text = format!("{body} {}\n", blake3::hash(body.as_bytes()));
        assert_eq!(mark.encode(), text);
        assert_eq!(Watermark::parse(format!("{text}0f\n").as_bytes()), Some(mark));
        assert_eq!(Watermark::parse(text.replace(" 4 ", " 9 ").as_bytes()), None);
    }
}
