//! Conformance cases for manifests, `?tag=` parameters and deletes.

use serde_json::{Value, json};
use test_support::ports::Ports;

use crate::blob_api::{digest, push, sha512_digest};
use crate::client::TestResponse;
use crate::cluster::TestCluster;

pub(crate) const IMAGE: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_IMAGE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";

pub(crate) fn descriptor(kind: &str, content: &[u8]) -> Value {
    json!({ "mediaType": kind, "digest": digest(content), "size": content.len() })
}

/// A single-layer image manifest with the fields of `extra` merged in. The caller pushes its blobs.
pub(crate) fn image(layer: &[u8], extra: &Value) -> Vec<u8> {
    let mut image = json!({
        "schemaVersion": 2,
        "mediaType": IMAGE,
        "config": descriptor(CONFIG, b"{}"),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar+zstd", layer)],
    });
    for (key, value) in extra.as_object().into_iter().flatten() {
        image[key] = value.clone();
    }
    image.to_string().into_bytes()
}

pub(crate) async fn push_blobs(cluster: &TestCluster, repository: &str, layer: &[u8]) {
    push(cluster, repository, b"{}", &digest(b"{}")).await;
    push(cluster, repository, layer, &digest(layer)).await;
}

pub(crate) async fn put(
    cluster: &TestCluster,
    repository: &str,
    reference: &str,
    kind: &str,
    body: &[u8],
) -> TestResponse {
    let put = cluster.request("PUT", &format!("/v2/{repository}/manifests/{reference}")).header("content-type", kind);
    put.chunked(body.to_vec()).send().await
}

pub(crate) async fn all(cluster: &TestCluster) {
    images(cluster).await;
    media_types(cluster).await;
    subjects_and_sizes(cluster).await;
    missing_children(cluster).await;
    malformed(cluster).await;
    preconditions(cluster).await;
    tag_parameters(cluster).await;
    deletes(cluster).await;
}

async fn images(cluster: &TestCluster) {
    push_blobs(cluster, "f/one", b"layer").await;
    let body = image(b"layer", &json!({ "org.example.unknown": { "a": [1] } }));
    for reference in [digest(&body), sha512_digest(&body), "v1".to_owned()] {
        let response = put(cluster, "f/one", &reference, &format!("{IMAGE}; charset=utf-8"), &body).await.expect(201);
        let expected_digest = if reference == "v1" { digest(&body) } else { reference.clone() };
        let response = response.has_header("docker-content-digest", &expected_digest);
        assert!(response.header("oci-subject").is_none() && response.header("oci-tag").is_none());
        cluster.get(&response.location()).await.expect(200).has_body(&body).has_header("content-type", IMAGE);
        let path = format!("/v2/f/one/manifests/{reference}");
        let get = cluster.request("GET", &path).header("accept", INDEX).header("accept", "*/*").send().await;
        let get = get
            .expect(200)
            .has_body(&body)
            .has_header("content-type", IMAGE)
            .has_header("docker-content-digest", &expected_digest);
        let get = get.has_header("content-length", body.len().to_string());
        assert!(get.header("longshore-revision").is_some() && get.header("warning").is_none());
        let head =
            cluster.head(&path).await.expect(200).has_body(b"").has_header("content-length", body.len().to_string());
        head.has_header("docker-content-digest", &expected_digest).has_header("content-type", IMAGE);
        let tag = format!("\"{expected_digest}\"");
        cluster.request("GET", &path).header("if-none-match", tag).send().await.expect(304).has_body(b"");
    }
    cluster.get("/v2/f/one/manifests/other").await.error(404, "MANIFEST_UNKNOWN");
    cluster.head("/v2/f/one/manifests/other").await.error(404, "MANIFEST_UNKNOWN");
    cluster.get(&format!("/v2/f/one/manifests/{}", digest(b"none"))).await.error(404, "MANIFEST_UNKNOWN");
    cluster.get("/v2/f/never/manifests/v1").await.error(404, "NAME_UNKNOWN");
    // Any region can serve a read at the revision of a write.
    let stored = put(cluster, "f/one", "v2", IMAGE, &body).await.expect(201);
    let revision = stored.header("longshore-revision").unwrap().to_owned();
    let get = cluster.request("GET", "/v2/f/one/manifests/v2").header("longshore-min-revision", &revision);
    let get = get.header("longshore-consistency", "local").send().await.expect(200);
    assert!(get.header("longshore-revision").unwrap().parse::<u64>().unwrap() >= revision.parse().unwrap());
}

