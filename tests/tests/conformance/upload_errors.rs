//! Rejected upload requests, and the state of the session afterwards.

use bytes::Bytes;
use http::Method;
use tests::client::{HttpRequest, Payload};
use tests::registry::with_digest;

use crate::harness::{ALGORITHMS, ResponseAssertions, TestEnv, blob_path, cases, uploads_path};

/// A well-formed digest that does not match the uploaded bytes.
fn wrong_digest(index: usize) -> String {
    ALGORITHMS[index].digest(b"other bytes than those that were sent")
}

/// Opens a session, uploads `content`, and returns the location.
async fn session_with(env: &TestEnv, repository: &str, content: &[u8]) -> String {
    let location = env.start_upload(repository).await;
    if content.is_empty() { location } else { env.patch(&location, 0, content).await.is(202).location() }
}

/// Asserts that every method on the session returns 404.
async fn assert_session_unknown(env: &TestEnv, location: &str) {
    env.patch(location, 0, b"bytes").await.refused(404, "BLOB_UPLOAD_UNKNOWN");
    env.finish_upload(location, &ALGORITHMS[0].digest(b"bytes"), b"bytes").await.refused(404, "BLOB_UPLOAD_UNKNOWN");
    env.get(location).await.refused(404, "BLOB_UPLOAD_UNKNOWN");
    env.delete(location).await.refused(404, "BLOB_UPLOAD_UNKNOWN");
}

