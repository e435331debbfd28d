//! Conformance cases for upload sessions, monolithic uploads and mounts.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::blob_api::{bytes, digest, push, sha512_digest};
use crate::cluster::TestCluster;
use crate::limits::{TIMEOUT, exchange};

async fn begin(cluster: &TestCluster, repository: &str) -> String {
    let response = cluster.request("POST", &format!("/v2/{repository}/blobs/uploads/")).send().await.expect(202);
    let response = response.has_header("range", "0-0");
    let location = response.location();
    let uuid = response.header("docker-upload-uuid").unwrap();
    assert!(uuid.len() == 36 && location.contains(uuid), "{location}");
    let shape = format!("/v2/{repository}/blobs/uploads/");
    assert!(location.strip_prefix(&shape).is_some_and(|id| !id.contains('/')), "{location}");
    location
}

pub(crate) async fn all(cluster: &TestCluster) {
    streams_and_chunks(cluster).await;
    out_of_order(cluster).await;
    wrong_digests(cluster).await;
    cancelled_and_unknown(cluster).await;
    malformed(cluster).await;
    parameters(cluster).await;
    concurrent_patches(cluster).await;
    concurrent_final_puts(cluster).await;
    disconnect_during_body(cluster).await;
    retried_final_put(cluster).await;
    monolithic_uploads(cluster).await;
    mounts(cluster).await;
}

async fn patch(cluster: &TestCluster, at: &str, content: &[u8], from: usize, to: usize) -> crate::client::TestResponse {
    let range = format!("{from}-{}", to - 1);
    cluster.request("PATCH", at).header("content-range", range).body(content[from..to].to_vec()).send().await
}

async fn streams_and_chunks(cluster: &TestCluster) {
    let content = bytes(3, 3067);
    for digest in [digest(&content), sha512_digest(&content)] {
        let close = |session: String| cluster.request("PUT", &format!("{session}?digest={digest}"));
        // A single streamed PATCH.
        let session = begin(cluster, "u/one").await;
        let response = cluster.request("PATCH", &session).chunked(content.clone()).send().await.expect(202);
        let response = response.has_header("range", "0-3066").has_header("content-length", "0");
        close(response.location()).send().await.expect(201).has_header("docker-content-digest", &digest);
        // Ranged chunks, with a status check after each.
        let session = begin(cluster, "u/one").await;
        for (from, to) in [(0, 1024), (1024, 2048), (2048, 3067)] {
            patch(cluster, &session, &content, from, to).await.expect(202).has_header("range", format!("0-{}", to - 1));
            cluster.get(&session).await.expect(204).has_header("range", format!("0-{}", to - 1)).location();
        }
        close(session).send().await.expect(201);
        // The last chunk arrives with the final PUT.
        let session = begin(cluster, "u/one").await;
        patch(cluster, &session, &content, 0, 2048).await.expect(202);
        let last = close(session).header("content-range", "2048-3066").body(content[2048..].to_vec());
        let response = last.send().await.expect(201);
        cluster.get(&response.location()).await.expect(200).has_body(&content);
        // A percent-encoded digest among unknown parameters.
        let session = begin(cluster, "u/one").await;
        let put = cluster.request("PUT", &format!("{session}?a=1&digest={}&z=", digest.replace(':', "%3A")));
        put.body(content.clone()).send().await.expect(201);
    }
}

async fn out_of_order(cluster: &TestCluster) {
    let content = bytes(4, 3067);
    let digest = digest(&content);
    let session = begin(cluster, "u/two").await;
    let refused = patch(cluster, &session, &content, 1024, 2048).await.error(416, "BLOB_UPLOAD_INVALID");
    refused.has_header("range", "0-0").has_header("location", &session);
    let session = patch(cluster, &session, &content, 0, 1024).await.expect(202).location();
    patch(cluster, &session, &content, 2048, 3067)
        .await
        .error(416, "BLOB_UPLOAD_INVALID")
        .has_header("range", "0-1023");
    // A chunk that was already received is rejected too.
    patch(cluster, &session, &content, 0, 1024).await.error(416, "BLOB_UPLOAD_INVALID").has_header("range", "0-1023");
    let url = format!("{session}?digest={digest}");
    let last = cluster.request("PUT", &url).header("content-range", "2048-3066").body(content[2048..].to_vec());
    last.send().await.error(416, "BLOB_UPLOAD_INVALID").has_header("location", &session);
    cluster.get(&url).await.expect(204).has_header("range", "0-1023").has_header("location", &session);
    patch(cluster, &session, &content, 1024, 2048).await.expect(202);
    let last = cluster.request("PUT", &url).header("content-range", "2048-3066").body(content[2048..].to_vec());
    let response = last.send().await.expect(201);
    cluster.get(&response.location()).await.expect(200).has_body(&content);
}

