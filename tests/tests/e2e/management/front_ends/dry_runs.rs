//! What the dry run of a retag or rollback names, and who may ask for a dry run.

use proto::admin::DryRunRequest;
use serde_json::{Value, json};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::{binaries, wait};

use super::drivers::{Case, Driver, Site};
use crate::management::management_api::fixture::Fixture;

async fn push(fixture: &Fixture, repository: &str, tag: &str, seed: u64) {
    fixture.operator.0.push_image(repository, tag, &Image::new(seed, &[10_000])).await.expect("a push");
}

/// A plan also lists the manifests of these tags, by digest.
fn deleted_tags(plan: &Value) -> Vec<&str> {
    plan["deletions"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(Value::as_str)
        .filter(|name| !name.contains('@'))
        .collect()
}

/// Fills the repository up to its rule. Every front end must then name only the oldest image, and only that may go.
async fn check_deletion(site: &Site, driver: Driver, repository: &str, rule: &str, case: &Case) {
    let fixture = &site.fixture;
    push(fixture, repository, "first", 1).await;
    push(fixture, repository, "second", 2).await;
    fixture.cli.run(&format!("policy set {repository} --retention {rule} --yes")).await;
    let [deleted, kept] = ["first", "second"].map(|tag| format!("{repository}:{tag}"));
    let plan = site.api(case, true).await.1;
    assert_eq!(deleted_tags(&plan), [&deleted], "{plan}");
    for (driver, is_dry_run) in [(Driver::Cli, true), (Driver::Console, true), (driver, false)] {
        let (is_accepted, output) = site.drive(driver, case, &Value::Null, is_dry_run).await;
        assert!(is_accepted && output.contains(&deleted) && !output.contains(&kept), "{driver:?}: {output}");
    }
    fixture.cli.run("gc run").await;
    wait::until("the deletion", WAIT_TIMEOUT, || async {
        let tags = fixture.operator.0.tags(repository).await.expect("tags");
        if tags == ["new", "second"] { Ok(()) } else { Err(format!("{tags:?}")) }
    })
    .await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn copy_and_rollback_name_exactly_the_images_that_are_deleted() {
    let site = Site::start("").await;
    let fixture = &site.fixture;
    push(fixture, "staging", "v1", 3).await;
    let tag = fixture.operator.get("/repositories/staging/tags/v1").await;
    fixture.cli.run("signer create ci --issuer https://ci.test --identity ci@example.com").await;
    fixture.operator.create("/gates/gated", json!({ "tags": ["new"], "signed_by": ["ci"] })).await;
    fixture
        .cli
        .run(&format!("gate override gated@{} --ttl 1d --reason test --yes", tag["digest"].as_str().unwrap()))
        .await;
    for (driver, target, rule) in [
        (Driver::Cli, "sized", "size=25KB"),
        (Driver::Api, "counted", "last=2"),
        (Driver::Console, "gated", "size=25KB"),
    ] {
        let case = Case {
            cli: format!("tags copy staging:v1 {target}:new --yes"),
            api: format!(
                "POST /repositories/staging/images/v1/retag {}",
                json!({ "target_repository": target, "tag": "new" })
            ),
            form: format!("image/retag?repository=staging&reference=v1 target={target}&tag=new"),
            ..Case::default()
        };
        check_deletion(&site, driver, target, rule, &case).await;
    }
    push(fixture, "back", "new", 3).await;
    fixture.operator.call(200, "DELETE /repositories/back/tags/new", Value::Null).await;
    let case = Case {
        cli: "tags rollback back:new --yes".to_owned(),
        api: "POST /repositories/back/tags/new/rollback {}".to_owned(),
        form: "tag/rollback?repository=back&tag=new".to_owned(),
        ..Case::default()
    };
    check_deletion(&site, Driver::Cli, "back", "last=2", &case).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn preview_of_a_copy_names_no_hidden_repository() {
    let fixture = Fixture::start(1).await;
    let tenant = fixture.add_robot("ci").await;
    for (seed, repository) in [(1, "shared/hidden"), (2, "shared/own"), (3, "staging")] {
        push(&fixture, repository, "v1", seed).await;
    }
    for command in
        ["grant ci pull staging", "grant ci push shared/own", "policy set shared --retention size=25KB --yes"]
    {
        fixture.cli.run(command).await;
    }
    let line = "POST /repositories/staging/images/v1/retag?dry_run=true";
    let body = json!({ "target_repository": "shared/own", "tag": "new" });
    assert_eq!(deleted_tags(&fixture.operator.call(200, line, body.clone()).await), ["shared/hidden:v1"]);
    let plan = tenant.call(200, line, body).await;
    assert!(!plan.to_string().contains("shared/hidden"), "{plan}");
    assert!(plan["warnings"].to_string().contains("may also delete images there"), "{plan}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn copy_is_previewed_while_one_of_three_regions_is_down() {
    let mut fixture = Fixture::start(3).await;
    for (seed, repository, tag) in [(1, "prod", "first"), (2, "prod", "second"), (3, "staging", "v1")] {
        push(&fixture, repository, tag, seed).await;
    }
    // With a size limit, the preview asks every node for its pulls.
    fixture.cli.run("policy set prod --retention size=25KB --yes").await;
    fixture.cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    fixture.cluster.make_leader(1).await;
    fixture.cluster.kill(2);
    let (code, output) = fixture.cli.exit_code_and_errors("tags copy staging:v1 prod:new --dry-run").await;
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("prod:first") && !output.contains("prod:second"), "{output}");
    assert_eq!(fixture.operator.0.tags("prod").await.unwrap(), ["first", "second"]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn grpc_dry_run_needs_a_change_and_its_role() {
    let fixture = Fixture::start(1).await;
    let region = &fixture.cluster.regions[0];
    let request = DryRunRequest { method: "ClusterStatus".to_owned(), ..Default::default() };
    let status = region.admin().await.unwrap().client().dry_run(request).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::InvalidArgument, "{status}");

    let token = fixture.cli.run("operator invite ada --role view").await;
    let home = tempfile::tempdir().unwrap();
    let peer = region.peer.to_string();
    let run = |words: &[&str]| binaries::cli().env("LONGSHORE_HOME", home.path()).args(words).output().unwrap();
    assert!(run(&["login", &peer, token.trim()]).status.success());
    let output = run(&["cordon", "paris", "--dry-run", "--endpoint", &peer]);
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains("role"), "{output:?}");
}
