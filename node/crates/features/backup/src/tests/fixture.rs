//! A destination that records its calls, and writers that take backups without a cluster.

use std::collections::HashMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use backup_format::layout::{self, ListName};
use backup_format::list::{BlobList, BlobRef};
use backup_format::name::{BackupName, Series};
use blobs::Reserve;
use bytes::Bytes;
use domain::{Algorithm, Blake3Root, ClusterId, Digest, MemberName};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::clock;

use crate::destination::{Destination, Location};
use crate::directory::{Directory, Disks};
use crate::metadata::write_list;
use crate::plan::History;
use crate::prune::Pruner;
use crate::send::{SendError, Sender};
use crate::source::{Source, SourceError, Throttle};
use crate::status::Status;
use crate::storage::{Content, Listing, Storage, Upload};
use crate::transfer::{Outcome, Transfer};

const INTERVAL: Duration = Duration::from_hours(6);

#[derive(Default)]
pub(crate) struct FakeRegistry {
    /// A blob without content has no reachable replica.
    pub(crate) blobs: Mutex<HashMap<Digest, Option<Bytes>>>,
}

impl Source for FakeRegistry {
    fn read(&self, blob: BlobRef, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SourceError>> {
        let result = match self.blobs.lock().get(&blob.digest) {
            Some(Some(bytes)) => Ok(bytes.slice(range.start as usize..range.end as usize)),
            Some(None) => Err(SourceError::Unavailable("no holder".to_owned())),
            None => Err(SourceError::Gone),
        };
        std::future::ready(result).boxed()
    }

    fn is_serving_clients(&self) -> bool {
        false
    }
}

type Hook = Box<dyn FnMut(&str) + Send>;

pub(crate) struct Recorder {
    directory: Directory,
    /// As in `put blobs/sha256/…`.
    calls: Mutex<Vec<String>>,
    /// Runs before each call.
    pub(crate) hook: Mutex<Option<Hook>>,
    pub(crate) refuses_deletions: AtomicBool,
}

impl Recorder {
    fn record(&self, operation: &str, name: &str) -> &Directory {
        let call = format!("{operation} {name}");
        if let Some(hook) = self.hook.lock().as_mut() {
            hook(&call);
        }
        self.calls.lock().push(call);
        &self.directory
    }

    /// The calls since the last time that start like this.
    pub(crate) fn take_calls(&self, starts: &[&str]) -> Vec<String> {
        let calls = std::mem::take(&mut *self.calls.lock());
        calls.into_iter().filter(|call| starts.iter().any(|start| call.starts_with(start))).collect()
    }
}

impl Storage for Recorder {
    fn list(&self, folder: &str) -> io::Result<Listing> {
        self.record("list", folder).list(folder)
    }

    fn size_of(&self, name: &str) -> io::Result<Option<u64>> {
        self.record("head", name).size_of(name)
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.record("get", name).read(name, range)
    }

    fn mark(&self, name: &str) -> io::Result<()> {
        self.record("put", name).mark(name)
    }

    fn put(&self, name: &str, bytes: Bytes, content: Content) -> io::Result<()> {
        self.record("put", name).put(name, bytes, content)
    }

    fn start_upload(&self, name: &str, bytes: u64, content: Content) -> io::Result<Box<dyn Upload>> {
        self.record("put", name).start_upload(name, bytes, content)
    }