async fn wrong_digests(cluster: &TestCluster) {
    let content = bytes(5, 2048);
    let wrong = digest(b"something else");
    let session = begin(cluster, "u/three").await;
    let put = cluster.request("PUT", &format!("{session}?digest={wrong}")).body(content.clone());
    put.send().await.error(400, "DIGEST_INVALID");
    let session = begin(cluster, "u/three").await;
    cluster.request("PATCH", &session).chunked(content.clone()).send().await.expect(202);
    cluster.request("PUT", &format!("{session}?digest={wrong}")).send().await.error(400, "DIGEST_INVALID");
    cluster.head(&format!("/v2/u/three/blobs/{wrong}")).await.error(404, "BLOB_UNKNOWN");
    // The content is verified even if the repository already has a blob with that digest.
    push(cluster, "u/three", b"held", &digest(b"held")).await;
    let session = begin(cluster, "u/three").await;
    let put = cluster.request("PUT", &format!("{session}?digest={}", digest(b"held"))).body(content);
    put.send().await.error(400, "DIGEST_INVALID");
}

async fn cancelled_and_unknown(cluster: &TestCluster) {
    let session = begin(cluster, "u/four").await;
    cluster.delete(&session).await.expect(204);
    let other = begin(cluster, "u/four").await.replace("/u/four/", "/u/five/");
    let live = begin(cluster, "u/four").await;
    let mut tampered = live.clone();
    let last = if tampered.ends_with('0') { "1" } else { "0" };
    tampered.replace_range(tampered.len() - 1.., last);
    let invented = "/v2/u/four/blobs/uploads/00000000-0000-0000-0000-000000000000".to_owned();
    for gone in [session, other, tampered, invented] {
        cluster.get(&gone).await.error(404, "BLOB_UPLOAD_UNKNOWN");
        cluster.delete(&gone).await.error(404, "BLOB_UPLOAD_UNKNOWN");
        cluster.request("PATCH", &gone).body("x").send().await.error(404, "BLOB_UPLOAD_UNKNOWN");
        let put = cluster.request("PUT", &format!("{gone}?digest={}", digest(b"never pushed"))).body("never pushed");
        put.send().await.error(404, "BLOB_UPLOAD_UNKNOWN");
    }
    cluster.get(&live).await.expect(204);
}

async fn malformed(cluster: &TestCluster) {
    let session = begin(cluster, "u/six").await;
    cluster.request("PUT", &session).send().await.error(400, "DIGEST_INVALID");
    for bad in ["sha256:x", "md5:d41d8cd98f00b204e9800998ecf8427e", ""] {
        cluster.request("PUT", &format!("{session}?digest={bad}")).send().await.error(400, "DIGEST_INVALID");
    }
    for range in ["5-4", "a-b", "0", "bytes 0-4", "-5"] {
        let patch = cluster.request("PATCH", &session).header("content-range", range).body("12345");
        patch.send().await.error(400, "BLOB_UPLOAD_INVALID");
    }
    let patch = cluster.request("PATCH", &session).header("content-range", "0-5").body("12345");
    patch.send().await.error(400, "SIZE_INVALID");
    let patch = cluster.request("PATCH", &session).header("content-range", "0-5").chunked("12345");
    patch.send().await.error(400, "SIZE_INVALID");
    let patch = cluster.request("PATCH", &session).header("content-range", "0-3").chunked("12345");
    patch.send().await.error(400, "SIZE_INVALID");
    cluster.get(&session).await.expect(204).has_header("range", "0-0");
    let put = cluster.request("PUT", &format!("{session}?digest={}", digest(b"12345"))).body("12345");
    put.send().await.expect(201);
}

