//! Locates the members of a tar file without extracting them, and frames members for writing.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};

use domain::text::escape;
use tar::{Archive, EntryType, Header};

use crate::slice::invalid;

const BLOCK_BYTES: u64 = 512;
pub const TRAILER: &[u8] = &[0; 1024];
const MEMBERS_MAX: usize = 2_000_000;
const PATH_BYTES_MAX: usize = 1024;
/// Symbolic links that are followed to reach one file.
const LINKS_MAX: usize = 8;
/// Limits the extended headers of one member, which the `tar` crate reads into memory.
const HEADER_BYTES_MAX: u64 = 1 << 20;
const COMPRESSIONS: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ", "xz"),
    (b"BZh9", "bzip2"),
    (b"PK\x03\x04", "zip"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The position of the data in the tar file.
    pub start: u64,
    pub size: u64,
    /// Unix time.
    pub modified_ms: Option<u64>,
    /// False for devices, sparse files, and symbolic links that lead to no file in the archive.
    pub is_regular: bool,
}

struct LimitedReader<'a, R> {
    inner: R,
    remaining: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.remaining.set(self.remaining.get().saturating_sub(length as u64));
        if self.remaining.get() == 0 { Err(io::ErrorKind::InvalidData.into()) } else { Ok(length) }
    }
}

impl<R: Seek> Seek for LimitedReader<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.inner.seek(position)
    }
}

/// All members except directories, by path. A later member replaces an earlier one, as it does on extraction.
pub fn scan(mut reader: impl Read + Seek) -> io::Result<BTreeMap<String, Member>> {
    let mut magic = Vec::new();
    reader.by_ref().take(8).read_to_end(&mut magic)?;
    if let Some((_, name)) = COMPRESSIONS.iter().find(|(start, _)| magic.starts_with(start)) {
        return Err(invalid(format!("the file is compressed with {name}; decompress it first")));
    }
    let mut members = BTreeMap::new();
    scan_into(reader, &mut members)?;
    Ok(members)
}

/// After an error, `members` holds what was found so far, including a truncated member.
pub(crate) fn scan_into(mut reader: impl Read + Seek, members: &mut BTreeMap<String, Member>) -> io::Result<()> {
    let length = reader.seek(SeekFrom::End(0))?;
    reader.rewind()?;
    let remaining = Cell::new(HEADER_BYTES_MAX);
    let mut links = BTreeMap::new();
    let mut archive = Archive::new(LimitedReader { inner: reader, remaining: &remaining });
    for (count, entry) in archive.entries_with_seek()?.enumerate() {
        let entry = entry.map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None if remaining.get() == 0 => invalid("a header in the tar file is larger than 1 MiB"),
            // The library's message quotes the file, which may be anything that the node can read.
            None if count == 0 => invalid("it is not a tar file"),
            None => invalid(format!("the tar file is damaged or truncated after entry {count}; copy it again")),
        })?;
        if count == MEMBERS_MAX {
            return Err(invalid(format!("the tar file has more than {MEMBERS_MAX} entries; extract it first")));
        }
        remaining.set(HEADER_BYTES_MAX);
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            continue;
        }
        let path = normalize(&entry.path_bytes())?;
        let seconds = entry.header().mtime().ok().filter(|seconds| *seconds > 0);
        let member = Member {
            start: entry.raw_file_position(),
            size: if kind.is_file() { entry.size() } else { 0 },
            modified_ms: seconds.and_then(|seconds| seconds.checked_mul(1000)),
            is_regular: kind.is_file(),
        };
        let target =
            entry.link_name_bytes().filter(|_| kind.is_hard_link()).map(|name| normalize(&name)).transpose()?;
        if !kind.is_dir() && !path.is_empty() {
            match entry.link_name_bytes().filter(|_| kind.is_symlink()).and_then(|name| link_target(&path, &name)) {
                Some(target) => links.insert(path.clone(), target),
                None => links.remove(&path),
            };
            members.insert(path.clone(), target.and_then(|target| members.get(&target).copied()).unwrap_or(member));
        }
        if member.start.saturating_add(member.size) > length {
            return Err(invalid(format!("the tar file is truncated in `{:.200}`; copy it again", escape(&path))));
        }
    }
    follow_links(members, &links);
    Ok(())
}

/// The path that the symbolic link at `path` names, unless it leaves the archive.
fn link_target(path: &str, name: &[u8]) -> Option<String> {
    let name = str::from_utf8(name).ok().filter(|name| !name.starts_with('/') && name.len() <= PATH_BYTES_MAX)?;
    let mut components: Vec<_> = path.split('/').collect();
    components.pop();
    for component in name.split('/').filter(|component| !matches!(*component, "" | ".")) {
        if component == ".." {
            components.pop()?;
        } else {
            components.push(component);
        }
    }
    Some(components.join("/"))
}