async fn media_types(cluster: &TestCluster) {
    push_blobs(cluster, "f/types", b"layer").await;
    let empty = json!({ "schemaVersion": 2, "mediaType": IMAGE, "config": descriptor(CONFIG, b"{}"), "layers": [] });
    put(cluster, "f/types", "empty", IMAGE, empty.to_string().as_bytes()).await.expect(201);
    // Should the registry ever follow the URL of a foreign layer, it stays on loopback.
    let closed = Ports::reserve(1);
    let foreign = json!({
        "mediaType": "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
        "digest": digest(b"never pushed"), "size": 12, "urls": [format!("https://{}/layer", closed.address(0))],
    });
    let layers = json!({ "layers": [foreign, descriptor("application/vnd.oci.image.layer.v1.tar", b"layer")] });
    put(cluster, "f/types", "foreign", IMAGE, &image(b"", &layers)).await.expect(201);
    let docker = image(b"layer", &json!({ "mediaType": DOCKER_IMAGE }));
    put(cluster, "f/types", "docker", DOCKER_IMAGE, &docker).await.expect(201);
    // A manifest without `mediaType` takes the content type of its latest push.
    let untyped = image(b"layer", &json!({ "mediaType": null }));
    for kind in [IMAGE, DOCKER_IMAGE, IMAGE] {
        let response = put(cluster, "f/types", "untyped", kind, &untyped).await.expect(201);
        cluster.get(&response.location()).await.expect(200).has_header("content-type", kind).has_body(&untyped);
    }
    put(cluster, "f/types", "untyped", INDEX, &untyped).await.error(400, "MANIFEST_INVALID");
    let list =
        json!({ "schemaVersion": 2, "mediaType": DOCKER_LIST, "manifests": [descriptor(DOCKER_IMAGE, &docker)] });
    put(cluster, "f/types", "list", DOCKER_LIST, list.to_string().as_bytes()).await.expect(201);
    cluster.get("/v2/f/types/manifests/list").await.expect(200).has_header("content-type", DOCKER_LIST);
    let index = |children: &Value| json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": children }).to_string();
    let none = index(&json!([]));
    put(cluster, "f/types", "no-children", INDEX, none.as_bytes()).await.expect(201);
    let nested = index(&json!([descriptor(INDEX, none.as_bytes()), descriptor(IMAGE, empty.to_string().as_bytes())]));
    put(cluster, "f/types", "nested", INDEX, nested.as_bytes()).await.expect(201);
    // BuildKit's cache index references blobs directly.
    let cache =
        index(&json!([descriptor("application/vnd.buildkit.cacheconfig.v0", b"{}"), descriptor("x/y", b"layer")]));
    put(cluster, "f/types", "cache", INDEX, cache.as_bytes()).await.expect(201);
    let artifact = json!({ "artifactType": "application/vnd.example", "layers": [descriptor("a/b", b"{}")] });
    put(cluster, "f/types", "artifact", IMAGE, &image(b"", &artifact)).await.expect(201);
}

async fn subjects_and_sizes(cluster: &TestCluster) {
    push_blobs(cluster, "f/sizes", b"layer").await;
    let subject = json!({ "subject": descriptor(IMAGE, b"not here") });
    let response = put(cluster, "f/sizes", "referrer", IMAGE, &image(b"layer", &subject)).await.expect(201);
    response.has_header("oci-subject", digest(b"not here"));
    let annotations: serde_json::Map<String, Value> =
        (0..390).map(|at| (format!("key-{at}"), "x".repeat(10_000).into())).collect();
    let large = image(b"layer", &json!({ "annotations": annotations }));
    assert!(large.len() > 3_900_000);
    let response = put(cluster, "f/sizes", "large", IMAGE, &large).await.expect(201);
    cluster.get(&response.location()).await.expect(200).has_body(&large);
    let full = domain::limits::MANIFEST_BYTES_MAX;
    let mut exact = image(b"layer", &json!({ "annotations": { "x": "" } }));
    let at = exact.windows(6).position(|window| window == b"\"x\":\"\"").unwrap() + 5;
    let fill = vec![b'f'; full - exact.len()];
    exact.splice(at..at, fill);
    assert_eq!(exact.len(), full);
    put(cluster, "f/sizes", "exact", IMAGE, &exact).await.expect(201);
    exact.push(b' ');
    put(cluster, "f/sizes", "over", IMAGE, &exact).await.error(413, "MANIFEST_INVALID");
    let announced = cluster.request("PUT", "/v2/f/sizes/manifests/over").header("content-type", IMAGE).body(exact);
    announced.send().await.error(413, "MANIFEST_INVALID");
    cluster.get("/v2/f/sizes/manifests/over").await.error(404, "MANIFEST_UNKNOWN");
    // Clients compare the size of what they fetch with its descriptor.
    let mut wrong = descriptor("application/vnd.oci.image.layer.v1.tar", b"layer");
    wrong["size"] = 6.into();
    let body = image(b"", &json!({ "layers": [wrong] }));
    let refused = put(cluster, "f/sizes", "wrong", IMAGE, &body).await.error(400, "MANIFEST_INVALID");
    let detail = json!({ "digest": digest(b"layer"), "stated": 6, "held": 5 });
    assert_eq!(refused.json()["errors"][0]["detail"], detail);
    cluster.set_policy("f/sizes/mirror", true, &[]).await;
    push_blobs(cluster, "f/sizes/mirror", b"layer").await;
    put(cluster, "f/sizes/mirror", "wrong", IMAGE, &body).await.expect(201);
}

