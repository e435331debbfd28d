//! Conformance cases for the version check, blobs and range requests.

use crate::cluster::TestCluster;

/// The sha256 digest of `bytes`.
pub(crate) fn digest(bytes: &[u8]) -> String {
    let digest = domain::Algorithm::Sha256.digest(bytes);
    digest.to_string()
}

pub(crate) fn sha512_digest(bytes: &[u8]) -> String {
    domain::Algorithm::Sha512.digest(bytes).to_string()
}

/// Deterministic test data.
pub(crate) fn bytes(seed: u8, length: usize) -> Vec<u8> {
    (0..length).map(|at| (at as u8).wrapping_mul(31).wrapping_add((at >> 8) as u8).wrapping_add(seed)).collect()
}

/// Pushes a blob in two requests.
pub(crate) async fn push(cluster: &TestCluster, repository: &str, bytes: &[u8], digest: &str) {
    let session =
        cluster.request("POST", &format!("/v2/{repository}/blobs/uploads/")).send().await.expect(202).location();
    let put = cluster.request("PUT", &format!("{session}?digest={digest}")).body(bytes.to_vec());
    let response = put.send().await.expect(201).has_header("docker-content-digest", digest);
    cluster.get(&response.location()).await.expect(200).has_body(bytes);
}

pub(crate) async fn all(cluster: &TestCluster) {
    ping(cluster).await;
    blobs(cluster).await;
    ranges(cluster).await;
    paths(cluster).await;
}

async fn ping(cluster: &TestCluster) {
    cluster.get("/v2/").await.expect(200).has_body(b"{}");
    cluster.head("/v2/").await.expect(200).has_header("content-length", "2").has_body(b"");
    cluster.get("/v2").await.expect(301).has_header("location", "/v2/");
}

async fn blobs(cluster: &TestCluster) {
    let content = bytes(1, 3000);
    for digest in [digest(&content), sha512_digest(&content)] {
        let path = format!("/v2/b/one/blobs/{digest}");
        cluster.get(&path).await.error(404, "BLOB_UNKNOWN");
        push(cluster, "b/one", &content, &digest).await;
        let response = cluster.request("GET", &path).header("accept-encoding", "zstd, gzip").send().await.expect(200);
        let response = response
            .has_body(&content)
            .has_header("docker-content-digest", &digest)
            .has_header("accept-ranges", "bytes");
        let response = response.has_header("content-length", "3000").has_header("etag", format!("\"{digest}\""));
        assert!(response.header("content-encoding").is_none());
        cluster
            .head(&path)
            .await
            .expect(200)
            .has_body(b"")
            .has_header("content-length", "3000")
            .has_header("docker-content-digest", &digest);
        let tag = format!("\"{digest}\"");
        cluster.request("GET", &path).header("if-none-match", tag).send().await.expect(304).has_body(b"");
        for method in ["GET", "HEAD"] {
            let same = cluster.request(method, &path).header("if-none-match", "*").send().await.expect(304);
            assert_eq!((same.header("content-length"), same.header("transfer-encoding")), (None, None), "{method}");
            assert!(same.header("etag").is_some() && same.header("cache-control").is_some(), "{method}");
        }
        // The blob is not visible in another repository.
        cluster.get(&format!("/v2/b/two/blobs/{digest}")).await.error(404, "BLOB_UNKNOWN");
        cluster.delete(&path).await.expect(202);
        cluster.head(&path).await.error(404, "BLOB_UNKNOWN");
        cluster.delete(&path).await.error(404, "BLOB_UNKNOWN");
    }
    let empty = digest(b"");
    let session = cluster.request("POST", "/v2/b/one/blobs/uploads/").send().await.expect(202).location();
    cluster.request("PUT", &format!("{session}?digest={empty}")).chunked("").send().await.expect(201);
    cluster.head(&format!("/v2/b/one/blobs/{empty}")).await.expect(200).has_header("content-length", "0");
    cluster.get(&format!("/v2/b/one/blobs/{empty}")).await.expect(200).has_header("content-length", "0").has_body(b"");
    for _ in 0..3 {
        let braces = format!("/v2/b/one/blobs/{}", digest(b"{}"));
        push(cluster, "b/one", b"{}", &digest(b"{}")).await;
        cluster.head(&braces).await.expect(200);
        cluster.delete(&braces).await.expect(202);
        cluster.head(&braces).await.error(404, "BLOB_UNKNOWN");
    }
    let upper = digest(b"x").to_uppercase().replace("SHA", "sha");
    for bad in [upper.as_str(), "sha256:ab", "md5:d41d8cd98f00b204e9800998ecf8427e", "sha256:baddigeststring"] {
        for method in ["GET", "HEAD", "DELETE"] {
            cluster.request(method, &format!("/v2/b/one/blobs/{bad}")).send().await.error(400, "DIGEST_INVALID");
        }
    }
}

