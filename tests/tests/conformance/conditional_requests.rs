//! Conditional requests with `If-Match` and `If-None-Match`. Every ETag is a digest.

use http::Method;
use serde_json::json;
use tests::client::{HttpRequest, HttpResponse};
use tests::content::sha256;

use crate::harness::{
    ALGORITHMS, Algorithm, ResponseAssertions, TestEnv, TestManifest, blob_path, cases, manifest_path,
};

const IF_MATCH: &str = "if-match";
const IF_NONE_MATCH: &str = "if-none-match";

fn etag(digest: &str) -> String {
    format!("\"{digest}\"")
}

/// Sends a request with one `name` header for each of `lines`.
async fn send_with_header(env: &TestEnv, method: Method, path: &str, name: &str, lines: &[String]) -> HttpResponse {
    let request = lines.iter().fold(HttpRequest::new(method, path), |request, line| request.header(name, line.clone()));
    env.send(request).await
}

/// `If-Match` values that never match `digest`.
fn mismatching_values(digest: &str) -> [Vec<String>; 4] {
    let other = etag(&sha256(b"another"));
    let weak = format!("W/{}", etag(digest));
    [
        vec![other.clone()],
        vec![weak],
        vec![other.clone(), "\"no digest\"".to_owned()],
        vec![format!("{other}, {other}")],
    ]
}

/// `If-Match` values that match `digest`.
fn matching_values(digest: &str) -> [Vec<String>; 4] {
    let (current, other) = (etag(digest), etag(&sha256(b"another")));
    [vec![current.clone()], vec!["*".to_owned()], vec![format!("{other}, {current}")], vec![other, current]]
}

/// Asserts a 412 whose body contains the current digest.
fn assert_412(response: HttpResponse, digest: &str) {
    let response = response.refused(412, "DENIED");
    assert!(response.text().contains(digest), "the error lacks the current digest: {}", response.text());
}