async fn missing_children(cluster: &TestCluster) {
    push(cluster, "f/strict", b"{}", &digest(b"{}")).await;
    let body = image(b"not pushed", &Value::Null);
    let refused = put(cluster, "f/strict", "v1", IMAGE, &body).await.error(400, "MANIFEST_BLOB_UNKNOWN");
    assert_eq!(refused.json()["errors"][0]["detail"]["digest"], digest(b"not pushed"));
    cluster.get("/v2/f/strict/manifests/v1").await.error(404, "MANIFEST_UNKNOWN");
    cluster.set_policy("f/sparse", true, &[]).await;
    push(cluster, "f/sparse", b"{}", &digest(b"{}")).await;
    for reference in [digest(&body), "v1".to_owned()] {
        put(cluster, "f/sparse", &reference, IMAGE, &body).await.expect(201);
        cluster.get(&format!("/v2/f/sparse/manifests/{reference}")).await.expect(200).has_body(&body);
    }
    cluster.head(&format!("/v2/f/sparse/blobs/{}", digest(b"not pushed"))).await.error(404, "BLOB_UNKNOWN");
    push(cluster, "f/sparse", b"not pushed", &digest(b"not pushed")).await;
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": [descriptor(IMAGE, b"unknown image")] });
    put(cluster, "f/sparse", "index", INDEX, index.to_string().as_bytes()).await.expect(201);
}

async fn malformed(cluster: &TestCluster) {
    push_blobs(cluster, "f/bad", b"layer").await;
    let body = image(b"layer", &Value::Null);
    let longer = [body.as_slice(), b"  "].concat();
    put(cluster, "f/bad", &digest(&body), IMAGE, &longer).await.error(400, "DIGEST_INVALID");
    cluster.get(&format!("/v2/f/bad/manifests/{}", digest(&body))).await.error(404, "MANIFEST_UNKNOWN");
    cluster.delete(&format!("/v2/f/bad/manifests/{}", digest(&body))).await.error(404, "MANIFEST_UNKNOWN");
    put(cluster, "f/bad", "sha256:baddigeststring", IMAGE, &body).await.error(400, "DIGEST_INVALID");
    cluster.get("/v2/f/bad/manifests/sha256:baddigeststring").await.error(400, "DIGEST_INVALID");
    for (kind, body) in [
        (IMAGE, &b"{"[..]),
        (IMAGE, &b""[..]),
        (IMAGE, &body[..body.len() - 1]),
        (INDEX, &body[..]),
        ("application/vnd.docker.distribution.manifest.v1+json", &b"{\"schemaVersion\":1}"[..]),
        ("text/plain", &body[..]),
    ] {
        put(cluster, "f/bad", "v1", kind, body).await.error(400, "MANIFEST_INVALID");
    }
    for tag in ["a".repeat(129).as_str(), ".a", "-a"] {
        put(cluster, "f/bad", tag, IMAGE, &body).await.error(400, "MANIFEST_INVALID");
    }
    push_blobs(cluster, "x/blobs/manifests/y", b"layer").await;
    put(cluster, "x/blobs/manifests/y", "v1", IMAGE, &body).await.expect(201);
    cluster.get("/v2/x/blobs/manifests/y/manifests/v1").await.expect(200).has_body(&body);
    cluster.get("/v2/x/blobs/manifests/y/tags/list").await.expect(200);
}

