//! Setting several tags in one PUT with `?tag=`, conditional tag updates, and immutable tags.

use serde_json::json;
use tests::client::HttpResponse;
use tests::content::sha256;

use crate::harness::{ALGORITHMS, ResponseAssertions, TestEnv, TestManifest, cases, manifest_path};

fn query(tags: &[String]) -> String {
    tags.iter().map(|tag| format!("tag={tag}")).collect::<Vec<_>>().join("&")
}

async fn put(env: &TestEnv, repository: &str, manifest_data: &TestManifest, tags: &[String]) -> HttpResponse {
    let reference = format!("{}?{}", manifest_data.digest, query(tags));
    env.put(repository, &reference, manifest_data.media_type, &manifest_data.body).await
}

/// The tags in `OCI-Tag`, which may be repeated or comma-separated.
fn accepted_tags(response: &HttpResponse) -> Vec<String> {
    let lines = response.headers.get_all("oci-tag").iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(|tag| tag.trim().to_owned()).collect()
}

fn numbered_tags(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("t{number:03}")).collect()
}

async fn put_conditionally(
    env: &TestEnv,
    path: &str,
    manifest_data: &TestManifest,
    header: (&str, String),
) -> HttpResponse {
    env.send(env.put_request_for_path(path, manifest_data.media_type, &manifest_data.body).header(header.0, header.1))
        .await
}

