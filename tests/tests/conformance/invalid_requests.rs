//! Requests that no correct client sends: ambiguous HTTP framing, invalid UTF-8, use of finished upload sessions, and
//! pagination at a revision that does not exist.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde_json::json;
use tests::client::{HttpRequest, Payload};
use tests::image::MANIFEST;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::{ALGORITHMS, LAYER, ResponseAssertions, TestEnv, blob_path, cases, image, manifest_path};

/// Time allowed for the server to respond and close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends raw bytes directly to a region, bypassing the load balancer, and reads until the connection closes.
async fn send_raw(env: &TestEnv, sent: &[u8]) -> String {
    let client = env.client(0);
    let authorization = client.authorization().map(|value| format!("Authorization: {value}\r\n")).unwrap_or_default();
    let line = sent.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let sent = [&sent[..line], authorization.as_bytes(), &sent[line..]].concat();
    let exchange = async {
        let mut stream = client.connect_raw().await.expect("the region listens");
        stream.write_all(&sent).await.expect("the region reads");
        let mut response = Vec::new();
        // The server may reset the connection if it left request bytes unread.
        stream.read_to_end(&mut response).await.ok();
        String::from_utf8(response).expect("text")
    };
    tokio::time::timeout(CLOSE_TIMEOUT, exchange).await.expect("the server closes the connection")
}

/// Splits a response into status, lowercased head, and body.
fn split_response(response: &str) -> (u16, String, &str) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("incomplete response: {response:?}"));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status"), head.to_ascii_lowercase(), body)
}

/// Pushes the blobs of an image and returns its manifest, modified by `change`.
async fn modified_manifest(env: &TestEnv, repository: &str, change: impl Fn(&str) -> Vec<u8>) -> Vec<u8> {
    let (config, layer) = (env.bytes(60), env.bytes(700));
    env.push(repository, &config, ALGORITHMS[0]).await;
    env.push(repository, &layer, ALGORITHMS[0]).await;
    let body = image(ALGORITHMS[0], &config, &[(LAYER, &layer)], &json!({"x": "HERE"}));
    change(std::str::from_utf8(&body).expect("JSON is text"))
}

