//! Kills a node at each step of a multipart upload to a bucket. The upload must resume from the acknowledged offset and
//! leave no orphans in the bucket.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::pin::pin;

use futures_util::{StreamExt as _, stream};
use http::{Method, StatusCode};
use tests::bucket::MinioServer;
use tests::bucket::proxy::{HoldRule, Proxy, S3Operation};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::registry::{Registry, RegistryError, retry_until};
use tests::{scale, wait};
use tokio::time::{Instant, timeout};

use crate::storage::bucket::{ALLOWED_LOG_CODES, hex};

/// Large enough to fill the first multipart parts, with some bytes left over.
const FIRST_CHUNK_BYTES: u64 = 18_000_000;
/// The size of both chunks together, in bytes.
const SIZE: u64 = 21_000_000;

/// The step of the upload at which the node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CrashPoint {
    /// The session is open and empty.
    Opened,
    /// Half of the first chunk has arrived.
    InFirstChunk,
    /// The first chunk is acknowledged. The request to create the multipart upload has not reached the object store.
    BeforeBegin,
    /// The object store has created the multipart upload, but the node has not received its id.
    AfterBegin,
    /// The object store has a part, but the node has not received the response.
    AfterPart,
    /// Half of the second chunk has arrived.
    InSecondChunk,
    /// The final PUT has arrived. The chunk hashes are stored, but no record refers to the replica yet.
    AfterChunkHashes,
    /// The object store has all parts.
    BeforeComplete,
    /// The object store has assembled the parts into an object.
    AfterComplete,
    /// The node is about to write the pointer object, which maps the digest to the data.
    BeforePointer,
    /// The pointer object is stored, but the blob is not in the cluster metadata.
    AfterPointer,
    /// The client has received its 201.
    Acknowledged,
}

const CRASH_POINTS: [CrashPoint; 12] = [
    CrashPoint::Opened,
    CrashPoint::InFirstChunk,
    CrashPoint::BeforeBegin,
    CrashPoint::AfterBegin,
    CrashPoint::AfterPart,
    CrashPoint::InSecondChunk,
    CrashPoint::AfterChunkHashes,
    CrashPoint::BeforeComplete,
    CrashPoint::AfterComplete,
    CrashPoint::BeforePointer,
    CrashPoint::AfterPointer,
    CrashPoint::Acknowledged,
];

impl CrashPoint {
    /// The object store request that the proxy must block to reach this point.
    fn hold(self) -> Option<HoldRule> {
        let hold =
            |operation, key: &str, should_execute| Some(HoldRule { operation, key: key.to_owned(), should_execute });
        match self {
            CrashPoint::Opened | CrashPoint::InFirstChunk | CrashPoint::InSecondChunk | CrashPoint::Acknowledged => {
                None
            }
            CrashPoint::BeforeBegin | CrashPoint::AfterBegin => {
                hold(S3Operation::CreateMultipart, "/large/", self == CrashPoint::AfterBegin)
            }
            CrashPoint::AfterPart => hold(S3Operation::Put, "/large/", true),
            CrashPoint::AfterChunkHashes => hold(S3Operation::Put, ".groups", true),
            CrashPoint::BeforeComplete | CrashPoint::AfterComplete => {
                hold(S3Operation::CompleteMultipart, "/large/", self == CrashPoint::AfterComplete)
            }
            CrashPoint::BeforePointer | CrashPoint::AfterPointer => {
                hold(S3Operation::Put, &format!(".{SIZE}"), self == CrashPoint::AfterPointer)
            }
        }
    }
}

/// An upload, and how many of its bytes were acknowledged.
struct Upload {
    content: Content,
    location: String,
    acknowledged: u64,
}

impl Upload {
    /// Advances the upload to `point` and kills the node.
    async fn crash_at(&mut self, cluster: &mut Cluster, proxy: &Proxy, point: CrashPoint) {
        let owner = cluster.at(0);
        for (chunk, within, last) in [
            (0..FIRST_CHUNK_BYTES, CrashPoint::InFirstChunk, CrashPoint::AfterPart),
            (FIRST_CHUNK_BYTES..SIZE, CrashPoint::InSecondChunk, CrashPoint::InSecondChunk),
        ] {
            if point == CrashPoint::Opened {
                return cluster.kill(0);
            } else if point == within {
                return self.crash_mid_chunk(cluster, chunk).await;
            }
            let result = owner.patch(&self.location, chunk.start, self.content.slice(chunk.clone())).await;
            (self.location, self.acknowledged) = (result.expect("the chunk is accepted"), chunk.end);
            if point <= last {
                timeout(WAIT_TIMEOUT, proxy.await_held()).await.unwrap_or_else(|_| panic!("{point:?} is not reached"));
                return cluster.kill(0);
            }
        }
        tokio::select! {
            closed = owner.finish_upload(&self.location, self.content.digest(), Payload::Empty) => {
                assert!(point == CrashPoint::Acknowledged && closed.is_ok(), "{point:?} is not reached: {closed:?}");
            }
            () = proxy.await_held() => {}
        }
        cluster.kill(0);
    }