async fn preconditions(cluster: &TestCluster) {
    push_blobs(cluster, "f/pre", b"layer").await;
    let (one, two) = (image(b"layer", &json!({ "a": 1 })), image(b"layer", &json!({ "a": 2 })));
    let put = |name: &'static str, value: String, body: &Vec<u8>| {
        let put = cluster.request("PUT", "/v2/f/pre/manifests/v1").header("content-type", IMAGE);
        put.header(name, value).body(body.clone()).send()
    };
    put("if-match", "*".to_owned(), &one).await.error(412, "DENIED");
    put("if-match", format!("\"{}\"", digest(&one)), &one).await.error(412, "DENIED");
    put("if-none-match", "*".to_owned(), &one).await.expect(201);
    put("if-none-match", "*".to_owned(), &two).await.error(412, "DENIED");
    put("if-match", format!("\"{}\"", digest(&two)), &two).await.error(412, "DENIED");
    put("if-match", format!("\"{}\"", digest(&one)), &two).await.expect(201);
    cluster.get("/v2/f/pre/manifests/v1").await.expect(200).has_body(&two);
    put("if-match", "*".to_owned(), &one).await.expect(201);
    cluster.set_policy("f/fixed", false, &["v*"]).await;
    push_blobs(cluster, "f/fixed", b"layer").await;
    crate::manifests::put(cluster, "f/fixed", "v1", IMAGE, &one).await.expect(201);
    crate::manifests::put(cluster, "f/fixed", "v1", IMAGE, &one).await.expect(201);
    let refused = crate::manifests::put(cluster, "f/fixed", "v1", IMAGE, &two).await.error(403, "DENIED");
    assert!(refused.json()["errors"][0]["message"].as_str().unwrap().contains("f/fixed"));
    // If one of the tags is immutable, no tag is changed.
    let path = format!("f/fixed/manifests/{}?tag=other&tag=v1", digest(&two));
    let put = cluster.request("PUT", &format!("/v2/{path}")).header("content-type", IMAGE).body(two);
    put.send().await.error(403, "DENIED");
    cluster.get("/v2/f/fixed/manifests/other").await.error(404, "MANIFEST_UNKNOWN");
}

/// `If-Match: *` succeeds even while another client moves the tag.
pub(crate) async fn if_match_any_with_concurrent_writes(cluster: &TestCluster) {
    push_blobs(cluster, "f/moving", b"layer").await;
    let put = |writer_id: u32, round: u32| {
        let put = cluster.request("PUT", "/v2/f/moving/manifests/v1").header("content-type", IMAGE);
        put.body(image(b"layer", &json!({ "a": writer_id, "b": round })))
    };
    put(0, 0).send().await.expect(201);
    let writer = async |writer_id: u32| {
        for round in 0..25 {
            put(writer_id, round).header("if-match", "*").send().await.expect(201);
        }
    };
    tokio::join!(writer(1), writer(2));
}

/// With `local` durability, the region that accepts a manifest must hold its blobs. It must wait for them without
/// proposing repeatedly.
pub(crate) async fn local_durability_waits_for_remote_blob(cluster: &TestCluster) {
    cluster.set_policy("f/local", false, &[]).await;
    let layer = vec![7; 96 << 20];
    push(cluster, "f/local", b"{}", &digest(b"{}")).await;
    let session = cluster.request_to(0, "POST", "/v2/f/local/blobs/uploads/").send().await.expect(202).location();
    let close = format!("{session}{}digest={}", if session.contains('?') { '&' } else { '?' }, digest(&layer));
    cluster.request_to(0, "PUT", &close).body(layer.clone()).send().await.expect(201);
    let before = cluster.applied(0);
    let put = cluster.request_to(1, "PUT", "/v2/f/local/manifests/v1").header("content-type", IMAGE);
    put.body(image(&layer, &Value::Null)).send().await.expect(201);
    let entries = cluster.applied(1).saturating_sub(before);
    println!("{entries} log entries to accept a manifest whose layer was in another region");
    assert!(entries < 16, "{entries} entries");
}

/// A manifest is written to the Raft log only once, however long it waits for its blobs.
pub(crate) async fn waiting_manifest_is_logged_once(cluster: &TestCluster) {
    cluster.pause_rpcs(0, "Blobs/Read");
    (1..cluster.regions()).for_each(|region| cluster.pause_rpcs(region, "Blobs/Push"));
    let layer = vec![7; 5 << 20];
    let session = cluster.request_to(0, "POST", "/v2/f/waits/blobs/uploads/").send().await.expect(202).location();
    let close = format!("{session}?digest={}", digest(&layer));
    cluster.request_to(0, "PUT", &close).body(layer.clone()).send().await.expect(201);
    let extra = json!({ "config": descriptor(CONFIG, &layer), "annotations": { "x": "x".repeat(3 << 20) } });
    let manifest = image(&layer, &extra);
    let (length, before) = (manifest.len() as u64, cluster.metadata(0).log_bytes());
    let logged = || cluster.metadata(0).log_bytes() - before;
    let put = || {
        cluster.request_to(0, "PUT", "/v2/f/waits/manifests/v1").header("content-type", IMAGE).body(manifest.clone())
    };
    put().send().await.error(503, "UNAVAILABLE");
    assert!(logged() < length / 2, "{} bytes of log before a manifest of {length} was stored", logged());
    (0..cluster.regions()).for_each(|region| cluster.pause_rpcs(region, ""));
    let deadline = runtime::clock::now() + std::time::Duration::from_secs(60);
    while put().send().await.status != 201 {
        assert!(runtime::clock::now() < deadline, "the blob did not replicate in time");
    }
    assert!((length..length * 3 / 2).contains(&logged()), "{} bytes of log for a manifest of {length}", logged());
}

