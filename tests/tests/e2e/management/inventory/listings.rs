//! Repositories, tags, the prefix tree and search.

use http::Method;
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::image::Manifest;
use tests::registry::Registry;

use super::{BASE_BYTES, Fixture, columns, get, own_bytes, send, size, timeless};

#[tokio::test]
#[ignore = "runs by area"]
async fn shared_layer_counts_once_at_every_level() {
    let test = Fixture::open().await;
    test.cli.run("policy set team --quota 1GB").await;
    let own = own_bytes(&test.push("team/api:v1", 1).await);
    assert_eq!(test.json("image show team/api:v1").await["size"], size(0, BASE_BYTES + own));
    test.push("team/api:v2", 2).await;
    assert_eq!(test.json("image show team/api:v1").await["size"], size(BASE_BYTES, own));
    assert_eq!(test.json("repo show team/api").await["repository"]["size"], size(0, BASE_BYTES + 2 * own));
    test.push("team:v1", 3).await;
    assert_eq!(test.json("repo show team/api").await["repository"]["size"], size(BASE_BYTES, 2 * own));
    assert_eq!(test.json("usage team").await["summary"]["size"], size(0, BASE_BYTES + 3 * own));
    test.push("team-b:v1", 4).await;
    let root = test.json("usage").await;
    assert_eq!(columns(&root["items"], &["prefix"]), ["team", "team-b"]);
    assert_eq!(root["summary"]["size"], size(0, BASE_BYTES + 4 * own));
    let team = &root["items"][0];
    assert_eq!((&team["size"], &team["quota_bytes"]), (&size(BASE_BYTES, 3 * own), &team["quotas"][0]["used"]));
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn updated_index_equals_a_rebuilt_one() {
    let mut test = Fixture::open().await;
    let read = async |client: &Registry| {
        [get(client, "usage").await, get(client, "repositories").await, get(client, "search?q=v").await]
    };
    read(&test.registry).await;
    test.cli.run("policy set b --trash 1h --yes").await;
    for (seed, name) in (1..).zip(["a:v1", "a:v1", "a:v2", "a:v3", "b:v1", "c:v1"]) {
        test.push(name, seed).await;
    }
    let deletions = ["tags delete a v2", "image delete a:v3 --yes", "repo delete b --yes", "repo delete c --yes"];
    for command in deletions.into_iter().chain(["trash restore b"]) {
        read(&test.registry).await;
        test.cli.run(command).await;
    }
    let updated = read(&test.registry).await;
    assert_eq!(columns(&updated[2]["items"], &["repository", "tag"]), ["a v1", "b v1"]);
    test.cluster.stop(0).await;
    test.cluster.restart(0);
    test.cluster.await_ready().await;
    assert_eq!(read(&test.cluster.at(0)).await, updated);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn another_tenants_pushes_change_no_answer() {
    let test = Fixture::with_login().await;
    test.cli.run("policy set team --quota 1GB").await;
    let tenant = test.robot("web-ci", "pull team/web").await;
    let base = test.push("team/web:v1", 1).await.blobs[1].digest();
    let mut paths = Vec::from(["repositories?limit=1", "usage", "usage?prefix=team", "search?q=v1"].map(str::to_owned));
    paths.extend([format!("search?q={base}"), "usage/unused?window=1ms".to_owned()]);
    for suffix in ["", "/tags", "/tags/v1", "/tags/v1/history", "/images", "/images/v1"] {
        paths.extend(["web", "web2"].map(|name| format!("repositories/team/{name}{suffix}")));
    }
    let read = async || {
        let mut answers = Vec::new();
        for path in paths.iter().map(|path| format!("/api/v1/{path}")).chain(["/v1/search?q=team".to_owned()]) {
            let response = send(&tenant, Method::GET, &path).await;
            assert_eq!(response.status, if path.contains("web2") { 404 } else { 200 }, "{path}");
            answers.push(timeless(&response.body));
        }
        answers
    };
    let before = read().await;
    for name in ["team/api:v1", "team/web2:v1", "team:v1"] {
        test.push(name, 1).await;
    }
    assert_eq!(read().await, before);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pages_of_the_api_add_up_to_the_cli_listing() {
    let test = Fixture::open().await;
    for (seed, name) in (1..).zip(["app:b", "app:C", "app:a", "app-2:a", "app/web:a"]) {
        test.push(name, seed).await;
    }
    for (command, path, field, expected) in [
        ("repo list", "repositories?", "name", "app app-2 app/web"),
        ("repo list app/", "repositories?prefix=app&", "name", "app app/web"),
        ("tags list app", "repositories/app/tags?", "name", "C a b"),
        ("tags list app --sort pushed", "repositories/app/tags?sort=pushed&", "name", "a C b"),
        ("tags list app --filter c", "repositories/app/tags?q=c&", "name", "C"),
        ("image list app", "repositories/app/images?", "kind", "image image image"),
        ("usage", "usage?sort=size&", "prefix", "app app-2"),
        ("search :a", "search?q=:a&", "repository", "app app-2 app/web"),
    ] {
        let (mut items, mut next) = (Vec::new(), json!(""));
        while let Some(after) = next.as_str().filter(|_| items.len() < 5) {
            let mut page = get(&test.registry, &format!("{path}limit=1&after={after}")).await;
            items.push(page["items"][0].take());
            next = page["next"].take();
        }
        let listed = test.json(command).await["items"].take();
        assert_eq!((columns(&listed, &[field]).join(" "), listed), (expected.to_owned(), Value::from(items)));
    }
    test.cluster.finish().await;
}

#[tokio::test]
async fn search_finds_names_tags_and_digests() {
    let test = Fixture::open().await;
    let image = test.push("api-docs:v1", 1).await;
    test.push("team/api:v1", 2).await;
    test.push("web:new-API", 3).await;
    test.registry.put_manifest("mirror.example.com/web", "v1", &Manifest::index(&[])).await.unwrap();
    let (digest, layer) = (&image.manifest.digest, image.blobs[1].digest());
    for (text, expected) in [
        ("Api", "repository team/api, repository api-docs, tag web new-API"),
        ("127.0.0.1:5001/team/api:v1", "tag team/api v1"),
        ("registry.example.com/team/api", "repository team/api"),
        ("mirror.example.com/web", "repository mirror.example.com/web"),
        ("docs:v", "tag api-docs v1"),
        (digest, "manifest api-docs"),
        (&digest[7..19], "manifest api-docs"),
        (&format!("{}00000000", &digest[..63]), ""),
        (&layer, "blob api-docs, blob team/api, blob web"),
        (&format!("web@{layer}"), "blob web"),
    ] {
        let found = get(&test.registry, &format!("search?q={text}")).await;
        assert_eq!(columns(&found["items"], &["kind", "repository", "tag"]).join(", "), expected, "{text}");
    }
    let docker = timeless(&send(&test.registry, Method::GET, "/v1/search?q=api&n=25").await.body);
    assert_eq!(columns(&docker["results"], &["name"]), ["team/api", "api-docs"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn anonymous_search_answers_docker_and_sends_podman_to_the_catalog() {
    let test = Fixture::with_login().await;
    test.cli.run("grant * pull public --yes").await;
    test.push("public/app:v1", 1).await;
    test.push("private/app:v1", 2).await;
    let anonymous = Registry::at(test.cluster.regions[0].http.to_string());
    let search = |name, value| anonymous.send(HttpRequest::new(Method::GET, "/v1/search?q=app").header(name, value));
    let docker = timeless(&search("x-docker-token", "true").await.unwrap().body);
    assert_eq!(columns(&docker["results"], &["name"]), ["public/app"]);
    assert_eq!(search("docker-distribution-api-version", "registry/2.0").await.unwrap().status, 401);
    test.cluster.finish().await;
}
