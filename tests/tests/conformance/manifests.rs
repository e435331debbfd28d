//! Manifest pushes and pulls.

use bytes::Bytes;
use http::Method;
use serde_json::{Map, Value, json};
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::content::sha256;
use tests::image::{INDEX, MANIFEST};
use tests::tripwire::Tripwire;

use crate::harness::{
    ALGORITHMS, CONFIG, LAYER, ResponseAssertions, TestEnv, TestManifest, blob_path, cases, descriptor, image,
    manifest_path,
};

const DOCKER_IMAGE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const SCHEMA_1: &str = "application/vnd.docker.distribution.manifest.v1+prettyjws";
const EMPTY: &str = "application/vnd.oci.empty.v1+json";
const MANIFEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Pushes the `{}` config and a layer, and returns the layer.
async fn push_blobs(env: &TestEnv, repository: &str) -> Bytes {
    let layer = env.bytes(400);
    for algorithm in ALGORITHMS {
        env.push(repository, b"{}", algorithm).await;
        env.push(repository, &layer, algorithm).await;
    }
    layer
}

/// Puts a manifest by digest and tag, and reads it back by both.
async fn check_round_trip(env: &TestEnv, repository: &str, manifest_data: &TestManifest) {
    for (reference, digest) in
        [(manifest_data.digest.as_str(), manifest_data.digest.clone()), ("a-tag", sha256(&manifest_data.body))]
    {
        let response =
            env.put(repository, reference, manifest_data.media_type, &manifest_data.body).await.created(&digest);
        for path in [response.location(), manifest_path(repository, reference)] {
            let fetched = env.get(path).await.is(200).has("content-type", manifest_data.media_type);
            let fetched = fetched
                .has("content-length", manifest_data.body.len().to_string())
                .has("docker-content-digest", &digest);
            assert_eq!(fetched.body, manifest_data.body);
        }
    }
}

/// Asserts that the response has one error entry for each missing digest.
fn assert_reports_missing(response: &HttpResponse, missing: &[String]) {
    let body: Value = serde_json::from_slice(&response.body).expect("an error is JSON");
    let errors = body["errors"].as_array().expect("`errors` is a list");
    assert_eq!(errors.len(), missing.len(), "{body}");
    for digest in missing {
        assert!(errors.iter().any(|entry| entry.to_string().contains(digest)), "no error entry for {digest}: {body}");
    }
    assert!(errors.iter().all(|entry| entry["code"] == "MANIFEST_BLOB_UNKNOWN"), "{body}");
}

/// A manifest of exactly `len` bytes.
fn manifest_of_size(layer: &[u8], len: usize) -> Bytes {
    let body =
        |pad: usize| image(ALGORITHMS[0], b"{}", &[(LAYER, layer)], &json!({"annotations": {"pad": "x".repeat(pad)}}));
    let pad = len - body(0).len();
    let body = body(pad);
    assert_eq!(body.len(), len);
    body
}

