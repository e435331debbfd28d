//! Imports through each catalog dialect while their worker is killed. `LONGSHORE_TEST_FULL_SIZE=1` selects 2,000 tags
//! and five kills per dialect.

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::Image;
use tests::logs::ANY_CODE;
use tests::operator::Operator;
use tests::source_registry::{Auth, Catalog, Match, SourceRegistry, is_full_size};

use super::{await_status, login_flags};

const REPOSITORIES: usize = 5;

/// Repository, tag and image, in the order of the import.
type Images = Vec<(String, String, Image)>;

async fn seed(source: &SourceRegistry, tags: usize) -> Images {
    let layers = [Content::new(1, 20_000)];
    let image = |number| {
        let repository = format!("team/app-{}", number * REPOSITORIES / tags);
        (repository, format!("v{number:04}"), Image::from_layers(number as u64, &layers))
    };
    let images: Images = (0..tags).map(image).collect();
    for (repository, tag, image) in &images {
        source.push_image(repository, tag, image).await;
    }
    images
}

fn dialect_flags(catalog: Catalog, source: &SourceRegistry) -> String {
    match catalog {
        Catalog::GitLab => format!(" --gitlab-api {} --gitlab-path team", source.url()),
        Catalog::Absent => (0..REPOSITORIES).map(|number| format!(" --repository team/app-{number}")).collect(),
        _ => String::new(),
    }
}

/// Kills the worker, and restarts it only after another region has taken over. Returns how often each blob that was
/// recorded before the kill had been downloaded.
async fn kill_worker(cluster: &mut Cluster, source: &SourceRegistry, prefix: &str) -> Vec<(String, usize)> {
    let region = await_status(&Operator(cluster.regions[0].endpoint()), |_| true).await["region"].clone();
    let worker = cluster.regions.iter().position(|candidate| region == candidate.name).expect("a worker");
    let (registry, downloads, mut recorded) = (cluster.at(worker), source.requests(Match::blobs().get()), Vec::new());
    // The latest downloads are those that a checkpoint is least likely to cover.
    for download in downloads.iter().rev().take(50) {
        let path = format!("/v2/{prefix}/{}/blobs/{}", download.repository, download.reference);
        let response = registry.send(tests::client::HttpRequest::new(http::Method::HEAD, path)).await;
        if response.is_ok_and(|response| response.status.is_success()) {
            recorded.push((download.reference.clone(), source.downloads(&download.reference)));
        }
    }
    cluster.kill(worker);
    await_status(&Operator(cluster.regions[(worker + 1) % 3].endpoint()), |status| status["region"] != region).await;
    cluster.restart(worker);
    cluster.await_ready().await;
    recorded
}

async fn import_with_kills(
    cluster: &mut Cluster,
    source: &SourceRegistry,
    images: &Images,
    catalog: Catalog,
    kills: usize,
) {
    let (cli, prefix) = (Operator(cluster.regions[0].endpoint()), format!("{catalog:?}").to_lowercase());
    source.set_catalog(catalog);
    source.clear_log();
    // A held manifest keeps the pass from ending before its kill.
    let marks = (1..=kills).map(|kill| kill * images.len() / (kills + 1));
    let gates: Vec<_> =
        marks.map(|mark| (mark, source.hold(Match::manifests().reference(&images[mark].1), 0))).collect();
    let flags = format!("{} {}{}", source.allow_flags(), login_flags(cluster), dialect_flags(catalog, source));
    cli.run(&format!("import start old --from {} --prefix {prefix} {flags}", source.url())).await;
    let mut recorded = Vec::new();
    for (mark, gate) in gates {
        await_status(&cli, |status| status["progress"]["images_done"].as_u64() >= Some(mark as u64)).await;
        recorded.extend(kill_worker(cluster, source, &prefix).await);
        gate.release();
    }
    let status = await_status(&cli, |status| status["busy"] == false).await;
    assert_eq!((&status["problems"], &status["progress"]["images_done"]), (&json!([]), &json!(images.len())));
    assert!(recorded.len() >= kills);
    for (digest, downloads) in recorded.into_iter().chain([(images[0].2.blobs[1].digest(), 1)]) {
        assert_eq!(source.downloads(&digest), downloads, "{catalog:?}: {digest}");
    }
    let (registry, prefix) = (&cluster.round_robin(), &prefix);
    let pulls = stream::iter(images).for_each_concurrent(8, |(repository, tag, image)| async move {
        registry.pull_image(&format!("{prefix}/{repository}"), tag, image).await.expect(tag);
    });
    pulls.await;
    cli.run("import finish old").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn import_of_each_dialect_survives_the_loss_of_its_worker() {
    let mut cluster = Cluster::start(3, Options { allowed: vec![ANY_CODE], ..Options::default() }).await;
    let source = SourceRegistry::start().await;
    let images = seed(&source, if is_full_size() { 2000 } else { 20 }).await;
    source.set_auth(Auth::bearer("ci:secret"));
    source.set_page_size(3);
    for catalog in [Catalog::Distribution, Catalog::Harbor, Catalog::Quay, Catalog::GitLab, Catalog::Absent] {
        let kills = if is_full_size() { 5 } else { usize::from(catalog == Catalog::Distribution) };
        import_with_kills(&mut cluster, &source, &images, catalog, kills).await;
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}
