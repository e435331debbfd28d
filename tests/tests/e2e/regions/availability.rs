//! Every front end reports an image that cannot be pulled and a prefix that cannot take pushes, until the repair.

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::metrics::metric;
use tests::operator::Operator;
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::access::roles::owner;
use crate::management::overview::get_when;

/// Waits until `status --check` fails with a problem of this code that names `subject`, and returns its message.
pub(crate) async fn await_problem(operator: &Operator, code: &str, subject: &str) -> String {
    let message = wait::until(code, WAIT_TIMEOUT, || async {
        let problems = operator.json("status").await?.remove(0)["problems"].take();
        let coded = problems.as_array().expect("a list of problems").iter().filter(|problem| problem["code"] == code);
        let found = coded.filter_map(|problem| problem["message"].as_str()).find(|text| text.contains(subject));
        found.map(str::to_owned).ok_or_else(|| problems.to_string())
    })
    .await;
    assert!(operator.try_run("status --check").await.expect_err("the check fails").contains(subject));
    message
}

async fn await_success(operator: &Operator, command: &str) {
    wait::until(command, WAIT_TIMEOUT, || operator.try_run(command)).await;
}

async fn await_metric(cluster: &Cluster, name: &str, expected: u64) {
    wait::until(name, WAIT_TIMEOUT, || async {
        let value = metric(&cluster.regions[0], name).await?;
        if value == expected { Ok(()) } else { Err(value.to_string()) }
    })
    .await;
}

/// Runs the command that ends a message, and waits for a healthy cluster.
async fn repair_as_printed(operator: &Operator, message: &str) {
    let (_, command) = message.rsplit_once("`cluster-cli ").expect(message);
    await_success(operator, &command.replace(['`', '\''], "")).await;
    await_success(operator, "status --check").await;
}

