//! The `/v2/` base endpoint, generic error responses, and validation of repository and tag names.

use http::Method;
use tests::client::HttpRequest;

use crate::harness::{ALGORITHMS, ResponseAssertions, TestEnv, blob_path, cases, manifest_path, names, uploads_path};

cases! {
    async fn base_endpoint_serves_get(env) {
        let response = env.get("/v2/").await.is(200);
        assert_eq!(response.body, &b"{}"[..]);
    }

    async fn base_endpoint_serves_head(env) {
        assert!(env.head("/v2/").await.is(200).body.is_empty());
    }

    async fn base_endpoint_without_slash_redirects(env) {
        let response = env.get("/v2").await;
        assert!(response.status.is_redirection(), "{}", response.status);
        assert!(response.header("location").ends_with("/v2/"));
        response.is(301);
    }

    async fn every_response_has_api_version_header(env) {
        let (repository, unknown) = (env.repository(), ALGORITHMS[0].digest(b"unknown"));
        let digest = env.push(&repository, b"{}", ALGORITHMS[0]).await;
        let path = blob_path(&repository, &digest);
        let responses = [
            env.get("/v2").await,
            env.get(&path).await,
            env.get(blob_path(&repository, &unknown)).await,
            env.head(manifest_path(&repository, "none")).await,
            env.get("/v2/nothing").await,
            env.get("/v2/Upper/tags/list").await,
            env.send(HttpRequest::new(Method::PATCH, &path)).await,
            env.send(HttpRequest::new(Method::GET, &path).header("range", "bytes=9-")).await,
            env.send(HttpRequest::new(Method::GET, &path).header("if-none-match", format!("\"{digest}\""))).await,
            env.delete(&path).await,
        ];
        let statuses = responses.each_ref().map(|response| response.status.as_u16());
        assert_eq!(statuses, [301, 200, 404, 404, 404, 400, 405, 416, 304, 202]);
        for response in responses {
            response.has("docker-distribution-api-version", "registry/2.0");
        }
    }

    async fn http_unknown_path_is_404(env) {
        for path in ["/v2/team/api/nothing", "/v2/team/api/blobs", "/v2/_nothing"] {
            let response = env.get(path).await.is(404);
            response.refused(404, "UNSUPPORTED");
        }
        env.head("/v2/team/api/nothing").await.is(404);
    }

    async fn http_wrong_method_is_405_with_allow_header(env) {
        let repository = env.repository();
        let wrong = [
            (Method::POST, blob_path(&repository, &ALGORITHMS[0].digest(b"{}"))),
            (Method::PATCH, manifest_path(&repository, "v1")),
            (Method::PUT, format!("/v2/{repository}/tags/list")),
            (Method::DELETE, "/v2/_catalog".to_owned()),
            (Method::POST, format!("/v2/{repository}/referrers/{}", ALGORITHMS[0].digest(b"{}"))),
            (Method::PUT, "/v2/".to_owned()),
        ];
        for (method, path) in wrong {
            let response = env.send(HttpRequest::new(method, &path)).await.refused(405, "UNSUPPORTED");
            assert!(response.header("allow").contains("GET"), "{path}: {:?}", response.headers);
        }
        let response = env.get(uploads_path(&repository)).await.refused(405, "UNSUPPORTED");
        assert_eq!(response.header("allow"), "POST");
    }

    async fn http_head_error_has_no_body(env) {
        let repository = env.repository();
        let none = ALGORITHMS[0].digest(b"none");
        let unknown = [blob_path(&repository, &none), manifest_path(&repository, "none"), manifest_path(&repository, &none)];
        for path in unknown.into_iter().chain([format!("/v2/{repository}/tags/list"), "/v2/nothing".to_owned()]) {
            assert!(env.head(path).await.is(404).body.is_empty());
        }
        assert!(env.head(format!("/v2/{repository}/tags/list?n=x")).await.is(400).body.is_empty());
        assert!(env.head("/v2/Upper/manifests/a").await.is(400).body.is_empty());
    }

    async fn invalid_tag_is_400(env) {
        let (repository, long) = (env.repository(), "a".repeat(129));
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        for tag in [long.as_str(), ".leading", "-leading", "a+b"] {
            env.put(&repository, tag, manifest_data.media_type, &manifest_data.body).await.refused(400, "MANIFEST_INVALID");
            env.get(manifest_path(&repository, tag)).await.refused(400, "MANIFEST_INVALID");
        }
        assert!(env.tags(&repository).await.is_empty());
        env.tag(&repository, &long[1..], &manifest_data).await;
    }

    async fn invalid_repository_name_is_400(env) {
        for name in ["Upper/case", "double//slash", "-leading", "trailing-/x", "under___score/_x"] {
            env.send(HttpRequest::new(Method::POST, uploads_path(name))).await.refused(400, "NAME_INVALID");
            env.get(format!("/v2/{name}/tags/list")).await.refused(400, "NAME_INVALID");
        }
    }

    async fn repository_name_may_contain_api_keywords(env) {
        let prefix = env.repository();
        for name in ["blobs/manifests/y", "blobs/uploads/y", "manifests", "uploads/tags/list", "referrers/x_catalog"] {
            check_repository_name(&env, &format!("{prefix}/{name}")).await;
        }
    }
}

async fn check_repository_name(env: &TestEnv, name: &str) {
    let digest = env.push(name, b"{}", ALGORITHMS[0]).await;
    env.head(blob_path(name, &digest)).await.is(200);
    let manifest_data = env.push_image(name, ALGORITHMS[0]).await;
    env.tag(name, "list", &manifest_data).await;
    assert_eq!(env.tags(name).await, ["list"]);
    let response = env.get(format!("/v2/{name}/referrers/{}", manifest_data.digest)).await.is(200);
    assert!(names(&response, "manifests").is_empty());
}
