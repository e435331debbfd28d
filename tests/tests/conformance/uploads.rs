//! Successful upload sessions. The `chunked_*` cases also run against a cluster that advertises a minimum chunk size.

use bytes::Bytes;
use futures_util::stream;
use http::Method;
use tests::client::{HttpRequest, Payload};
use tests::registry::with_digest;
use tests::tripwire::Tripwire;
use tests::wait;

use crate::harness::{ALGORITHMS, OCTET_STREAM, ResponseAssertions, TestEnv, blob_path, cases, uploads_path};

/// Opens a session. Returns its location, content of just under three chunks, and the chunk size, which is the
/// advertised minimum but at least 1,024 bytes.
async fn start_chunked_upload(env: &TestEnv, repository: &str) -> (String, Bytes, usize) {
    let response = env.send(HttpRequest::new(Method::POST, uploads_path(repository))).await.is(202);
    let minimum = match response.header("oci-chunk-min-length") {
        "" => 0,
        text => text.parse::<usize>().expect("a minimum is a number"),
    };
    let chunk = minimum.max(1024);
    (response.location(), env.bytes(3 * chunk - 5), chunk)
}

/// Sends the first part of a PATCH body and then closes the connection.
async fn send_interrupted_patch(env: &TestEnv, location: &str, parts: Bytes) {
    let sent = std::sync::Arc::new(tokio::sync::Notify::new());
    let notify = sent.clone();
    let body = stream::unfold(Some(parts), move |left| {
        let notify = notify.clone();
        async move {
            match left {
                Some(bytes) => Some((bytes, None)),
                None => {
                    notify.notify_one();
                    std::future::pending().await
                }
            }
        }
    });
    let request = HttpRequest::new(Method::PATCH, location).header("content-type", OCTET_STREAM);
    let client = env.last_region();
    tokio::select! {
        _ = client.open_stream(request, body) => panic!("the request completed although its body did not"),
        () = sent.notified() => drop(client),
    }
}