async fn parameters(cluster: &TestCluster) {
    let post = |query: &str| cluster.request("POST", &format!("/v2/u/seven/blobs/uploads/?{query}"));
    post("digest-algorithm=sha512").send().await.expect(202);
    post("digest-algorithm=md5").send().await.error(400, "DIGEST_INVALID");
    post("origin=x&ns=y").header("content-type", "application/json").send().await.expect(202);
    post("digest=sha256:x").body("x").send().await.error(400, "DIGEST_INVALID");
}

async fn concurrent_patches(cluster: &TestCluster) {
    let content = bytes(6, 400_000);
    let session = begin(cluster, "u/eight").await;
    let send =
        || cluster.request("PATCH", &session).header("content-range", "0-399999").chunked(content.clone()).send();
    let (one, two) = tokio::join!(send(), send());
    let mut statuses = [one.status, two.status];
    statuses.sort_unstable();
    assert_eq!(statuses, [202, 416]);
    let response = cluster.request("PUT", &format!("{session}?digest={}", digest(&content))).send().await.expect(201);
    cluster.get(&response.location()).await.expect(200).has_body(&content);
}

/// A final PUT that is retried while the first is still running waits for its outcome, with or without a body.
async fn concurrent_final_puts(cluster: &TestCluster) {
    for (seed, with_body) in [(20, true), (21, false)] {
        let content = bytes(seed, 400_000);
        for first_at in 0..cluster.regions() {
            // A retry without a body must not reach the owner first, because the upload would be empty. So send the
            // first PUT directly to the owner, and wait for its `100 Continue`.
            let session = if with_body {
                begin(cluster, "u/eleven").await
            } else {
                cluster.request_to(first_at, "POST", "/v2/u/eleven/blobs/uploads/").send().await.expect(202).location()
            };
            let url = format!("{session}?digest={}", digest(&content));
            let mut first = TcpStream::connect(cluster.http_address(first_at)).await.unwrap();
            let head = format!(
                "PUT {url} HTTP/1.1\r\nhost: example.com\r\ncontent-length: {}\r\nexpect: 100-continue\r\n\r\n",
                content.len()
            );
            let raw_response = exchange(&mut first, head.as_bytes(), "\r\n\r\n").await;
            assert!(raw_response.starts_with("HTTP/1.1 100 "), "{raw_response}");
            first.write_all(&content[..200_000]).await.unwrap();
            let second = cluster.request("PUT", &url);
            let second = if with_body { second.body(content.clone()) } else { second };
            let mut second = std::pin::pin!(second.send());
            // The retry gets no response until the first PUT finishes, unless it reached the owner first.
            let early = tokio::time::timeout(Duration::from_millis(300), second.as_mut()).await;
            let raw_response = exchange(&mut first, &content[200_000..], "\r\n\r\n").await;
            assert!(raw_response.starts_with("HTTP/1.1 201 "), "{raw_response}");
            let second = match early {
                Ok(response) => response,
                Err(_) => second.await,
            };
            second.expect(201).has_header("docker-content-digest", digest(&content));
        }
    }
}

