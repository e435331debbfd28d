//! Regions with several members. Related checks share a cluster, because starting one costs more than most checks.

mod admission;
mod bucket_parts;
mod commands;
mod dns;
mod leases;
mod load_balancer;
mod merge;
mod one_region;
mod wide_area;
mod workers;

use serde_json::Value;
use tempfile::TempDir;
use tests::bucket::MinioServer;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::wait;

const BUCKET: &str = "registry";
/// What a node logs when it learns of its removal.
const REMOVAL_LOG_CODES: [&str; 2] = ["node_removed", "registry_closed"];

/// A MinIO server, and its files.
struct Bucket {
    server: MinioServer,
    _directory: TempDir,
}

impl Bucket {
    fn start_or_skip() -> Option<Bucket> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let server = MinioServer::start_or_skip(directory.path(), &[BUCKET])?;
        Some(Bucket { server, _directory: directory })
    }

    /// Gives each region of the layout a prefix, which its members share.
    fn configure(&self, mut options: Options) -> Options {
        options.allowed.extend(crate::storage::bucket::ALLOWED_LOG_CODES);
        options.allowed.push("inherited_copy_lost");
        options.with_bucket(&self.server, BUCKET)
    }
}

fn operator(cluster: &Cluster, index: usize) -> Operator {
    Operator(cluster.regions[index].endpoint())
}

/// Repeats a command until it succeeds, and returns its output.
async fn await_success(operator: &Operator, command: &str) -> String {
    wait::until(command, WAIT_TIMEOUT, || operator.try_run(command)).await
}

/// Repeats a command until its first line of JSON passes `check`.
async fn await_json(operator: &Operator, command: &str, check: impl Fn(&Value) -> bool) -> Value {
    wait::until(command, WAIT_TIMEOUT, || async {
        let printed = operator.json(command).await?.into_iter().next().unwrap_or_default();
        if check(&printed) { Ok(printed) } else { Err(printed.to_string()) }
    })
    .await
}

/// The value at a JSON pointer in each element of a list.
fn column(list: &Value, pointer: &str) -> Value {
    list.as_array().into_iter().flatten().map(|entry| entry.pointer(pointer).cloned().unwrap_or_default()).collect()
}

/// The names of the members, by region, as one node sees them.
async fn member_names(cluster: &Cluster, index: usize) -> Vec<Vec<String>> {
    let mut admin = cluster.regions[index].admin().await.expect("the node runs");
    let regions = admin.cluster_status().await.expect("a status").regions;
    regions.into_iter().map(|region| region.members.into_iter().map(|member| member.name).collect()).collect()
}

async fn push(cluster: &Cluster, index: usize, repository: &str, tag: &str, image: &Image) {
    let pushed = cluster.at(index).push_image_with_retries(repository, tag, image, WAIT_TIMEOUT).await;
    pushed.unwrap_or_else(|error| panic!("{} refused {repository}:{tag}: {error:?}", cluster.regions[index].name));
}

async fn pull(cluster: &Cluster, index: usize, repository: &str, tag: &str, image: &Image) {
    let pulled = cluster.at(index).pull_image_with_retries(repository, tag, image, WAIT_TIMEOUT).await;
    pulled.unwrap_or_else(|error| panic!("{} lacks {repository}:{tag}: {error:?}", cluster.regions[index].name));
}