/// The resource that a conditional request addresses.
enum Target<'a> {
    Tag(&'a TestManifest),
    Manifest(&'a TestManifest),
    Blob(&'a [u8], Algorithm),
}

impl Target<'_> {
    fn digest(&self) -> String {
        match self {
            Target::Tag(manifest_data) | Target::Manifest(manifest_data) => manifest_data.digest.clone(),
            Target::Blob(content, algorithm) => algorithm.digest(content),
        }
    }

    /// Pushes the resource and returns its URL path.
    async fn push(&self, env: &TestEnv, repository: &str) -> String {
        match self {
            Target::Tag(manifest_data) => {
                env.tag(repository, "v1", manifest_data).await;
                manifest_path(repository, "v1")
            }
            Target::Manifest(manifest_data) => {
                env.put_by_digest(repository, manifest_data).await;
                manifest_path(repository, &manifest_data.digest)
            }
            Target::Blob(content, algorithm) => blob_path(repository, &env.push(repository, content, *algorithm).await),
        }
    }
}

async fn check_conditional_delete(env: &TestEnv, repository: &str, target: Target<'_>) {
    let (path, digest) = (target.push(env, repository).await, target.digest());
    for lines in mismatching_values(&digest) {
        assert_412(send_with_header(env, Method::DELETE, &path, IF_MATCH, &lines).await, &digest);
        env.head(&path).await.is(200);
    }
    for line in ["*".to_owned(), etag(&digest), format!("\"x\", W/{}", etag(&digest))] {
        assert_412(send_with_header(env, Method::DELETE, &path, IF_NONE_MATCH, &[line]).await, &digest);
        env.head(&path).await.is(200);
    }
    for lines in matching_values(&digest) {
        send_with_header(env, Method::DELETE, &path, IF_MATCH, &lines).await.is(202);
        env.assert_not_found(&path).await;
        // A missing resource is 404 regardless of the precondition.
        for lines in [&lines, &mismatching_values(&digest)[0]] {
            send_with_header(env, Method::DELETE, &path, IF_MATCH, lines).await.is(404);
        }
        target.push(env, repository).await;
    }
    send_with_header(env, Method::DELETE, &path, IF_NONE_MATCH, &[etag(&sha256(b"another"))]).await.is(202);
    env.assert_not_found(&path).await;
}

async fn check_conditional_read(env: &TestEnv, path: &str, digest: &str) {
    for method in [Method::GET, Method::HEAD] {
        for lines in matching_values(digest) {
            send_with_header(env, method.clone(), path, IF_MATCH, &lines).await.is(200).has("etag", etag(digest));
        }
        for lines in mismatching_values(digest) {
            let response = send_with_header(env, method.clone(), path, IF_MATCH, &lines).await.is(412);
            assert_eq!(response.body.is_empty(), method == Method::HEAD);
        }
        // `If-Match` is evaluated before `If-None-Match`.
        let request = HttpRequest::new(method.clone(), path).header(IF_NONE_MATCH, etag(digest));
        env.send(request.clone().header(IF_MATCH, etag(digest))).await.is(304);
        env.send(request.header(IF_MATCH, etag(&sha256(b"another")))).await.is(412);
    }
}

async fn put_if_none_match(env: &TestEnv, path: &str, manifest_data: &TestManifest, line: String) -> HttpResponse {
    env.send(env.put_request_for_path(path, manifest_data.media_type, &manifest_data.body).header(IF_NONE_MATCH, line))
        .await
}

cases! {
    async fn tag_delete_checks_preconditions(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        check_conditional_delete(&env, &repository, Target::Tag(&manifest_data)).await;
        env.head(manifest_path(&repository, &manifest_data.digest)).await.is(200);
    }

    async fn conditional_delete_keeps_moved_tag(env) {
        let repository = env.repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        env.tag(&repository, "v1", &one).await;
        env.tag(&repository, "v1", &other).await;
        let path = manifest_path(&repository, "v1");
        assert_412(send_with_header(&env, Method::DELETE, &path, IF_MATCH, &[etag(&one.digest)]).await, &other.digest);
        env.head(&path).await.is(200).has("docker-content-digest", &other.digest);
        send_with_header(&env, Method::DELETE, &path, IF_MATCH, &[etag(&other.digest)]).await.is(202);
        env.assert_not_found(&path).await;
    }

    async fn manifest_delete_checks_preconditions(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let manifest_data = env.push_image(&repository, algorithm).await;
            check_conditional_delete(&env, &repository, Target::Manifest(&manifest_data)).await;
        }
    }

    async fn blob_delete_checks_preconditions(env) {
        for algorithm in ALGORITHMS {
            let content = env.bytes(300);
            check_conditional_delete(&env, &env.repository(), Target::Blob(&content, algorithm)).await;
        }
    }

    async fn reads_check_preconditions(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let content = env.bytes(300);
            let digest = env.push(&repository, &content, algorithm).await;
            check_conditional_read(&env, &blob_path(&repository, &digest), &digest).await;
            let manifest_data = env.push_image(&repository, algorithm).await;
            check_conditional_read(&env, &manifest_path(&repository, &manifest_data.digest), &manifest_data.digest).await;
            let reference = format!("{}?tag=v1", manifest_data.digest);
            env.put(&repository, &reference, manifest_data.media_type, &manifest_data.body).await.is(201);
            check_conditional_read(&env, &manifest_path(&repository, "v1"), &manifest_data.digest).await;
        }
    }

    async fn put_checks_if_none_match_digests(env) {
        let repository = env.repository();
        let one = env.push_image(&repository, ALGORITHMS[0]).await;
        let index = TestManifest::index(ALGORITHMS[0], &[&one], &json!({}));
        let path = manifest_path(&repository, "v1");
        // Nothing is there, so it differs.
        put_if_none_match(&env, &path, &one, etag(&one.digest)).await.created(&one.digest);
        let etags = [etag(&one.digest), format!("W/{}", etag(&one.digest)), format!("\"x\", {}", etag(&one.digest))];
        for line in etags {
            assert_412(put_if_none_match(&env, &path, &index, line).await, &one.digest);
            env.head(&path).await.is(200).has("docker-content-digest", &one.digest);
        }
        put_if_none_match(&env, &path, &index, etag(&index.digest)).await.created(&index.digest);
        put_if_none_match(&env, &path, &one, "\"no digest\"".to_owned()).await.created(&one.digest);
        env.head(&path).await.is(200).has("docker-content-digest", &one.digest);
    }
}