cases! {
    async fn tag_parameter_sets_one_tag(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let manifest_data = env.push_image(&repository, algorithm).await;
            let response = put(&env, &repository, &manifest_data, &["a".to_owned()]).await.created(&manifest_data.digest);
            assert_eq!(accepted_tags(&response), ["a"]);
            env.assert_location_serves(&response, &manifest_data.body).await;
        }
    }

    async fn tag_parameters_set_two_tags(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let child = env.push_image(&repository, algorithm).await;
            let index = TestManifest::index(algorithm, &[&child], &json!({}));
            let response = put(&env, &repository, &index, &["a".to_owned(), "b".to_owned()]).await.created(&index.digest);
            let mut tags = accepted_tags(&response);
            tags.sort();
            assert_eq!(tags, ["a", "b"]);
            env.assert_location_serves(&response, &index.body).await;
            assert_eq!(env.tags(&repository).await, ["a", "b"]);
            for tag in tags {
                let path = manifest_path(&repository, &tag);
                let head = env.head(&path).await.is(200).has("content-type", index.media_type);
                let head = head.has("content-length", index.body.len().to_string());
                head.has("docker-content-digest", &index.digest);
                let fetched = env.get(&path).await.is(200).has("docker-content-digest", &index.digest);
                assert_eq!(fetched.body, index.body);
            }
        }
    }

    async fn tag_keeps_the_digest_it_was_put_under(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let image = env.push_image(&repository, algorithm).await;
            let index = TestManifest::index(algorithm, &[&image], &json!({}));
            for manifest_data in [image, index] {
                put(&env, &repository, &manifest_data, &["a".to_owned()]).await.created(&manifest_data.digest);
                let head = env.head(manifest_path(&repository, "a")).await.is(200);
                head.has("docker-content-digest", &manifest_data.digest).has("content-type", manifest_data.media_type);
                let fetched = env.get(manifest_path(&repository, "a")).await.is(200);
                assert_eq!(fetched.has("docker-content-digest", &manifest_data.digest).body, manifest_data.body);
                assert_eq!(env.tags(&repository).await, ["a"]);
                env.delete(manifest_path(&repository, "a")).await.is(202);
                env.assert_not_found(&manifest_path(&repository, "a")).await;
            }
        }
    }

    async fn ten_tags_share_one_revision(env) {
        check_tags_share_revision(&env, 10).await;
    }

    async fn hundred_tags_share_one_revision(env) {
        check_tags_share_revision(&env, 100).await;
    }

    async fn too_many_tags_is_414(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        put(&env, &repository, &manifest_data, &numbered_tags(101)).await.refused(414, "MANIFEST_INVALID");
        assert!(env.tags(&repository).await.is_empty());
    }

    async fn invalid_tag_rejects_all_tags(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        for bad in ["-bad", ".bad", "a/b", ""] {
            let response = put(&env, &repository, &manifest_data, &["good".to_owned(), bad.to_owned()]).await;
            response.refused(400, "MANIFEST_INVALID");
            assert!(env.tags(&repository).await.is_empty());
        }
    }

    async fn immutable_tag_rejects_all_tags(env) {
        let repository = env.immutable_repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        env.tag(&repository, "v1", &one).await;
        put(&env, &repository, &other, &["free".to_owned(), "v1".to_owned()]).await.refused(403, "DENIED");
        assert_eq!(env.tags(&repository).await, ["v1"]);
        env.head(manifest_path(&repository, "v1")).await.is(200).has("docker-content-digest", &one.digest);
    }

    async fn duplicate_tag_counts_once(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        let response = put(&env, &repository, &manifest_data, &["a".to_owned(), "a".to_owned()]).await.created(&manifest_data.digest);
        assert_eq!(accepted_tags(&response), ["a"]);
    }

    async fn tag_parameter_is_ignored_on_put_by_tag(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        let response = env.put(&repository, "a?tag=b", manifest_data.media_type, &manifest_data.body).await.created(&manifest_data.digest);
        assert!(accepted_tags(&response).is_empty());
        assert_eq!(env.tags(&repository).await, ["a"]);
    }

    async fn if_none_match_rejects_existing_tag(env) {
        let repository = env.repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        let path = manifest_path(&repository, "v1");
        let if_absent = ("if-none-match", "*".to_owned());
        put_conditionally(&env, &path, &one, if_absent.clone()).await.created(&one.digest);
        for manifest_data in [&other, &one] {
            put_conditionally(&env, &path, manifest_data, if_absent.clone()).await.refused(412, "DENIED");
        }
        env.head(&path).await.is(200).has("docker-content-digest", &one.digest);
        env.delete(&path).await.is(202);
        put_conditionally(&env, &path, &other, if_absent).await.created(&other.digest);
    }

    async fn stale_if_match_is_412(env) {
        let repository = env.repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        let path = manifest_path(&repository, "v1");
        let stale = ("if-match", format!("\"{}\"", sha256(b"stale")));
        put_conditionally(&env, &path, &other, stale.clone()).await.refused(412, "DENIED");
        put_conditionally(&env, &path, &other, ("if-match", "*".to_owned())).await.refused(412, "DENIED");
        env.assert_not_found(&path).await;
        env.tag(&repository, "v1", &one).await;
        put_conditionally(&env, &path, &other, stale).await.refused(412, "DENIED");
        env.head(&path).await.is(200).has("docker-content-digest", &one.digest);
    }

    async fn matching_if_match_moves_tag_once(env) {
        let repository = env.repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        env.tag(&repository, "v1", &one).await;
        let path = manifest_path(&repository, "v1");
        let if_current = ("if-match", format!("\"{}\"", one.digest));
        let moved = put_conditionally(&env, &path, &other, if_current.clone()).await.created(&other.digest);
        put_conditionally(&env, &path, &one, if_current).await.refused(412, "DENIED");
        env.head(&path).await.is(200).has("docker-content-digest", &other.digest);
        // Repeating the PUT does not create a new revision.
        let again = put_conditionally(&env, &path, &other, ("if-match", "*".to_owned())).await.created(&other.digest);
        assert_eq!(again.header("longshore-revision"), moved.header("longshore-revision"));
    }

    async fn preconditions_apply_to_every_tag(env) {
        let repository = env.repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        env.tag(&repository, "b", &one).await;
        let path = manifest_path(&repository, &format!("{}?tag=a&tag=b", other.digest));
        put_conditionally(&env, &path, &other, ("if-none-match", "*".to_owned())).await.refused(412, "DENIED");
        let if_current = ("if-match", format!("\"{}\"", one.digest));
        put_conditionally(&env, &path, &other, if_current.clone()).await.refused(412, "DENIED");
        assert_eq!(env.tags(&repository).await, ["b"]);
        env.tag(&repository, "a", &one).await;
        put_conditionally(&env, &path, &other, if_current).await.created(&other.digest);
        env.head(manifest_path(&repository, "a")).await.is(200).has("docker-content-digest", &other.digest);
    }

    async fn immutable_tag_does_not_move(env) {
        let repository = env.immutable_repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        env.tag(&repository, "v1", &one).await;
        let response = env.put(&repository, "v1", other.media_type, &other.body).await.refused(403, "DENIED");
        assert!(response.text().contains("immutable"), "the error does not mention the policy: {}", response.text());
        env.delete(manifest_path(&repository, "v1")).await.refused(403, "DENIED");
        env.delete(manifest_path(&repository, &one.digest)).await.refused(403, "DENIED");
        env.tag(&repository, "other", &one).await;
        env.tag(&repository, "other", &other).await;
        env.head(manifest_path(&repository, "v1")).await.is(200).has("docker-content-digest", &one.digest);
    }

    async fn immutable_tag_accepts_same_digest(env) {
        let repository = env.immutable_repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        let first = env.tag(&repository, "v1", &manifest_data).await;
        let again = env.tag(&repository, "v1", &manifest_data).await;
        assert_eq!(again.header("longshore-revision"), first.header("longshore-revision"));
    }
}

async fn check_tags_share_revision(env: &TestEnv, count: usize) {
    let repository = env.repository();
    let (before, manifest_data) =
        (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
    let tags = numbered_tags(count);
    env.tag(&repository, &tags[0], &before).await;
    let response = put(env, &repository, &manifest_data, &tags).await.created(&manifest_data.digest);
    let mut accepted = accepted_tags(&response);
    accepted.sort();
    assert_eq!(accepted, tags);
    assert_eq!(env.tags(&repository).await, tags);
    for tag in tags.iter().step_by(9) {
        // Repeating the PUT changes nothing and returns the revision at which the tag moved.
        let again = env.tag(&repository, tag, &manifest_data).await;
        assert_eq!(again.header("longshore-revision"), response.header("longshore-revision"), "{tag}");
    }
}
