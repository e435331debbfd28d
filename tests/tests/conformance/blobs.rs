//! Blob pulls with GET and HEAD.

use bytes::Bytes;
use http::Method;
use tests::client::{HttpRequest, Payload};
use tests::registry::with_digest;

use crate::harness::{ALGORITHMS, ResponseAssertions, TestEnv, blob_path, cases};

async fn assert_empty_blob(env: &TestEnv, repository: &str, digest: &str) {
    let response = env.head(blob_path(repository, digest)).await.is(200).has("content-length", "0");
    response.has("docker-content-digest", digest);
    let response = env.get(blob_path(repository, digest)).await.is(200).has("content-length", "0");
    assert!(response.has("docker-content-digest", digest).body.is_empty());
}

cases! {
    async fn get_of_unknown_blob_is_404(env) {
        let repository = env.repository();
        env.push(&repository, b"something else", ALGORITHMS[0]).await;
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&env.bytes(20));
            env.get(blob_path(&repository, &digest)).await.refused(404, "BLOB_UNKNOWN");
            env.get(blob_path(&env.repository(), &digest)).await.refused(404, "BLOB_UNKNOWN");
        }
    }

    async fn get_returns_pushed_bytes(env) {
        let (repository, content) = (env.repository(), env.bytes(5000));
        for algorithm in ALGORITHMS {
            let digest = env.push(&repository, &content, algorithm).await;
            let request = HttpRequest::new(Method::GET, blob_path(&repository, &digest)).header("accept-encoding", "gzip");
            let response = env.send(request).await.is(200).has("docker-content-digest", &digest).has("content-length", "5000");
            let response = response.has("content-encoding", "").has("transfer-encoding", "");
            assert_eq!(response.body, content);
        }
    }

    async fn head_returns_blob_length_and_digest(env) {
        let (repository, content) = (env.repository(), env.bytes(5000));
        for algorithm in ALGORITHMS {
            let digest = env.push(&repository, &content, algorithm).await;
            let response = env.head(blob_path(&repository, &digest)).await.is(200);
            let response = response.has("docker-content-digest", &digest).has("content-length", "5000");
            assert!(response.body.is_empty());
        }
    }

    async fn empty_blob_uploads_by_put_without_length(env) {
        for algorithm in ALGORITHMS {
            let (repository, digest) = (env.repository(), algorithm.digest(b""));
            let location = env.start_upload(&repository).await;
            let request = HttpRequest::new(Method::PUT, with_digest(&location, &digest)).payload(Payload::Chunked(Bytes::new()));
            env.send(request).await.created(&digest);
            assert_empty_blob(&env, &repository, &digest).await;
        }
    }

    async fn empty_blob_uploads_by_empty_patch(env) {
        for algorithm in ALGORITHMS {
            let (repository, digest) = (env.repository(), algorithm.digest(b""));
            let location = env.start_upload(&repository).await;
            let request = HttpRequest::new(Method::PATCH, &location).payload(Payload::Chunked(Bytes::new()));
            let location = env.send(request).await.is(202).location();
            env.finish_upload(&location, &digest, b"").await.created(&digest);
            assert_empty_blob(&env, &repository, &digest).await;
        }
    }

    async fn empty_json_blob_can_be_pushed_and_deleted_repeatedly(env) {
        let repository = env.repository();
        for algorithm in [ALGORITHMS, ALGORITHMS, ALGORITHMS].concat() {
            let digest = env.push(&repository, b"{}", algorithm).await;
            let path = blob_path(&repository, &digest);
            env.head(&path).await.is(200).has("content-length", "2").has("docker-content-digest", &digest);
            let response = env.get(&path).await.is(200).has("content-length", "2").has("docker-content-digest", &digest);
            assert_eq!(response.body, &b"{}"[..]);
            env.delete(&path).await.is(202);
            env.assert_not_found(&path).await;
        }
    }

    async fn malformed_blob_digest_is_400(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let digest = env.push(&repository, b"{}", algorithm).await;
            let (kind, hex) = digest.split_once(':').expect("a digest has an algorithm");
            let wrong = [
                format!("{kind}:{}", hex.to_uppercase()),
                format!("{kind}:{}", &hex[1..]),
                format!("{kind}:{hex}0"),
                format!("{}:{hex}", kind.to_uppercase()),
                format!("md5:{}", &hex[..32]),
                format!("{kind}:"),
            ];
            for wrong in &wrong {
                env.get(blob_path(&repository, wrong)).await.refused(400, "DIGEST_INVALID");
                let head = env.head(blob_path(&repository, wrong)).await.is(400);
                assert!(head.body.is_empty());
            }
        }
        let crossed = ALGORITHMS[1].digest(b"{}").replace("sha512", "sha256");
        env.get(blob_path(&repository, &crossed)).await.refused(400, "DIGEST_INVALID");
    }

    async fn blob_of_another_repository_is_404(env) {
        let (first_repository, other_repository, content) = (env.repository(), env.repository(), env.bytes(40));
        env.push(&first_repository, b"{}", ALGORITHMS[0]).await;
        for algorithm in ALGORITHMS {
            let digest = env.push(&other_repository, &content, algorithm).await;
            env.get(blob_path(&first_repository, &digest)).await.refused(404, "BLOB_UNKNOWN");
            env.assert_not_found(&blob_path(&first_repository, &digest)).await;
            env.head(blob_path(&other_repository, &digest)).await.is(200);
        }
    }

    async fn sha256_and_sha512_blobs_are_independent(env) {
        let (repository, content) = (env.repository(), env.bytes(40));
        let digest = env.push(&repository, &content, ALGORITHMS[0]).await;
        env.get(blob_path(&repository, &ALGORITHMS[1].digest(&content))).await.refused(404, "BLOB_UNKNOWN");
        let other = env.push(&repository, &content, ALGORITHMS[1]).await;
        env.delete(blob_path(&repository, &digest)).await.is(202);
        env.assert_not_found(&blob_path(&repository, &digest)).await;
        assert_eq!(env.get(blob_path(&repository, &other)).await.is(200).body, content);
    }

    async fn blob_response_is_never_compressed(env) {
        let (repository, content) = (env.repository(), env.bytes(3000));
        for algorithm in ALGORITHMS {
            let digest = env.push(&repository, &content, algorithm).await;
            let request = HttpRequest::new(Method::GET, blob_path(&repository, &digest)).header("accept-encoding", "zstd, gzip");
            let response = env.send(request).await.is(200).has("content-encoding", "").has("accept-ranges", "bytes");
            let response = response.has("etag", format!("\"{digest}\"")).has("content-length", "3000");
            assert_eq!(response.body, content);
        }
    }

    async fn matching_etag_is_304(env) {
        let (repository, content) = (env.repository(), env.bytes(3000));
        for algorithm in ALGORITHMS {
            let digest = env.push(&repository, &content, algorithm).await;
            let tag = format!("\"{digest}\"");
            let request = HttpRequest::new(Method::GET, blob_path(&repository, &digest));
            let response = env.send(request.clone().header("if-none-match", &tag)).await.is(304).has("etag", &tag);
            assert!(response.body.is_empty());
            env.send(request.header("if-none-match", "\"sha256:other\"")).await.is(200);
        }
    }
}
