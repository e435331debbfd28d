//! A cluster that counts what each region reads from files, receives from peers and exchanges with its bucket.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use test_support::skip::{Requirement, skip, skip_if_portable};
use tests::bucket::MinioServer;
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::Content;
use tests::image::Image;
use tests::operator::Operator;
use tests::power::Disk;
use tests::proxy::{Flow, Proxy};
use tests::upload::{Style, Upload};
use tests::wait;

pub(super) const MIB: u64 = 1024 * 1024;
pub(super) const SMALL_DISK_BYTES: u64 = 144 * MIB;
/// What a region may keep in buffers while its client is idle.
const UNWRITTEN_BYTES_MAX: u64 = 5 * MIB;
/// What a region may keep from its bucket while its client is idle.
const UNSENT_BYTES_MAX: u64 = 24 * MIB;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stores {
    Disks,
    /// The last region has a file system of [`SMALL_DISK_BYTES`], and gets only background copies.
    DisksWithOneSmall,
    Buckets,
    /// Each node stages on a file system of [`SMALL_DISK_BYTES`].
    BucketsWithSmallDisks,
}

/// The byte counters of one region.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counters {
    pid: u32,
    file_reads: u64,
    pub(super) from_peers: u64,
    /// In both directions, so that reading an object back counts too.
    bucket_traffic: u64,
}

pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    /// From each region to MinIO.
    pub(super) bucket_links: Vec<Proxy>,
    pub(super) minio: Option<MinioServer>,
    _disks: Vec<Disk>,
    directory: TempDir,
}

impl Fixture {
    /// Returns `None`, and reports a skip, if the machine cannot provide the stores.
    pub(super) async fn start(regions: usize, stores: Stores) -> Option<Fixture> {
        if stores == Stores::BucketsWithSmallDisks && skip_if_portable("the fallback stages a whole blob on disk") {
            return None;
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let names = &NAMES[..regions];
        let minio = if matches!(stores, Stores::Disks | Stores::DisksWithOneSmall) {
            None
        } else {
            Some(MinioServer::start_or_skip(directory.path(), names)?)
        };
        let mut options = Options::meshed();
        let mut bucket_links = Vec::new();
        let mut disks = Vec::new();
        for name in names {
            let settings = options.region_settings.entry(name).or_default();
            let path = directory.path().join(name);
            settings.push(("storage.blobs", quoted(path.join("blobs").display())));
            // A scrub would count as reads.
            settings.push(("storage.scrub_every", quoted("0s")));
            if let Some(minio) = &minio {
                let link = Proxy::listen().await.expect("a loopback port is free");
                link.set_target(minio.address().to_string());
                settings.extend(minio.settings_via(link.address(), name, ""));
                bucket_links.push(link);
            }
            if stores == Stores::BucketsWithSmallDisks
                || stores == Stores::DisksWithOneSmall && names.last() == Some(name)
            {
                let disk = Disk::mount(&path.with_extension("image"), &path, SMALL_DISK_BYTES / MIB);
                disks.push(disk.inspect_err(|reason| skip(Requirement::Mounts, reason)).ok()?);
                settings.push(("storage.reserve_bytes", quoted("1MiB")));
                // A region with a bandwidth limit is the last choice for durability.
                settings.extend(minio.is_none().then(|| ("replication.bandwidth", quoted("10GB/s"))));
            }
        }
        let cluster = Cluster::start(regions, options).await;
        cluster.await_newest_level().await;
        cluster.await_round_trips().await;
        Some(Fixture { cluster, bucket_links, minio, _disks: disks, directory })
    }

    /// Runs a command, and waits until every region has applied it.
    pub(super) async fn run(&self, command: &str) {
        Operator(self.cluster.regions[0].endpoint()).run(command).await;
        self.cluster.assert_same_state(WAIT_TIMEOUT).await;
    }

    /// Pushes the layer to the first region, as the image `v1`. Its last MiB waits for `hold`.
    pub(super) async fn push(&self, repository: &str, layer: &Content, style: Style, hold: impl Future) {
        let registry = self.cluster.at(0);
        let mut upload = Upload::open(&registry, repository, layer).await.expect("an upload opens");
        upload.finish(style, 0, hold).await.expect("the layer is accepted");
        self.tag(repository, layer).await;
    }

    /// Pushes the config and the manifest for an uploaded layer.
    pub(super) async fn tag(&self, repository: &str, layer: &Content) {
        let registry = self.cluster.at(0);
        let image = Image::from_layers(0, std::slice::from_ref(layer));
        registry.push_blob(repository, &image.blobs[0]).await.expect("the config is accepted");
        registry.put_manifest(repository, "v1", &image.manifest).await.expect("the manifest is accepted");
    }

    pub(super) async fn pull(&self, region: usize, repository: &str, layer: &Content) {
        self.cluster.at(region).pull_blob(repository, layer.digest(), layer.len()).await.expect("the layer is intact");
    }

    /// Waits until every region in the placement stores the image `v1`.
    pub(super) async fn await_complete(&self, repository: &str) {
        self.run(&format!("wait --for complete={repository}:v1 --timeout {}s", WAIT_TIMEOUT.as_secs())).await;
    }

    pub(super) fn counters(&self) -> Vec<Counters> {
        let traffic = |link: &Proxy| link.bytes(Flow::Request) + link.bytes(Flow::Reply);
        let regions = self.cluster.regions.iter().enumerate();
        let counters = regions.map(|(index, region)| Counters {
            pid: region.process().id(),
            file_reads: region.process().bytes_read().unwrap_or(0),
            from_peers: self.cluster.links().bytes_into(region.name),
            bucket_traffic: self.bucket_links.get(index).map_or(0, traffic),
        });
        counters.collect()
    }

    pub(super) fn counters_since(&self, earlier: &[Counters]) -> Vec<Counters> {
        let differences = self.counters().into_iter().zip(earlier).map(|(now, earlier)| Counters {
            pid: now.pid,
            file_reads: now.file_reads - if now.pid == earlier.pid { earlier.file_reads } else { 0 },
            from_peers: now.from_peers - earlier.from_peers,
            bucket_traffic: now.bucket_traffic - earlier.bucket_traffic,
        });
        differences.collect()
    }

    /// Fails if any counter has grown by more than `bytes_max`. What is read for the bucket counts only as traffic.
    #[track_caller]
    pub(super) fn assert_bounded(&self, when: &str, earlier: &[Counters], bytes_max: u64) {
        assert_eq!(earlier.len(), self.cluster.regions.len(), "the counters were not read {when}");
        let mut largest = 0;
        for (name, work) in NAMES.iter().zip(self.counters_since(earlier)) {
            let [files, peers, bucket] = [work.file_reads, work.from_peers, work.bucket_traffic].map(|it| it / MIB);
            println!("{when}, {name}: {files} MiB from files, {peers} from peers, {bucket} to or from its bucket");
            largest = largest.max(files.saturating_sub(bucket)).max(peers).max(bucket);
        }
        assert!(largest * MIB <= bytes_max, "{when}, a region handled {largest} MiB");
    }

    pub(super) fn staging_files(&self, region: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.directory.path().join(region).join("blobs/staging"));
        entries.expect("the store has a staging directory").flatten().map(|entry| entry.path()).collect()
    }

