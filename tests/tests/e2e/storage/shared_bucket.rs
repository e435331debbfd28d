//! Two regions share one bucket. Each blob is stored once, both regions serve it, and one inherits the blobs when the
//! other leaves.

use std::collections::BTreeSet;
use std::process::{Output, Stdio};

use http::Method;
use tests::binaries;
use tests::bucket::MinioServer;
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::{scale, wait};

/// Layer sizes that cover a single object, an object with chunk hashes, and a multipart upload.
const LAYER_SIZES: [u64; 3] = [50_000, 3_000_000, 20_000_000];

/// `FIRST` and `SECOND` share the bucket. `DISK` uses local storage.
const FIRST: usize = 0;
const SECOND: usize = 1;
const DISK: usize = 2;
/// A node that belongs to no cluster.
const NON_MEMBER: usize = 3;

fn cli(arguments: &[&str]) -> Output {
    binaries::cli().args(arguments).stdin(Stdio::null()).output().expect("cluster-cli runs")
}

fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Counts the replicas of a blob in the bucket. The objects of one replica share its id.
fn replica_count(server: &MinioServer, digest: &str) -> usize {
    let hex = digest.rsplit(':').next().unwrap_or_default();
    let names = server.objects(hex).into_iter();
    let names = names.filter_map(|path| Some(path.file_name()?.to_str()?.split('.').next()?.to_owned()));
    names.collect::<BTreeSet<String>>().len()
}

fn assert_stored_once(server: &MinioServer, image: &Image) {
    for blob in &image.blobs {
        assert_eq!(replica_count(server, &blob.digest()), 1, "{} must be stored exactly once", blob.digest());
    }
}

/// Blobs that a region has fetched since its start.
async fn fetched_blobs(cluster: &Cluster, index: usize) -> u64 {
    cluster.regions[index].status().await.expect("the process runs").fetched_blobs
}

async fn assert_serves(cluster: &Cluster, index: usize, tags: &[(&str, &Image)]) {
    for (tag, image) in tags {
        let pulled = cluster.at(index).pull_image_with_retries("team/app", tag, image, WAIT_TIMEOUT).await;
        pulled.unwrap_or_else(|error| panic!("{} does not serve {tag}: {error:?}", cluster.regions[index].name));
    }
}

