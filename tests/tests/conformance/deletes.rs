//! Deleting tags, manifests and blobs. A deletion is visible immediately, and the content can be pushed again.

use http::Method;
use serde_json::json;
use tests::client::HttpRequest;
use tests::content::sha256;
use tests::image::{INDEX, MANIFEST};

use crate::harness::{
    ALGORITHMS, LAYER, ResponseAssertions, TestEnv, TestManifest, blob_path, cases, image, manifest_path,
};

/// Checks that a sparse manifest can be read and deleted both by tag and by digest.
async fn check_read_and_delete(env: &TestEnv, repository: &str, manifest_data: &TestManifest) {
    let tagged = format!("{}?tag=v1", manifest_data.digest);
    env.put(repository, &tagged, manifest_data.media_type, &manifest_data.body).await.created(&manifest_data.digest);
    let paths = ["v1", &manifest_data.digest].map(|reference| manifest_path(repository, reference));
    for path in &paths {
        let response = env.head(path).await.is(200).has("content-type", manifest_data.media_type);
        let response = response.has("content-length", manifest_data.body.len().to_string());
        assert!(response.has("docker-content-digest", &manifest_data.digest).body.is_empty());
        assert_eq!(env.get(path).await.is(200).body, manifest_data.body);
    }
    for path in &paths {
        env.delete(path).await.is(202);
        env.assert_not_found(path).await;
        env.delete(path).await.refused(404, "MANIFEST_UNKNOWN");
    }
}

