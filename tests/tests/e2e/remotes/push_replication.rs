//! A push mirror keeps another registry equal to a prefix.

use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::source_registry::{Fault, Match, SourceRegistry, referrer};
use tests::wait;

const LOOPBACK: &str = "--allow-http --allow-network 127.0.0.0/8";

struct Setup {
    cluster: Cluster,
    target: SourceRegistry,
    /// The region that gets the pushes and commands: the last one.
    region: usize,
}

impl Setup {
    async fn start(regions: usize) -> Setup {
        let options =
            Options { allowed: vec!["mirror_stalled", "mirror_failing", "mirror_images_failed"], ..Options::default() };
        Setup {
            cluster: Cluster::start(regions, options).await,
            target: SourceRegistry::start().await,
            region: regions - 1,
        }
    }

    /// The target is also the source of a paused import, which has copied `team/app:latest`.
    async fn cut_over() -> Setup {
        let setup = Setup::start(1).await;
        setup.target.push_image("team/app", "latest", &Image::new(1, &[100])).await;
        setup.operator().run(&format!("import start old --from {} {LOOPBACK} --wait", setup.target.url())).await;
        setup.operator().run("import cutover old").await;
        setup.operator().run("import pause old").await;
        setup
    }

    fn operator(&self) -> Operator {
        Operator(self.cluster.regions[self.region].endpoint())
    }

    /// `suffix` follows the URL: a path, or flags.
    async fn add_mirror(&self, suffix: &str) {
        self.operator().run(&format!("mirror create team {}{suffix} {LOOPBACK}", self.target.url())).await;
    }

    async fn push(&self, repository: &str, tag: &str, seed: u64) -> Image {
        let image = Image::new(seed, &[2_000]);
        self.cluster.at(self.region).push_image(repository, tag, &image).await.expect("the push succeeds");
        image
    }

    async fn delete(&self, reference: &str) {
        let request = HttpRequest::new(Method::DELETE, format!("/v2/team/app/manifests/{reference}"));
        self.cluster.at(self.region).expect(request, StatusCode::ACCEPTED).await.expect("the deletion succeeds");
    }

    async fn await_status(&self, holds: impl Fn(&Value) -> bool) -> Value {
        wait::until("the mirror's status", WAIT_TIMEOUT, || async {
            let status = self.operator().json("mirror status team").await?.remove(0);
            if holds(&status) { Ok(status) } else { Err(status.to_string()) }
        })
        .await
    }

    async fn settle(&self) -> Value {
        self.await_status(|status| {
            status["state"] == "active" && status["pending_events"] == 0 && status["failed_images"][0].is_null()
        })
        .await
    }

    async fn assert_pullable(&self, repository: &str, reference: &str, image: &Image) {
        self.target.direct().pull_image(repository, reference, image).await.expect("the target has the image");
    }
}

