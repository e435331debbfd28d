//! The referrers API and its fallback tag schema.

use http::Method;
use serde_json::{Value, json};
use tests::client::{HttpRequest, HttpResponse};
use tests::content::sha256;
use tests::image::{INDEX, MANIFEST};

use crate::harness::{
    ALGORITHMS, CONFIG, LAYER, ResponseAssertions, TestEnv, TestManifest, cases, descriptor, image, manifest_path,
};

fn referrers_path(repository: &str, digest: &str) -> String {
    format!("/v2/{repository}/referrers/{digest}")
}

fn entries(response: &HttpResponse) -> Vec<Value> {
    let body: Value = serde_json::from_slice(&response.body).expect("an index is JSON");
    assert_eq!((body["schemaVersion"].as_u64(), body["mediaType"].as_str()), (Some(2), Some(INDEX)));
    body["manifests"].as_array().expect("`manifests` is a list").clone()
}

async fn list(env: &TestEnv, repository: &str, digest: &str) -> Vec<Value> {
    entries(&env.get(referrers_path(repository, digest)).await.is(200).has("content-type", INDEX))
}

/// Pushes an image that refers to `subject`, with the fields of `extra` added to its manifest.
async fn push_referrer(env: &TestEnv, repository: &str, subject: &Value, extra: &Value) -> TestManifest {
    let layer = env.bytes(50);
    env.push(repository, b"{}", ALGORITHMS[0]).await;
    env.push(repository, &layer, ALGORITHMS[0]).await;
    let mut all = json!({"subject": subject});
    for (key, value) in extra.as_object().into_iter().flatten() {
        all[key] = value.clone();
    }
    let manifest_data =
        TestManifest::new(MANIFEST, image(ALGORITHMS[0], b"{}", &[(LAYER, &layer)], &all), ALGORITHMS[0]);
    let response = env.put_by_digest(repository, &manifest_data).await;
    response.has("oci-subject", subject["digest"].as_str().expect("a subject has a digest"));
    manifest_data
}

fn find<'a>(entries: &'a [Value], manifest_data: &TestManifest) -> &'a Value {
    let found = entries.iter().find(|entry| entry["digest"] == manifest_data.digest.as_str());
    found.unwrap_or_else(|| panic!("{} is not listed in {entries:?}", manifest_data.digest))
}