async fn assert_labelled(cluster: &Cluster, repository: &str, label: &str) {
    for command in ["image status @:v1", "image show @:v1", "tags list @"] {
        let output = owner(cluster).run(&command.replace('@', repository)).await;
        assert!(output.contains(&label.to_lowercase()) && !output.contains("complete"), "{output}");
    }
    for path in [format!("repository?name={repository}"), format!("image?repository={repository}&reference=v1")] {
        let page =
            cluster.at(0).send(HttpRequest::new(Method::GET, format!("/console/{path}"))).await.expect("a page").text();
        assert!(page.contains(label) && !page.contains("Complete"), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn outage_and_loss_of_the_only_holder_are_reported_until_repaired() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let paris = owner(&cluster);
    let image = Image::new(1, &[2_000]);
    paris.run("policy set jp --placement tokyo --durability all").await;
    cluster.at(2).push_image("jp/app", "v1", &image).await.unwrap();
    paris.run("wait --for complete=jp/app:v1").await;

    cluster.destroy(2);
    await_metric(&cluster, "longshore_unavailable_images", 1).await;
    await_metric(&cluster, "longshore_blocked_prefixes", 1).await;
    await_problem(&paris, "images_unavailable", "jp/app:v1").await;
    await_problem(&paris, "pushes_blocked", "`jp`").await;
    assert_labelled(&cluster, "jp/app", "Unavailable").await;
    paris.try_run("wait --for complete=jp/app:v1 --timeout 1ms").await.unwrap_err();

    cluster.rejoin(2, 0).await;
    cluster.await_ready().await;
    await_problem(&paris, "blobs_lost", "jp/app:v1").await;
    await_metric(&cluster, "longshore_lost_blobs", 2).await;
    get_when(&cluster.at(1), "/status", |status| status["problems"][0]["code"] == "blobs_lost").await;
    assert!(paris.try_run("wait --for synced --timeout 1ms").await.unwrap_err().contains("jp/app:v1"));
    assert!(!paris.try_run("verify").await.unwrap_err().contains("--repair"));
    let verified = tests::binaries::cli().args(["verify", "--endpoint", &paris.0]).output().unwrap();
    assert!(String::from_utf8_lossy(&verified.stdout).contains("jp/app:v1"));
    cluster.at(2).push_image("jp/app", "v1", &image).await.unwrap();
    await_success(&paris, "status --check").await;
    await_metric(&cluster, "longshore_unavailable_images", 0).await;

    cluster.kill(2);
    await_success(&paris, "leave tokyo --force --yes").await;
    await_problem(&paris, "blobs_lost", "image delete jp/app:v1 --yes").await;
    paris.run("image delete jp/app:v1 --yes").await;
    repair_as_printed(&paris, &await_problem(&paris, "pushes_blocked", "`jp`").await).await;
    cluster.at(0).push_image("jp/app", "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn replicas_outside_a_strict_placement_do_not_make_an_image_available() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let paris = owner(&cluster);
    let image = Image::new(1, &[2_000]);
    cluster.at(0).push_image("eu/app", "v1", &image).await.unwrap();
    paris.run("wait --for complete=eu/app:v1").await;
    cluster.kill(2);
    let status = paris.run("image status eu/app:v1").await;
    assert_eq!([status.matches("complete").count(), status.matches("offline").count()], [2, 1], "{status}");

    await_success(&paris, "policy set eu --placement tokyo --residency strict").await;
    await_problem(&paris, "images_unavailable", "eu/app:v1").await;
    await_metric(&cluster, "longshore_unavailable_images", 1).await;
    assert_labelled(&cluster, "eu/app", "Unavailable").await;
    let explained = paris.json("policy explain eu/empty").await.unwrap().remove(0);
    assert_eq!(explained["regions"][2]["keeps"], true, "{explained}");

    await_success(&paris, "leave tokyo --force --yes").await;
    let message = await_problem(&paris, "images_unavailable", "--placement paris`").await;
    let refusal = format!("{:?}", cluster.at(0).start_upload("eu/app").await.unwrap_err());
    assert!(refusal.contains("cluster-cli status"), "{refusal}");
    repair_as_printed(&paris, &message).await;
    cluster.at(0).pull_image("eu/app", "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn push_repairs_a_blob_whose_replicas_are_all_damaged() {
    let allowed = vec!["copy_lost", "copies_missing", "last_copy_corrupt"];
    let cluster = Cluster::start(2, Options { allowed, ..Options::default() }).await;
    let paris = owner(&cluster);
    for (seed, repository, is_deleted) in [(1, "missing", true), (100, "corrupt", false)] {
        let image = Image::new(seed, &[300_000]);
        let digest = image.blobs[1].digest();
        cluster.at(0).push_image(repository, "v1", &image).await.unwrap();
        paris.run(&format!("wait --for complete={repository}:v1")).await;
        for file in cluster.regions.iter().flat_map(|region| region.files(&digest["sha256:".len()..])) {
            let size = std::fs::metadata(&file).unwrap().len();
            if is_deleted {
                std::fs::remove_file(file).unwrap();
            } else if size >= 300_000 {
                std::fs::write(file, vec![0; usize::try_from(size).unwrap()]).unwrap();
            }
        }
        paris.try_run("verify --deep").await.unwrap_err();
        await_problem(&paris, "images_unavailable", &format!("{repository}:v1")).await;

        let registry = cluster.at(0);
        let head = || HttpRequest::new(Method::HEAD, format!("/v2/{repository}/blobs/{digest}"));
        wait::until("a request for the upload", WAIT_TIMEOUT, || async {
            registry.expect(head(), StatusCode::NOT_FOUND).await.map_err(|error| format!("{error:?}"))
        })
        .await;
        registry.push_image_with_retries(repository, "v1", &image, WAIT_TIMEOUT).await.unwrap();
        cluster.at(1).pull_image_with_retries(repository, "v1", &image, WAIT_TIMEOUT).await.unwrap();
        await_success(&paris, "verify --deep").await;
        await_success(&paris, "status --check").await;
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn printed_commands_repair_a_deleted_platform_and_a_full_quota() {
    let cluster = Cluster::start(1, Options::default()).await;
    let paris = owner(&cluster);
    let image = Image::new(1, &[2_000]);
    paris.run("policy set team --trash 7d").await;
    cluster.at(0).push_image("team/app", &image.manifest.digest, &image).await.unwrap();
    cluster.at(0).put_manifest("team/app", "v1", &Manifest::index(&[&image.manifest])).await.unwrap();
    let deletion = HttpRequest::new(Method::DELETE, format!("/v2/team/app/manifests/{}", image.manifest.digest));
    cluster.at(0).expect(deletion, StatusCode::ACCEPTED).await.unwrap();
    let message = await_problem(&paris, "images_unavailable", "team/app:v1").await;
    assert_labelled(&cluster, "team/app", "Missing layers").await;
    paris.try_run("verify").await.unwrap_err();
    repair_as_printed(&paris, &message).await;
    cluster.at(0).pull_image("team/app", &image.manifest.digest, &image).await.unwrap();

    paris.run("policy set team --quota 1kB,tags=1,repositories=1").await;
    repair_as_printed(&paris, &await_problem(&paris, "pushes_blocked", "`team`").await).await;
    cluster.at(0).push_image("team/app", "v2", &Image::new(2, &[2_000])).await.unwrap();
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn missing_files_are_a_loss_unless_a_cache_can_fetch_them_again() {
    let allowed = vec!["too_many_missing_copies", "copies_missing", "blob_loss_confirmed", "copy_lost"];
    let cluster = Cluster::start(1, Options { allowed, ..Options::default() }).await;
    let source = SourceRegistry::start().await;
    let paris = owner(&cluster);
    let cached = Image::new(1, &[2_000]);
    let pushed = Image::new(100, &Vec::from_iter(3_000..3_010));
    paris.run(&format!("upstream create hub --url {} {}", source.url(), source.allow_flags())).await;
    source.push_image("app", "v1", &cached).await;
    paris.run("upstream warm hub/app:v1").await;
    cluster.at(0).push_image("team/app", "v1", &pushed).await.unwrap();
    wait::until("the size of the cache", WAIT_TIMEOUT, || async {
        let status = paris.try_run("status").await?;
        if status.contains("in 1 repository") { Ok(()) } else { Err(status) }
    })
    .await;
    let files = cluster.regions[0].files("/data/sha256/");
    cluster.at(0).push_image("team/app", "intact", &Image::new(200, &[4_000])).await.unwrap();
    files.iter().for_each(|file| std::fs::remove_file(file).unwrap());

    paris.sync(WAIT_TIMEOUT).await.unwrap();
    let confirm = format!("sync --confirm-loss --node {}", paris.0);
    await_problem(&paris, "repair_paused", &format!("--confirm-loss --node {}", cluster.regions[0].peer)).await;
    await_problem(&paris, "images_unavailable", "(team/app:v1)").await;
    assert!(tests::binaries::cli().args(confirm.split(' ')).output().unwrap().status.success());
    await_metric(&cluster, "longshore_lost_blobs", 11).await;
    cluster.at(0).push_image("team/app", "v1", &pushed).await.unwrap();
    for command in ["status --check", "verify", "wait --for synced --timeout 1s"] {
        await_success(&paris, command).await;
    }
    assert_labelled(&cluster, "hub/app", "Partly cached").await;

    paris.run("upstream remove hub --keep-images").await;
    await_problem(&paris, "blobs_lost", "hub/app:v1").await;
    cluster.finish().await;
}