    /// Waits until every region and its bucket have nearly `offset` bytes of the upload that began at `start`.
    pub(super) async fn await_received(&self, start: &[Counters], offset: u64) {
        wait::until("every region to receive the open upload", WAIT_TIMEOUT, || async {
            for (region, work) in self.cluster.regions.iter().zip(self.counters_since(start)) {
                let files = self.staging_files(region.name).into_iter().filter_map(|file| fs::metadata(file).ok());
                let staged = files.map(|file| file.len()).max().unwrap_or(0);
                let is_bucket_behind = self.minio.is_some() && work.bucket_traffic + UNSENT_BYTES_MAX < offset;
                if staged + UNWRITTEN_BYTES_MAX < offset || is_bucket_behind {
                    return Err(format!("{} has staged {staged} of {offset} bytes; {work:?}", region.name));
                }
            }
            Ok(())
        })
        .await;
    }

    /// Waits until no staged bytes, journals, parts or orphaned objects are left.
    pub(super) async fn await_no_leftovers(&self) {
        wait::until("the leftovers of uploads to be removed", WAIT_TIMEOUT, || async {
            let mut left =
                Vec::from_iter(self.cluster.regions.iter().flat_map(|region| self.staging_files(region.name)));
            // These small markers outlast an upload by design.
            left.retain(|file| !file.to_string_lossy().contains("/sending-"));
            left.extend(self.minio.iter().flat_map(|minio| [minio.uploads(), minio.orphans()].concat()));
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
    }

    pub(super) async fn finish(self) {
        self.await_no_leftovers().await;
        self.cluster.finish().await;
    }
}
