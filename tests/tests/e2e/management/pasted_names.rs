//! Image names with a host or a scheme, and `/` for all repositories. No host in a name is ever dialled.

use http::Method;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options};
use tests::console::Visitor;
use tests::image::Manifest;
use tests::operator::Operator;

/// One region whose DNS name is `registry.test`, with the tag `v1` in each repository.
async fn start(repositories: &[&str]) -> (Cluster, Operator) {
    let (cluster, operator, _receiver) =
        crate::observability::webhooks::start(1, Options { login: true, ..Options::default() }).await;
    operator.run("dns set registry.test").await;
    operator.run("policy set / --trash 1d --yes").await;
    for name in repositories {
        cluster.at(0).put_manifest(name, "v1", &Manifest::padded_index(1, 100)).await.expect("a push");
    }
    (cluster, operator)
}

async fn trashed(operator: &Operator) -> Vec<String> {
    let items = operator.json("trash list /").await.expect("a listing");
    items.iter().map(|item| item["repository"].as_str().expect("a name").to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_accept_pasted_names() {
    let (cluster, operator) = start(&["team/api"]).await;
    let host = cluster.regions[0].http;
    for image in [format!("oci://{host}/team/api:v1"), "registry.test/team/api:v1".to_owned()] {
        for command in ["image show ", "repo show ", "repo list ", "search ", "wait --for complete="] {
            assert!(operator.run(&format!("{command}{image}")).await.contains("team/api"), "{command}{image}");
        }
        operator.run(&format!("tags copy {image} {image}.1")).await;
        assert!(operator.run(&format!("tags history {image}.1")).await.contains("sha256:"));
        operator.run(&format!("tags delete {image}.1")).await;
    }
    let (code, errors) = operator.exit_code_and_errors("image show balancer.test/team/api:v1").await;
    assert!(code != Some(0) && errors.contains("not a known address"), "{errors}");
    for command in [
        "tags copy team/api:v1 balancer.test/team/api:prod",
        "policy set registry.test/team --immutable-tags v*",
        "gate set registry.test/team --deny high",
        "grant tests pull registry.test/team",
    ] {
        let (code, errors) = operator.exit_code_and_errors(command).await;
        assert!(code == Some(2) && errors.contains("`team"), "{command}: {errors}");
    }
    operator.run("grant tests pull other.test/team").await;
    operator.run("access explain tests team/api:v1 push").await;
    assert_eq!(operator.exit_code_and_errors("access explain * team/api push").await.0, Some(1));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn deletion_hits_only_the_image_that_is_meant() {
    let (cluster, operator) = start(&["app", "hub.test/app", "registry.test/app"]).await;
    operator.run("image delete hub.test/app:v1 --yes").await;
    operator.run("image delete oci://registry.test/registry.test/app:v1 --yes").await;
    for command in [
        "image delete hub.test/app:v1",
        "image delete registry.test/app:v1",
        "image delete other.test/app:v1",
        "image delete oci://other.test/app:v1",
        "tags delete other.test:5000/app:v1",
        "tags delete app:v1 hub.test/app:v1",
        "tags delete app",
        "repo delete app:v1",
        "trash purge oci://registry.test/ --recursive",
    ] {
        assert!(operator.try_run(&format!("{command} --yes")).await.is_err(), "{command}");
    }
    assert_eq!(trashed(&operator).await, ["hub.test/app", "registry.test/app"]);
    operator.run("trash restore / --recursive --since 0").await;
    assert!(trashed(&operator).await.is_empty());
    let (code, errors) = operator.exit_code_and_errors("image delete registry.test/app:v1 --yes").await;
    assert!(code == Some(0) && errors.contains("that repository exists"), "{errors}");
    assert_eq!(trashed(&operator).await, ["registry.test/app"]);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn console_accepts_pasted_names() {
    let (cluster, operator) = start(&["team/api"]).await;
    operator.run("role set tests operate").await;
    let visitor = Visitor::new(&cluster, cluster.regions[0].login.as_ref().expect("a login"));
    let host = cluster.regions[0].http;
    let results = visitor.open(&format!("repositories?q=oci://{host}/team/api:v1")).await;
    assert!(results.contains("Search results"), "{results}");
    let retag = "image/retag?repository=team/api&reference=v1";
    let refusal = visitor.preview(retag, "target=other.test:5000/prod/api:v2").await;
    assert!(refusal.contains("not a known address"), "{refusal}");
    visitor.confirm(&visitor.preview(retag, &format!("target={host}/prod/api:v2")).await, "").await;
    operator.run("image show prod/api:v2").await;
    assert!(visitor.preview("admin/policies/new", "prefix=/").await.contains("already exists"));
    let export = cluster.at(0).send(HttpRequest::new(Method::GET, "/api/v1/export?prefix=%2F")).await;
    assert_eq!(export.unwrap().status, 200);
    cluster.finish().await;
}