async fn ranges(cluster: &TestCluster) {
    let content = bytes(2, 2048);
    let digest = digest(&content);
    push(cluster, "b/ranges", &content, &digest).await;
    let path = format!("/v2/b/ranges/blobs/{digest}");
    let get_range = |range: &str| cluster.request("GET", &path).header("range", range);
    for (range, from, to) in
        [("500-1499", 500, 1499), ("500-", 500, 2047), ("-500", 1548, 2047), ("2000-5000", 2000, 2047)]
    {
        let response = get_range(&format!("bytes={range}")).send().await.expect(206).has_body(&content[from..=to]);
        let response = response.has_header("content-range", format!("bytes {from}-{to}/2048"));
        response.has_header("content-length", (to - from + 1).to_string());
    }
    for range in ["bytes=500-0", "bytes=5000-10000"] {
        let refused =
            get_range(range).send().await.expect(416).has_header("content-range", "bytes */2048").has_body(b"");
        assert_eq!((refused.header("cache-control"), refused.header("etag")), (Some("no-store"), None));
    }
    get_range("items=0-1").send().await.expect(200).has_body(&content);
    get_range("bytes=0-1").header("if-range", "\"other\"").send().await.expect(200).has_body(&content);
    get_range("bytes=0-1").header("if-range", format!("\"{digest}\"")).send().await.expect(206).has_body(&content[..2]);
    cluster
        .request("HEAD", &path)
        .header("range", "bytes=0-1")
        .send()
        .await
        .expect(200)
        .has_header("content-length", "2048");
    let many = get_range("bytes=0-9, 100-109").send().await.expect(206);
    let kind = many.header("content-type").unwrap().to_owned();
    assert!(kind.starts_with("multipart/byteranges; boundary="), "{kind}");
    let boundary = kind.split_once("boundary=").unwrap().1;
    let mut expected = Vec::new();
    for (range, from, lead) in [("0-9", 0, ""), ("100-109", 100, "\r\n")] {
        let headers = format!("Content-Type: application/octet-stream\r\nContent-Range: bytes {range}/2048");
        expected.extend_from_slice(format!("{lead}--{boundary}\r\n{headers}\r\n\r\n").as_bytes());
        expected.extend_from_slice(&content[from..from + 10]);
    }
    expected.extend_from_slice(format!("\r\n--{boundary}--\r\n").as_bytes());
    many.has_body(&expected);
}

async fn paths(cluster: &TestCluster) {
    cluster.get("/v2/x/y/z").await.error(404, "UNSUPPORTED");
    cluster.get("/other").await.error(404, "UNSUPPORTED");
    cluster
        .request("PATCH", "/v2/b/one/tags/list")
        .send()
        .await
        .error(405, "UNSUPPORTED")
        .has_header("allow", "GET, HEAD");
    cluster
        .request("GET", "/v2/b/one/blobs/uploads/")
        .send()
        .await
        .error(405, "UNSUPPORTED")
        .has_header("allow", "POST");
    for bad in ["A/b", "a//b", "-a", "a..b"] {
        cluster.get(&format!("/v2/{bad}/tags/list")).await.error(400, "NAME_INVALID");
    }
    let strict = cluster.request("GET", "/v2/_catalog").header("longshore-consistency", "eventual").send().await;
    strict.error(400, "UNSUPPORTED");
}