async fn tag_parameters(cluster: &TestCluster) {
    push_blobs(cluster, "t/one", b"layer").await;
    let body = image(b"layer", &Value::Null);
    let put = |reference: &str, query: &str| {
        let path = format!("/v2/t/one/manifests/{reference}?{query}");
        cluster.request("PUT", &path).header("content-type", IMAGE).body(body.clone()).send()
    };
    let reported_tags = |response: &TestResponse| -> Vec<String> {
        let lines = response.headers.get_all("oci-tag").iter().map(|value| value.to_str().unwrap());
        lines.flat_map(|line| line.split(", ")).map(str::to_owned).collect()
    };
    for digest in [digest(&body), sha512_digest(&body)] {
        let response = put(&digest, "tag=a&tag=b&tag=a").await.expect(201);
        assert_eq!(reported_tags(&response), ["a", "b"]);
        for tag in ["a", "b"] {
            cluster
                .head(&format!("/v2/t/one/manifests/{tag}"))
                .await
                .expect(200)
                .has_header("docker-content-digest", &digest);
        }
    }
    assert_eq!(cluster.get("/v2/t/one/tags/list").await.expect(200).json()["tags"], json!(["a", "b"]));
    let response = put("c", "tag=d").await.expect(201);
    assert!(reported_tags(&response).is_empty());
    cluster.get("/v2/t/one/manifests/d").await.error(404, "MANIFEST_UNKNOWN");
    let many = |count: usize| (0..count).map(|at| format!("tag=t{at}")).collect::<Vec<_>>().join("&");
    assert_eq!(reported_tags(&put(&digest(&body), &many(100)).await.expect(201)).len(), 100);
    put(&digest(&body), &many(101)).await.error(414, "MANIFEST_INVALID");
    put(&digest(&body), "tag=new&tag=.bad").await.error(400, "MANIFEST_INVALID");
    cluster.get("/v2/t/one/manifests/new").await.error(404, "MANIFEST_UNKNOWN");
    cluster.delete("/v2/t/one/manifests/a").await.expect(202);
    cluster.head("/v2/t/one/manifests/a").await.error(404, "MANIFEST_UNKNOWN");
}

async fn deletes(cluster: &TestCluster) {
    let layer = b"layer of deletes";
    for _ in 0..3 {
        push_blobs(cluster, "d/one", layer).await;
        let body = image(layer, &Value::Null);
        put(cluster, "d/one", "image", IMAGE, &body).await.expect(201);
        let by_digest = format!("/v2/d/one/manifests/{}", digest(&body));
        let blob = format!("/v2/d/one/blobs/{}", digest(layer));
        cluster.delete(&blob).await.error(405, "DENIED");
        cluster.get(&blob).await.expect(200).has_body(layer);
        cluster.delete("/v2/d/one/manifests/image").await.expect(202);
        cluster.head("/v2/d/one/manifests/image").await.error(404, "MANIFEST_UNKNOWN");
        cluster.delete("/v2/d/one/manifests/image").await.error(404, "MANIFEST_UNKNOWN");
        cluster.get(&by_digest).await.expect(200).has_body(&body);
        put(cluster, "d/one", "image", IMAGE, &body).await.expect(201);
        cluster.delete(&by_digest).await.expect(202);
        cluster.get("/v2/d/one/manifests/image").await.error(404, "MANIFEST_UNKNOWN");
        cluster.delete(&by_digest).await.error(404, "MANIFEST_UNKNOWN");
        assert_eq!(cluster.get("/v2/d/one/tags/list").await.expect(200).json()["tags"], json!([]));
        cluster.delete(&blob).await.expect(202);
        cluster.head(&blob).await.error(404, "BLOB_UNKNOWN");
    }
    cluster.delete("/v2/d/never/manifests/v1").await.error(404, "NAME_UNKNOWN");
    cluster.delete(&format!("/v2/d/one/blobs/{}", digest(b"never"))).await.error(404, "BLOB_UNKNOWN");
}
