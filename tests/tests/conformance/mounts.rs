//! Single-POST uploads and cross-repository blob mounts.

use bytes::Bytes;
use http::Method;
use tests::client::{HttpRequest, Payload};

use crate::harness::{ALGORITHMS, OCTET_STREAM, ResponseAssertions, blob_path, cases, uploads_path};

cases! {
    async fn single_post_uploads_blob(env) {
        let (repository, content) = (env.repository(), env.bytes(2000));
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&content);
            let request = HttpRequest::new(Method::POST, format!("{}?digest={digest}", uploads_path(&repository)));
            let request = request.header("content-type", OCTET_STREAM).payload(Payload::Literal(content.clone()));
            let response = env.send(request).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn single_post_uploads_empty_blob_without_length(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(b"");
            let request = HttpRequest::new(Method::POST, format!("{}?digest={digest}", uploads_path(&repository)));
            let response = env.send(request.payload(Payload::Chunked(Bytes::new()))).await.created(&digest);
            env.assert_location_serves(&response, b"").await;
        }
    }

    async fn query_values_may_be_percent_encoded(env) {
        let (source, content) = (env.repository(), env.bytes(1500));
        for algorithm in ALGORITHMS {
            let (posted, put, mounted, anonymous) = (env.repository(), env.repository(), env.repository(), env.repository());
            let digest = algorithm.digest(&content);
            let encoded = digest.replace(':', "%3A");
            let request = HttpRequest::new(Method::POST, format!("{}?digest={encoded}", uploads_path(&posted)));
            let response = env.send(request.payload(Payload::Literal(content.clone()))).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
            let location = env.start_upload(&put).await;
            let response = env.finish_upload(&location, &encoded.replace("%3A", "%3a"), &content).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
            env.push(&source, &content, algorithm).await;
            let from = source.replace('/', "%2F");
            for (repository, from) in [(&mounted, format!("&from={from}")), (&anonymous, String::new())] {
                let path = format!("{}?mount={encoded}{from}", uploads_path(repository));
                let response = env.send(HttpRequest::new(Method::POST, path)).await.created(&digest);
                assert_eq!(response.location(), blob_path(repository, &digest));
                env.assert_location_serves(&response, &content).await;
            }
            // The registry decodes before it validates: these name a different repository and an invalid digest.
            let path = format!("{}?mount={encoded}&from={from}%2Fother", uploads_path(&env.repository()));
            env.send(HttpRequest::new(Method::POST, path)).await.is(202);
            let path = format!("{}?mount={}", uploads_path(&env.repository()), encoded.replace("sha", "sha%20"));
            env.send(HttpRequest::new(Method::POST, path)).await.refused(400, "DIGEST_INVALID");
        }
    }

    async fn single_post_with_wrong_digest_is_400(env) {
        let (repository, content) = (env.repository(), env.bytes(2000));
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(b"other bytes");
            let request = HttpRequest::new(Method::POST, format!("{}?digest={digest}", uploads_path(&repository)));
            env.send(request.payload(Payload::Literal(content.clone()))).await.refused(400, "DIGEST_INVALID");
            env.assert_not_found(&blob_path(&repository, &digest)).await;
        }
    }

    async fn mount_from_a_repository_is_201(env) {
        let (target, source, content) = (env.repository(), env.repository(), env.bytes(900));
        for algorithm in ALGORITHMS {
            let digest = env.push(&source, &content, algorithm).await;
            let path = format!("{}?mount={digest}&from={source}", uploads_path(&target));
            let response = env.send(HttpRequest::new(Method::POST, path)).await.created(&digest);
            assert!(response.location().starts_with(&format!("/v2/{target}/blobs/")));
            env.assert_location_serves(&response, &content).await;
            env.head(blob_path(&target, &digest)).await.is(200).has("content-length", "900");
        }
    }

    async fn mount_without_a_source_is_201(env) {
        let (target, source, content) = (env.repository(), env.repository(), env.bytes(900));
        for algorithm in ALGORITHMS {
            let digest = env.push(&source, &content, algorithm).await;
            let path = format!("{}?mount={digest}", uploads_path(&target));
            let response = env.send(HttpRequest::new(Method::POST, path)).await.created(&digest);
            assert!(response.location().starts_with(&format!("/v2/{target}/blobs/")));
            env.assert_location_serves(&response, &content).await;
            env.head(blob_path(&target, &digest)).await.is(200).has("content-length", "900");
        }
    }

    async fn mount_of_unknown_blob_opens_session(env) {
        let (target, source, content) = (env.repository(), env.repository(), env.bytes(900));
        env.push(&source, b"{}", ALGORITHMS[0]).await;
        for algorithm in ALGORITHMS {
            let digest = algorithm.digest(&content);
            let path = format!("{}?mount={digest}&from={source}", uploads_path(&target));
            let location = env.send(HttpRequest::new(Method::POST, path)).await.is(202).location();
            let response = env.finish_upload(&location, &digest, &content).await.created(&digest);
            env.assert_location_serves(&response, &content).await;
        }
    }

    async fn mount_from_wrong_repository_opens_session(env) {
        let (target, source, other, content) = (env.repository(), env.repository(), env.repository(), env.bytes(100));
        env.push(&other, b"{}", ALGORITHMS[0]).await;
        for algorithm in ALGORITHMS {
            let digest = env.push(&source, &content, algorithm).await;
            for from in [other.clone(), env.repository(), "Not%20A//Name".to_owned()] {
                let path = format!("{}?mount={digest}&from={from}", uploads_path(&target));
                env.send(HttpRequest::new(Method::POST, path)).await.is(202).location();
                env.assert_not_found(&blob_path(&target, &digest)).await;
            }
        }
    }

    async fn mount_of_deleted_blob_opens_session(env) {
        let (target, source, content) = (env.repository(), env.repository(), env.bytes(100));
        let digest = env.push(&source, &content, ALGORITHMS[0]).await;
        env.delete(blob_path(&source, &digest)).await.is(202);
        for from in [String::new(), format!("&from={source}")] {
            let path = format!("{}?mount={digest}{from}", uploads_path(&target));
            let location = env.send(HttpRequest::new(Method::POST, path)).await.is(202).location();
            env.delete(&location).await.is(204);
        }
    }

    async fn mounted_blob_is_deleted_per_repository(env) {
        let (target, source, content) = (env.repository(), env.repository(), env.bytes(900));
        for algorithm in ALGORITHMS {
            let digest = env.push(&source, &content, algorithm).await;
            let path = format!("{}?mount={digest}&from={source}", uploads_path(&target));
            env.send(HttpRequest::new(Method::POST, path)).await.created(&digest);
            env.delete(blob_path(&target, &digest)).await.is(202);
            env.assert_not_found(&blob_path(&target, &digest)).await;
            env.head(blob_path(&source, &digest)).await.is(200);
            env.delete(blob_path(&source, &digest)).await.is(202);
            env.assert_not_found(&blob_path(&source, &digest)).await;
        }
    }

    async fn blob_mounted_without_source_is_deleted_per_repository(env) {
        let (target, source, content) = (env.repository(), env.repository(), env.bytes(900));
        for algorithm in ALGORITHMS {
            let digest = env.push(&source, &content, algorithm).await;
            for [first, second] in [[&target, &source], [&source, &target]] {
                // The second iteration mounts in the opposite direction.
                let path = format!("{}?mount={digest}", uploads_path(first));
                env.send(HttpRequest::new(Method::POST, path)).await.created(&digest);
                env.delete(blob_path(first, &digest)).await.is(202);
                env.assert_not_found(&blob_path(first, &digest)).await;
                assert_eq!(env.get(blob_path(second, &digest)).await.is(200).body, content);
                env.push(first, &content, algorithm).await;
            }
            for repository in [&source, &target] {
                env.delete(blob_path(repository, &digest)).await.is(202);
                env.assert_not_found(&blob_path(repository, &digest)).await;
            }
            let path = format!("{}?mount={digest}", uploads_path(&target));
            env.delete(env.send(HttpRequest::new(Method::POST, path)).await.is(202).location()).await.is(204);
        }
    }

    async fn session_of_failed_mount_can_be_cancelled(env) {
        let (target, source) = (env.repository(), env.repository());
        let path = format!("{}?mount={}&from={source}", uploads_path(&target), ALGORITHMS[0].digest(b"nowhere"));
        let location = env.send(HttpRequest::new(Method::POST, path)).await.is(202).location();
        env.delete(&location).await.is(204);
        env.get(&location).await.refused(404, "BLOB_UPLOAD_UNKNOWN");
    }
}
