//! Which manifests `--prune` deletes, and which it must keep.

use serde_json::json;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::source_registry::{Fault, Match, SourceRegistry};
use tests::wait;

use super::{Migration, subjects};

impl Migration {
    async fn assert_gone(&self, repository: &str, reference: &str) {
        let error = self.cluster.at(0).manifest(repository, reference).await.expect_err(reference);
        assert!(format!("{error:?}").contains("404"), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn image_goes_with_its_last_tag_and_a_referrer_with_its_deletion() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    let shared = test.seed("app", "stable", 1).await;
    let platform = Image::new(2, &[1000]);
    let index = test.source.push_index("app", "latest", &[&shared, &platform]).await;
    let sbom = test.source.push_referrer("app", &platform.manifest, 3).await;
    let withdrawn = test.source.push_referrer("app", &shared.manifest, 4).await;
    let signature = test.source.push_referrer("app", &shared.manifest, 5).await;
    test.import("--prune").await;
    let layer = platform.blobs[1].digest().replace("sha256:", "");
    let layer_files = || test.cluster.regions[0].files(&layer);
    assert!(!layer_files().is_empty());

    let latest = test.seed("app", "latest", 6).await;
    test.source.delete_manifest("app", &withdrawn.manifest.digest).await;
    let doomed = [&index, &platform.manifest, &sbom.manifest, &withdrawn.manifest].map(|manifest| &manifest.digest);
    let plan = test.cli.json(&test.start_command("--prune --dry-run")).await.unwrap()[0]["warnings"].to_string();
    assert!(doomed.iter().all(|digest| plan.contains(&format!("deletes app@{digest}"))), "{plan}");
    assert_eq!(plan.matches("deletes").count(), doomed.len(), "{plan}");

    let status = test.import("--prune").await;
    assert_eq!([&status["problems"], &status["progress"]["manifests_pruned"]], [&json!([]), &json!(4)]);
    for digest in doomed {
        test.assert_gone("app", digest).await;
    }
    // This import is no edge site, so what it prunes is in the trash.
    assert!(!layer_files().is_empty());
    test.cli.run("trash purge app --yes").await;
    wait::until("the pruned layer to leave the disk", WAIT_TIMEOUT, || async {
        let files = layer_files();
        if files.is_empty() { Ok(()) } else { Err(format!("{files:?}")) }
    })
    .await;
    for image in [&shared, &signature, &latest] {
        test.assert_pulls("app", &image.manifest.digest, image).await;
    }
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn local_images_and_those_of_conflicts_stay() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    let [tagged, untagged] = [1, 2].map(|seed| Image::new(seed, &[1000]));
    test.cluster.at(0).push_image("app", "v1", &tagged).await.unwrap();
    test.cluster.at(0).push_image("app", &untagged.manifest.digest, &untagged).await.unwrap();
    let conflicting = test.seed("app", "v1", 3).await;
    let retagged = test.seed("app", "latest", 4).await;
    test.import("--prune").await;
    test.cluster.at(0).put_manifest("app", "mine", &retagged.manifest).await.unwrap();
    test.seed("app", "latest", 5).await;
    assert_eq!(subjects(&test.import("--prune").await["problems"]), ["conflict app v1"]);
    for image in [&tagged, &untagged, &conflicting, &retagged] {
        test.assert_pulls("app", &image.manifest.digest, image).await;
    }
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn named_repository_that_the_source_has_deleted_is_pruned() {
    let test = Migration::new().await;
    test.seed("kept", "v1", 1).await;
    let image = test.seed("deleted", "v1", 2).await;
    let flags = "--repository kept --repository deleted --prune";
    test.import(flags).await;
    test.source.inject(Match::any().repository("deleted"), Fault::Status(404));
    assert_eq!(test.import(flags).await["problems"], json!([]));
    test.assert_gone("deleted", &image.manifest.digest).await;
    assert_eq!(test.tags("kept").await, ["v1"]);
    test.cluster.finish().await;
}
