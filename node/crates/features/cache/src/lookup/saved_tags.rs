//! Keeps the last complete tag list of each cached repository in a file, for an outage after a restart.
//!
//! A file has the repository's name, and then one tag per line. It goes with its repository or its upstream.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, iter};

use consensus::{ReadConsistency, Reads};
use domain::{Algorithm, RepositoryName, Tag};
use parking_lot::Mutex;
use runtime::clock;

use crate::answer::Found;
use crate::source::{Source, Sources};

const DIRECTORY: &str = "tag-lists";
/// Of all files. Beyond it, further lists are only in memory.
const BYTES_MAX: u64 = 256 << 20;
const BLOCK_BYTES: u64 = 4096;
/// How long a lookup waits for the disk.
const DISK_WAIT: Duration = Duration::from_secs(1);
/// Clients list a repository before they pull from it, so a list may be older than its repository by this much.
const UNCACHED_AGE_MAX: Duration = Duration::from_hours(1);
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);
/// How soon a sweep follows a change of the upstreams.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct SavedTags {
    directory: PathBuf,
    /// The size of all files. Locked while they change.
    bytes: Mutex<u64>,
}

fn space(length: u64) -> u64 {
    length.next_multiple_of(BLOCK_BYTES)
}

impl SavedTags {
    pub(super) fn new(reads: &Reads) -> Arc<Self> {
        Arc::new(SavedTags { directory: reads.data_directory().join(DIRECTORY), bytes: Mutex::default() })
    }

    /// Another address or login may have other tags.
    fn path(&self, source: &Source) -> PathBuf {
        let connection = &source.remote.connection;
        let key = format!("{}\n{}\n{}", source.repository, connection.url, connection.username);
        self.directory.join(Algorithm::Sha256.digest(key.as_bytes()).hex())
    }

    pub(super) async fn load(&self, source: &Source) -> Option<Found> {
        let path = self.path(source);
        let read = runtime::spawn_blocking(move || {
            let text = fs::read_to_string(path).ok().filter(|text| text.ends_with('\n'))?;
            let tags: Vec<Tag> = text.lines().skip(1).map(|line| Tag::parse(line).ok()).collect::<Option<_>>()?;
            tags.is_sorted().then(|| Found::Tags(tags.into()))
        });
        tokio::time::timeout(DISK_WAIT, read).await.ok()?.ok()?
    }

    /// Takes the source's current answer.
    pub(super) async fn update(self: &Arc<Self>, source: &Source, found: Found) {
        let saved = self.clone();
        let source = source.clone();
        let write = runtime::spawn_blocking(move || {
            let mut text = String::new();
            if let Found::Tags(tags) = &found {
                let lines = iter::once(source.repository.as_str()).chain(tags.iter().map(Tag::as_str));
                text.extend(lines.flat_map(|line| [line, "\n"]));
            }
            if let Err(error) = saved.replace(&saved.path(&source), &text) {
                tracing::info!(repository = %source.repository, %error, "could not save a tag list");
            }
        });
        let _continues_in_the_background = tokio::time::timeout(DISK_WAIT, write).await;
    }

    /// An empty text removes the file. Blocks.
    fn replace(&self, path: &Path, text: &str) -> io::Result<()> {
        let mut bytes = self.bytes.try_lock_for(DISK_WAIT).ok_or(io::ErrorKind::TimedOut)?;
        let before = fs::read(path).unwrap_or_default();
        let total = bytes.saturating_sub(space(before.len() as u64)) + space(text.len() as u64);
        if before == text.as_bytes() {
            return Ok(());
        } else if text.is_empty() {
            fs::remove_file(path)?;
        } else if total > BYTES_MAX {
            return Err(io::ErrorKind::QuotaExceeded.into());
        } else {
            fs::create_dir_all(&self.directory)?;
            atomic_file::write(path, text)?;
        }
        *bytes = total;
        Ok(())
    }

    pub(crate) async fn sweep_periodically(self: Arc<Self>, reads: Reads, sources: Sources) {
        let mut swept = None;
        let mut due = clock::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Ok(upstreams) = sources.upstreams() else { continue };
            let revisions = Some(Vec::from_iter(upstreams.iter().map(|remote| remote.changed)));
            if revisions != swept || clock::now() >= due {
                // After a crash, the local state lacks the latest upstreams and repositories until it has caught up.
                if reads.view(ReadConsistency::Linearizable, None).await.is_err() {
                    continue;
                }
                swept = revisions;
                due = clock::now() + SWEEP_INTERVAL;
                let owned = (self.clone(), reads.clone(), sources.clone());
                runtime::spawn_blocking(move || owned.0.sweep(&owned.1, &owned.2)).await.ok();
            }
        }
    }

    /// Removes the files that are no longer needed, and counts the others. Blocks.
    fn sweep(&self, reads: &Reads, sources: &Sources) {
        let mut bytes = self.bytes.lock();
        *bytes = 0;
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let path = entry.path();
            if self.is_needed(&path, reads, sources).unwrap_or(false) || fs::remove_file(&path).is_err() {
                *bytes += entry.metadata().map_or(0, |metadata| space(metadata.len()));
            }
        }
    }

    fn is_needed(&self, path: &Path, reads: &Reads, sources: &Sources) -> Option<bool> {
        let file = fs::File::open(path).ok()?;
        let age = file.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
        let name = BufReader::new(file.take(BLOCK_BYTES)).lines().next()?.ok()?;
        let source = sources.resolve(&RepositoryName::parse(&name).ok()?).ok()??;
        let is_cached = reads.local_view().ok()?.repository(&source.repository).ok()?.is_some();
        Some(self.path(&source) == path && (is_cached || age < UNCACHED_AGE_MAX))
    }
}
