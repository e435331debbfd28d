//! A tag of the form `sha256-…` may be an image, or a list of referrers that is out of date.

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{INDEX, Image, Manifest};
use tests::operator::Operator;
use tests::source_registry::{SourceRegistry, referrer};
use tests::wait;

use crate::registry::in_use::push;

const APP: &str = "team/app";

fn list_of(signatures: &[&Image]) -> Manifest {
    let entries = signatures.iter().map(|Image { manifest, .. }| {
        let artifact_type = "application/vnd.example.signature";
        json!({"mediaType": manifest.media_type, "digest": manifest.digest, "size": manifest.body.len(), "artifactType": artifact_type})
    });
    let body = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": Vec::from_iter(entries)});
    Manifest::new(INDEX, body.to_string().into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn list_with_deleted_signatures_stops_nothing() {
    let (cluster, target) = (Cluster::start(1, Options::default()).await, SourceRegistry::start().await);
    let (cli, registry) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    let image = push(&registry, APP, "v1", 1).await;
    let tag = image.manifest.digest.replace(':', "-");
    let [first, second, third] = [2, 3, 4].map(|seed| referrer(&image.manifest, seed));
    for signature in [&first, &second, &third] {
        registry.push_image(APP, &signature.manifest.digest, signature).await.unwrap();
    }
    registry.put_manifest(APP, &tag, &list_of(&[&first, &second])).await.unwrap();
    let delete = HttpRequest::new(Method::DELETE, format!("/v2/{APP}/manifests/{}", first.manifest.digest));
    registry.expect(delete, StatusCode::ACCEPTED).await.unwrap();
    registry.put_manifest(APP, &tag, &list_of(&[&first, &second, &third])).await.expect("signing again works");
    cli.run(&format!("image delete {APP}@{} --yes", second.manifest.digest)).await;

    let directory = cluster.directory().join("export");
    for command in ["verify", "status --check", &format!("export team --output {}", directory.display())] {
        cli.run(command).await;
    }
    target.set_referrers_api(false);
    cli.run(&format!("mirror create team {} {}", target.url(), target.allow_flags())).await;
    cli.run("mirror sync team --wait").await;
    assert_eq!(target.referrers(APP, &image.manifest.digest).await, [&*third.manifest.digest]);

    let copy = Cluster::start(1, Options::default()).await;
    let source = format!("http://{} --allow-http --allow-network 127.0.0.1", cluster.regions[0].http);
    Operator(copy.regions[0].endpoint()).run(&format!("import start old --from {source} --wait")).await;
    copy.at(0).pull_image(APP, &third.manifest.digest, &third).await.unwrap();
    copy.finish().await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn mirror_does_not_replace_an_image_with_the_list_of_its_referrers() {
    let options = Options { allowed: vec!["mirror_images_failed"], ..Options::default() };
    let (cluster, target) = (Cluster::start(1, options).await, SourceRegistry::start().await);
    let (cli, registry) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    let tag = Image::new(1, &[1000]).manifest.digest.replace(':', "-");
    let image = push(&registry, APP, &tag, 1).await;
    let signature = referrer(&image.manifest, 2);
    registry.push_image(APP, &signature.manifest.digest, &signature).await.unwrap();
    target.set_referrers_api(false);
    cli.run(&format!("mirror create team {} {}", target.url(), target.allow_flags())).await;
    wait::until("the mirror to say what it left out", WAIT_TIMEOUT, || async {
        let status = cli.try_run("mirror status team").await?;
        let is_done = status.contains("stored but not listed") && target.digest(APP, &tag).await.is_some();
        if is_done { Ok(()) } else { Err(status) }
    })
    .await;
    assert_eq!(target.digest(APP, &tag).await, Some(image.manifest.digest));
    cluster.finish().await;
}