cases! {
    async fn unknown_digest_has_no_referrers(env) {
        for algorithm in ALGORITHMS {
            assert!(list(&env, &env.repository(), &algorithm.digest(b"never pushed")).await.is_empty());
        }
    }

    async fn new_image_has_no_referrers(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let image = env.push_image(&repository, algorithm).await;
            assert!(list(&env, &repository, &image.digest).await.is_empty());
        }
    }

    async fn put_with_subject_returns_oci_subject(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let manifest_data = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        let response = env.put(&repository, "by-tag", manifest_data.media_type, &manifest_data.body).await.created(&manifest_data.digest);
        response.has("oci-subject", &subject.digest);
    }

    async fn entries_carry_type_size_and_annotations(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let annotations = json!({"org.example.key": "value", "org.example.other": "ü"});
        let plain = push_referrer(&env, &repository, &subject.descriptor(), &json!({"annotations": annotations})).await;
        let of_type = |kind: &str| json!({"artifactType": kind, "annotations": annotations});
        let one = push_referrer(&env, &repository, &subject.descriptor(), &of_type("application/vnd.example.one")).await;
        let two = push_referrer(&env, &repository, &subject.descriptor(), &of_type("application/vnd.example.two")).await;
        let extra = json!({
            "subject": subject.descriptor(), "artifactType": "application/vnd.example.index", "annotations": annotations,
        });
        let index = TestManifest::index(ALGORITHMS[0], &[&one], &extra);
        env.put_by_digest(&repository, &index).await;
        let found = list(&env, &repository, &subject.digest).await;
        assert_eq!(found.len(), 4);
        let kinds = [
            (&plain, CONFIG),
            (&one, "application/vnd.example.one"),
            (&two, "application/vnd.example.two"),
            (&index, "application/vnd.example.index"),
        ];
        for (manifest_data, kind) in kinds {
            let entry = find(&found, manifest_data);
            assert_eq!(entry["mediaType"], manifest_data.media_type);
            assert_eq!(entry["size"], manifest_data.body.len());
            assert_eq!(entry["artifactType"], kind);
            assert_eq!(entry["annotations"], annotations);
        }
    }

    async fn index_and_its_children_refer_to_one_subject(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let subject = env.push_image(&repository, algorithm).await;
            let kind = "application/vnd.example.signature";
            let extra = json!({"subject": subject.descriptor(), "artifactType": kind});
            let mut all = Vec::new();
            for len in [50, 51] {
                let layer = env.bytes(len);
                env.push(&repository, b"{}", algorithm).await;
                env.push(&repository, &layer, algorithm).await;
                all.push(TestManifest::new(MANIFEST, image(algorithm, b"{}", &[(LAYER, &layer)], &extra), algorithm));
            }
            all.push(TestManifest::index(algorithm, &[&all[0], &all[1]], &extra));
            for (number, manifest_data) in all.iter().enumerate() {
                let reference = format!("{}?tag=t{number}", manifest_data.digest);
                let response = env.put(&repository, &reference, manifest_data.media_type, &manifest_data.body).await.created(&manifest_data.digest);
                let response = response.has("oci-subject", &subject.digest).has("oci-tag", format!("t{number}"));
                env.assert_location_serves(&response, &manifest_data.body).await;
                assert_eq!(list(&env, &repository, &subject.digest).await.len(), number + 1);
            }
            let path = format!("{}?artifactType={}", referrers_path(&repository, &subject.digest), kind.replace('/', "%2F"));
            let filtered = entries(&env.get(path).await.is(200).has("oci-filters-applied", "artifactType"));
            for found in [list(&env, &repository, &subject.digest).await, filtered] {
                assert_eq!(found.len(), 3, "{found:?}");
                for manifest_data in &all {
                    let entry = find(&found, manifest_data);
                    assert_eq!((&entry["artifactType"], &entry["mediaType"]), (&json!(kind), &json!(manifest_data.media_type)));
                }
            }
        }
    }

    async fn entry_omits_absent_annotations(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let manifest_data = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        assert_eq!(find(&list(&env, &repository, &subject.digest).await, &manifest_data).get("annotations"), None);
    }

    async fn missing_subject_can_have_referrers(env) {
        let repository = env.repository();
        let subject = descriptor(ALGORITHMS[0], MANIFEST, b"missing");
        let manifest_data = push_referrer(&env, &repository, &subject, &json!({})).await;
        find(&list(&env, &repository, &sha256(b"missing")).await, &manifest_data);
    }

    async fn filter_returns_only_matching_artifact_type(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let kind = "application/vnd.example.one+json";
        push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        let expected = push_referrer(&env, &repository, &subject.descriptor(), &json!({"artifactType": kind})).await;
        let path = format!("{}?artifactType={}", referrers_path(&repository, &subject.digest), kind.replace('+', "%2B").replace('/', "%2F"));
        let response = env.get(path).await.is(200).has("oci-filters-applied", "artifactType");
        let found = entries(&response);
        assert_eq!(found.len(), 1);
        find(&found, &expected);
    }

    async fn filter_falls_back_to_config_media_type(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let plain = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        push_referrer(&env, &repository, &subject.descriptor(), &json!({"artifactType": "application/vnd.example.one"})).await;
        let path = format!("{}?artifactType={}", referrers_path(&repository, &subject.digest), CONFIG.replace('+', "%2B"));
        let found = entries(&env.get(path).await.is(200).has("oci-filters-applied", "artifactType"));
        assert_eq!(found.len(), 1);
        find(&found, &plain);
    }

    async fn malformed_subject_digest_is_400(env) {
        let (first_repository, unknown) = (env.repository(), env.repository());
        env.push(&first_repository, b"{}", ALGORITHMS[0]).await;
        for repository in [first_repository, unknown] {
            for digest in ["sha256:short", "sha512:short", "latest", &ALGORITHMS[0].digest(b"x").to_uppercase()] {
                env.get(referrers_path(&repository, digest)).await.refused(400, "DIGEST_INVALID");
            }
        }
    }

    async fn filter_without_a_match_is_empty(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        let path = format!("{}?artifactType=application/none", referrers_path(&repository, &subject.digest));
        let response = env.get(path).await.is(200).has("oci-filters-applied", "artifactType");
        assert!(entries(&response).is_empty());
    }

    async fn index_entry_omits_absent_artifact_type(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let index = TestManifest::index(ALGORITHMS[0], &[], &json!({"subject": subject.descriptor()}));
        env.put_by_digest(&repository, &index).await;
        let found = list(&env, &repository, &subject.digest).await;
        assert_eq!(find(&found, &index).get("artifactType"), None);
    }

    async fn sha512_subject_has_referrers(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[1]).await;
        let manifest_data = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        find(&list(&env, &repository, &subject.digest).await, &manifest_data);
        assert!(list(&env, &repository, &sha256(&subject.body)).await.is_empty(), "the sha256 digest is a different subject");
    }

    async fn deleted_referrer_is_not_listed(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let remaining = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        let manifest_data = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        env.delete(manifest_path(&repository, &manifest_data.digest)).await.is(202);
        let found = list(&env, &repository, &subject.digest).await;
        assert_eq!(found.len(), 1);
        find(&found, &remaining);
    }

    async fn referrers_of_a_deleted_subject_stay_listed(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let manifest_data = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
        env.delete(manifest_path(&repository, &subject.digest)).await.is(202);
        find(&list(&env, &repository, &subject.digest).await, &manifest_data);
    }

    async fn large_referrers_list_is_paginated(env) {
        let repository = env.repository();
        let subject = env.push_image(&repository, ALGORITHMS[0]).await;
        let kind = "application/vnd.example.large";
        let mut expected = Vec::new();
        for number in 0..3 {
            let note = format!("{number}{}", "x".repeat(2_000_000));
            let extra = json!({"artifactType": kind, "annotations": {"org.example.note": note}});
            expected.push(push_referrer(&env, &repository, &subject.descriptor(), &extra).await.digest);
        }
        let mut path = Some(format!("{}?artifactType={kind}", referrers_path(&repository, &subject.digest)));
        let (mut found, mut pages) = (Vec::new(), 0);
        while let Some(page) = path {
            let response = env.send(HttpRequest::new(Method::GET, page)).await.is(200).has("oci-filters-applied", "artifactType");
            assert!(response.body.len() < 4 * 1024 * 1024, "a page has {} bytes", response.body.len());
            found.extend(entries(&response).iter().map(|entry| entry["digest"].as_str().unwrap_or_default().to_owned()));
            let link = response.header("link").to_owned();
            path = link.strip_prefix('<').and_then(|rest| rest.split_once(">; rel=\"next\"")).map(|(next, _)| next.to_owned());
            assert!(path.as_ref().is_none_or(|next| next.starts_with("/v2/") && next.contains("artifactType=")), "{link}");
            pages += 1;
        }
        assert!(pages > 1, "6 MB do not fit into one page");
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
    }

    async fn entries_under_the_fallback_tag_are_listed(env) {
        for algorithm in ALGORITHMS {
            let repository = env.repository();
            let subject = env.push_image(&repository, algorithm).await;
            let image = env.push_image(&repository, algorithm).await;
            // This index has no `artifactType`, so the value from the fallback tag's entry is used.
            let typed = TestManifest::index(algorithm, &[&image], &json!({}));
            env.put_by_digest(&repository, &typed).await;
            let mut entry = typed.descriptor();
            entry["artifactType"] = json!("application/vnd.example.old");
            entry["annotations"] = json!({"org.example.key": "value"});
            let listed = TestManifest::index(algorithm, &[], &json!({"manifests": [image.descriptor(), entry]}));
            // Clients truncate the hex part to 64 characters for every algorithm.
            let (name, encoded) = subject.digest.split_once(':').expect("a digest has two parts");
            let tag = format!("{name}-{}", &encoded[..64]);
            env.tag(&repository, &tag, &listed).await;
            // A manifest with a `subject` field is listed together with the fallback entries.
            let direct = push_referrer(&env, &repository, &subject.descriptor(), &json!({})).await;
            let found = list(&env, &repository, &subject.digest).await;
            assert_eq!(found.len(), 3, "{found:?}");
            assert_eq!(find(&found, &image)["artifactType"], CONFIG);
            assert_eq!(find(&found, &typed)["artifactType"], "application/vnd.example.old");
            assert_eq!(find(&found, &typed)["annotations"], json!({"org.example.key": "value"}));
            find(&found, &direct);
        }
    }
}