    /// Sends half a chunk, and kills the node once some of it is in the staging file.
    async fn crash_mid_chunk(&self, cluster: &mut Cluster, chunk: Range<u64>) {
        let (owner, half) = (cluster.at(0), self.content.slice(chunk.start..chunk.start.midpoint(chunk.end)));
        let request =
            HttpRequest::new(Method::PATCH, &self.location).header("content-type", "application/octet-stream");
        let is_written = wait::until("bytes to be written", WAIT_TIMEOUT, || async {
            let files = cluster.regions[0].files("-").into_iter();
            let staged = files.filter(|file| file.parent().is_some_and(|folder| folder.ends_with("staging")));
            let mut lengths = staged.filter_map(|file| Some(fs::metadata(file).ok()?.len()));
            let is_partial = |length: u64| length > chunk.start + 100_000 && length < chunk.end;
            if lengths.any(is_partial) { Ok(()) } else { Err("no bytes staged yet".to_owned()) }
        });
        let mut sending = pin!(owner.open_stream(request, stream::iter([half]).chain(stream::pending())));
        tokio::select! {
            _ = &mut sending => panic!("the request completed although its body did not"),
            () = is_written => cluster.kill(0),
        }
    }

    /// Finishes the upload from the offset that the node reports.
    async fn resume(&self, owner: &Registry, point: CrashPoint) -> Result<(), RegistryError> {
        let Upload { content, location, acknowledged } = self;
        let status = owner.send(HttpRequest::new(Method::GET, location)).await;
        let status = status.map_err(|failure| RegistryError::Unavailable(format!("{failure:?}")))?;
        let (location, offset) = match status.status {
            StatusCode::NO_CONTENT => {
                let last = status.header("range").strip_prefix("0-").and_then(|last| last.parse::<u64>().ok());
                let offset = last.map_or(0, |last| if last == 0 { 0 } else { last + 1 });
                assert!(
                    offset >= *acknowledged,
                    "{point:?}: {acknowledged} bytes were acknowledged, but the offset is {offset}"
                );
                (location.clone(), offset)
            }
            StatusCode::NOT_FOUND if point == CrashPoint::Acknowledged => return Ok(()),
            StatusCode::NOT_FOUND => {
                assert_eq!(*acknowledged, 0, "{point:?}: a session with acknowledged bytes was lost");
                (owner.start_upload("team/app").await?, 0)
            }
            other => return Err(RegistryError::Unavailable(format!("{other}"))),
        };
        let location =
            if offset < SIZE { owner.patch(&location, offset, content.slice(offset..SIZE)).await? } else { location };
        owner.finish_upload(&location, content.digest(), Payload::Empty).await.map(drop)
    }
}

/// Lists all objects except `STORE`, `WATERMARK`, `SCRUB` and the three objects of one replica of each of `blobs`.
fn orphans(server: &MinioServer, blobs: &BTreeSet<String>) -> Vec<String> {
    let names = server.objects("").into_iter().filter_map(|object| Some(object.file_name()?.to_str()?.to_owned()));
    let mut left: BTreeSet<String> = names.collect();
    for blob in blobs {
        let stem = |name: &String| name.strip_prefix(blob)?.strip_suffix(&format!(".{SIZE}")).map(str::to_owned);
        let stem = left.iter().find_map(stem).unwrap_or_else(|| panic!("{blob} is not in the bucket"));
        for name in [format!("{blob}{stem}.{SIZE}"), format!("{blob}{stem}.groups"), stem[1..].to_owned()] {
            assert!(left.remove(&name), "{name} is not in the bucket");
        }
    }
    left.into_iter().filter(|name| name != "STORE" && name != "WATERMARK" && name != "SCRUB").collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn bucket_uploads_survive_sigkill_without_orphans() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["only"]) else { return };
    let seed = scale::seed("bucket and kill -9");
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), server.address(), seed).expect("a loopback port is free");
    let mut cluster =
        Cluster::uninitialized(1, Options { allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() }).await;
    cluster.configure(0, &server.settings_via(proxy.address(), "only", ""));
    cluster.restart(0);
    cluster.init(0).await;
    cluster.await_ready().await;
    let mut blobs = BTreeSet::new();
    for (round, point) in (0..scale::scaled(12, 300)).zip(CRASH_POINTS.into_iter().cycle()) {
        let (owner, deadline) = (cluster.at(0), Instant::now() + WAIT_TIMEOUT);
        let location =
            retry_until(deadline, || owner.start_upload("team/app")).await.expect("a region opens an upload");
        let mut upload = Upload { content: Content::new(seed.wrapping_add(round), SIZE), location, acknowledged: 0 };
        point.hold().into_iter().for_each(|hold| proxy.hold(hold));
        upload.crash_at(&mut cluster, &proxy, point).await;
        proxy.heal();
        cluster.restart(0);
        let (owner, deadline) = (cluster.at(0), Instant::now() + WAIT_TIMEOUT);
        let resumed = retry_until(deadline, || upload.resume(&owner, point)).await;
        resumed.unwrap_or_else(|error| panic!("{point:?}: failed to resume the upload: {error:?}"));
        let pulled = retry_until(deadline, || owner.pull_blob("team/app", upload.content.digest(), SIZE)).await;
        pulled.unwrap_or_else(|error| panic!("{point:?}: {error:?}"));
        blobs.insert(hex(upload.content.digest()).to_owned());
    }
    wait::until("interrupted uploads to be cleaned up", WAIT_TIMEOUT, || async {
        match (server.uploads(), orphans(&server, &blobs)) {
            (uploads, orphans) if uploads.is_empty() && orphans.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        }
    })
    .await;
    println!("{} uploads resumed after a crash; no open multipart uploads or orphaned objects remain", blobs.len());
    cluster.finish().await;
}