#[tokio::test]
async fn existing_images_are_pushed_once_with_their_children() {
    let setup = Setup::start(1).await;
    let untagged = Image::new(2, &[2_000]).manifest.digest;
    let (shared, child) = (setup.push("team/app", "v1", 1).await, setup.push("team/app", &untagged, 2).await);
    let index = Manifest::index(&[&child.manifest]);
    setup.cluster.at(0).put_manifest("team/app", "multi", &index).await.expect("the push succeeds");
    setup.push("team/web", "v1", 1).await;
    setup.push("teams/app", "v1", 3).await;
    setup.add_mirror("/backup").await;
    assert_eq!(setup.settle().await["blobs_pushed"], 4, "shared blobs are mounted");
    setup.assert_pullable("backup/web", "v1", &shared).await;
    setup.assert_pullable("backup/app", &untagged, &child).await;
    assert_eq!(setup.target.digest("backup/app", "multi").await, Some(index.digest));
    setup.target.clear_log();
    setup.operator().run("mirror sync team --wait").await;
    assert!(setup.target.count(Match::manifests().head()) > 0);
    assert_eq!(setup.target.count(Match::any().method(Method::PUT)), 0);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn converges_after_outage_and_leader_change() {
    let mut setup = Setup::start(3).await;
    setup.add_mirror("").await;
    setup.settle().await;
    setup.target.set_down(true);
    setup.push("team/app", "latest", 1).await;
    let newest = setup.push("team/app", "latest", 2).await;
    setup.await_status(|status| status["state"] == "failing" && status["pending_events"] != 0).await;
    setup.cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let leader = setup.cluster.leader().await;
    setup.cluster.kill(leader);
    setup.region = (leader + 1) % 3;
    setup.target.set_down(false);
    setup.settle().await;
    setup.assert_pullable("team/app", "latest", &newest).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn converges_after_event_gap() {
    let setup = Setup::start(1).await;
    for (repository, tag) in [("team/app", "kept"), ("team/app", "deleted"), ("team/old", "v1")] {
        setup.push(repository, tag, 1).await;
    }
    setup.target.push_image("team/app", "theirs", &Image::new(9, &[100])).await;
    setup.add_mirror(" --prune").await;
    setup.settle().await;
    setup.operator().run("mirror pause team").await;
    setup.operator().run("events --keep-events 1 --yes").await;
    setup.delete("deleted").await;
    setup.operator().run("repo delete team/old --yes").await;
    setup.push("team/app", "new", 2).await;
    for seed in 3..15 {
        setup.push("other", "latest", seed).await;
    }
    setup.operator().run("mirror resume team --yes").await;
    setup.settle().await;
    assert_eq!(setup.target.tags("team/app").await, ["kept", "new", "theirs"]);
    assert_eq!(setup.target.digest("team/old", "v1").await, None);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn deletions_are_opt_in_and_spare_other_tags() {
    let setup = Setup::start(1).await;
    setup.target.set_tag_deletion(false);
    setup.push("team/app", "a", 1).await;
    setup.push("team/app", "b", 1).await;
    setup.add_mirror("").await;
    setup.settle().await;
    setup.delete("a").await;
    setup.settle().await;
    assert_eq!(setup.target.tags("team/app").await, ["a", "b"]);
    setup.add_mirror(" --prune --replace --yes").await;
    setup.settle().await;
    assert_eq!(setup.target.tags("team/app").await, ["b"]);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn referrers_tag_follows_pushes_and_deletions() {
    let setup = Setup::start(1).await;
    setup.target.set_referrers_api(false);
    setup.add_mirror(" --prune").await;
    let subject = setup.push("team/app", "v1", 1).await.manifest;
    let [first, second] = [2, 3].map(|seed| referrer(&subject, seed));
    for image in [&first, &second] {
        setup.cluster.at(0).push_image("team/app", &image.manifest.digest, image).await.expect("the push succeeds");
    }
    setup.settle().await;
    assert_eq!(setup.target.referrers("team/app", &subject.digest).await.len(), 2);
    setup.delete(&first.manifest.digest).await;
    setup.settle().await;
    assert_eq!(setup.target.referrers("team/app", &subject.digest).await, [second.manifest.digest]);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn refused_image_blocks_nothing_and_is_retried() {
    let setup = Setup::start(1).await;
    setup.target.inject(Match::manifests().method(Method::PUT).reference("bad"), Fault::Status(500));
    let (bad, good) = (setup.push("team/app", "bad", 1).await, setup.push("team/web", "good", 2).await);
    setup.add_mirror("").await;
    let status = setup.await_status(|status| status["state"] == "active").await;
    assert_eq!(status["failed_images"][0]["reference"], "bad");
    setup.assert_pullable("team/web", "good", &good).await;
    setup.target.clear_faults();
    setup.settle().await;
    setup.assert_pullable("team/app", "bad", &bad).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn image_arrives_despite_wrong_answers_to_optional_requests() {
    let setup = Setup::start(1).await;
    let image = setup.push("team/app", "v1", 1).await;
    let signature = referrer(&image.manifest, 2);
    setup.cluster.at(0).push_image("team/app", &signature.manifest.digest, &signature).await.expect("a push");
    let pinned = setup.push("team/app", "old", 3).await;
    setup.push("team/app", "old", 4).await;
    let announce = |name, value: String| Fault::Respond { status: 200, headers: vec![(name, value)], body: "".into() };
    let digest = &image.manifest.digest;
    for missing in [digest, &signature.manifest.digest, &pinned.manifest.digest] {
        let fault = announce("docker-content-digest", missing.clone());
        setup.target.inject(Match::manifests().head().reference(missing), fault);
    }
    setup.target.inject(Match::blobs().head(), announce("content-length", "2000".to_owned()));
    setup.target.inject(Match::referrers(), Fault::Status(500));
    setup.target.inject_times(Match::uploads().method(Method::PUT), 2, Fault::Status(429));
    setup.add_mirror("").await;
    setup.settle().await;
    setup.assert_pullable("team/app", "v1", &image).await;
    setup.assert_pullable("team/app", &signature.manifest.digest, &signature).await;
    setup.assert_pullable("team/app", &pinned.manifest.digest, &pinned).await;
    assert!(setup.target.digest("team/app", &digest.replace(':', "-")).await.is_some(), "the referrers tag is written");
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn wrong_head_is_no_conflict_with_an_import() {
    let setup = Setup::cut_over().await;
    let local = setup.push("team/app", "latest", 3).await;
    let headers = vec![("docker-content-digest", Image::new(4, &[100]).manifest.digest)];
    let fault = Fault::Respond { status: 200, headers, body: "".into() };
    setup.target.inject(Match::manifests().head().reference("latest"), fault);
    setup.add_mirror("").await;
    setup.settle().await;
    setup.assert_pullable("team/app", "latest", &local).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn tag_that_a_pull_policy_hides_is_sent_unless_an_import_protects_it() {
    let setup = Setup::cut_over().await;
    let local = setup.push("team/app", "latest", 3).await;
    for method in [Method::HEAD, Method::GET] {
        setup.target.inject(Match::manifests().method(method).reference("latest"), Fault::Status(412));
    }
    setup.add_mirror("").await;
    let status = setup.await_status(|status| !status["failed_images"][0].is_null()).await;
    assert_eq!(status["failed_images"][0]["reference"], "latest");
    setup.assert_pullable("team/app", "latest", &Image::new(1, &[100])).await;
    setup.operator().run("import finish old --force --yes").await;
    setup.settle().await;
    setup.assert_pullable("team/app", "latest", &local).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn imported_tag_does_not_overwrite_a_later_push_to_the_source() {
    let setup = Setup::cut_over().await;
    let (late, local) = (Image::new(2, &[100]), setup.push("team/app", "local", 3).await);
    setup.target.push_image("team/app", "latest", &late).await;
    setup.add_mirror(" --prune").await;
    setup.settle().await;
    setup.assert_pullable("team/app", "latest", &late).await;
    setup.assert_pullable("team/app", "local", &local).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn local_tag_waits_until_the_import_has_the_image_that_it_replaces() {
    let setup = Setup::cut_over().await;
    let (late, local) = (Image::new(2, &[100]), setup.push("team/app", "latest", 3).await);
    setup.target.push_image("team/app", "latest", &late).await;
    setup.add_mirror("").await;
    setup.await_status(|status| status["state"] == "active").await;
    setup.assert_pullable("team/app", "latest", &late).await;
    setup.operator().run("import resume old").await;
    setup.operator().run("import sync old").await;
    setup.settle().await;
    setup.assert_pullable("team/app", "latest", &local).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn imported_image_is_sent_anywhere_except_back_to_its_source() {
    let (setup, image) = (Setup::cut_over().await, Image::new(1, &[100]));
    setup.target.delete_manifest("team/app", &image.manifest.digest).await;
    setup.add_mirror("").await;
    setup.settle().await;
    assert_eq!(setup.target.digest("team/app", &image.manifest.digest).await, None);
    setup.add_mirror("/copy --replace").await;
    setup.settle().await;
    setup.assert_pullable("copy/app", "latest", &image).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn image_that_only_the_target_has_is_replaced_only_with_consent() {
    let setup = Setup::start(1).await;
    let await_failure = async || setup.await_status(|status| status["failed_images"][0]["reference"] == "prod").await;
    let theirs = Image::new(1, &[100]);
    setup.target.push_image("team/app", "prod", &theirs).await;
    let ours = setup.push("team/app", "prod", 2).await;
    setup.add_mirror("").await;
    await_failure().await;
    let (code, errors) = setup.operator().exit_code_and_errors("mirror sync team").await;
    assert!(code == Some(2) && errors.contains("team/app:prod"), "{errors}");
    setup.assert_pullable("team/app", "prod", &theirs).await;
    setup.operator().run("mirror sync team --yes --wait").await;
    setup.assert_pullable("team/app", "prod", &ours).await;

    let next = setup.push("team/app", "prod", 3).await;
    setup.operator().run("mirror status team --wait").await;
    setup.assert_pullable("team/app", "prod", &next).await;

    // The consent has ended, and a sync without consent keeps what it finds.
    setup.target.push_image("team/app", "prod", &theirs).await;
    setup.operator().run("mirror sync team").await;
    await_failure().await;
    setup.assert_pullable("team/app", "prod", &theirs).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn deletion_spares_what_the_target_had_or_still_uses() {
    let setup = Setup::start(1).await;
    setup.target.push_image("team/app", "had", &Image::new(1, &[2_000])).await;
    setup.add_mirror(" --prune").await;
    let had = setup.push("team/app", "had", 1).await;
    let tagged = setup.push("team/app", "tagged", 2).await;
    let child = setup.push("team/app", "child", 3).await;
    let sent = setup.push("team/app", "sent", 4).await;
    setup.settle().await;
    setup.target.put_manifest("team/app", "theirs", &tagged.manifest).await;
    setup.target.put_manifest("team/app", "index", &Manifest::index(&[&child.manifest])).await;
    setup.operator().run("repo delete team/app --yes").await;
    setup.operator().run("mirror sync team --wait").await;
    assert_eq!(setup.target.tags("team/app").await, ["had", "index", "theirs"]);
    for image in [&had, &tagged, &child] {
        setup.assert_pullable("team/app", &image.manifest.digest, image).await;
    }
    assert_eq!(setup.target.digest("team/app", &sent.manifest.digest).await, None);

    // What was sent to one address says nothing about another.
    let image = setup.push("team/app", "v1", 5).await;
    setup.settle().await;
    setup.target.push_image("other/app", "v1", &image).await;
    setup.add_mirror("/other --prune --replace --yes").await;
    setup.delete(&image.manifest.digest).await;
    setup.settle().await;
    setup.assert_pullable("other/app", "v1", &image).await;
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn removing_a_cache_deletes_nothing_at_its_upstream() {
    let setup = Setup::start(1).await;
    let image = Image::new(1, &[100]);
    let url = setup.target.url();
    setup.target.push_image("vendor/base", "v1", &image).await;
    setup.operator().run(&format!("upstream create vendor --url {url}/vendor {LOOPBACK}")).await;
    setup.operator().run(&format!("mirror create / {url} --name team --prune {LOOPBACK}")).await;
    setup.cluster.at(0).pull_image("vendor/base", "v1", &image).await.expect("the cache fetches it");
    setup.operator().run("upstream remove vendor --yes").await;
    wait::until("the purge", WAIT_TIMEOUT, || async {
        setup.cluster.at(0).manifest("vendor/base", &image.manifest.digest).await.err().ok_or_else(String::new)
    })
    .await;
    setup.operator().run("mirror sync team --wait").await;
    assert_eq!(setup.target.count(Match::any().method(Method::DELETE)), 0);
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn trash_restore_leaves_the_target_as_it_was() {
    let setup = Setup::start(1).await;
    setup.target.set_referrers_api(false);
    setup.operator().run("policy set team --trash 7d").await;
    setup.add_mirror(" --prune").await;
    let image = setup.push("team/app", "v1", 1).await;
    let signatures = [2, 3, 4].map(|seed| referrer(&image.manifest, seed));
    for signature in &signatures {
        setup.cluster.at(0).push_image("team/app", &signature.manifest.digest, signature).await.expect("a push");
    }
    let snapshot = async || {
        setup.settle().await;
        let mut references = vec!["v1".to_owned(), image.manifest.digest.replace(':', "-")];
        references.extend(signatures.iter().chain([&image]).map(|image| image.manifest.digest.clone()));
        futures_util::future::join_all(references.iter().map(|name| setup.target.digest("team/app", name))).await
    };
    let before = snapshot().await;
    setup.operator().run("image delete team/app:v1 --yes").await;
    assert_eq!(snapshot().await.iter().flatten().count(), 1, "only the empty referrers tag remains");
    setup.operator().run("trash restore team/app:v1").await;
    assert_eq!(snapshot().await, before);
    setup.cluster.finish().await;
}