    fn discard_upload(&self, temporary: &str) -> io::Result<()> {
        self.remove(temporary)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if self.refuses_deletions.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.record("delete", name).remove(name)
    }
}

pub(crate) struct Fixture {
    directory: tempfile::TempDir,
    pub(crate) registry: Arc<FakeRegistry>,
}

impl Fixture {
    pub(crate) fn new() -> Fixture {
        Fixture { directory: tempfile::tempdir().unwrap(), registry: Arc::default() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("backups").join(name)
    }

    pub(crate) fn files(&self, folder: &str) -> Vec<PathBuf> {
        fs::read_dir(self.path(folder)).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    /// Makes the files of a folder older, as if the destination's clock had advanced.
    pub(crate) fn age(&self, folder: &str, by: Duration) {
        for path in self.files(folder) {
            let file = fs::File::open(path).unwrap();
            file.set_modified(file.metadata().unwrap().modified().unwrap() - by).unwrap();
        }
    }

    pub(crate) fn first_copy(&self, blob: BlobRef) -> PathBuf {
        self.path(&layout::blob_copy(&blob.digest, 0))
    }

    /// Adds a blob to the registry.
    pub(crate) fn blob(&self, seed: u8, size: usize) -> BlobRef {
        let mut bytes = vec![0; size];
        blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
        let digest = Algorithm::Sha256.digest(&bytes);
        let root = Blake3Root(blake3::hash(&bytes).into());
        self.registry.blobs.lock().insert(digest, Some(bytes.into()));
        BlobRef { digest, size: size as u64, root }
    }

    pub(crate) fn reader(&self) -> Destination {
        Destination::open(&Location::Directory(self.path(""))).unwrap()
    }

    /// True if a new reader gets the blob's bytes.
    pub(crate) fn can_restore(&self, blob: BlobRef) -> bool {
        let bytes = self.reader().open_blob(blob).and_then(|reader| reader.read(0..blob.size));
        bytes.is_ok_and(|bytes| Algorithm::Sha256.digest(&bytes) == blob.digest)
    }

    pub(crate) fn writer(&self, member: &str) -> Writer {
        self.writer_with(member, 1, Reserve::Bytes(0))
    }

    pub(crate) fn writer_with(&self, member: &str, cluster: u8, reserve: Reserve) -> Writer {
        let member = MemberName::parse(member).unwrap();
        let series = Series { cluster: ClusterId([cluster; 16]), incarnation: 0, member };
        let elsewhere = self.directory.path().join("absent");
        let disks = Disks { data: elsewhere.clone(), blobs: elsewhere, reserve };
        let directory = Directory::new(&self.path(""), Some((series.clone(), disks))).unwrap();
        let recorder = Arc::new(Recorder {
            directory,
            calls: Mutex::default(),
            hook: Mutex::default(),
            refuses_deletions: false.into(),
        });
        let destination = Destination::new(recorder.clone());
        let pruner = Pruner::new(destination.clone(), series.clone(), 0);
        let sender = Sender { destination, source: self.registry.clone(), throttle: Throttle::default() };
        Writer { series, sender, pruner, recorder, status: Mutex::default() }
    }
}

pub(crate) struct Writer {
    pub(crate) series: Series,
    pub(crate) sender: Sender,
    pub(crate) pruner: Pruner,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) status: Mutex<Status>,
}

impl Writer {
    /// Writes the metadata and the list.
    pub(crate) async fn begin(&self, sequence: u64, blobs: &[BlobRef]) -> (ListName, Arc<BlobList>) {
        let backup = BackupName { series: self.series.clone(), sequence, unix_seconds: sequence };
        let state = format!("LSSNAP of {backup}");
        let checksum = blake3::hash(state.as_bytes()).into();
        let name = ListName { backup, checksum };
        let file = [state.as_bytes(), &name.checksum].concat();
        self.recorder.put(&name.backup.to_string(), file.into(), Content::Metadata).unwrap();
        let mut list = BlobList { blobs: blobs.to_vec(), left_out: Vec::new() };
        list.blobs.sort_by_key(|blob| blob.digest);
        let list = Arc::new(list);
        write_list(&self.sender.destination, &name, &list).await.unwrap();
        (name, list)
    }

    pub(crate) async fn complete(&self, (name, list): (ListName, Arc<BlobList>)) -> Result<Outcome, SendError> {
        let mut transfer = Transfer::start(&self.sender.destination, name, list, INTERVAL, None).await?;
        transfer.run(&self.sender, &self.status, clock::now() + INTERVAL).await
    }

    /// Takes a complete backup, and returns its file name.
    pub(crate) async fn back_up(&self, sequence: u64, blobs: &[BlobRef]) -> String {
        let begun = self.begin(sequence, blobs).await;
        let file = begun.0.backup.to_string();
        assert_eq!(self.complete(begun).await.unwrap(), Outcome::Complete);
        file
    }

    /// Keeps one backup, and returns the number of blobs deleted.
    pub(crate) async fn clean_up(&self) -> io::Result<u64> {
        let catalog = self.sender.destination.catalog()?;
        self.pruner
            .expire(&catalog, History::new(&self.series, catalog.scheduled(), true).expired(1, INTERVAL))
            .await?;
        self.pruner.prune().await
    }
}
