//! Tests of the manifest parser.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

const A: &str = "sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const B: &str = "sha256:bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
const FOREIGN: &str = "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip";

fn config() -> String {
    format!(r#"{{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"{A}","size":2}}"#)
}

fn image(extra: &str, layers: &str) -> String {
    format!(r#"{{"schemaVersion":2{extra},"config":{},"layers":{layers}}}"#, config())
}

fn layer(digest: &str, extra: &str) -> String {
    format!(r#"{{"mediaType":"{FOREIGN}","digest":"{digest}","size":7{extra}}}"#)
}

fn read(body: &str, header: &str) -> Result<Manifest, Error> {
    parse(body.as_bytes(), Some(header))
}

#[test]
fn parses_all_media_types_and_drops_parameters() {
    let index = format!(r#"{{"schemaVersion":2,"manifests":[{{"digest":"{B}","size":1}}],"x":{{"y":[1]}}}}"#);
    for (body, kind) in [
        (image("", "[]"), OCI_MANIFEST),
        (image("", "[]"), DOCKER_MANIFEST),
        (index.clone(), OCI_INDEX),
        (index, DOCKER_LIST),
    ] {
        let manifest = read(&body, &format!("{kind}; charset=utf-8")).expect(kind);
        assert_eq!(manifest.media_type, kind);
        assert_eq!(manifest.children.len(), 1);
        assert_eq!(manifest.children[0].may_be_manifest, kind == OCI_INDEX || kind == DOCKER_LIST);
    }
}

#[test]
fn media_type_defaults_to_body_and_must_match_header() {
    let body = image(&format!(r#","mediaType":"{OCI_MANIFEST}""#), "[]");
    assert_eq!(parse(body.as_bytes(), None).map(|m| m.media_type), Ok(OCI_MANIFEST.to_owned()));
    assert!(matches!(read(&body, DOCKER_MANIFEST), Err(Error::TypeMismatch { .. })));
    assert!(matches!(parse(image("", "[]").as_bytes(), None), Err(Error::NoType)));
    assert!(matches!(read(&image("", "[]"), "application/json"), Err(Error::UnsupportedType { .. })));
    let foreign = image(r#","mediaType":"text/plain""#, "[]");
    assert!(matches!(parse(foreign.as_bytes(), None), Err(Error::UnsupportedType { .. })));
}

#[test]
fn schema_1_under_another_type_is_rejected() {
    let body = r#"{"schemaVersion":1,"fsLayers":[]}"#;
    for kind in [DOCKER_MANIFEST, OCI_MANIFEST] {
        assert_eq!(read(body, kind), Err(Error::Schema1), "{kind}");
    }
}

#[test]
fn malformed_documents_are_refused() {
    let deep = format!(r#"{{"schemaVersion":2,"x":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    let many = format!("[{}]", vec![layer(B, ""); MANIFEST_CHILDREN_MAX + 1].join(","));
    let index_type = OCI_INDEX;
    for (body, header) in [
        (String::new(), OCI_MANIFEST),
        ("null".to_owned(), OCI_MANIFEST),
        ("[]".to_owned(), OCI_MANIFEST),
        ("{}".to_owned(), OCI_MANIFEST),
        (r#"{"schemaVersion":2}"#.to_owned(), OCI_MANIFEST),
        (r#"{"schemaVersion":2}"#.to_owned(), index_type),
        (r#"{"schemaVersion":1,"fsLayers":[]}"#.to_owned(), DOCKER_MANIFEST),
        (r#"{"schemaVersion":"2","manifests":[]}"#.to_owned(), index_type),
        (r#"{"schemaVersion":2,"manifests":[],"layers":[]}"#.to_owned(), index_type),
        (image(r#","manifests":[]"#, "[]"), OCI_MANIFEST),
        (image(r#","config":null"#, "[]"), OCI_MANIFEST),
        (image("", "[]")[..40].to_owned(), OCI_MANIFEST),
        (image("", "[]") + "x", OCI_MANIFEST),
        (image("", "{}"), OCI_MANIFEST),
        (image("", r#"[{"digest":"sha256:no","size":1}]"#), OCI_MANIFEST),
        (image("", &format!(r#"[{{"digest":"{B}","size":-1}}]"#)), OCI_MANIFEST),
        (image("", &format!(r#"[{{"digest":"{B}"}}]"#)), OCI_MANIFEST),
        (image("", &many), OCI_MANIFEST),
        (image(r#","annotations":{"a":1}"#, "[]"), OCI_MANIFEST),
        (deep, OCI_MANIFEST),
    ] {
        assert!(read(&body, header).is_err(), "{}", truncate_input(&body));
    }
    let full = |count: usize| {
        let layers: Vec<String> = (0..count).map(|i| layer(&format!("sha256:{i:064x}"), "")).collect();
        read(&image("", &format!("[{}]", layers.join(","))), OCI_MANIFEST).map(|manifest| manifest.children.len())
    };
    assert_eq!(full(MANIFEST_CHILDREN_MAX - 1), Ok(MANIFEST_CHILDREN_MAX));
    assert_eq!(full(MANIFEST_CHILDREN_MAX), Err(Error::TooManyChildren));
    let large = vec![b' '; MANIFEST_BYTES_MAX + 1];
    assert_eq!(parse(&large, Some(OCI_MANIFEST)), Err(Error::TooLarge { given: MANIFEST_BYTES_MAX + 1 }));
}

#[test]
fn rejects_arrays_in_place_of_objects() {
    let unnamed = format!(r#"[null,"{B}",1,null]"#);
    assert!(matches!(read(&image("", &format!("[{unnamed}]")), OCI_MANIFEST), Err(Error::Json { .. })));
    assert!(matches!(read(&image(&format!(r#","subject":{unnamed}"#), "[]"), OCI_MANIFEST), Err(Error::Json { .. })));
    assert!(matches!(read("[2,null,null,null,null,[],null,null,null]", OCI_INDEX), Err(Error::Json { .. })));
    assert!(index_entries(format!(r#"{{"manifests":[["m","{B}",5,null,null]]}}"#).as_bytes()).is_empty());
    assert!(index_entries(format!(r#"[[{{"mediaType":"m","digest":"{B}","size":5}}]]"#).as_bytes()).is_empty());
}

#[test]
fn error_describes_invalid_schema_version() {
    for (value, given) in [
        ("3", "3"),
        ("-2", "a negative number"),
        ("2.0", "a fraction or a large number"),
        ("true", "true or false"),
        ("\"2\"", "a string"),
        ("[[2],{}]", "an array"),
        ("{\"2\":{\"2\":[]}}", "an object"),
        ("null", "missing"),
    ] {
        let body = format!(r#"{{"schemaVersion":{value},"manifests":[]}}"#);
        assert_eq!(read(&body, OCI_INDEX), Err(Error::SchemaVersion { given: given.to_owned() }), "{value}");
    }
}

#[test]
fn accepts_null_as_empty_list() {
    assert!(read(&image("", "null"), OCI_MANIFEST).is_ok());
    assert!(read(r#"{"schemaVersion":2,"manifests":null}"#, OCI_INDEX).is_ok());
}

#[test]
fn layer_is_external_only_if_all_descriptors_have_urls() {
    let with_urls = layer(B, r#","urls":["https://example.com/l"]"#);
    let is_external = |layers: &str| read(&image("", layers), OCI_MANIFEST).expect("valid").children[1].is_external;
    assert!(is_external(&format!("[{with_urls}]")));
    assert!(!is_external(&format!("[{}]", layer(B, ""))));
    assert!(!is_external(&format!("[{}]", layer(B, r#","urls":[]"#))));
    assert!(!is_external(&format!("[{with_urls},{}]", layer(B, ""))));
}

#[test]
fn children_are_distinct_and_in_order() {
    let config_again = layer(A, "").replace(":7", ":2");
    let body = image("", &format!("[{},{config_again},{}]", layer(B, ""), layer(B, "")));
    let manifest = read(&body, OCI_MANIFEST).expect("valid");
    let digests: Vec<String> = manifest.children.iter().map(|child| child.digest.to_string()).collect();
    assert_eq!(digests, [A, B]);
}

#[test]
fn artifact_type_defaults_to_config_type() {
    let extra = format!(r#","artifactType":"application/x","subject":{{"mediaType":"m","digest":"{B}","size":1}}"#);
    let manifest = read(&image(&extra, "[]"), OCI_MANIFEST).expect("valid");
    assert_eq!(manifest.artifact_type.as_deref(), Some("application/x"));
    assert_eq!(manifest.subject.map(|subject| subject.digest.to_string()).as_deref(), Some(B));
    let derived = read(&image(r#","artifactType":"""#, "[]"), OCI_MANIFEST).expect("valid").artifact_type;
    assert_eq!(derived.as_deref(), Some("application/vnd.oci.image.config.v1+json"));
    let index = read(r#"{"schemaVersion":2,"manifests":[]}"#, OCI_INDEX).expect("valid");
    assert_eq!(index.artifact_type, None);
    let long =
        |length: usize| read(&image(&format!(r#","artifactType":"{}""#, "a".repeat(length)), "[]"), OCI_MANIFEST);
    assert!(long(MEDIA_TYPE_BYTES_MAX).is_ok());
    assert_eq!(long(MEDIA_TYPE_BYTES_MAX + 1), Err(Error::ArtifactType { given: MEDIA_TYPE_BYTES_MAX + 1 }));
}

#[test]
fn returns_byte_range_of_annotations() {
    let extract = |annotations: &str| {
        let body = image(&format!(r#","annotations": {annotations} "#), "[]");
        let range = read(&body, OCI_MANIFEST).expect("valid").annotations;
        range.map(|range| body[range].to_owned())
    };
    for some in [r#"{"b":"2","a":"1"}"#, r#"{ "\u00e4\n" : "ä" }"#, r#"{"a":"1","a":"2"}"#] {
        assert_eq!(extract(some).as_deref(), Some(some));
    }
    for none in ["null", "{}", "{ }"] {
        assert_eq!(extract(none), None, "{none}");
    }
    for bad in ["[]", "1", r#""a""#, r#"{"a":1}"#, r#"{"a":null}"#, r#"{"a":["b"]}"#, r#"{"a":"\ud800"}"#] {
        let body = image(&format!(r#","annotations":{bad}"#), "[]");
        assert!(matches!(read(&body, OCI_MANIFEST), Err(Error::Json { .. })), "{bad}");
        let body = image("", &format!("[{}]", layer(B, &format!(r#","annotations":{bad}"#))));
        assert!(matches!(read(&body, OCI_MANIFEST), Err(Error::Json { .. })), "{bad} of a descriptor");
    }
}

/// Covers every known key at every nesting level.
#[test]
fn rejects_miscased_keys_at_every_level() {
    let platform =
        r#"{"architecture":"amd64","os":"linux","os.version":"1","os.features":[],"variant":"v8","features":[]}"#;
    let full = format!(
        r#"{{"mediaType":"m","digest":"{B}","size":7,"urls":[],"artifactType":"a","annotations":{{"Size":"1"}},"data":"","platform":{platform}}}"#
    );
    let common = format!(
        r#""schemaVersion":2,"mediaType":"TYPE","artifactType":"a","subject":{full},"annotations":{{"Layers":""}}"#
    );
    let images = format!(r#"{{{common},"config":{full},"layers":[{full}]}}"#);
    let indexes = format!(r#"{{{common},"manifests":[{full}]}}"#);
    let mut seen = std::collections::BTreeSet::new();
    for (body, header) in [(images, OCI_MANIFEST), (indexes, OCI_INDEX)] {
        let body = body.replace("TYPE", header);
        read(&body, header).expect("keys spelled as in the specification are accepted");
        for (start, _) in body.match_indices('"') {
            let Some((key, _)) = body[start + 1..].split_once('"').filter(|(_, rest)| rest.starts_with(':')) else {
                continue;
            };
            if ["Size", "Layers"].contains(&key) {
                continue;
            }
            seen.insert(key.to_owned());
            let end = start + 1 + key.len();
            let upper = format!("{}{}{}", &body[..=start], key.to_uppercase(), &body[end..]);
            let duplicated = format!("{}{}\":null,\"{}", &body[..=start], key.to_uppercase(), &body[start + 1..]);
            for changed in [upper, duplicated] {
                let error = read(&changed, header).expect_err(&changed).to_string();
                assert!(error.contains(&format!("must be written `{key}`")), "{error}");
            }
        }
    }
    assert_eq!(seen.len(), 19, "{seen:?}");
    let schema_1 = r#"{"schemaVersion":2,"FSLayers":[],"manifests":[]}"#;
    assert!(matches!(read(schema_1, OCI_INDEX), Err(Error::Json { .. })));
}

#[test]
fn rejects_conflicting_sizes() {
    let other = layer(B, "").replace(":7", ":8");
    let digest = Digest::parse(B).expect("valid");
    let error = read(&image("", &format!("[{},{other}]", layer(B, ""))), OCI_MANIFEST);
    assert_eq!(error, Err(Error::SizeMismatch { digest, first: 7, other: 8 }));
    let index = format!(r#"{{"schemaVersion":2,"manifests":[{},{other}]}}"#, layer(B, ""));
    assert!(matches!(read(&index, OCI_INDEX), Err(Error::SizeMismatch { .. })));
}

#[test]
fn lists_entries_of_fallback_index() {
    let body = format!(
        r#"{{"schemaVersion":2,"manifests":[{{"mediaType":"m","digest":"{B}","size":5,"artifactType":"t","annotations":{{"k":"v"}}}}]}}"#
    );
    let entries = index_entries(body.as_bytes());
    assert_eq!(entries.len(), 1);
    assert_eq!((entries[0].size, entries[0].artifact_type.as_deref()), (5, Some("t")));
    assert_eq!(entries[0].annotations.clone().map(|range| &body[range]), Some(r#"{"k":"v"}"#));
    assert!(index_entries(b"{").is_empty() && index_entries(image("", "[]").as_bytes()).is_empty());
}

proptest! {
    #[test]
    fn arbitrary_body_never_panics(body in proptest::collection::vec(any::<u8>(), 0..400)) {
        let _ = parse(&body, Some(OCI_MANIFEST));
        let _ = index_entries(&body);
    }

    #[test]
    fn corrupt_manifest_never_panics(at in any::<prop::sample::Index>(), byte in any::<u8>(), cut in any::<bool>()) {
        let mut body = image(r#","annotations":{"a":"b"}"#, &format!("[{}]", layer(B, r#","urls":["u"]"#)))
            .into_bytes();
        let at = at.index(body.len());
        body[at] = byte;
        if cut {
            body.truncate(at);
        }
        if let Ok(manifest) = parse(&body, Some(OCI_MANIFEST)) {
            prop_assert!(manifest.children.len() <= 2);
        }
    }

    #[test]
    fn arbitrary_header_never_panics(header in "\\PC{0,60}") {
        let _ = read(&image("", "[]"), &header);
    }
}

#[test]
fn errors_name_the_limit() {
    let descriptors = vec![json!({ "digest": A, "size": 0 }); 4200];
    let refusal = |body: Value| parse(body.to_string().as_bytes(), None).unwrap_err().to_string();
    for (field, body) in [
        ("layers", json!({ "layers": descriptors })),
        ("manifests", json!({ "manifests": descriptors })),
        ("urls", json!({ "config": { "digest": A, "size": 0, "urls": vec![""; 4200] } })),
        ("fsLayers", json!({ "schemaVersion": 1, "fsLayers": vec![json!({ "blobSum": A }); 4200] })),
        ("history", json!({ "schemaVersion": 1, "history": vec![0; 4200] })),
        ("signatures", json!({ "schemaVersion": 1, "signatures": vec![json!({ "protected": "" }); 4200] })),
    ] {
        assert_eq!(refusal(body), format!("`{field}` in the manifest has 4200 entries, at most 4096 are allowed"));
    }
    let message = refusal(json!({ "subject": { "digest": A, "size": u64::MAX } }));
    assert!(message.ends_with(&format!("at most {} are allowed", i64::MAX)), "{message}");
}
