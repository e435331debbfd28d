//! Range requests for blobs.

use bytes::Bytes;
use http::Method;
use tests::client::{HttpRequest, HttpResponse};

use crate::harness::{ALGORITHMS, Algorithm, ResponseAssertions, TestEnv, blob_path, cases};

async fn get_range(env: &TestEnv, path: &str, range: &str) -> HttpResponse {
    env.send(HttpRequest::new(Method::GET, path).header("range", format!("bytes={range}"))).await
}

async fn push_blob(env: &TestEnv, algorithm: Algorithm) -> (String, Bytes) {
    let (repository, content) = (env.repository(), env.bytes(2048));
    let digest = env.push(&repository, &content, algorithm).await;
    (blob_path(&repository, &digest), content)
}

async fn check_range(env: &TestEnv, range: &str, start: usize, end: usize) {
    for algorithm in ALGORITHMS {
        let (path, content) = push_blob(env, algorithm).await;
        let response = get_range(env, &path, range).await.is(206);
        let response = response.has("content-length", (end - start).to_string());
        let response = response.has("content-range", format!("bytes {start}-{}/2048", end - 1));
        let response = response.has("docker-content-digest", algorithm.digest(&content));
        assert_eq!(response.body, content[start..end]);
    }
}

async fn check_unsatisfiable(env: &TestEnv, range: &str) {
    for algorithm in ALGORITHMS {
        let (path, _) = push_blob(env, algorithm).await;
        get_range(env, &path, range).await.is(416).has("content-range", "bytes */2048");
    }
}

/// The parts of a multipart body, each with its `Content-Range`.
fn parse_multipart(response: &HttpResponse) -> Vec<(String, Bytes)> {
    let kind = response.header("content-type");
    let boundary = kind.strip_prefix("multipart/byteranges; boundary=").expect("parts have a boundary");
    let line = format!("--{}", boundary.trim_matches('"'));
    let (mut parts, mut rest) = (Vec::new(), response.body.clone());
    loop {
        let offset = rest.windows(line.len()).position(|window| window == line.as_bytes()).expect("a boundary");
        let after = rest.split_off(offset + line.len());
        if !parts.is_empty() {
            let (_, last): &mut (String, Bytes) = parts.last_mut().expect("at least one part");
            *last = rest.slice(..offset - 2);
            assert_eq!(rest.slice(offset - 2..offset), &b"\r\n"[..], "a line end before the boundary");
        }
        if after.starts_with(b"--") {
            return parts;
        }
        let end = after.windows(4).position(|window| window == b"\r\n\r\n").expect("a part has headers");
        let head = String::from_utf8_lossy(&after[..end]).to_lowercase();
        let range = head.lines().find_map(|line| line.strip_prefix("content-range: ")).expect("a part has its range");
        parts.push((range.to_owned(), Bytes::new()));
        rest = after.slice(end + 4..);
    }
}

cases! {
    async fn closed_range_is_206(env) {
        check_range(&env, "500-1499", 500, 1500).await;
    }

    async fn open_range_is_206(env) {
        check_range(&env, "500-", 500, 2048).await;
    }

    async fn suffix_range_is_206(env) {
        check_range(&env, "-500", 1548, 2048).await;
    }

    async fn range_end_is_clamped_to_blob_size(env) {
        check_range(&env, "2000-5000", 2000, 2048).await;
    }

    async fn reversed_range_is_416(env) {
        check_unsatisfiable(&env, "500-0").await;
    }

    async fn range_starting_past_blob_size_is_416(env) {
        check_unsatisfiable(&env, "5000-10000").await;
    }

    async fn multiple_ranges_return_multipart_body(env) {
        for algorithm in ALGORITHMS {
            let (path, content) = push_blob(&env, algorithm).await;
            let response = get_range(&env, &path, "0-9,100-199,-5").await.is(206);
            let response = response.has("docker-content-digest", algorithm.digest(&content));
            assert_eq!(response.header("content-length"), response.body.len().to_string());
            let expected = [(0, 10), (100, 200), (2043, 2048)];
            let expected = expected.map(|(from, to)| (format!("bytes {from}-{}/2048", to - 1), content.slice(from..to)));
            assert_eq!(parse_multipart(&response), expected);
        }
    }

    async fn unknown_range_unit_is_ignored(env) {
        let (path, content) = push_blob(&env, ALGORITHMS[0]).await;
        let request = HttpRequest::new(Method::GET, &path).header("range", "lines=1-2");
        assert_eq!(env.send(request).await.is(200).has("content-length", "2048").body, content);
    }

    async fn stale_if_range_returns_entire_blob(env) {
        let (path, content) = push_blob(&env, ALGORITHMS[0]).await;
        let request = |tag: &str| HttpRequest::new(Method::GET, &path).header("range", "bytes=0-9").header("if-range", tag);
        assert_eq!(env.send(request("\"sha256:other\"")).await.is(200).has("content-length", "2048").body, content);
        let fresh = format!("\"{}\"", ALGORITHMS[0].digest(&content));
        assert_eq!(env.send(request(&fresh)).await.is(206).body, content[..10]);
    }

    async fn head_ignores_a_range(env) {
        let (path, _) = push_blob(&env, ALGORITHMS[0]).await;
        let request = HttpRequest::new(Method::HEAD, &path).header("range", "bytes=0-9");
        let response = env.send(request).await.is(200).has("content-length", "2048").has("content-range", "");
        assert!(response.body.is_empty());
    }

    async fn early_client_disconnect_logs_no_error(env) {
        let (repository, content) = (env.repository(), env.bytes(3_000_000));
        let digest = env.push(&repository, &content, ALGORITHMS[0]).await;
        let mut open = env.open(HttpRequest::new(Method::GET, blob_path(&repository, &digest))).await;
        assert!(open.next().await.is_some_and(|bytes| bytes.is_ok()));
        drop(open);
        // The suite checks the node logs at shutdown and fails if an error was logged.
        env.head(blob_path(&repository, &digest)).await.is(200);
    }
}
