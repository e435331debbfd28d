//! Regions with three members: what they add to pull bandwidth, and what they cost in traffic and write latency.

mod bandwidth;
mod failures;
pub(crate) mod readiness;
mod wide_area;

use tests::bucket::MinioServer;
use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::{Member, PARIS};
use tests::leases::await_lease_state;
use tests::registry::Registry;

use crate::load::default_cluster;
use crate::options::Options;
use crate::report::print_rows;
use crate::tools::{self, announce};

const BUCKET: &str = "registry";

/// Where the members of a region store their blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    Disks,
    Bucket,
}

pub(crate) fn storages() -> Vec<Storage> {
    let minio = announce("The members' bucket, MinIO", tools::minio());
    [Storage::Disks].into_iter().chain(minio.map(|_| Storage::Bucket)).collect()
}

pub(crate) async fn measure(options: &Options, storages: &[Storage]) -> Result<(), String> {
    for storage in storages {
        let scratch = tools::scratch_directory()?;
        let (title, minio) = match storage {
            Storage::Disks => ("Three members with disks", None),
            Storage::Bucket => {
                let server = MinioServer::start_or_skip(scratch.path(), &[BUCKET]);
                ("Three members with a bucket", Some(server.ok_or("MinIO is no longer installed")?))
            }
        };
        // The two clusters have different regions, so they share no prefix.
        let cluster_options = |layout: &[Member], meshed: bool| {
            let base = cluster::Options { layout: layout.to_vec(), meshed, ..default_cluster() };
            match &minio {
                Some(server) => base.with_bucket(server, BUCKET),
                None => base,
            }
        };
        eprintln!("starting one region in three zones");
        let mut cluster = Cluster::start(PARIS.len(), cluster_options(&PARIS, false)).await;
        let mut rows = vec![bandwidth::measure(options, &cluster).await?];
        rows.extend(failures::measure(options, &mut cluster).await?);
        drop(cluster);
        rows.extend(wide_area::measure(options, cluster_options(&wide_area::LAYOUT, true)).await?);
        print_rows(title, &rows);
    }
    Ok(())
}

/// Pins leadership, and waits until every running member has all blobs and a read lease.
async fn settle(cluster: &Cluster, leader: usize) {
    cluster.make_leader(leader).await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let leader = &cluster.regions[leader];
    for follower in cluster.regions.iter().filter(|node| node.is_running() && node.node != leader.node) {
        await_lease_state(leader, follower, "held").await;
    }
}

async fn push(registry: &Registry, repository: &str, tag: &str, image: &Image) -> Result<(), String> {
    let pushed = registry.push_image_with_retries(repository, tag, image, WAIT_TIMEOUT).await;
    pushed.map(drop).map_err(|error| format!("cannot push {repository}:{tag}: {error:?}"))
}

async fn pull(registry: &Registry, repository: &str, tag: &str, image: &Image) -> Result<(), String> {
    let pulled = registry.pull_image(repository, tag, image).await;
    pulled.map(drop).map_err(|error| format!("cannot pull {repository}:{tag}: {error:?}"))
}
