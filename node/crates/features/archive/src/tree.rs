//! Reads the files of an untrusted directory or tar file. Only regular files inside it are ever opened.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, statat};

use crate::compressed::{Compression, decompress};
use crate::layout::ITEMS_MAX;
use crate::slice::{Slice, invalid};
use crate::tarball::{self, Member};

const NOT_REGULAR: &str = "it is not a regular file";
/// With `NONBLOCK`, opening does not hang if a file was just replaced by a named pipe.
const READ: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

/// Every method blocks.
pub enum Tree {
    Directory(PathBuf),
    Tar(Arc<File>, BTreeMap<String, Member>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subdirectory {
    pub name: String,
    /// A symbolic link. A walk that follows it may never end.
    pub is_link: bool,
}

impl Tree {
    /// `path` must be canonical.
    pub fn open(path: &Path) -> io::Result<Tree> {
        if path.symlink_metadata()?.is_dir() {
            return Ok(Tree::Directory(path.to_owned()));
        }
        Tree::from_tar(open_regular(path)?)
    }

    /// Decompresses a tar file into `directory`, until `is_late` is true. Returns `None` if `path` is not compressed.
    pub fn open_compressed(path: &Path, directory: &Path, is_late: &dyn Fn() -> bool) -> io::Result<Option<Tree>> {
        if path.symlink_metadata()?.is_dir() {
            return Ok(None);
        }
        let file = open_regular(path)?;
        let start = Slice::whole(file.try_clone()?)?.read_at(0, Compression::MAGIC_BYTES)?;
        let Some(compression) = Compression::detect(&start) else { return Ok(None) };
        let mut tar = decompress(file, compression, directory, is_late)?;
        tar.rewind()?;
        Tree::from_tar(tar).map(Some)
    }

    fn from_tar(file: File) -> io::Result<Tree> {
        let members = tarball::scan(&file)?;
        Ok(Tree::Tar(Arc::new(file), members))
    }

    pub fn file(&self, path: &str) -> io::Result<Slice> {
        match self {
            Tree::Directory(root) => Slice::whole(open_regular(&resolve(root, path)?)?),
            Tree::Tar(file, members) => {
                let Member { start, size, modified_ms, is_regular } =
                    *members.get(path).ok_or(io::ErrorKind::NotFound)?;
                let slice = Slice { file: Arc::clone(file), start, size, modified_ms };
                if is_regular { Ok(slice) } else { Err(invalid(NOT_REGULAR)) }
            }
        }
    }

    pub fn subdirectories(&self, path: &str) -> io::Result<Vec<Subdirectory>> {
        match self {
            Tree::Directory(root) => list(&open_canonical(&resolve(root, path)?, READ | OFlags::DIRECTORY)?),
            Tree::Tar(_, members) => {
                let prefix = if path.is_empty() { String::new() } else { format!("{path}/") };
                let below = members.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
                let names: BTreeSet<_> = below.filter_map(|rest| Some(rest.split_once('/')?.0)).collect();
                Ok(names.into_iter().map(|name| Subdirectory { name: name.to_owned(), is_link: false }).collect())
            }
        }
    }

    /// The names of at most `limit` files in a directory.
    pub fn files(&self, path: &str, limit: usize) -> io::Result<Vec<String>> {
        match self {
            Tree::Directory(root) => {
                let directory = open_canonical(&resolve(root, path)?, READ | OFlags::DIRECTORY)?;
                let mut names = Vec::new();
                for entry in Dir::read_from(&directory)? {
                    let entry = entry?;
                    if names.len() == limit {
                        break;
                    }
                    if entry.file_type() != FileType::Directory {
                        names.push(entry.file_name().to_string_lossy().into_owned());
                    }
                }
                Ok(names)
            }
            Tree::Tar(_, members) => {
                let prefix = format!("{path}/");
                let below = members.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
                Ok(below.filter(|name| !name.contains('/')).take(limit).map(str::to_owned).collect())
            }
        }
    }
}

fn resolve(root: &Path, path: &str) -> io::Result<PathBuf> {
    let resolved = root.join(path).canonicalize().map_err(|error| {
        let is_loop = rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::LOOP);
        if is_loop { invalid("its symbolic links form a loop") } else { error }
    })?;
    if !resolved.starts_with(root) {
        return Err(invalid("a symbolic link in its path leaves the directory; replace the link with a copy"));
    }
    Ok(resolved)
}

/// Follows no symbolic link, so that one created after [`resolve`] cannot redirect the path.
fn open_canonical(path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let traverse = platform::file::traverse_flags();
    let common = OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut current = openat(CWD, "/", traverse | common, Mode::empty())?;
    let mut names = path.iter().peekable();
    while let Some(name) = names.next() {
        let flags = if names.peek().is_some() { traverse } else { flags };
        current = openat(&current, name, flags | common, Mode::empty())?;
    }
    Ok(current)
}

/// Also checks before opening, because opening a device can have effects.
fn open_regular(path: &Path) -> io::Result<File> {
    if path.symlink_metadata()?.is_file() {
        let file = File::from(open_canonical(path, READ)?);
        if file.metadata()?.is_file() {
            return Ok(file);
        }
    }
    Err(invalid(NOT_REGULAR))
}

fn list(directory: &OwnedFd) -> io::Result<Vec<Subdirectory>> {
    let mut found = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let kind = match entry.file_type() {
            FileType::Unknown => match statat(directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW) {
                Err(rustix::io::Errno::NOENT) => continue,
                status => FileType::from_raw_mode(status?.st_mode),
            },
            kind => kind,
        };
        let name = entry.file_name().to_string_lossy().into_owned();
        if matches!(kind, FileType::Directory | FileType::Symlink) && name != "." && name != ".." {
            found.push(Subdirectory { name, is_link: kind == FileType::Symlink });
        }
        if found.len() > ITEMS_MAX {
            return Err(invalid(format!("it has more than {ITEMS_MAX} subdirectories")));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// A tree with the file `inside`, next to the file `outside`.
    fn fixture() -> (tempfile::TempDir, PathBuf, Tree) {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().canonicalize().unwrap().join("root");
        fs::create_dir(&root).unwrap();
        fs::write(root.join("inside"), "inside").unwrap();
        fs::write(root.join("../outside"), "outside").unwrap();
        let tree = Tree::open(&root).unwrap();
        (parent, root, tree)
    }

    #[test]
    fn link_within_the_directory_is_followed() {
        let (_parent, root, tree) = fixture();
        symlink("inside", root.join("link")).unwrap();
        assert_eq!(io::read_to_string(tree.file("link").unwrap()).unwrap(), "inside");
    }

    #[test]
    fn path_cannot_leave_the_directory() {
        let (_parent, root, tree) = fixture();
        symlink("../outside", root.join("link")).unwrap();
        symlink("..", root.join("up")).unwrap();
        for path in ["link", "up/outside", "../outside"] {
            assert!(tree.file(path).unwrap_err().to_string().contains("leaves the directory"), "{path}");
        }
        assert!(tree.subdirectories("up").is_err());
    }

    #[test]
    fn link_created_after_the_check_is_not_followed() {
        let (_parent, root, _) = fixture();
        symlink("..", root.join("up")).unwrap();
        assert!(open_regular(&root.join("up/outside")).is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn named_pipe_is_refused() {
        let (_parent, root, tree) = fixture();
        rustix::fs::mkfifoat(CWD, root.join("pipe"), Mode::RWXU).unwrap();
        assert_eq!(tree.file("pipe").unwrap_err().to_string(), NOT_REGULAR);
        assert!(Tree::open(&root.join("pipe")).is_err());
    }
}
