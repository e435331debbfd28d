//! Refusals, previews and warnings tell the truth, and their advice works.

use serde_json::Value::Null;
use serde_json::json;
use tests::api::{Api, await_items};
use tests::content::Content;
use tests::image::{Image, Manifest};

use super::hooks::{add_user, browser};
use crate::management::management_api::fixture::Fixture;

async fn push_index(api: &Api, repository: &str, tag: &str) {
    let platforms = [1, 2].map(|seed| Image::new(seed, &[30_000]));
    for image in &platforms {
        api.0.push_image(repository, &image.manifest.digest, image).await.expect("a platform");
    }
    let index = Manifest::index(&[&platforms[0].manifest, &platforms[1].manifest]);
    api.0.put_manifest(repository, tag, &index).await.expect("an index");
}

/// Returns the advice that the console and the CLI show for the refused push.
async fn advice(api: &Api, repository: &str, image: &Image) -> String {
    assert!(api.0.push_image(repository, "new", image).await.is_err(), "{repository}");
    let path = format!("/refusals?repository={repository}");
    await_items(api, &path, |items| !items.is_empty()).await[0]["hint"].to_string()
}

#[tokio::test]
#[ignore = "runs by area"]
async fn advice_at_each_kind_of_quota_works() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "q").await;
    let image = Image::new(3, &[60_000]);
    for (name, options, advised, deleted) in [
        ("plain", "100KB", "delete whole images", "/images/v1"),
        ("trash", "100KB --trash 7d", "delete whole images", "/images/v1"),
        ("manifests", "manifests=3", "delete images", "/images/v1"),
        ("tags", "tags=1", "delete tags", "/tags/v1"),
        ("repositories", "repositories=1", "delete a repository", ""),
    ] {
        fixture.cli.run(&format!("policy set q/{name} --quota {options}")).await;
        push_index(&lead, &format!("q/{name}/old"), "v1").await;
        let target = format!("q/{name}/new");
        assert!(advice(&lead, &target, &image).await.contains(advised), "{name}");
        lead.call(200, &format!("DELETE /repositories/q%2F{name}%2Fold{deleted}"), Null).await;
        lead.0.push_image(&target, "new", &image).await.expect(name);
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn advice_covers_a_teams_trash_and_failed_pushes() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "q").await;
    fixture.cli.run("policy set q --quota 100KB").await;
    assert!(advice(&lead, "q/huge", &Image::new(4, &[200_000])).await.contains("alone exceeds"));
    assert!(advice(&lead, "q/failed", &Image::new(5, &[60_000, 60_000])).await.contains("delete their repository"));
    lead.call(200, "DELETE /repositories/q%2Ffailed", Null).await;
    push_index(&lead, "q/app", "v1").await;

    lead.create("/namespaces/q/policy", json!({ "trash_ms": 86_400_000 })).await;
    lead.call(200, "DELETE /repositories/q%2Fapp/images/v1", Null).await;
    let image = Image::new(3, &[60_000]);
    assert!(advice(&lead, "q/app", &image).await.contains("purge them"));
    fixture.cli.run("trash purge q/app:v1 --yes").await;
    lead.0.push_image("q/app", "new", &image).await.unwrap();
}

#[tokio::test]
#[ignore = "runs by area"]
async fn retention_preview_says_how_much_is_freed() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "ci").await;
    fixture.cli.run("policy set ci --quota 1MB").await;
    for number in 1..=3 {
        // All images share the first layer, and the two old ones the second.
        let layers = [Content::new(9, 50_000), Content::new(number / 3, 20_000)];
        lead.0.push_image("ci/app", &format!("v{number}"), &Image::from_layers(number, &layers)).await.unwrap();
    }
    let console = browser(&fixture, "lead");
    let page = console.preview("namespace/policy/edit?name=ci", "keep_last=1").await;
    assert!(page.contains("would have no effect"), "{page}");
    let page = console.preview("namespace/policy/edit?name=ci", "retention=rules&keep_last=1").await;
    assert!(page.contains("This frees 0 B") && page.contains("untagged=7d"), "{page}");

    let preview = fixture.cli.json("policy set ci --retention last=1,untagged=7d --dry-run").await.unwrap();
    let used = async || lead.get("/namespaces/ci/policy").await["storage"]["quotas"][0]["usage"]["bytes"].as_u64();
    let before = used().await.unwrap();
    for tag in ["v1", "v2"] {
        lead.call(200, &format!("DELETE /repositories/ci%2Fapp/images/{tag}"), Null).await;
    }
    let freed = before - used().await.unwrap();
    assert!((20_000..25_000).contains(&freed), "{freed}");
    assert_eq!(preview[0]["freed_later_bytes"], freed);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn promotion_is_one_entry_with_its_source() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "prod").await;
    push_index(&fixture.operator, "staging/api", "rc").await;
    fixture.cli.run("tags copy staging/api:rc prod/api:v1").await;
    for (viewer, namespace, source) in [
        (&fixture.operator, "staging", Null),
        (&fixture.operator, "prod", json!("staging/api:rc")),
        (&lead, "prod", json!("another namespace")),
    ] {
        let page = viewer.get(&format!("/namespaces/{namespace}/activity?action=manifest.push")).await;
        let [entry] = &page["items"].as_array().unwrap()[..] else { panic!("{page}") };
        assert_eq!(entry["details"]["source"], source);
    }
    assert!(browser(&fixture, "lead").open("namespace/activity?name=prod").await.contains("Promoted"));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn webhook_that_matches_no_event_causes_a_warning() {
    let fixture = Fixture::start(1).await;
    for (options, is_ineffective) in [
        ("--kind manifest-pushed --tags v*", true),
        ("--kind policy-changed --prefix org", true),
        ("--kind manifest-pushed --prefix org", false),
        ("--prefix org --tags v*", false),
    ] {
        let line = format!("webhook create deploy {} {options} --dry-run --json", fixture.receiver.url);
        let output = fixture.cli.run(&line).await;
        assert_eq!(output.contains("has no effect"), is_ineffective, "{options}: {output}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn setting_without_an_effect_causes_a_warning() {
    let fixture = Fixture::start(1).await;
    let _source = fixture.add_remotes("x").await;
    fixture.cli.run("policy set org --quota 1GB,tags=10").await;
    for (options, is_ineffective) in [
        ("cache --trash 7d", true),
        ("cache/app --trash 7d", true),
        ("cache --sparse refuse", true),
        ("cache --trash off --quota 1GB", false),
        ("org/a --quota tags=11", true),
        ("org/a --retention size=1GB", true),
        ("org/a --retention last=1 --immutable-tags *", true),
        ("org/a --scan on", true),
        ("org/a --quota 1GB --retention size=900MB --trash 7d", false),
    ] {
        let output = fixture.cli.run(&format!("policy set {options} --dry-run --json")).await;
        assert_eq!(output.contains("has no effect"), is_ineffective, "{options}: {output}");
    }
    for (path, body) in
        [("/policies/cache", json!({ "trash_ms": 60_000 })), ("/grants/cache/ci", json!({ "permissions": ["push"] }))]
    {
        let change = fixture.operator.create(path, body).await;
        assert!(change["warnings"].to_string().contains("has no effect on"), "{change}");
    }
}