/// Starts two regions on the same bucket and prefix, and a third on a disk. The second can join only with
/// `storage.bucket_shared`.
async fn start(server: &MinioServer) -> Cluster {
    let allowed = [crate::storage::bucket::ALLOWED_LOG_CODES, &["inherited_copy_lost"]].concat();
    let mut cluster = Cluster::uninitialized(4, Options { allowed, ..Options::default() }).await;
    let exclusive = server.settings("registry", "all");
    cluster.configure(FIRST, &exclusive);
    cluster.configure(SECOND, &exclusive);
    cluster.configure(NON_MEMBER, &exclusive);
    for index in 0..NON_MEMBER {
        cluster.restart(index);
    }
    cluster.init(FIRST).await;
    let [member, second] = [FIRST, SECOND].map(|index| &cluster.regions[index]);
    wait::until("the admin API", WAIT_TIMEOUT, || async { second.status().await.map(drop) }).await;
    let token = member.admin().await.expect("the process runs").create_join_token(second.name).await.expect("a token");
    let join =
        ["join", &member.peer.to_string(), "--node", &second.endpoint(), "--region", second.name, "--token", &token];
    let refused = combined_output(&cli(&join));
    assert!(refused.contains("region 1 of this cluster") && refused.contains("bucket_shared"), "{refused}");

    cluster.stop(SECOND).await;
    let shared = [&exclusive[..], &[("storage.bucket_shared", "true".to_owned())]].concat();
    cluster.configure(SECOND, &shared);
    cluster.restart(SECOND);
    cluster.join(SECOND, FIRST, None).await;
    cluster.join(DISK, FIRST, None).await;
    cluster.await_ready().await;
    // A region leaves a fetch to its bucket peer only after that peer has answered a periodic ping.
    for (from, to) in [(FIRST, SECOND), (SECOND, FIRST)] {
        let client = Client::new(cluster.regions[from].operator.to_string());
        let series = format!("longshore_peer_round_trip_seconds{{region=\"{}\"}}", cluster.regions[to].name);
        wait::until(&series, WAIT_TIMEOUT, || async {
            match client.send(HttpRequest::new(Method::GET, "/metrics")).await {
                Ok(metrics) if metrics.text().contains(&series) => Ok(()),
                _ => Err("not measured yet".to_owned()),
            }
        })
        .await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn regions_may_share_a_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let mut cluster = start(&server).await;
    let seed = scale::seed("shared bucket");
    let images: Vec<Image> = (0..3).map(|number| Image::new(seed + number, &LAYER_SIZES)).collect();
    let tags: Vec<(&str, &Image)> = ["first", "second", "disk"].into_iter().zip(&images).collect();
    for (index, (tag, image)) in tags.iter().enumerate() {
        cluster.at(index).push_image("team/app", tag, image).await.expect("every region accepts a push");
    }
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    images.iter().for_each(|image| assert_stored_once(&server, image));
    let total_fetched = fetched_blobs(&cluster, FIRST).await + fetched_blobs(&cluster, SECOND).await;
    assert_eq!(total_fetched, images[DISK].blobs.len() as u64, "only the disk region's blobs are fetched, once each");
    for index in [FIRST, SECOND, DISK] {
        assert_serves(&cluster, index, &tags).await;
    }
    let endpoint = cluster.regions[DISK].endpoint();
    let refused = combined_output(&cli(&["policy", "set", "team", "--durability", "3", "--endpoint", &endpoint]));
    assert!(refused.contains("more replicas than the 2 eligible regions"), "{refused}");
    let status = combined_output(&cli(&["status", "--endpoint", &endpoint]));
    assert!(status.contains("share a bucket and count as one replica"), "{status}");

    check_gc_by_owner(&mut cluster, &server, seed + 100).await;
    check_other_cluster_is_rejected(&mut cluster).await;
    // Replace a node after losing its local disk.
    cluster.destroy(FIRST);
    assert_serves(&cluster, SECOND, &tags).await;
    cluster.rejoin(FIRST, SECOND).await;
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    assert_eq!(fetched_blobs(&cluster, FIRST).await, 0, "the replacement must reuse the blobs in the bucket");
    images.iter().for_each(|image| assert_stored_once(&server, image));
    assert_serves(&cluster, FIRST, &tags).await;

    check_inheritance(&mut cluster, &server, &tags).await;
    cluster.finish().await;
}

/// Garbage collection leaves each deletion to the region that wrote the blob, even if that region is down.
async fn check_gc_by_owner(cluster: &mut Cluster, server: &MinioServer, seed: u64) {
    let old = [FIRST, SECOND].map(|index| (index, Image::new(seed + index as u64, &LAYER_SIZES)));
    for (index, image) in &old {
        cluster.at(*index).push_image("team/app", "old", image).await.expect("the push succeeds");
    }
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.stop(FIRST).await;
    let endpoint = cluster.regions[SECOND].endpoint();
    let set = cli(&["policy", "set", "", "--gc-grace", "1s", "--trash", "off", "--yes", "--endpoint", &endpoint]);
    assert!(set.status.success(), "{}", combined_output(&set));
    let http = Client::new(cluster.regions[SECOND].http.to_string());
    for (_, image) in &old {
        let path = format!("/v2/team/app/manifests/{}", image.manifest.digest);
        wait::until("the manifest to be deleted", WAIT_TIMEOUT, || async {
            let response =
                http.send(HttpRequest::new(Method::DELETE, &path)).await.map_err(|failure| format!("{failure:?}"))?;
            if [202, 404].contains(&response.status.as_u16()) { Ok(()) } else { Err(response.text()) }
        })
        .await;
    }
    let left = |image: &Image| image.blobs.iter().filter(|blob| replica_count(server, &blob.digest()) > 0).count();
    let [(_, first), (_, second)] = &old;
    let await_deleted = async |image: &Image| {
        wait::until("unreferenced blobs to be deleted", WAIT_TIMEOUT, || async {
            let left = left(image);
            if left == 0 { Ok(()) } else { Err(format!("{left} blobs")) }
        })
        .await;
    };
    await_deleted(second).await;
    assert_eq!(left(first), first.blobs.len(), "a region deleted another region's blobs");
    cluster.restart(FIRST);
    await_deleted(first).await;
    assert!(server.dangling_markers().is_empty(), "{:?}", server.dangling_markers());
}

async fn check_other_cluster_is_rejected(cluster: &mut Cluster) {
    cluster.restart(NON_MEMBER);
    let non_member = &cluster.regions[NON_MEMBER];
    wait::until("the admin API", WAIT_TIMEOUT, || async { non_member.status().await.map(drop) }).await;
    let refused = combined_output(&cli(&["init", "--node", &non_member.endpoint(), "--region", "elsewhere"]));
    assert!(refused.contains("another cluster"), "{refused}");
    cluster.stop(NON_MEMBER).await;
}

/// After one region is lost permanently, the other makes its own replica of that region's blobs.
async fn check_inheritance(cluster: &mut Cluster, server: &MinioServer, tags: &[(&str, &Image)]) {
    let name = cluster.regions[FIRST].name;
    cluster.kill(FIRST);
    let endpoint = cluster.regions[SECOND].endpoint();
    let left = cli(&["leave", name, "--force", "--yes", "--endpoint", &endpoint]);
    assert!(left.status.success(), "{}", combined_output(&left));
    assert_serves(cluster, SECOND, tags).await;
    let blobs: Vec<String> = tags.iter().flat_map(|(_, image)| image.blobs.iter().map(|blob| blob.digest())).collect();
    wait::until("the surviving region to inherit the blobs", WAIT_TIMEOUT, || async {
        let is_inherited = |digest: &&String| {
            let objects = server.objects(digest.trim_start_matches("sha256:")).into_iter();
            objects.into_iter().any(|path| path.to_string_lossy().contains("/shared/2/"))
        };
        blobs.iter().find(|digest| !is_inherited(digest)).map_or(Ok(()), |digest| Err(digest.clone()))
    })
    .await;
    assert_serves(cluster, SECOND, tags).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn blob_in_a_shared_bucket_only_is_at_risk_with_either_region() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let cluster = start(&server).await;
    let operator = tests::operator::Operator(cluster.regions[DISK].endpoint());
    operator.run("policy set team --durability local --yes").await;
    operator.run(&format!("pause {}", cluster.regions[DISK].name)).await;
    cluster.at(FIRST).push_image("team/app", "1", &Image::new(1, &[5000])).await.unwrap();
    for index in [FIRST, SECOND] {
        let path = format!("/regions/{}/at-risk", cluster.regions[index].name);
        let risk =
            crate::management::overview::get_when(&cluster.at(FIRST), &path, |risk| risk["scan"].is_object()).await;
        assert_eq!(risk["scan"]["blobs"], 2, "{risk}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn failed_pull_reveals_a_loss_in_the_part_of_a_region_that_is_down() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let mut cluster = start(&server).await;
    let operator = tests::operator::Operator(cluster.regions[DISK].endpoint());
    let placement = [FIRST, SECOND].map(|index| cluster.regions[index].name).join(",");
    operator.run(&format!("policy set team --placement {placement} --durability local --yes")).await;
    let image = Image::new(1, &[5000]);
    cluster.at(FIRST).push_image("team/app", "v1", &image).await.unwrap();
    cluster.stop(FIRST).await;
    for object in server.objects(image.blobs[1].digest().trim_start_matches("sha256:")) {
        std::fs::remove_dir_all(object).unwrap();
    }
    wait::until("a pull to find the loss", WAIT_TIMEOUT, || async {
        cluster.at(SECOND).pull_image("team/app", "v1", &image).await.expect_err("the layer is gone");
        let status = operator.try_run("image status team/app:v1").await?;
        if status.contains("unavailable") { Ok(()) } else { Err(status) }
    })
    .await;
    let message = crate::regions::availability::await_problem(&operator, "images_unavailable", "team/app:v1").await;
    assert!(message.contains("Return the regions to service"), "{message}");
}