cases! {
    async fn post_opens_a_session(env) {
        let repository = env.repository();
        let response = env.send(HttpRequest::new(Method::POST, uploads_path(&repository))).await.is(202).has("range", "0-0");
        let location = response.location();
        let id = location.strip_prefix(&uploads_path(&repository)).expect("the Location is below the repository's uploads");
        assert!(!response.header("docker-upload-uuid").is_empty());
        assert!(id.contains(response.header("docker-upload-uuid")), "{location} does not contain the UUID");
        assert!(!id.contains('/'), "{location} has more than one segment after uploads/");
        let uuid = response.header("docker-upload-uuid");
        assert_eq!(uuid.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12], "{uuid}");
    }

    async fn single_put_uploads_blob(env) {
        let (repository, content) = (env.repository(), env.bytes(4096));
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&content);
            let location = env.start_upload(&repository).await;
            let response = env.finish_upload(&location, &digest, &content).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn accepts_patch_without_length_or_range(env) {
        let (repository, content) = (env.repository(), env.bytes(4096));
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&content);
            let location = env.start_upload(&repository).await;
            let request = HttpRequest::new(Method::PATCH, location).header("content-type", OCTET_STREAM);
            let response = env.send(request.payload(Payload::Chunked(content.clone()))).await.is(202);
            let response = env.finish_upload(&response.location(), &digest, b"").await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn accepts_single_patch_with_range(env) {
        let (repository, content) = (env.repository(), env.bytes(512));
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&content);
            let location = env.start_upload(&repository).await;
            let response = env.patch(&location, 0, &content).await.is(202);
            let response = env.finish_upload(&response.location(), &digest, b"").await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn chunked_upload_finishes_with_empty_put(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let (mut location, content, chunk) = start_chunked_upload(&env, &repository).await;
            for (index, part) in content.chunks(chunk).enumerate() {
                location = env.patch(&location, index * chunk, part).await.is(202).location();
            }
            let digest = algorithm.digest(&content);
            let response = env.finish_upload(&location, &digest, b"").await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn chunked_upload_sends_last_chunk_in_put(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let (mut location, content, chunk) = start_chunked_upload(&env, &repository).await;
            for index in 0..2 {
                let part = &content[index * chunk..(index + 1) * chunk];
                location = env.patch(&location, index * chunk, part).await.is(202).location();
            }
            let digest = algorithm.digest(&content);
            let last = content.slice(2 * chunk..);
            let request = HttpRequest::new(Method::PUT, with_digest(&location, &digest))
                .header("content-range", format!("{}-{}", 2 * chunk, content.len() - 1))
                .payload(Payload::Literal(last));
            let response = env.send(request).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn new_session_reports_empty_range(env) {
        let location = env.start_upload(&env.repository()).await;
        env.get(location).await.is(204).has("range", "0-0");
    }

    async fn chunked_upload_survives_rejected_put(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let (location, content, chunk) = start_chunked_upload(&env, &repository).await;
            let digest = algorithm.digest(&content);
            let location = env.patch(&location, 0, &content[..chunk]).await.is(202).location();
            let last = |location: &str| {
                HttpRequest::new(Method::PUT, with_digest(location, &digest))
                    .header("content-range", format!("{}-{}", 2 * chunk, content.len() - 1))
                    .payload(Payload::Literal(content.slice(2 * chunk..)))
            };
            let location = env.send(last(&location)).await.is(416).location();
            let location = env.patch(&location, chunk, &content[chunk..2 * chunk]).await.is(202).location();
            let response = env.send(last(&location)).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn chunked_upload_survives_rejected_patch(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let (location, content, chunk) = start_chunked_upload(&env, &repository).await;
            env.patch(&location, chunk, &content[chunk..2 * chunk]).await.is(416);
            env.patch(&location, 0, &content[..chunk]).await.is(202);
            env.patch(&location, 2 * chunk, &content[2 * chunk..]).await.is(416);
            env.patch(&location, chunk, &content[chunk..2 * chunk]).await.is(202);
            env.patch(&location, 0, &content[..chunk]).await.is(416);
            let location = env.patch(&location, 2 * chunk, &content[2 * chunk..]).await.is(202).location();
            let digest = algorithm.digest(&content);
            let response = env.finish_upload(&location, &digest, b"").await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn accepts_location_with_rewritten_query(env) {
        let (repository, content) = (env.repository(), env.bytes(300));
        let digest = ALGORITHMS[0].digest(&content);
        let location = env.start_upload(&repository).await;
        let rewritten = |location: &str, extra: &[(&str, &str)]| {
            let (path, query) = location.split_once('?').unwrap_or((location, ""));
            let mut pairs: Vec<String> = query.split('&').filter(|pair| !pair.is_empty()).map(str::to_owned).collect();
            pairs.extend(extra.iter().map(|(name, value)| format!("{name}={}", value.replace(':', "%3A"))));
            pairs.sort();
            format!("{path}?{}", pairs.join("&"))
        };
        let location = env.patch(&rewritten(&location, &[]), 0, &content[..100]).await.is(202).location();
        env.get(rewritten(&location, &[("digest", &digest)])).await.is(204).has("range", "0-99");
        let request = HttpRequest::new(Method::PUT, rewritten(&location, &[("digest", &digest)]));
        let response = env.send(request.payload(Payload::Literal(content.slice(100..)))).await.created(&digest);
        env.assert_location_serves(&response, &content).await;
    }

    async fn empty_session_can_be_cancelled(env) {
        let location = env.start_upload(&env.repository()).await;
        env.delete(&location).await.is(204);
        env.get(&location).await.refused(404, "BLOB_UPLOAD_UNKNOWN");
    }

    async fn nonempty_session_can_be_cancelled(env) {
        let location = env.start_upload(&env.repository()).await;
        let location = env.patch(&location, 0, &env.bytes(300)).await.is(202).location();
        env.delete(&location).await.is(204);
        env.get(&location).await.refused(404, "BLOB_UPLOAD_UNKNOWN");
    }

    async fn chunked_upload_returns_location_and_range(env) {
        let repository = env.repository();
        let (mut location, content, chunk) = start_chunked_upload(&env, &repository).await;
        for (index, part) in content.chunks(chunk).enumerate() {
            let last = index * chunk + part.len() - 1;
            let response = env.patch(&location, index * chunk, part).await.is(202).has("range", format!("0-{last}"));
            location = response.location();
        }
    }

    async fn earlier_locations_stay_valid(env) {
        let content = env.bytes(900);
        let first = env.start_upload(&env.repository()).await;
        let second = env.patch(&first, 0, &content[..300]).await.is(202).location();
        let third = env.patch(&second, 300, &content[300..]).await.is(202).location();
        for location in [first, second, third] {
            let response = env.get(location).await.is(204).has("range", "0-899");
            response.location();
        }
    }

    async fn upload_resumes_after_disconnect(env) {
        let (repository, content) = (env.repository(), env.bytes(600_000));
        // If the connection closed before any bytes arrived, the session is still empty, so try again. Each attempt has
        // its own session, because a late PATCH without a range would append to the next one.
        let (location, received) = wait::until("an interrupted PATCH to store bytes", tests::cluster::WAIT_TIMEOUT, || async {
            let location = env.start_upload(&repository).await;
            send_interrupted_patch(&env, &location, content.slice(..400_000)).await;
            let started = tokio::time::Instant::now();
            while started.elapsed() < std::time::Duration::from_secs(5) {
                let response = env.get(&location).await.is(204);
                let last: usize = response.header("range").trim_start_matches("0-").parse().expect("a range");
                if last > 0 {
                    return Ok((location, last + 1));
                }
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
            Err("the session is empty".to_owned())
        })
        .await;
        assert!(received <= 400_000, "the session has more bytes than were sent");
        env.patch(&location, received, &content[received..]).await.is(202).has("range", "0-599999");
        let digest = ALGORITHMS[0].digest(&content);
        let response = env.finish_upload(&location, &digest, b"").await.created(&digest);
        env.assert_location_serves(&response, &content).await;
    }

    async fn digest_algorithm_may_be_announced(env) {
        let (repository, content) = (env.repository(), env.bytes(100));
        let path = format!("{}?digest-algorithm=sha512", uploads_path(&repository));
        let location = env.send(HttpRequest::new(Method::POST, path)).await.is(202).location();
        let digest = ALGORITHMS[1].digest(&content);
        env.finish_upload(&location, &digest, &content).await.created(&digest);
    }

    async fn unknown_digest_algorithm_is_400(env) {
        let path = format!("{}?digest-algorithm=md5", uploads_path(&env.repository()));
        env.send(HttpRequest::new(Method::POST, path)).await.refused(400, "DIGEST_INVALID");
    }

    async fn empty_post_with_json_content_type_opens_session(env) {
        let request = HttpRequest::new(Method::POST, uploads_path(&env.repository())).header("content-type", "application/json");
        env.send(request).await.is(202).location();
    }

    async fn unknown_query_parameters_are_ignored(env) {
        let upstream = Tripwire::listen();
        let path = format!("{}?origin={host}&ns={host}", uploads_path(&env.repository()), host = upstream.address());
        env.send(HttpRequest::new(Method::POST, path)).await.is(202).location();
        upstream.assert_untouched();
    }

    async fn chunked_upload_accepts_chunks_below_minimum(env) {
        let (repository, content) = (env.repository(), env.bytes(7));
        for algorithm in ALGORITHMS {
            let mut location = env.start_upload(&repository).await;
            for (offset, byte) in content.iter().enumerate() {
                location = env.patch(&location, offset, &[*byte]).await.is(202).location();
            }
            let digest = algorithm.digest(&content);
            let response = env.finish_upload(&location, &digest, b"").await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn only_one_concurrent_patch_per_offset_succeeds(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let contents = [env.bytes(200_000), env.bytes(200_000)];
            let location = env.start_upload(&repository).await;
            let (one, other) = tokio::join!(env.patch(&location, 0, &contents[0]), env.patch(&location, 0, &contents[1]));
            let content = match (one.status.as_u16(), other.status.as_u16()) {
                (202, 416) => &contents[0],
                (416, 202) => &contents[1],
                both => panic!("expected one 202 and one 416, got {both:?}"),
            };
            let digest = algorithm.digest(content);
            let response = env.finish_upload(&location, &digest, b"").await.created(&digest);
            env.assert_location_serves(&response, content).await;
        }
    }

    async fn final_put_is_idempotent(env) {
        let (repository, content) = (env.repository(), env.bytes(5000));
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&content);
            let location = env.start_upload(&repository).await;
            env.patch(&location, 0, &content).await.is(202);
            for _ in 0..4 {
                let response = env.finish_upload(&location, &digest, b"").await.created(&digest);
                env.assert_location_serves(&response, &content).await;
            }
            env.head(blob_path(&repository, &digest)).await.is(200);
        }
    }
}