async fn disconnect_during_body(cluster: &TestCluster) {
    let content = bytes(7, 5000);
    let session = begin(cluster, "u/nine").await;
    cluster.request("PATCH", &session).body(content[..1000].to_vec()).send().await.expect(202);
    let mut stream = TcpStream::connect(cluster.next_address()).await.unwrap();
    let head = format!(
        "PATCH {session} HTTP/1.1\r\nhost: example.com\r\ncontent-length: 4000\r\nexpect: 100-continue\r\n\r\n"
    );
    // The interim response shows that the node is reading the body before the client disconnects.
    let interim = exchange(&mut stream, head, "\r\n\r\n").await;
    assert!(interim.starts_with("HTTP/1.1 100 "), "{interim}");
    stream.write_all(&content[1000..2000]).await.unwrap();
    drop(stream);
    // Once the writer notices the disconnect, it keeps the received bytes. Until then the session reports its old
    // offset.
    let deadline = runtime::clock::now() + TIMEOUT;
    loop {
        let range = cluster.get(&session).await.expect(204).header("range").unwrap().to_owned();
        if range == "0-1999" {
            break;
        }
        assert_eq!(range, "0-999");
        assert!(runtime::clock::now() < deadline, "the bytes sent before the disconnect were not kept");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    patch(cluster, &session, &content, 2000, 5000).await.expect(202);
    let response = cluster.request("PUT", &format!("{session}?digest={}", digest(&content))).send().await.expect(201);
    cluster.get(&response.location()).await.expect(200).has_body(&content);
}

async fn retried_final_put(cluster: &TestCluster) {
    let content = bytes(8, 5000);
    let session = begin(cluster, "u/ten").await;
    let url = format!("{session}?digest={}", digest(&content));
    cluster.request("PUT", &url).body(content.clone()).send().await.expect(201);
    for region in 0..cluster.regions() {
        cluster
            .request_to(region, "PUT", &url)
            .send()
            .await
            .expect(201)
            .has_header("docker-content-digest", digest(&content));
        cluster.request_to(region, "PUT", &url).body(content.clone()).send().await.expect(201);
        cluster.request_to(region, "GET", &session).send().await.error(404, "BLOB_UPLOAD_UNKNOWN");
    }
    cluster.delete(&format!("/v2/u/ten/blobs/{}", digest(&content))).await.expect(202);
    cluster.request("PUT", &url).send().await.error(404, "BLOB_UPLOAD_UNKNOWN");
}

async fn monolithic_uploads(cluster: &TestCluster) {
    let content = bytes(9, 2000);
    for digest in [digest(&content), sha512_digest(&content)] {
        let post = cluster.request("POST", &format!("/v2/s/one/blobs/uploads/?digest={digest}")).body(content.clone());
        let response = post.send().await.expect(201).has_header("docker-content-digest", &digest);
        cluster.get(&response.location()).await.expect(200).has_body(&content);
    }
    let empty = cluster.request("POST", &format!("/v2/s/one/blobs/uploads/?digest={}", digest(b""))).chunked("");
    empty.send().await.expect(201);
    let wrong = cluster.request("POST", &format!("/v2/s/one/blobs/uploads/?digest={}", digest(b"y"))).body("x");
    wrong.send().await.error(400, "DIGEST_INVALID");
}

async fn mounts(cluster: &TestCluster) {
    let content = bytes(10, 2000);
    for digest in [digest(&content), sha512_digest(&content)] {
        push(cluster, "m/source", &content, &digest).await;
        for (target, query) in
            [("m/one", format!("mount={digest}&from=m/source")), ("m/two", format!("mount={digest}"))]
        {
            let post =
                cluster.request("POST", &format!("/v2/{target}/blobs/uploads/?{query}")).send().await.expect(201);
            let location = post.location();
            assert!(location.starts_with(&format!("/v2/{target}/")), "{location}");
            cluster.head(&location).await.expect(200);
            cluster.get(&location).await.expect(200).has_body(&content);
            cluster.delete(&location).await.expect(202);
            cluster.head(&location).await.error(404, "BLOB_UNKNOWN");
            cluster.get(&format!("/v2/m/source/blobs/{digest}")).await.expect(200).has_body(&content);
        }
        cluster.delete(&format!("/v2/m/source/blobs/{digest}")).await.expect(202);
        cluster.head(&format!("/v2/m/source/blobs/{digest}")).await.error(404, "BLOB_UNKNOWN");
    }
    let unknown_digest = digest(b"nowhere");
    for query in [
        format!("mount={unknown_digest}&from=m/source"),
        format!("mount={unknown_digest}"),
        format!("mount={unknown_digest}&from=A"),
    ] {
        let post = cluster.request("POST", &format!("/v2/m/three/blobs/uploads/?{query}")).send().await.expect(202);
        let session = post.location();
        if query.ends_with("from=A") {
            let put = cluster.request("PUT", &format!("{session}?digest={unknown_digest}")).body("nowhere");
            put.send().await.expect(201);
        } else {
            cluster.delete(&session).await.expect(204);
        }
    }
}

/// With the upload's owner down, a retried final PUT succeeds, but requests for an unfinished session fail.
pub(crate) async fn owner_down(cluster: &TestCluster) {
    let dead = 2;
    let content = bytes(11, 5000);
    let begin_at_the_owner = cluster.request_to(dead, "POST", "/v2/o/one/blobs/uploads/").send();
    let session = begin_at_the_owner.await.expect(202).location();
    let url = format!("{session}?digest={}", digest(&content));
    cluster.request_to(0, "PUT", &url).body(content.clone()).send().await.expect(201);
    let open = cluster.request_to(dead, "POST", "/v2/o/one/blobs/uploads/").send().await.expect(202).location();
    // An empty upload would continue at another node.
    let open = cluster.request_to(dead, "PATCH", &open).body("y").send().await.expect(202).location();
    cluster.kill(dead).await;
    for region in [0, 1] {
        cluster.request_to(region, "PUT", &url).send().await.expect(201);
        for method in ["GET", "PATCH", "DELETE"] {
            cluster.request_to(region, method, &open).send().await.error(503, "UNAVAILABLE");
        }
        let put = cluster.request_to(region, "PUT", &format!("{open}?digest={}", digest(b"z"))).body("z");
        put.send().await.error(503, "UNAVAILABLE");
    }
}

/// Any region can confirm a retried final PUT from the replicated state, even if the owner does not respond.
pub(crate) async fn final_put_with_stalled_owner(cluster: &TestCluster) {
    let (owner, content) = (1, bytes(12, 5000));
    let session = cluster.request_to(owner, "POST", "/v2/o/two/blobs/uploads/").send().await.expect(202).location();
    let url = format!("{session}?digest={}", digest(&content));
    cluster.request_to(0, "PUT", &url).body(content.clone()).send().await.expect(201);
    cluster.pause_rpcs(owner, "Sessions/Status");
    cluster.request_to(0, "PUT", &url).body(content.clone()).send().await.expect(201);
    cluster.request_to(0, "PUT", &url).send().await.expect(201);
    cluster.pause_rpcs(owner, "");
}

/// An idle client blocks neither a cancellation nor the next chunk, in any region.
pub(crate) async fn idle_clients(cluster: &TestCluster) {
    for region in 0..cluster.regions() {
        for next in ["DELETE", "PATCH"] {
            let session =
                cluster.request_to(0, "POST", "/v2/o/four/blobs/uploads/").send().await.expect(202).location();
            let mut idle = TcpStream::connect(cluster.http_address(region)).await.unwrap();
            let head = format!(
                "PATCH {session} HTTP/1.1\r\nhost: example.com\r\ncontent-length: 9\r\nexpect: 100-continue\r\n\r\n"
            );
            let raw_response = exchange(&mut idle, &head, "\r\n\r\n").await;
            assert!(raw_response.starts_with("HTTP/1.1 100 "), "{raw_response}");
            let response = cluster.request(next, &session).send().await;
            assert_eq!(response.status, if next == "DELETE" { 204 } else { 202 }, "{next}: {response:?}");
            let raw_response = exchange(&mut idle, "", "\r\n\r\n").await;
            assert!(raw_response.starts_with("HTTP/1.1 400 "), "{raw_response}");
        }
    }
}

/// A cancellation sent to a stalled owner may still take effect, so its outcome is reported as unknown.
pub(crate) async fn cancel_with_stalled_owner(cluster: &TestCluster) {
    let owner = 1;
    let open = cluster.request_to(owner, "POST", "/v2/o/three/blobs/uploads/").send().await.expect(202).location();
    cluster.pause_rpcs(owner, "Sessions/Cancel");
    let response = cluster.request_to(0, "DELETE", &open).send().await.error(504, "UNKNOWN");
    response.has_header("longshore-outcome", "unknown");
    cluster.pause_rpcs(owner, "");
    let again = cluster.request_to(0, "DELETE", &open).send().await;
    assert!([204, 404].contains(&again.status), "{again:?}");
}