cases! {
    async fn http_request_needs_one_valid_host(env) {
        for head in [
            "GET /v2/ HTTP/1.1\r\n\r\n",
            "GET /v2/ HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
            "GET /v2/ HTTP/1.1\r\nHost: a b\r\n\r\n",
        ] {
            let response = send_raw(&env, head.as_bytes()).await;
            let (status, head, body) = split_response(&response);
            assert_eq!((status, body.contains(r#""code":"UNSUPPORTED""#)), (400, true), "{response}");
            assert!(head.contains("docker-distribution-api-version: registry/2.0"), "{response}");
        }
        let response = send_raw(&env, b"GET /v2/ HTTP/1.0\r\n\r\n").await;
        assert_eq!(split_response(&response).0, 200);
    }

    async fn http_unknown_transfer_encoding_is_501(env) {
        let (repository, content) = (env.repository(), env.bytes(5));
        let digest = ALGORITHMS[0].digest(&content);
        for coding in ["gzip, chunked", "chunked, chunked"] {
            let mut sent = format!(
                "POST /v2/{repository}/blobs/uploads/?digest={digest} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: {coding}\r\n\r\n5\r\n",
            )
            .into_bytes();
            sent.extend_from_slice(&content);
            sent.extend_from_slice(b"\r\n0\r\n\r\n");
            let response = send_raw(&env, &sent).await;
            let (status, _, body) = split_response(&response);
            assert_eq!((status, body.contains(r#""code":"UNSUPPORTED""#)), (501, true), "{response}");
        }
        env.assert_not_found(&blob_path(&repository, &digest)).await;
    }

    async fn http_413_announces_connection_close(env) {
        let repository = env.repository();
        let put = format!("PUT /v2/{repository}/manifests/v1 HTTP/1.1\r\nHost: a\r\nContent-Type: {MANIFEST}\r\n");
        let too_long = format!("{put}Content-Length: 40000000\r\n\r\n");
        let not_sent = format!("{put}Content-Length: 40000000\r\nExpect: 100-continue\r\n\r\n");
        for head in [too_long, not_sent] {
            let response = send_raw(&env, head.as_bytes()).await;
            let (status, head, _) = split_response(&response);
            assert_eq!((status, head.contains("connection: close")), (413, true), "{response}");
        }
    }

    async fn http_oversized_head_request_gets_no_body(env) {
        for (method, has_body) in [("GET", true), ("HEAD", false)] {
            let long = format!("{method} /v2/{}/tags/list HTTP/1.1\r\nHost: a\r\n\r\n", "a".repeat(70_000));
            let response = send_raw(&env, long.as_bytes()).await;
            let (status, head, body) = split_response(&response);
            assert!([414, 431].contains(&status), "{response}");
            assert!(head.contains("content-length: ") && !head.contains("content-length: 0"), "{response}");
            assert_eq!(!body.is_empty(), has_body, "{response}");
        }
    }

    async fn non_utf8_path_is_400(env) {
        let (repository, body) = (env.repository(), Bytes::from_static(b"{}"));
        env.push(&repository, &body, ALGORITHMS[0]).await;
        let path = manifest_path(&repository, "sha256:%ff");
        env.send(env.put_request_for_path(&path, MANIFEST, &body)).await.refused(400, "DIGEST_INVALID");
        env.get(&path).await.refused(400, "DIGEST_INVALID");
        env.get(blob_path(&repository, "sha256:%ff")).await.refused(400, "DIGEST_INVALID");
        env.get(manifest_path(&repository, "%ff")).await.refused(400, "MANIFEST_INVALID");
        env.get("/v2/team/%ff/tags/list").await.refused(400, "NAME_INVALID");
    }

    async fn non_utf8_manifest_is_400(env) {
        let repository = env.repository();
        for bad in [&b"\xff\xfe"[..], b"\xc3\x28"] {
            let body = modified_manifest(&env, &repository, |text| {
                let (before, after) = text.split_once("HERE").expect("the manifest contains the placeholder");
                [before.as_bytes(), bad, after.as_bytes()].concat()
            })
            .await;
            env.put(&repository, "v1", MANIFEST, &body).await.refused(400, "MANIFEST_INVALID");
        }
        let body = modified_manifest(&env, &repository, |text| text.replace("HERE", "\u{e9}").into_bytes()).await;
        env.put(&repository, "v1", MANIFEST, &body).await.is(201);
    }

    async fn descriptor_size_above_int64_is_400(env) {
        // A non-sparse repository would also compare the size with the stored blob.
        let repository = env.sparse_repository();
        for (size, status) in [("9223372036854775808", 400), ("18446744073709551616", 400), ("9223372036854775807", 201)] {
            let body = modified_manifest(&env, &repository, |text| text.replace("\"size\":700", &format!("\"size\":{size}")).into());
            env.put(&repository, "v1", MANIFEST, &body.await).await.is(status);
        }
    }

    async fn manifest_with_content_range_is_400(env) {
        let repository = env.repository();
        let image = env.push_image(&repository, ALGORITHMS[0]).await;
        let request = env.put_request(&repository, "v1", MANIFEST, &image.body).header("content-range", "bytes 0-99/5000");
        env.send(request).await.refused(400, "MANIFEST_INVALID");
        env.assert_not_found(&manifest_path(&repository, "v1")).await;
    }

    async fn post_content_range_must_cover_entire_blob(env) {
        let (repository, content) = (env.repository(), env.bytes(3));
        let digest = ALGORITHMS[0].digest(&content);
        let request = |range: &str| {
            let path = format!("/v2/{repository}/blobs/uploads/?digest={digest}");
            HttpRequest::new(Method::POST, path).header("content-range", range).payload(Payload::Literal(content.clone()))
        };
        env.send(request("5-7")).await.refused(400, "BLOB_UPLOAD_INVALID");
        env.send(request("0-3")).await.refused(400, "SIZE_INVALID");
        env.assert_not_found(&blob_path(&repository, &digest)).await;
        env.send(request("0-2")).await.created(&digest);
    }

    async fn finished_session_accepts_only_repeated_final_put(env) {
        let repository = env.repository();
        let (first, second) = (env.bytes(90), env.bytes(80));
        let (one, two) = (env.push(&repository, &first, ALGORITHMS[0]).await, env.push(&repository, &second, ALGORITHMS[1]).await);
        let unknown = |response: tests::client::HttpResponse| response.refused(404, "BLOB_UPLOAD_UNKNOWN");

        let cancelled = env.start_upload(&repository).await;
        env.delete(&cancelled).await.is(204);
        unknown(env.finish_upload(&cancelled, &one, &first).await);
        unknown(env.finish_upload(&cancelled, &one, b"").await);

        let failed = env.start_upload(&repository).await;
        let failed = env.patch(&failed, 0, b"other bytes").await.is(202).location();
        env.finish_upload(&failed, &one, b"").await.refused(400, "DIGEST_INVALID");
        unknown(env.finish_upload(&failed, &one, b"").await);

        let closed = env.start_upload(&repository).await;
        env.finish_upload(&closed, &one, &first).await.created(&one);
        unknown(env.finish_upload(&closed, &two, &second).await);
        // Repeating the same final PUT is idempotent.
        for _ in 0..3 {
            env.finish_upload(&closed, &one, &first).await.created(&one);
        }
    }

    async fn list_does_not_wait_for_nonexistent_revision(env) {
        let repository = env.repository();
        let image = env.push_image(&repository, ALGORITHMS[0]).await;
        env.tag(&repository, "v1", &image).await;
        for path in [
            format!("/v2/{repository}/tags/list?rev=99999999999"),
            format!("/v2/{repository}/referrers/{}?rev=99999999999", image.digest),
            "/v2/_catalog?n=1&rev=18446744073709551615".to_owned(),
        ] {
            env.get(path).await.is(200);
        }
    }
}