cases! {
    async fn first_chunk_at_nonzero_offset_is_416(env) {
        let content = env.bytes(2048);
        let location = env.start_upload(&env.repository()).await;
        env.patch(&location, 1024, &content[1024..]).await.is(416);
    }

    async fn chunk_that_leaves_a_gap_is_416(env) {
        let content = env.bytes(3067);
        let location = session_with(&env, &env.repository(), &content[..1024]).await;
        env.patch(&location, 2048, &content[2048..]).await.is(416);
    }

    async fn duplicate_chunk_is_416(env) {
        let content = env.bytes(2048);
        let location = session_with(&env, &env.repository(), &content).await;
        env.patch(&location, 0, &content[..1024]).await.is(416);
    }

    async fn final_chunk_after_gap_is_416(env) {
        let (repository, content) = (env.repository(), env.bytes(3067));
        for algorithm in ALGORITHMS {
            let location = session_with(&env, &repository, &content[..1024]).await;
            let request = HttpRequest::new(Method::PUT, with_digest(&location, &algorithm.digest(&content)));
            let request = request.header("content-range", "2048-3066").payload(Payload::Literal(content.slice(2048..)));
            env.send(request).await.is(416);
            env.get(&location).await.is(204).has("range", "0-1023");
        }
    }

    async fn url_of_rejected_put_reports_range(env) {
        let (repository, content) = (env.repository(), env.bytes(3067));
        for algorithm in ALGORITHMS {
            let location = session_with(&env, &repository, &content[..1024]).await;
            let url = with_digest(&location, &algorithm.digest(&content));
            let request = HttpRequest::new(Method::PUT, &url).header("content-range", "2048-3066");
            env.send(request.payload(Payload::Literal(content.slice(2048..)))).await.is(416);
            let location = env.get(&url).await.is(204).has("range", "0-1023").location();
            env.patch(&location, 1024, &content[1024..]).await.is(202);
        }
    }

    async fn url_of_rejected_patch_reports_range(env) {
        let content = env.bytes(2048);
        let location = env.start_upload(&env.repository()).await;
        env.patch(&location, 1024, &content[1024..]).await.is(416);
        env.get(&location).await.is(204).has("range", "0-0").location();
    }

    async fn wrong_digest_in_monolithic_put_is_400(env) {
        let (repository, content) = (env.repository(), env.bytes(500));
        for index in 0..2 {
            let location = env.start_upload(&repository).await;
            env.finish_upload(&location, &wrong_digest(index), &content).await.refused(400, "DIGEST_INVALID");
            env.assert_not_found(&blob_path(&repository, &wrong_digest(index))).await;
        }
    }

    async fn wrong_digest_after_chunks_is_400(env) {
        let (repository, content) = (env.repository(), env.bytes(500));
        for index in 0..2 {
            let mut location = env.start_upload(&repository).await;
            for (number, chunk) in content.chunks(200).enumerate() {
                location = env.patch(&location, number * 200, chunk).await.is(202).location();
            }
            env.finish_upload(&location, &wrong_digest(index), b"").await.refused(400, "DIGEST_INVALID");
            env.assert_not_found(&blob_path(&repository, &wrong_digest(index))).await;
        }
    }

    async fn wrong_digest_after_a_stream_is_400(env) {
        let (repository, content) = (env.repository(), env.bytes(500));
        for index in 0..2 {
            let location = env.start_upload(&repository).await;
            let request = HttpRequest::new(Method::PATCH, location).payload(Payload::Chunked(content.clone()));
            let location = env.send(request).await.is(202).location();
            env.finish_upload(&location, &wrong_digest(index), b"").await.refused(400, "DIGEST_INVALID");
            env.assert_not_found(&blob_path(&repository, &wrong_digest(index))).await;
        }
    }

    async fn out_of_order_patch_is_discarded_and_reports_offset(env) {
        let (repository, content) = (env.repository(), env.bytes(3067));
        let location = session_with(&env, &repository, &content[..1024]).await;
        let refused = env.patch(&location, 2048, &content[2048..]).await.refused(416, "BLOB_UPLOAD_INVALID");
        let refused = refused.has("range", "0-1023");
        let resume_at = refused.location();
        env.get(&resume_at).await.is(204).has("range", "0-1023");
        env.patch(&resume_at, 1024, &content[1024..]).await.is(202).has("range", "0-3066");
    }

    async fn out_of_order_first_patch_reports_empty_range(env) {
        let (repository, content) = (env.repository(), env.bytes(2048));
        let location = env.start_upload(&repository).await;
        let refused = env.patch(&location, 1024, &content[1024..]).await.refused(416, "BLOB_UPLOAD_INVALID");
        let resume_at = refused.has("range", "0-0").location();
        env.patch(&resume_at, 0, &content).await.is(202).has("range", "0-2047");
    }

    async fn out_of_order_put_is_discarded_and_reports_offset(env) {
        let (repository, content) = (env.repository(), env.bytes(3067));
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&content);
            let location = session_with(&env, &repository, &content[..1024]).await;
            let request = HttpRequest::new(Method::PUT, with_digest(&location, &digest)).header("content-range", "2048-3066");
            let refused = env.send(request.payload(Payload::Literal(content.slice(2048..)))).await;
            let resume_at = refused.refused(416, "BLOB_UPLOAD_INVALID").has("range", "0-1023").location();
            let response = env.finish_upload(&resume_at, &digest, &content[1024..]).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn out_of_order_chunk_is_416_before_body_completes(env) {
        let location = env.start_upload(&env.repository()).await;
        let request = HttpRequest::new(Method::PATCH, &location).header("content-range", "1000000-80999999");
        let refused = env.send_endless(request, env.bytes(100_000)).await.refused(416, "BLOB_UPLOAD_INVALID");
        refused.has("range", "0-0").location();
        let request = HttpRequest::new(Method::PUT, with_digest(&location, &wrong_digest(0))).header("content-range", "1000000-80999999");
        env.send_endless(request, env.bytes(100_000)).await.refused(416, "BLOB_UPLOAD_INVALID");
    }

    async fn unknown_session_is_404(env) {
        let repository = env.repository();
        let never = format!("{}{}", uploads_path(&repository), "00000000-0000-4000-8000-000000000000");
        assert_session_unknown(&env, &never).await;
        assert_session_unknown(&env, &format!("{}x", uploads_path(&repository))).await;
    }

    async fn cancelled_session_is_404(env) {
        let location = env.start_upload(&env.repository()).await;
        env.delete(&location).await.is(204);
        assert_session_unknown(&env, &location).await;
    }

    async fn session_of_another_repository_is_404(env) {
        let (first_repository, other_repository) = (env.repository(), env.repository());
        let location = env.start_upload(&first_repository).await;
        assert_session_unknown(&env, &location.replace(&first_repository, &other_repository)).await;
        env.get(&location).await.is(204);
    }

    async fn tampered_session_is_404(env) {
        let location = env.start_upload(&env.repository()).await;
        let id = location.rsplit_once('/').map_or(0, |(head, _)| head.len() + 1);
        for position in [id, id + 9, location.len() - 1] {
            let other = if &location[position..=position] == "0" { "1" } else { "0" };
            let tampered = format!("{}{other}{}", &location[..position], &location[position + 1..]);
            assert_session_unknown(&env, &tampered).await;
        }
        env.get(&location).await.is(204).has("range", "0-0");
    }

    async fn put_without_valid_digest_is_400(env) {
        let content = env.bytes(100);
        let location = session_with(&env, &env.repository(), &content).await;
        env.send(HttpRequest::new(Method::PUT, &location)).await.refused(400, "DIGEST_INVALID");
        for digest in ["", "sha256:short", "sha512:short", "sha256", "md5:d41d8cd98f00b204e9800998ecf8427e"] {
            env.finish_upload(&location, digest, b"").await.refused(400, "DIGEST_INVALID");
        }
        env.get(&location).await.is(204).has("range", "0-99");
        let digest = ALGORITHMS[0].digest(&content);
        env.finish_upload(&location, &digest, b"").await.created(&digest);
    }

    async fn invalid_content_range_is_400_and_keeps_offset(env) {
        let content = env.bytes(100);
        let location = session_with(&env, &env.repository(), &content).await;
        for range in ["bytes 100-109/110", "100", "100-x", "109-100", "100-110", "100-108"] {
            let request = HttpRequest::new(Method::PATCH, &location).header("content-range", range);
            let response = env.send(request.payload(Payload::Literal(Bytes::from_static(b"0123456789")))).await.is(400);
            let code = response.code();
            assert!(["SIZE_INVALID", "BLOB_UPLOAD_INVALID"].contains(&code.as_str()), "{range}: {code}");
            env.get(&location).await.is(204).has("range", "0-99");
            let request = HttpRequest::new(Method::PUT, with_digest(&location, &wrong_digest(0))).header("content-range", range);
            let response = env.send(request.payload(Payload::Literal(Bytes::from_static(b"0123456789")))).await.is(400);
            let code = response.code();
            assert!(["SIZE_INVALID", "BLOB_UPLOAD_INVALID"].contains(&code.as_str()), "{range}: {code}");
            env.get(&location).await.is(204).has("range", "0-99");
        }
    }

    async fn length_mismatch_is_400_and_keeps_offset(env) {
        let content = env.bytes(100);
        let location = session_with(&env, &env.repository(), &content).await;
        for range in ["100-110", "100-108"] {
            let request = HttpRequest::new(Method::PATCH, &location).header("content-range", range);
            let response = env.send(request.payload(Payload::Chunked(Bytes::from_static(b"0123456789")))).await.is(400);
            let code = response.code();
            assert!(["SIZE_INVALID", "BLOB_UPLOAD_INVALID"].contains(&code.as_str()), "{range}: {code}");
            env.get(&location).await.is(204).has("range", "0-99");
        }
        let digest = ALGORITHMS[0].digest(&content);
        env.finish_upload(&location, &digest, b"").await.created(&digest);
    }

    async fn upload_errors_are_identical_in_all_regions(env) {
        let (repository, content) = (env.repository(), env.bytes(300));
        let location = session_with(&env, &repository, &content[..100]).await;
        for _ in 0..3 {
            env.patch(&location, 200, &content[200..]).await.refused(416, "BLOB_UPLOAD_INVALID").has("range", "0-99");
            env.get(&location).await.is(204).has("range", "0-99");
        }
        let digest = ALGORITHMS[0].digest(&content);
        env.finish_upload(&location, &digest, &content[100..]).await.created(&digest);
        for _ in 0..3 {
            env.finish_upload(&location, &digest, b"").await.created(&digest);
        }
        env.delete(&location).await.refused(404, "BLOB_UPLOAD_UNKNOWN");
    }
}