/// `docker save` stores a repeated layer as a symbolic link, which may precede its target.
fn follow_links(members: &mut BTreeMap<String, Member>, links: &BTreeMap<String, String>) {
    for (path, first) in links {
        let mut chain = std::iter::successors(Some(first), |target| links.get(*target)).take(LINKS_MAX);
        let last = chain.find(|target| !links.contains_key(*target));
        if let Some(member) = last.and_then(|target| members.get(target)).copied() {
            members.insert(path.clone(), member);
        }
    }
}

pub(crate) fn normalize(path: &[u8]) -> io::Result<String> {
    let path = String::from_utf8_lossy(path);
    let components: Vec<_> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if path.starts_with('/') || components.contains(&"..") {
        return Err(invalid(format!("the path `{:.200}` leaves the archive's directory", escape(&path))));
    }
    if path.len() > PATH_BYTES_MAX {
        return Err(invalid(format!("the path `{:.80}…` is longer than {PATH_BYTES_MAX} bytes", escape(&path))));
    }
    Ok(components.join("/"))
}

/// The bytes before a member's data. The path of a SHA-512 blob needs more than one block.
pub fn header(path: &str, size: u64) -> io::Result<Vec<u8>> {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_size(size);
    // What is extracted stays as private as the export.
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_data(&mut header, path, io::empty())?;
    Ok(std::mem::take(builder.get_mut()))
}

/// The bytes after a member's data.
pub fn padding(size: u64) -> &'static [u8] {
    &TRAILER[..(size.wrapping_neg() % BLOCK_BYTES) as usize]
}

/// A whole member.
pub fn member(path: &str, data: &[u8]) -> io::Result<Vec<u8>> {
    Ok([&header(path, data.len() as u64)?, data, padding(data.len() as u64)].concat())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::collection::btree_map;
    use proptest::prelude::proptest;

    use super::*;

    fn raw_header(path: &str, kind: EntryType, size: u64) -> Vec<u8> {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(kind);
        header.set_link_name("./target").unwrap();
        header.set_size(size);
        header.set_cksum();
        header.as_bytes().to_vec()
    }

    fn error_of(bytes: &[u8]) -> String {
        scan(Cursor::new(bytes)).unwrap_err().to_string()
    }

    #[test]
    fn path_that_leaves_the_archive_is_refused() {
        for path in ["../file", "/file", "blobs/../../file"] {
            assert!(error_of(&raw_header(path, EntryType::Regular, 0)).contains(&format!("`{path}` leaves")));
        }
    }

    #[test]
    fn oversized_header_is_not_read_to_its_end() {
        let bytes = [raw_header("name", EntryType::GNULongName, 1 << 40), vec![b'a'; 2 << 20]].concat();
        assert!(error_of(&bytes).contains("larger than 1 MiB"));
    }

    #[test]
    fn truncated_member_is_named() {
        assert!(error_of(&header("layer", 9 << 30).unwrap()).contains("truncated in `layer`"));
    }

    #[test]
    fn error_does_not_quote_another_kind_of_file() {
        assert_eq!(error_of("password".repeat(100).as_bytes()), "it is not a tar file");
    }

    #[test]
    fn compressed_file_is_recognized() {
        assert!(error_of(b"\x1f\x8b\x08").contains("gzip"));
    }

    #[test]
    fn links_are_followed_only_within_the_archive() {
        let symlink = |path: &str, target: &str| {
            let mut header = Header::new_gnu();
            header.set_path(path).unwrap();
            header.set_entry_type(EntryType::Symlink);
            header.set_link_name(target).unwrap();
            header.set_size(0);
            header.set_cksum();
            header.as_bytes().to_vec()
        };
        let inside = [("a/soft", "../target"), ("chain", "./a/soft")];
        let broken = [("up", "../target"), ("absolute", "/target"), ("loop", "loop"), ("dangling", "none")];
        let mut bytes: Vec<u8> = inside.iter().chain(&broken).flat_map(|(path, to)| symlink(path, to)).collect();
        bytes.extend([member("target", b"data").unwrap(), raw_header("hard", EntryType::Link, 0)].concat());
        let members = scan(Cursor::new(bytes)).unwrap();
        assert_eq!(["hard", "a/soft", "chain"].map(|path| members[path]), [members["target"]; 3]);
        assert!(broken.iter().all(|(path, _)| !members[*path].is_regular));
    }

    proptest! {
        #[test]
        fn written_members_are_found(sizes in btree_map("blobs/[a-f]{1,140}", 0..1100_usize, 0..4)) {
            let bytes: Vec<u8> = sizes.iter().flat_map(|(path, size)| member(path, &vec![7; *size]).unwrap()).collect();
            let members = scan(Cursor::new(&bytes)).unwrap();
            assert!(members.keys().eq(sizes.keys()));
            for (path, found) in members {
                assert_eq!(bytes[found.start as usize..][..found.size as usize], vec![7; sizes[&path]]);
            }
        }
    }
}