cases! {
    async fn put_by_digest_and_by_tag_without_a_length(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let body = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &json!({}));
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
    }

    async fn get_with_two_accept_lines(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let image = env.push_image(&repository, algorithm).await;
            let index = TestManifest::index(algorithm, &[&image], &json!({}));
            env.put_by_digest(&repository, &index).await;
            for manifest_data in [image, index] {
                env.tag(&repository, "v1", &manifest_data).await;
                for (reference, digest) in [("v1", &sha256(&manifest_data.body)), (&manifest_data.digest, &manifest_data.digest)] {
                    let request = HttpRequest::new(Method::GET, manifest_path(&repository, reference));
                    let response = env.send(request.header("accept", INDEX).header("accept", MANIFEST)).await.is(200);
                    let response = response.has("content-type", manifest_data.media_type).has("docker-content-digest", digest);
                    let response = response.has("content-length", manifest_data.body.len().to_string());
                    assert_eq!(response.body, manifest_data.body);
                }
            }
        }
    }

    async fn head_has_same_headers_as_get(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let image = env.push_image(&repository, algorithm).await;
            let index = TestManifest::index(algorithm, &[&image], &json!({}));
            env.put_by_digest(&repository, &index).await;
            for manifest_data in [image, index] {
                env.tag(&repository, "v1", &manifest_data).await;
                for (reference, digest) in [("v1", &sha256(&manifest_data.body)), (&manifest_data.digest, &manifest_data.digest)] {
                    let request = HttpRequest::new(Method::HEAD, manifest_path(&repository, reference));
                    let response = env.send(request.header("accept", INDEX).header("accept", MANIFEST)).await.is(200);
                    let response = response.has("content-type", manifest_data.media_type).has("docker-content-digest", digest);
                    let response = response.has("content-length", manifest_data.body.len().to_string());
                    assert!(response.body.is_empty());
                }
            }
        }
    }

    async fn accepts_uncompressed_layers(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let body = image(ALGORITHMS[0], b"{}", &[("application/vnd.oci.image.layer.v1.tar", &layer)], &json!({}));
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
    }

    async fn accepts_image_without_layers(env) {
        let repository = env.repository();
        push_blobs(&env, &repository).await;
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, image(ALGORITHMS[0], b"{}", &[], &json!({})), ALGORITHMS[0])).await;
    }

    async fn accepts_inline_data(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let inline = |kind: &str, bytes: &[u8], data: &str| {
            let mut descriptor = descriptor(ALGORITHMS[0], kind, bytes);
            descriptor["data"] = json!(data);
            descriptor
        };
        env.push(&repository, b"hello world", ALGORITHMS[0]).await;
        let config = inline(CONFIG, b"{}", "e30=");
        let layers = json!([
            inline(LAYER, b"hello world", "aGVsbG8gd29ybGQ="),
            descriptor(ALGORITHMS[0], LAYER, &layer),
            inline(LAYER, b"{}", "e30="),
        ]);
        for extra in [json!({"config": config}), json!({"layers": layers}), json!({"config": config, "layers": layers})] {
            let body = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &extra);
            check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
        }
        // Inline data does not replace the blob, which must still be pushed.
        let layers = json!([inline(LAYER, b"not pushed", "bm90IHB1c2hlZA==")]);
        let body = image(ALGORITHMS[0], b"{}", &[], &json!({"layers": layers}));
        env.put(&repository, "v1", MANIFEST, &body).await.refused(400, "MANIFEST_BLOB_UNKNOWN");
    }

    async fn accepts_nondistributable_layers_without_fetching(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let origin = Tripwire::listen();
        let foreign = |kind: &str, bytes: &[u8]| {
            let mut foreign = descriptor(ALGORITHMS[0], kind, bytes);
            foreign["urls"] = json!([format!("https://{}/layer", origin.address())]);
            foreign
        };
        let layers = json!({"layers": [
            foreign("application/vnd.oci.image.layer.nondistributable.v1.tar+gzip", b"never pushed"),
            foreign("application/vnd.oci.image.layer.nondistributable.v1.tar", b"nor this"),
            descriptor(ALGORITHMS[0], LAYER, &layer),
        ]});
        let body = image(ALGORITHMS[0], b"{}", &[], &layers);
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
        origin.assert_untouched();
    }

    async fn unknown_fields_are_kept(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let unknown = json!({"org.example.field": {"deep": [1, null, "x"]}, "another": 7});
        let config = json!({"architecture": "amd64", "os": "linux", "org.example.unknown": [unknown]}).to_string();
        let digest = env.push(&repository, config.as_bytes(), ALGORITHMS[0]).await;
        assert_eq!(env.get(blob_path(&repository, &digest)).await.is(200).body, config);
        let manifest_data = TestManifest::new(MANIFEST, image(ALGORITHMS[0], config.as_bytes(), &[(LAYER, &layer)], &unknown), ALGORITHMS[0]);
        check_round_trip(&env, &repository, &manifest_data).await;
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[&manifest_data], &unknown)).await;
    }

    async fn accepts_index_of_two_images(env) {
        let repository = env.repository();
        let (one, other) = (env.push_image(&repository, ALGORITHMS[0]).await, env.push_image(&repository, ALGORITHMS[0]).await);
        let platform = |manifest_data: &TestManifest, architecture: &str| {
            let mut entry = manifest_data.descriptor();
            entry["platform"] = json!({"os": "linux", "architecture": architecture});
            entry
        };
        let children = json!({"manifests": [platform(&one, "amd64"), platform(&other, "arm64")]});
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[], &children)).await;
    }

    async fn accepts_nested_index(env) {
        let repository = env.repository();
        let one = env.push_image(&repository, ALGORITHMS[0]).await;
        let first = TestManifest::index(ALGORITHMS[0], &[&one], &json!({}));
        let second = TestManifest::index(ALGORITHMS[0], &[], &json!({"annotations": {"org.example.which": "second"}}));
        env.put_by_digest(&repository, &first).await;
        env.put_by_digest(&repository, &second).await;
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[&first, &second], &json!({}))).await;
    }

    async fn accepts_empty_index(env) {
        let repository = env.repository();
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[], &json!({}))).await;
    }

    async fn accepts_artifact(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let extra = json!({"artifactType": "application/vnd.example.thing", "config": descriptor(ALGORITHMS[0], EMPTY, b"{}")});
        let body = image(ALGORITHMS[0], b"{}", &[("application/vnd.example.unknown", &layer)], &extra);
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
    }

    async fn accepts_artifact_with_only_empty_descriptors(env) {
        let repository = env.repository();
        push_blobs(&env, &repository).await;
        let extra = json!({"artifactType": "application/vnd.example.thing", "config": descriptor(ALGORITHMS[0], EMPTY, b"{}")});
        let manifest_data = TestManifest::new(MANIFEST, image(ALGORITHMS[0], b"{}", &[(EMPTY, b"{}")], &extra), ALGORITHMS[0]);
        check_round_trip(&env, &repository, &manifest_data).await;
        let index_fields = json!({"artifactType": "application/vnd.example.things"});
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[&manifest_data], &index_fields)).await;
    }

    async fn accepts_index_of_artifacts(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let artifact = |kind: &str, layer: &[u8]| {
            let extra = json!({"artifactType": kind, "config": descriptor(ALGORITHMS[0], EMPTY, b"{}")});
            let body = image(ALGORITHMS[0], b"{}", &[("application/vnd.example.unknown", layer)], &extra);
            TestManifest::new(MANIFEST, body, ALGORITHMS[0])
        };
        let children = [artifact("application/vnd.example.one", &layer), artifact("application/vnd.example.two", b"{}")];
        for child in &children {
            env.put_by_digest(&repository, child).await;
        }
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[&children[0], &children[1]], &json!({}))).await;
    }

    async fn accepts_large_manifest_in_every_region(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        // Push through every region, to cover both the leader and forwarding by followers.
        for region in env.clients() {
            let tag = format!("at-{}", region.address().replace(':', "-"));
            let annotations: Map<String, Value> =
                (0..390).map(|number| (format!("org.example.{tag}.{number}"), "x".repeat(10_000).into())).collect();
            let body = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &json!({"annotations": annotations}));
            let digest = sha256(&body);
            for reference in [&digest, &tag] {
                let request = env.put_request(&repository, reference, MANIFEST, &body);
                let response = region.send(request).await.expect("the region responds").created(&digest);
                env.assert_location_serves(&response, &body).await;
            }
            for reference in [&tag, &digest] {
                let path = manifest_path(&repository, reference);
                let head = env.head(&path).await.is(200).has("docker-content-digest", &digest);
                assert!(head.has("content-length", body.len().to_string()).body.is_empty());
                assert_eq!(env.get(&path).await.is(200).body, body);
                region.send(HttpRequest::new(Method::DELETE, &path)).await.expect("the region responds").is(202);
                env.assert_not_found(&path).await;
            }
        }
    }

    async fn subject_may_be_absent(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        for algorithm in ALGORITHMS {
            let absent = algorithm.digest(b"nobody has this");
            let subject = descriptor(algorithm, MANIFEST, b"nobody has this");
            let body = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &json!({"subject": subject}));
            for reference in ["v1", &sha256(&body)] {
                let response = env.put(&repository, reference, MANIFEST, &body).await.created(&sha256(&body));
                let response = response.has("oci-subject", &absent);
                env.assert_location_serves(&response, &body).await;
            }
            env.get(manifest_path(&repository, &absent)).await.refused(404, "MANIFEST_UNKNOWN");
        }
    }

    async fn accepts_sha512_images_and_index(env) {
        let repository = env.repository();
        let one = env.push_image(&repository, ALGORITHMS[1]).await;
        let other = env.push_image(&repository, ALGORITHMS[1]).await;
        let index = TestManifest::index(ALGORITHMS[1], &[&one, &other], &json!({}));
        let response = env.put_by_digest(&repository, &index).await;
        env.assert_location_serves(&response, &index.body).await;
        for manifest_data in [one, other, index] {
            let response = env.get(manifest_path(&repository, &manifest_data.digest)).await.is(200);
            let response = response.has("docker-content-digest", &manifest_data.digest).has("content-type", manifest_data.media_type);
            assert_eq!(response.body, manifest_data.body);
            env.head(manifest_path(&repository, &manifest_data.digest)).await.is(200).has("docker-content-digest", &manifest_data.digest);
        }
    }

    async fn sparse_policy_accepts_missing_layer(env) {
        let repository = env.sparse_repository();
        let layer = push_blobs(&env, &repository).await;
        let body = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer), (LAYER, b"never pushed")], &json!({}));
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
    }

    async fn sparse_policy_accepts_missing_child(env) {
        let repository = env.sparse_repository();
        let present = env.push_image(&repository, ALGORITHMS[0]).await;
        let missing = TestManifest::new(MANIFEST, Bytes::from_static(b"{\"never\":\"pushed\"}"), ALGORITHMS[0]);
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[&present, &missing], &json!({}))).await;
    }

    async fn missing_layer_can_be_pushed_later(env) {
        let repository = env.sparse_repository();
        let layer = push_blobs(&env, &repository).await;
        let late = env.bytes(300);
        let body = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer), (LAYER, &late)], &json!({}));
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
        let path = blob_path(&repository, &sha256(&late));
        env.get(&path).await.refused(404, "BLOB_UNKNOWN");
        env.push(&repository, &late, ALGORITHMS[0]).await;
        assert_eq!(env.get(&path).await.is(200).body, late);
    }

    async fn sparse_image_is_rejected_by_default(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let layer = push_blobs(&env, &repository).await;
            let missing: [&[u8]; 3] = [b"never pushed", b"nor this", b"{\"no\":\"config\"}"];
            let layers = [(LAYER, &layer[..]), (LAYER, missing[0]), (LAYER, missing[1])];
            let body = image(algorithm, missing[2], &layers, &json!({}));
            let missing_digests = missing.map(|bytes| algorithm.digest(bytes));
            for reference in ["v1", &algorithm.digest(&body)] {
                let response = env.put(&repository, reference, MANIFEST, &body).await;
                assert_reports_missing(&response.refused(400, "MANIFEST_BLOB_UNKNOWN"), &missing_digests);
                env.get(manifest_path(&repository, reference)).await.refused(404, "MANIFEST_UNKNOWN");
            }
        }
    }

    async fn sparse_index_is_rejected_by_default(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let present = env.push_image(&repository, algorithm).await;
            let missing = TestManifest::new(MANIFEST, Bytes::from_static(b"{\"never\":\"pushed\"}"), algorithm);
            let index = TestManifest::index(algorithm, &[&present, &missing], &json!({}));
            for reference in ["v1", &index.digest] {
                let response = env.put(&repository, reference, INDEX, &index.body).await;
                assert_reports_missing(&response.refused(400, "MANIFEST_BLOB_UNKNOWN"), std::slice::from_ref(&missing.digest));
                env.get(manifest_path(&repository, reference)).await.refused(404, "MANIFEST_UNKNOWN");
            }
        }
    }

    async fn manifest_digest_mismatch_is_400(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let layer = push_blobs(&env, &repository).await;
            let body = image(algorithm, b"{}", &[(LAYER, &layer)], &json!({}));
            let longer = [&body[..], b"  "].concat();
            let digest = algorithm.digest(&body);
            env.put(&repository, &digest, MANIFEST, &longer).await.refused(400, "DIGEST_INVALID");
            for digest in [digest, algorithm.digest(&longer), sha256(&longer)] {
                env.get(manifest_path(&repository, &digest)).await.refused(404, "MANIFEST_UNKNOWN");
            }
        }
    }

    async fn malformed_manifest_digest_is_400(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        env.put(&repository, "sha256:baddigeststring", MANIFEST, &manifest_data.body).await.refused(400, "DIGEST_INVALID");
        let response = env.get(manifest_path(&repository, "sha256:baddigeststring")).await;
        assert!([400, 404].contains(&response.status.as_u16()), "{}", response.status);
    }

    async fn unknown_manifest_is_404(env) {
        let repository = env.repository();
        env.get(manifest_path(&repository, "v1")).await.refused(404, "NAME_UNKNOWN");
        env.push_image(&repository, ALGORITHMS[0]).await;
        env.get(manifest_path(&repository, &sha256(b"unknown"))).await.refused(404, "MANIFEST_UNKNOWN");
        env.get(manifest_path(&repository, "v1")).await.refused(404, "MANIFEST_UNKNOWN");
    }

    async fn accepts_manifest_at_size_limit(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let body = manifest_of_size(&layer, MANIFEST_BYTES_MAX);
        let response = env.put(&repository, "v1", MANIFEST, &body).await.created(&sha256(&body));
        env.assert_location_serves(&response, &body).await;
    }

    async fn manifest_over_size_limit_is_413(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let body = manifest_of_size(&layer, MANIFEST_BYTES_MAX + 1);
        env.put(&repository, "v1", MANIFEST, &body).await.refused(413, "MANIFEST_INVALID");
        let request = HttpRequest::new(Method::PUT, manifest_path(&repository, "v1")).header("content-type", MANIFEST);
        env.send(request.payload(Payload::Literal(body))).await.refused(413, "MANIFEST_INVALID");
        env.get(manifest_path(&repository, "v1")).await.refused(404, "MANIFEST_UNKNOWN");
    }

    async fn oversized_manifest_is_413_before_body_completes(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let request = HttpRequest::new(Method::PUT, manifest_path(&repository, "v1")).header("content-type", MANIFEST);
        let endless = manifest_of_size(&layer, MANIFEST_BYTES_MAX + 1);
        env.send_endless(request.clone(), endless).await.refused(413, "MANIFEST_INVALID");
        // `Content-Length` is enough to reject the request, without waiting for the body.
        let announced = request.header("content-length", (MANIFEST_BYTES_MAX + 1).to_string());
        env.send_endless(announced, Bytes::from_static(b"{")).await.refused(413, "MANIFEST_INVALID");
    }

    async fn invalid_manifest_is_400(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        let schema_1 = json!({"schemaVersion": 1, "name": "a", "tag": "b", "fsLayers": []}).to_string();
        let cases: [(&str, &[u8]); 7] = [
            (MANIFEST, b"no JSON"),
            (MANIFEST, b""),
            (MANIFEST, &manifest_data.body[..manifest_data.body.len() - 3]),
            (INDEX, &manifest_data.body),
            (DOCKER_IMAGE, &manifest_data.body),
            (SCHEMA_1, schema_1.as_bytes()),
            ("text/plain", b"{\"schemaVersion\":2}"),
        ];
        for (kind, body) in cases {
            env.put(&repository, "v1", kind, body).await.refused(400, "MANIFEST_INVALID");
        }
        env.get(manifest_path(&repository, "v1")).await.refused(404, "MANIFEST_UNKNOWN");
    }

    async fn schema_1_is_rejected_with_explanation(env) {
        let repository = env.repository();
        env.push(&repository, b"{}", ALGORITHMS[0]).await;
        let body = json!({"schemaVersion": 1, "name": "a", "tag": "b", "fsLayers": []}).to_string();
        for kind in [SCHEMA_1, "application/vnd.docker.distribution.manifest.v1+json", DOCKER_IMAGE] {
            let response = env.put(&repository, "v1", kind, body.as_bytes()).await.refused(400, "MANIFEST_INVALID");
            assert!(response.text().contains("schema 1"), "{}", response.text());
        }
    }

    async fn content_type_parameters_are_not_stored(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        let kind = format!("{MANIFEST}; charset=utf-8");
        let fresh = env.repository();
        env.push(&fresh, b"{}", ALGORITHMS[0]).await;
        let body = image(ALGORITHMS[0], b"{}", &[], &json!({}));
        env.put(&fresh, "v1", &kind, &body).await.created(&sha256(&body));
        env.get(manifest_path(&fresh, "v1")).await.is(200).has("content-type", MANIFEST);
        // The same applies to a manifest that is already stored.
        env.put(&repository, "v1", &kind, &manifest_data.body).await.created(&manifest_data.digest);
        env.get(manifest_path(&repository, "v1")).await.is(200).has("content-type", MANIFEST);
    }

    async fn accepts_docker_media_types(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let docker = image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &json!({"mediaType": DOCKER_IMAGE}));
        let docker = TestManifest::new(DOCKER_IMAGE, docker, ALGORITHMS[0]);
        check_round_trip(&env, &repository, &docker).await;
        let list = json!({"schemaVersion": 2, "mediaType": DOCKER_LIST, "manifests": [docker.descriptor()]});
        check_round_trip(&env, &repository, &TestManifest::new(DOCKER_LIST, Bytes::from(list.to_string()), ALGORITHMS[0])).await;
    }

    async fn accepts_zstd_layers(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let kind = "application/vnd.oci.image.layer.v1.tar+zstd";
        let body = image(ALGORITHMS[0], b"{}", &[(kind, &layer)], &json!({}));
        check_round_trip(&env, &repository, &TestManifest::new(MANIFEST, body, ALGORITHMS[0])).await;
    }

    async fn accepts_build_cache_index_of_blobs(env) {
        let repository = env.repository();
        let layer = push_blobs(&env, &repository).await;
        let children = json!({"manifests": [
            descriptor(ALGORITHMS[0], LAYER, &layer),
            descriptor(ALGORITHMS[0], "application/vnd.buildkit.cacheconfig.v0", b"{}"),
        ]});
        check_round_trip(&env, &repository, &TestManifest::index(ALGORITHMS[0], &[], &children)).await;
        env.delete(blob_path(&repository, &sha256(&layer))).await.refused(405, "DENIED");
    }

    async fn manifest_is_served_regardless_of_accept_header(env) {
        let repository = env.repository();
        let manifest_data = env.push_image(&repository, ALGORITHMS[0]).await;
        let request = HttpRequest::new(Method::GET, manifest_path(&repository, &manifest_data.digest));
        env.send(request.clone().header("accept", "*/*")).await.is(200).has("content-type", MANIFEST);
        env.send(request.header("accept", "text/html")).await.is(200).has("content-type", MANIFEST);
    }
}