cases! {
    async fn blobs_of_sparse_manifest_are_deletable_only_after_it(env) {
        for algorithm in ALGORITHMS {
            let (repository, config, layer, late) = (env.sparse_repository(), env.bytes(60), env.bytes(300), env.bytes(301));
            let mut pushed = vec![env.push(&repository, &config, algorithm).await];
            pushed.push(env.push(&repository, &layer, algorithm).await);
            let layers: [(&str, &[u8]); 3] = [(LAYER, &layer), (LAYER, &late), (LAYER, b"never pushed")];
            let sparse = TestManifest::new(MANIFEST, image(algorithm, &config, &layers, &json!({})), algorithm);
            env.put_by_digest(&repository, &sparse).await;
            let missing = TestManifest::new(MANIFEST, env.bytes(40), algorithm);
            let index = TestManifest::index(algorithm, &[&sparse, &missing], &json!({}));
            // A blob that is pushed after its manifest also counts as referenced.
            pushed.push(env.push(&repository, &late, algorithm).await);
            for digest in &pushed {
                env.delete(blob_path(&repository, digest)).await.refused(405, "DENIED");
            }
            for manifest_data in [&index, &sparse] {
                check_read_and_delete(&env, &repository, manifest_data).await;
            }
            for digest in &pushed {
                env.delete(blob_path(&repository, digest)).await.is(202);
                env.assert_not_found(&blob_path(&repository, digest)).await;
            }
            env.assert_not_found(&blob_path(&repository, &algorithm.digest(b"never pushed"))).await;
            env.delete(blob_path(&repository, &algorithm.digest(b"never pushed"))).await.refused(404, "BLOB_UNKNOWN");
            assert!(env.tags(&repository).await.is_empty());
        }
    }

    async fn deleted_tag_is_gone(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        env.tag(&repository, "v1", &manifest_data).await;
        env.delete(manifest_path(&repository, "v1")).await.is(202);
        env.assert_not_found(&manifest_path(&repository, "v1")).await;
        assert!(env.tags(&repository).await.is_empty());
        env.delete(manifest_path(&repository, "v1")).await.refused(404, "MANIFEST_UNKNOWN");
    }

    async fn index_can_be_deleted_before_child(env) {
        let repository = env.repository();
        for algorithm in ALGORITHMS {
            let child = env.push_image(&repository, algorithm).await;
            let index = TestManifest::index(algorithm, &[&child], &json!({}));
            env.put_by_digest(&repository, &index).await;
            for manifest_data in [index, child] {
                env.delete(manifest_path(&repository, &manifest_data.digest)).await.is(202);
                env.assert_not_found(&manifest_path(&repository, &manifest_data.digest)).await;
            }
        }
    }

    async fn child_can_be_deleted_before_index(env) {
        let repository = env.repository();
        let child = env.push_image(&repository, ALGORITHMS[0]).await;
        let index = TestManifest::index(ALGORITHMS[0], &[&child], &json!({}));
        env.put_by_digest(&repository, &index).await;
        env.delete(manifest_path(&repository, &child.digest)).await.is(202);
        env.assert_not_found(&manifest_path(&repository, &child.digest)).await;
        env.head(manifest_path(&repository, &index.digest)).await.is(200);
    }

    async fn delete_of_unknown_manifest_is_404(env) {
        let repository = env.repository();
        env.push_image(&repository, ALGORITHMS[0]).await;
        for algorithm in ALGORITHMS {
            let path = manifest_path(&repository, &algorithm.digest(b"never stored"));
            env.delete(&path).await.refused(404, "MANIFEST_UNKNOWN");
            env.assert_not_found(&path).await;
            // A rejected PUT stores nothing under its digest.
            let refused = env.put(&repository, &algorithm.digest(b"never stored"), INDEX, b"never stored, and no manifest").await;
            refused.is(400);
            env.delete(&path).await.refused(404, "MANIFEST_UNKNOWN");
        }
    }

    async fn deleted_blob_is_gone(env) {
        let (repository, content) = (env.repository(), env.bytes(300));
        for algorithm in ALGORITHMS {
            let path = blob_path(&repository, &env.push(&repository, &content, algorithm).await);
            env.delete(&path).await.is(202);
            env.assert_not_found(&path).await;
            // A plain GET needs no quorum, so it can succeed at a node that has not applied the deletion yet.
            let get = HttpRequest::new(Method::GET, &path).header("longshore-consistency", "strict");
            env.send(get).await.refused(404, "BLOB_UNKNOWN");
        }
    }

    async fn delete_of_unknown_blob_is_404(env) {
        let repository = env.repository();
        env.push(&repository, b"{}", ALGORITHMS[0]).await;
        for algorithm in ALGORITHMS {
            let path = blob_path(&repository, &algorithm.digest(b"never pushed"));
            env.delete(&path).await.refused(404, "BLOB_UNKNOWN");
            env.assert_not_found(&path).await;
        }
    }

    async fn shared_config_is_deletable_after_last_manifest(env) {
        for algorithm in ALGORITHMS {
            let (repository, config) = (env.repository(), env.bytes(70));
            for _ in 0..3 {
                let shared = blob_path(&repository, &env.push(&repository, &config, algorithm).await);
                let mut manifest_data = Vec::new();
                for len in [300, 301] {
                    let layer = env.bytes(len);
                    env.push(&repository, &layer, algorithm).await;
                    manifest_data.push(TestManifest::new(MANIFEST, image(algorithm, &config, &[(LAYER, &layer)], &json!({})), algorithm));
                    env.put_by_digest(&repository, &manifest_data[manifest_data.len() - 1]).await;
                }
                for manifest_data in &manifest_data {
                    env.head(&shared).await.is(200);
                    env.delete(&shared).await.refused(405, "DENIED");
                    env.delete(manifest_path(&repository, &manifest_data.digest)).await.is(202);
                    env.assert_not_found(&manifest_path(&repository, &manifest_data.digest)).await;
                }
                env.assert_not_found(&shared).await;
                env.delete(&shared).await.is(202);
                env.assert_not_found(&shared).await;
                env.delete(&shared).await.refused(404, "BLOB_UNKNOWN");
            }
        }
    }

    async fn reused_tags_show_new_content_immediately(env) {
        let repository = env.repository();
        for _ in 0..3 {
            let image = env.push_image(&repository, ALGORITHMS[0]).await;
            let index = TestManifest::index(ALGORITHMS[0], &[&image], &json!({}));
            let empty = blob_path(&repository, &env.push(&repository, b"{}", ALGORITHMS[0]).await);
            let extra = json!({"artifactType": "application/vnd.example.thing", "annotations": {"of": image.digest}});
            let artifact = TestManifest::new(MANIFEST, crate::harness::image(ALGORITHMS[0], b"{}", &[(LAYER, b"{}")], &extra), ALGORITHMS[0]);
            let all = [("index", index), ("image", image), ("tagged-artifact", artifact)];
            for (tag, manifest_data) in &all {
                env.tag(&repository, tag, manifest_data).await;
                assert_eq!(env.get(manifest_path(&repository, tag)).await.is(200).body, manifest_data.body);
                assert!(env.tags(&repository).await.contains(&(*tag).to_owned()));
            }
            for (tag, manifest_data) in &all {
                env.delete(manifest_path(&repository, tag)).await.is(202);
                env.assert_not_found(&manifest_path(&repository, tag)).await;
                env.delete(manifest_path(&repository, &manifest_data.digest)).await.is(202);
                env.assert_not_found(&manifest_path(&repository, &manifest_data.digest)).await;
            }
            assert!(env.tags(&repository).await.is_empty());
            env.delete(&empty).await.is(202);
            env.assert_not_found(&empty).await;
        }
    }

    async fn tag_delete_keeps_manifest(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        env.tag(&repository, "v1", &manifest_data).await;
        env.delete(manifest_path(&repository, "v1")).await.is(202);
        for _ in 0..3 {
            assert_eq!(env.get(manifest_path(&repository, &manifest_data.digest)).await.is(200).body, manifest_data.body);
        }
    }

    async fn manifest_delete_removes_its_tags(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        for tag in ["a", "b", "c"] {
            env.tag(&repository, tag, &manifest_data).await;
        }
        env.delete(manifest_path(&repository, &manifest_data.digest)).await.is(202);
        for tag in ["a", "b", "c"] {
            env.get(manifest_path(&repository, tag)).await.refused(404, "MANIFEST_UNKNOWN");
        }
        assert!(env.tags(&repository).await.is_empty());
        env.delete(manifest_path(&repository, &manifest_data.digest)).await.refused(404, "MANIFEST_UNKNOWN");
    }

    async fn deleted_digest_and_tag_can_be_pushed_again(env) {
        let (repository, layer) = (env.repository(), env.bytes(500));
        let config = env.push(&repository, b"{}", ALGORITHMS[0]).await;
        let digest = env.push(&repository, &layer, ALGORITHMS[0]).await;
        let subject = json!({"subject": crate::harness::descriptor(ALGORITHMS[0], MANIFEST, b"a subject")});
        let manifest_data = TestManifest::new(MANIFEST, image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &subject), ALGORITHMS[0]);
        let referrers = format!("/v2/{repository}/referrers/{}", sha256(b"a subject"));
        for _ in 0..3 {
            env.push(&repository, b"{}", ALGORITHMS[0]).await;
            env.push(&repository, &layer, ALGORITHMS[0]).await;
            env.tag(&repository, "v1", &manifest_data).await;
            assert_eq!(env.get(manifest_path(&repository, "v1")).await.is(200).body, manifest_data.body);
            assert!(env.get(&referrers).await.is(200).text().contains(&manifest_data.digest));
            assert_eq!(env.get(blob_path(&repository, &digest)).await.is(200).body, layer);
            env.delete(manifest_path(&repository, &manifest_data.digest)).await.is(202);
            assert!(!env.get(&referrers).await.is(200).text().contains(&manifest_data.digest));
            env.delete(blob_path(&repository, &digest)).await.is(202);
            env.delete(blob_path(&repository, &config)).await.is(202);
            env.assert_not_found(&blob_path(&repository, &digest)).await;
        }
    }

    async fn referenced_blob_cannot_be_deleted(env) {
        let (repository, layer) = (env.repository(), env.bytes(500));
        env.push(&repository, b"{}", ALGORITHMS[0]).await;
        let digest = env.push(&repository, &layer, ALGORITHMS[0]).await;
        let body = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &json!({}));
        let manifest_data = TestManifest::new(MANIFEST, body, ALGORITHMS[0]);
        env.tag(&repository, "v1", &manifest_data).await;
        let refused = env.delete(blob_path(&repository, &digest)).await.refused(405, "DENIED");
        assert!(refused.header("allow").contains("GET"), "{:?}", refused.headers);
        env.delete(blob_path(&repository, &sha256(b"{}"))).await.refused(405, "DENIED");
        assert_eq!(env.get(manifest_path(&repository, "v1")).await.is(200).body, manifest_data.body);
        assert_eq!(env.get(blob_path(&repository, &digest)).await.is(200).body, layer);
    }

    async fn delete_is_visible_in_all_regions(env) {
        let (repository, content) = (env.repository(), env.bytes(400));
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        env.tag(&repository, "v1", &manifest_data).await;
        let digest = env.push(&repository, &content, ALGORITHMS[0]).await;
        env.delete(manifest_path(&repository, &manifest_data.digest)).await.is(202);
        // Three round-robin requests reach every region.
        for _ in 0..3 {
            env.get(manifest_path(&repository, "v1")).await.refused(404, "MANIFEST_UNKNOWN");
        }
        for _ in 0..3 {
            env.get(manifest_path(&repository, &manifest_data.digest)).await.refused(404, "MANIFEST_UNKNOWN");
        }
        for _ in 0..3 {
            assert!(env.tags(&repository).await.is_empty());
        }
        env.delete(blob_path(&repository, &digest)).await.is(202);
        for _ in 0..3 {
            env.assert_not_found(&blob_path(&repository, &digest)).await;
        }
    }
}
