//! Soft delete through `/v2`, the CLI and the management API.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options};
use tests::image::{Image, MANIFEST, Manifest};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::wait::until;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn start(regions: usize, options: Options) -> (Cluster, Operator) {
    let cluster = Cluster::start(regions, options).await;
    let cli = Operator(cluster.regions[0].endpoint());
    cli.run("policy set team --trash 7d").await;
    (cluster, cli)
}

async fn call(client: &Registry, method: Method, path: &str) -> (u16, Value) {
    let mut request = HttpRequest::new(method.clone(), path);
    if method == Method::POST && path.starts_with("/api") {
        request = request.header("content-type", "application/json").payload(Payload::Literal("{}".into()));
    }
    let response = client.send(request).await.expect("the node answers");
    (response.status.as_u16(), serde_json::from_slice(&response.body).unwrap_or_default())
}

async fn push(client: &Registry, repository: &str, tag: Option<&str>, seed: u64) -> Image {
    let image = Image::new(seed, &[2_000]);
    client.push_image(repository, tag.unwrap_or(&image.manifest.digest), &image).await.expect("the push succeeds");
    image
}

/// Waits until every region stores exactly this many blobs.
async fn await_blobs(cluster: &Cluster, expected: usize) {
    until("the stores hold the expected blobs", TIMEOUT, || async {
        let counts = Vec::from_iter(cluster.regions.iter().map(|region| region.files("/data/sha256/").len()));
        if counts.iter().all(|count| *count == expected) { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
}

/// Pushes `team/app:v1` with two platforms, a signature tag and a referrer. Returns the index and the four parts.
async fn push_signed(client: &Registry) -> (Manifest, Vec<Image>) {
    let mut parts = vec![push(client, "team/app", None, 1).await, push(client, "team/app", None, 2).await];
    let index = Manifest::index(&[&parts[0].manifest, &parts[1].manifest]);
    client.put_manifest("team/app", "v1", &index).await.expect("the index is stored");
    parts.push(push(client, "team/app", Some(&(index.digest.replace(':', "-") + ".sig")), 3).await);
    let mut referrer = Image::new(4, &[2_000]);
    let mut body: Value = serde_json::from_slice(&referrer.manifest.body).expect("a manifest is JSON");
    body["subject"] = json!({ "mediaType": index.media_type, "digest": index.digest, "size": index.body.len() });
    body["annotations"] = json!({ "com.example.kind": "sbom" });
    referrer.manifest = Manifest::new(MANIFEST, body.to_string().into());
    client.push_image("team/app", &referrer.manifest.digest, &referrer).await.expect("the referrer is stored");
    parts.push(referrer);
    (index, parts)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn signed_image_outlives_the_grace_period_until_it_is_purged() {
    let (cluster, cli) = start(3, Options::default()).await;
    let (near, far) = (cluster.at(0), cluster.at(2));
    let (index, parts) = push_signed(&near).await;
    let listings = async || {
        let referrers = call(&far, Method::GET, &format!("/v2/team/app/referrers/{}", index.digest)).await;
        (referrers, far.tags("team/app").await.unwrap())
    };
    let before = listings().await;
    let shared = push(&near, "other", Some("v1"), 1).await;
    push(&near, "control", Some("v1"), 5).await;
    await_blobs(&cluster, 10).await;

    cli.run("image delete team/app:v1 --yes").await;
    let layer = parts[1].blobs[1].digest();
    for path in ["manifests/v1".to_owned(), format!("manifests/{}", parts[1].manifest.digest), format!("blobs/{layer}")]
    {
        assert_eq!(call(&near, Method::GET, &format!("/v2/team/app/{path}")).await.0, 404, "{path}");
    }
    assert_eq!(call(&far, Method::POST, &format!("/v2/other/blobs/uploads/?mount={layer}")).await.0, 202);
    // The control was deleted later and without a trash, so its collection shows that the grace period has passed.
    cli.run("policy set control --trash off --yes").await;
    cli.run("repo delete control --yes").await;
    cluster.regions[0].admin().await.unwrap().set_grace(Duration::from_secs(1)).await.unwrap();
    await_blobs(&cluster, 8).await;

    cli.run("trash restore team/app:v1").await;
    assert_eq!((far.manifest("team/app", "v1").await.unwrap().body, listings().await), (index.body.clone(), before));
    for part in &parts {
        far.pull_image("team/app", &part.manifest.digest, part).await.unwrap();
    }

    assert_eq!(call(&far, Method::DELETE, &format!("/v2/team/app/manifests/{}", index.digest)).await.0, 202);
    cli.run("trash purge team/app:v1 --yes").await;
    await_blobs(&cluster, shared.blobs.len()).await;
    far.pull_image("other", "v1", &shared).await.unwrap();
    cluster.finish().await;
}

/// Runs the command that an output prints after `purpose`.
async fn follow(cli: &Operator, output: &str, purpose: &str) {
    let command = output.lines().skip_while(|line| !line.starts_with(purpose)).nth(1).expect(output);
    cli.run(&format!("{} --yes", command.trim().trim_start_matches("cluster-cli "))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn deleted_image_is_gone_everywhere_and_its_printed_commands_work() {
    let cluster = Cluster::start(2, Options::default()).await;
    let cli = Operator(cluster.regions[0].endpoint());
    let image = push(&cluster.at(0), "app", Some("v1"), 1).await;
    let delete = async || {
        await_blobs(&cluster, image.blobs.len()).await;
        cluster.at(1).pull_image("app", "v1", &image).await.unwrap();
        let output = cli.run("image delete app:v1 --yes").await;
        for region in [1, 0] {
            for blob in &image.blobs {
                let path = format!("/v2/app/blobs/{}", blob.digest());
                assert_eq!(call(&cluster.at(region), Method::GET, &path).await.0, 404);
            }
        }
        output
    };
    follow(&cli, &delete().await, "To undo this").await;
    cli.run("policy set / --trash off --yes").await;
    let output = delete().await;
    assert!(!output.contains("To undo this"), "{output}");
    follow(&cli, &output, "To free the space now").await;
    await_blobs(&cluster, 0).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn repository_deletion_survives_the_leader_and_keeps_new_pushes() {
    let (mut cluster, _) = start(3, Options::default()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (client, cli) = (cluster.at(follower), Operator(cluster.regions[follower].endpoint()));
    let old = push(&client, "team/app", None, 1).await.manifest;
    for batch in 0..13 {
        let tags = Vec::from_iter((0..100).map(|number| format!("tag=t{batch}-{number}"))).join("&");
        client.put_manifest("team/app", &format!("{}?{tags}", old.digest), &old).await.unwrap();
    }
    let (_, started) = call(&cluster.at(leader), Method::DELETE, "/api/v1/repositories/team/app").await;
    cluster.kill(leader);
    assert_eq!(started["result"]["state"], "running");
    cluster.await_pushable(&cluster.regions[follower]).await;
    let new = push(&client, "team/app", Some("t0-0"), 2).await;
    until("the deletion ends", TIMEOUT, || async {
        let path = format!("/api/v1/trash/team/app/operations/{}", started["revision"]);
        let (_, operation) = call(&client, Method::GET, &path).await;
        if operation["state"] == "done" { Ok(()) } else { Err(operation.to_string()) }
    })
    .await;
    assert_eq!(client.tags("team/app").await.unwrap(), ["t0-0"]);
    let restored = cli.json("trash restore team/app").await.unwrap().remove(0);
    assert_eq!([&restored["tags"], &restored["skipped_tag_names"]], [&json!(1_299), &json!(["t0-0"])]);
    client.pull_image("team/app", "t0-0", &new).await.unwrap();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_sees_and_restores_only_its_own_trash() {
    let (cluster, cli) = start(1, Options { login: true, ..Options::default() }).await;
    let secret = cli.run("robot create payments-ci").await;
    cli.run("grant payments-ci pull,push,delete team/payments").await;
    let tenant = Registry::at(format!("payments-ci:{}@{}", secret.trim(), cluster.regions[0].http));
    let hidden_restore = async || call(&tenant, Method::POST, "/api/v1/trash/team/search/restore").await;
    let missing = hidden_restore().await;
    for (seed, repository) in [(1, "team/payments"), (2, "team/search")] {
        push(&cluster.at(0), repository, Some("v1"), seed).await;
        cli.run(&format!("repo delete {repository} --yes")).await;
    }
    let (_, page) = call(&tenant, Method::GET, "/api/v1/trash?limit=1").await;
    assert_eq!(json!([page["items"][0]["repository"], page["total_tags"]]), json!(["team/payments", 1]));
    assert!(!page.to_string().contains("search"), "{page}");
    assert_eq!(hidden_restore().await, (404, missing.1));
    assert_eq!(call(&tenant, Method::POST, "/api/v1/trash/team/payments/purge").await.0, 403);
    assert_eq!(call(&tenant, Method::POST, "/api/v1/trash/team/payments/restore").await.0, 200);
    assert_eq!(call(&cluster.at(0), Method::GET, "/v2/_catalog").await.1["repositories"], json!(["team/payments"]));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn only_confirmed_changes_take_effect_and_are_recorded() {
    let (cluster, cli) = start(1, Options::default()).await;
    cli.run("events --record repository-deleted").await;
    push(&cluster.at(0), "team/app", Some("v1"), 1).await;
    for (command, action) in
        [("repo delete team/app", "repository.delete"), ("trash purge team --recursive", "trash.purge")]
    {
        assert_eq!(cli.json(&format!("{command} --dry-run")).await.unwrap()[0]["manifests"], 1);
        assert!(cli.try_run(command).await.unwrap_err().contains("--yes"));
        assert!(!cli.run("audit").await.contains(action));
        assert_eq!(cli.json(&format!("{command} --yes")).await.unwrap()[0]["manifests"], 1);
        assert!(cli.run("audit").await.contains(action));
    }
    assert_eq!(cli.json("events --kind repository-deleted").await.unwrap()[0]["repository"], "team/app");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn pages_of_the_api_equal_the_cli_listing() {
    let (cluster, cli) = start(1, Options::default()).await;
    let client = cluster.at(0);
    push_signed(&client).await;
    for (seed, repository) in [(5, "team/app"), (6, "team/app-b"), (7, "team/app/c")] {
        push(&client, repository, Some("v2"), seed).await;
        cli.run(&format!("tags delete {repository} v2")).await;
    }
    cli.run("image delete team/app:v1 --yes").await;
    cli.run("repo delete team/app-b --yes").await;
    let (listed, mut after) = (cli.json("trash list").await.unwrap(), String::new());
    assert_eq!(Vec::from_iter(listed.iter().map(|item| &item["kind"])), ["image", "tag", "repository", "tag"]);
    for mut item in listed {
        // Anonymous clients see no names.
        item["deleted_by"] = "".into();
        let (_, page) = call(&client, Method::GET, &format!("/api/v1/trash?limit=1&after={after}")).await;
        assert_eq!(page["items"], json!([item]));
        after = page["next"].as_str().unwrap_or_default().to_owned();
    }
    assert_eq!(after, "");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn leader_removes_expired_entries() {
    let (cluster, cli) = start(1, Options::default()).await;
    cli.run("policy set team/brief --trash 1s --yes").await;
    for (repository, period_ms) in [("team/app", 604_800_000), ("team/brief", 1_000)] {
        push(&cluster.at(0), repository, Some("v1"), 1).await;
        assert_eq!(cli.json(&format!("image delete {repository}:v1 --yes")).await.unwrap()[0]["trash_ms"], period_ms);
    }
    until("only the longer period is left", TIMEOUT, || async {
        let items = cli.json("trash list").await?;
        if items.len() == 1 && items[0]["repository"] == "team/app" { Ok(()) } else { Err(format!("{items:?}")) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn verify_covers_the_layers_in_the_trash() {
    let (cluster, cli) = start(1, Options::default()).await;
    let client = cluster.at(0);
    // Live and trashed blobs together fill several pages of a deep check.
    for seed in 1..=12 {
        push(&client, "team/app", Some(&format!("v{seed}")), seed).await;
        if seed % 2 == 0 {
            cli.run(&format!("image delete team/app:v{seed} --yes")).await;
        }
    }
    let deleted = push(&client, "team/app-b", Some("v1"), 13).await;
    cli.run("repo delete team/app-b --yes").await;
    for (prefix, blobs) in [("team", 26), ("team/app", 24), ("team/app-b", 2)] {
        assert_eq!(cli.json(&format!("verify --deep --prefix {prefix}")).await.unwrap()[0]["blobs"], blobs, "{prefix}");
    }
    let layer = deleted.blobs[1].digest().to_string();
    std::fs::remove_file(&cluster.regions[0].files(&layer[layer.len() - 40..])[0]).unwrap();
    assert!(cli.try_run("verify").await.unwrap_err().contains("found 1 problem"));
    cluster.finish().await;
}
