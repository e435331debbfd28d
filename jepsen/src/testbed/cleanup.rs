//! A write-ahead log of the changes that a run makes to the host.
//!
//! Each change is undone when its [`CleanupGuard`] is dropped, including after a panic or Ctrl-C. If the harness is
//! killed, the next run reads its log and cleans up. A locked log belongs to a live run and is skipped.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

use crate::tool;

/// A reboot clears this directory along with the mounts and namespaces that it records.
const FOLDER: &str = "/run/longshore-jepsen";

/// A change to the host that must be undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    /// A folder of disk images.
    Folder(PathBuf),
    /// A mounted file system.
    Mount(PathBuf),
    Cgroup(PathBuf),
    /// A node's network namespace. Every process in it belongs to the run.
    Namespace(String),
    /// A frozen file system.
    Frozen(PathBuf),
}

impl Resource {
    fn line(&self) -> String {
        match self {
            Resource::Folder(path) => format!("folder {}", path.display()),
            Resource::Mount(path) => format!("mount {}", path.display()),
            Resource::Cgroup(path) => format!("group {}", path.display()),
            Resource::Namespace(name) => format!("space {name}"),
            Resource::Frozen(path) => format!("frozen {}", path.display()),
        }
    }

    fn parse(line: &str) -> Option<Resource> {
        let (kind, value) = line.split_once(' ')?;
        match kind {
            "folder" => Some(Resource::Folder(value.into())),
            "mount" => Some(Resource::Mount(value.into())),
            "group" => Some(Resource::Cgroup(value.into())),
            "space" => Some(Resource::Namespace(value.to_owned())),
            "frozen" => Some(Resource::Frozen(value.into())),
            _ => None,
        }
    }

    /// Undoes the change. Idempotent.
    fn undo(&self) -> Result<(), String> {
        match self {
            Resource::Folder(path) if path.exists() => fs::remove_dir_all(path).map_err(|error| error.to_string()),
            Resource::Mount(path) if is_mounted(path) => tool::run("umount", [path]).map(drop),
            Resource::Cgroup(path) if path.exists() => {
                tool::retry(|| fs::remove_dir(path).map_err(|error| error.to_string()))
            }
            Resource::Namespace(name) if Path::new("/run/netns").join(name).exists() => {
                tool::retry(|| kill_all_in(name))?;
                tool::run("ip", ["netns", "del", name]).map(drop)
            }
            // This fails if the file system is already thawed.
            Resource::Frozen(path) => {
                tool::run("fsfreeze", ["-u".as_ref(), path.as_os_str()]).ok();
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn is_mounted(path: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let path = path.display().to_string();
    mounts.lines().any(|line| line.split(' ').nth(1) == Some(&path))
}

/// Sends SIGKILL to every process in a namespace. Returns an error until the namespace is empty.
fn kill_all_in(name: &str) -> Result<(), String> {
    let ids = tool::run("ip", ["netns", "pids", name])?;
    for id in ids.lines().filter_map(|line| line.trim().parse().ok()).filter_map(Pid::from_raw) {
        // The process may have exited already.
        kill_process(id, Signal::KILL).ok();
    }
    if ids.trim().is_empty() { Ok(()) } else { Err(format!("processes in {name}: {}", ids.trim())) }
}

/// The cleanup log of this process. Cheap to clone. The file is deleted when the last clone and guard are dropped.
#[derive(Clone, Debug)]
pub(crate) struct CleanupLog(Arc<LogFile>);

#[derive(Debug)]
struct LogFile {
    path: PathBuf,
    file: File,
    has_failed_cleanup: AtomicBool,
}

impl Drop for LogFile {
    fn drop(&mut self) {
        // Keep the file if a cleanup failed, so that the next run retries it.
        if !self.has_failed_cleanup.load(Ordering::Relaxed) {
            fs::remove_file(&self.path).ok();
        }
    }
}

impl CleanupLog {
    /// Cleans up after crashed runs and opens a log for this one.
    pub(crate) fn open() -> Result<CleanupLog, String> {
        let folder = Path::new(FOLDER);
        let failed = |error: std::io::Error| format!("{FOLDER}: {error}");
        fs::create_dir_all(folder).map_err(failed)?;
        for entry in fs::read_dir(folder).map_err(failed)?.flatten() {
            sweep(&entry.path());
        }
        // Lock the file before giving it its final name, so that other runs never see it unlocked.
        let draft = folder.join(format!(".{}", std::process::id()));
        let path = folder.join(std::process::id().to_string());
        let file = File::options().create(true).append(true).open(&draft).map_err(failed)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| failed(error.into()))?;
        fs::rename(&draft, &path).map_err(failed)?;
        Ok(CleanupLog(Arc::new(LogFile { path, file, has_failed_cleanup: AtomicBool::new(false) })))
    }

    /// Records a change. Call this before making it.
    pub(crate) fn register(&self, resource: Resource) -> Result<CleanupGuard, String> {
        self.write('+', &resource)?;
        Ok(CleanupGuard { cleanup_log: self.clone(), resource })
    }

    fn write(&self, sign: char, resource: &Resource) -> Result<(), String> {
        let line = format!("{sign}{}\n", resource.line());
        (&self.0.file).write_all(line.as_bytes()).map_err(|error| format!("{}: {error}", self.0.path.display()))
    }
}

/// Undoes a change when dropped.
#[derive(Debug)]
pub(crate) struct CleanupGuard {
    cleanup_log: CleanupLog,
    resource: Resource,
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        let done = self.resource.undo().and_then(|()| self.cleanup_log.write('-', &self.resource));
        if let Err(error) = done {
            eprintln!("cleanup failed and is left to the next run: {}: {error}", self.resource.line());
            self.cleanup_log.0.has_failed_cleanup.store(true, Ordering::Relaxed);
        }
    }
}

/// Undoes the changes in a log in reverse order, unless its run is still alive.
fn sweep(path: &Path) {
    let is_draft = path.file_name().is_none_or(|name| name.as_encoded_bytes().starts_with(b"."));
    let Ok(file) = File::open(path) else { return };
    if is_draft || flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        return;
    }
    let pending = pending_resources(&fs::read_to_string(path).unwrap_or_default());
    let mut is_clean = true;
    for resource in pending.iter().rev() {
        println!("cleaning up after a crashed run: {}", resource.line());
        if let Err(error) = resource.undo() {
            eprintln!("cleanup failed: {error}");
            is_clean = false;
        }
    }
    if is_clean {
        fs::remove_file(path).ok();
    }
}

/// The changes in a log that have not been undone, in order.
fn pending_resources(text: &str) -> Vec<Resource> {
    let mut pending: Vec<Resource> = Vec::new();
    for line in text.lines() {
        let Some(resource) = line.get(1..).and_then(Resource::parse) else { continue };
        if line.starts_with('+') {
            pending.push(resource);
        } else if let Some(at) = pending.iter().rposition(|other| *other == resource) {
            pending.remove(at);
        }
    }
    pending
}

#[cfg(test)]
mod tests {
    use super::{Resource, pending_resources};

    #[test]
    fn released_resources_are_not_pending() {
        let text =
            "+space h\n+folder /a b\n+mount /a b/c\n-mount /a b/c\n+mount /a b/c\n+frozen /a b/c\n-frozen /a b/c\n+spa";
        let pending = pending_resources(text);
        assert_eq!(
            pending,
            [Resource::Namespace("h".into()), Resource::Folder("/a b".into()), Resource::Mount("/a b/c".into())]
        );
        for resource in pending {
            assert_eq!(Resource::parse(&resource.line()), Some(resource));
        }
    }
}
