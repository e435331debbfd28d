//! Property tests for the parsers of untrusted input. Valid input must parse to the values it was generated from. For
//! mutated input, the parser must agree with the oracle of its fuzz target (`tests::fuzz`).

use domain::content_range::{self, Chunk};
use domain::entity_tag;
use domain::limits::MANIFEST_CHILDREN_MAX;
use domain::manifest::{self, Child, Manifest, Subject};
use domain::path::{self, Resource};
use domain::query::{Query, escape};
use domain::range::{RangeSelection, parse_range};
use domain::{Algorithm, ByteRange, Digest, NodeId, Reference, RepositoryName, Tag, UploadId, media_type};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, json};
use tests::fuzz;

/// A text edit: position, number of characters to remove, and replacement.
type Mutation = (Index, usize, String);

/// Up to three mutations, biased towards characters and tokens that matter to the parsers.
fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
    let piece = prop_oneof![
        3 => "[-a-zA-Z0-9_.:/%,=&*+ \"\\\\{}\\[\\]\n\t]{0,3}",
        1 => "\\PC{0,2}",
        2 => prop::sample::select(vec![
            "F", "S", "\u{17f}", "_", "___", "-_", "._", "sha256:", "18446744073709551615", "18446744073709551616", "uploads", "%2F", "null", "W/",
        ])
        .prop_map(str::to_owned),
    ];
    prop::collection::vec((any::<Index>(), 0..4usize, piece), 0..4)
}

fn mutate(text: &str, mutations: &[Mutation]) -> String {
    let mut chars: Vec<char> = text.chars().collect();
    for (position, removed, piece) in mutations {
        let position = position.index(chars.len() + 1);
        let end = (position + removed).min(chars.len());
        chars.splice(position..end, piece.chars());
    }
    chars.into_iter().collect()
}

fn digests() -> impl Strategy<Value = Digest> {
    (prop::collection::vec(any::<u8>(), 64), any::<bool>()).prop_map(|(raw, long)| {
        let (algorithm, raw) = if long { (Algorithm::Sha512, &raw[..]) } else { (Algorithm::Sha256, &raw[..32]) };
        Digest::from_raw(algorithm, raw).expect("the length matches the algorithm")
    })
}

fn names() -> impl Strategy<Value = String> {
    let component = "[a-z0-9]{1,6}((\\.|_|__|-{1,3})[a-z0-9]{1,4}){0,2}";
    let keyword = prop::sample::select(vec!["blobs", "uploads", "manifests", "tags", "list", "referrers", "v2"]);
    let component = prop_oneof![4 => component, 1 => keyword.prop_map(str::to_owned)];
    prop::collection::vec(component, 1..5).prop_map(|components| components.join("/"))
}

const TAG: &str = "[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}";

proptest! {
    #[test]
    fn name_parser_matches_oracle(name in names(), mutations in mutations()) {
        prop_assert_eq!(RepositoryName::parse(&name).map(|read| read.to_string()), Ok(name.clone()));
        fuzz::reference::check(mutate(&name, &mutations).as_bytes());
    }

    #[test]
    fn name_length_is_bounded(length in 250..260usize) {
        prop_assert_eq!(RepositoryName::parse(&"a".repeat(length)).is_ok(), length <= 255);
        fuzz::reference::check("a/".repeat(length / 2).trim_end_matches('/').as_bytes());
    }

    #[test]
    fn tag_parser_matches_oracle(tag in TAG, mutations in mutations()) {
        prop_assert_eq!(Tag::parse(&tag).map(|read| read.to_string()), Ok(tag.clone()));
        prop_assert_eq!(Reference::parse(&tag).ok(), Tag::parse(&tag).ok().map(Reference::Tag));
        fuzz::reference::check(mutate(&tag, &mutations).as_bytes());
    }

    #[test]
    fn digest_parser_matches_oracle(digest in digests(), mutations in mutations()) {
        let text = digest.to_string();
        prop_assert_eq!(Digest::parse(&text), Ok(digest));
        prop_assert_eq!(Reference::parse(&text), Ok(Reference::Digest(digest)));
        let changed = mutate(&text, &mutations);
        fuzz::digest::check(changed.as_bytes());
        fuzz::reference::check(changed.as_bytes());
    }

    #[test]
    fn digest_order_matches_key_order(a in digests(), b in digests(), tail in prop::collection::vec(any::<u8>(), 0..4)) {
        prop_assert_eq!(a.cmp(&b), a.to_key().cmp(&b.to_key()));
        fuzz::digest::check(&[a.to_key(), tail].concat());
    }

    #[test]
    fn content_range_parser_matches_oracle(offset in any::<u64>(), span in 0..u64::MAX, mutations in mutations()) {
        let last = offset.saturating_add(span).max(offset);
        let text = format!("{offset}-{last}");
        if let Some(length) = (last - offset).checked_add(1) {
            prop_assert_eq!(content_range::parse(&text), Ok(Chunk { offset, length }));
        }
        fuzz::content_range::check(text.as_bytes());
        fuzz::content_range::check(mutate(&text, &mutations).as_bytes());
    }
}

/// Numbers from a few clusters, so that sizes and range bounds are often close together.
fn numbers() -> impl Strategy<Value = u64> {
    prop_oneof![0..20u64, 2000..2100u64, any::<u64>(), u64::MAX - 3..=u64::MAX]
}

proptest! {
    #[test]
    fn satisfiable_ranges_round_trip(
        size in 1..u64::MAX, picked in prop::collection::vec((any::<Index>(), any::<Index>()), 1..5), mutations in mutations()
    ) {
        let size_small = usize::try_from(size).expect("64 bits");
        let ranges: Vec<ByteRange> = picked.iter().map(|(first, last)| {
            let (first, last) = (first.index(size_small) as u64, last.index(size_small) as u64);
            ByteRange { start: first.min(last), end: first.max(last) + 1 }
        }).collect();
        let specs: Vec<String> = ranges.iter().map(|range| format!("{}-{}", range.start, range.end - 1)).collect();
        let header = format!("bytes={}", specs.join(", "));
        let expected = if let [one] = ranges[..] { RangeSelection::One(one) } else { RangeSelection::Many(ranges) };
        prop_assert_eq!(parse_range(&header, size), expected);
        fuzz::range::check(format!("{size}\n{}", mutate(&header, &mutations)).as_bytes());
    }

    #[test]
    fn range_parser_matches_oracle(
        size in numbers(), specs in prop::collection::vec((prop::option::of(numbers()), prop::option::of(numbers())), 0..6),
        mutations in mutations()
    ) {
        let number = |number: &Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
        let specs: Vec<String> = specs.iter().map(|(first, last)| format!("{}-{}", number(first), number(last))).collect();
        let header = format!("bytes={}", specs.join(","));
        fuzz::range::check(format!("{size}\n{header}").as_bytes());
        fuzz::range::check(format!("{size}\n{}", mutate(&header, &mutations)).as_bytes());
    }

    #[test]
    fn number_of_ranges_is_bounded(count in 2040..2060usize) {
        let header = format!("bytes={}", vec!["0-0"; count].join(","));
        prop_assert_eq!(matches!(parse_range(&header, 1), RangeSelection::Many(_)), count <= 2048);
        fuzz::range::check(format!("1\n{header}").as_bytes());
    }

    #[test]
    fn query_parser_matches_oracle(
        pairs in prop::collection::vec(("\\PC{0,8}", "\\PC{0,12}"), 0..6), mutations in mutations()
    ) {
        let text: Vec<String> = pairs.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value))).collect();
        let text = text.join("&");
        prop_assert_eq!(Query::parse(&text).pairs().to_vec(), pairs);
        fuzz::query::check(mutate(&text, &mutations).as_bytes());
    }

    #[test]
    fn page_size_parser_matches_oracle(page_size in "[0-9]{0,24}", mutations in mutations()) {
        fuzz::query::check(page_size.as_bytes());
        fuzz::query::check(mutate(&page_size, &mutations).as_bytes());
    }

    #[test]
    fn scan_parsers_survive_mutations(mutations in mutations()) {
        let changed = |text: &str| mutate(text, &mutations).into_bytes();
        fuzz::purl::check(&changed(include_str!("../fuzz/corpus/purl/qualifiers")));
        fuzz::package_query::check(&changed(include_str!("../fuzz/corpus/package_query/debian")));
        fuzz::trivy_report::check(&changed(include_str!("../fuzz/corpus/trivy_report/findings")));
        fuzz::trivy_analysis::check(&changed(include_str!("../fuzz/corpus/trivy_analysis/packages")));
        fuzz::vex::check(&changed(include_str!("../fuzz/corpus/vex/image")));
        fuzz::artifact::check(&changed(include_str!("../fuzz/corpus/artifact/file")));
    }

    #[test]
    fn image_name_parser_matches_oracle(mutations in mutations()) {
        for seed in [include_str!("../fuzz/corpus/image_name/tag-and-digest"), include_str!("../fuzz/corpus/image_name/url")] {
            fuzz::image_name::check(mutate(seed, &mutations).as_bytes());
        }
    }

    #[test]
    fn upload_id_parser_matches_oracle(
        session in any::<[u8; 16]>(), node in numbers(), mac in any::<[u8; 32]>(), mutations in mutations()
    ) {
        let id = UploadId { session, node: NodeId(node), mac };
        prop_assert_eq!(UploadId::parse(&id.to_string()), Ok(id));
        fuzz::upload_id::check(mutate(&id.to_string(), &mutations).as_bytes());
    }

    #[test]
    fn etag_parser_matches_oracle(
        tags in prop::collection::vec((any::<bool>(), "[!#-~]{0,6}"), 0..5), between in "[ \t]{0,2},[ \t]{0,2},?", mutations in mutations()
    ) {
        let tags: Vec<String> =
            tags.iter().map(|(weak, text)| format!("{}\"{text}\"", if *weak { "W/" } else { "" })).collect();
        let line = tags.join(&between);
        prop_assert_eq!(entity_tag::split_list(&line), tags);
        fuzz::entity_tag::check(mutate(&line, &mutations).as_bytes());
    }
}

fn resources() -> impl Strategy<Value = Resource> {
    let last = "[a-zA-Z0-9_.:-]{1,12}";
    prop_oneof![
        Just(Resource::Tags),
        Just(Resource::Uploads),
        last.prop_map(Resource::Manifest),
        last.prop_map(Resource::Blob)
            .prop_filter("blobs/uploads is a different resource", |blob| *blob != Resource::Blob("uploads".into())),
        last.prop_map(Resource::Upload),
        last.prop_map(Resource::Referrers),
    ]
}

proptest! {
    #[test]
    fn path_parser_matches_oracle(name in names(), resource in resources(), mutations in mutations()) {
        let tail = match &resource {
            Resource::Tags => "tags/list".to_owned(),
            Resource::Manifest(reference) => format!("manifests/{reference}"),
            Resource::Blob(digest) => format!("blobs/{digest}"),
            Resource::Upload(id) => format!("blobs/uploads/{id}"),
            Resource::Referrers(digest) => format!("referrers/{digest}"),
            _ => "blobs/uploads/".to_owned(),
        };
        let path = format!("/v2/{name}/{tail}");
        prop_assert_eq!(path::parse(&path), Some(path::Path { name: Some(name), resource: resource.clone() }));
        fuzz::path::check(path.as_bytes());
        fuzz::path::check(mutate(&path, &mutations).as_bytes());
    }
}

/// A generated manifest and the expected result of parsing it.
#[derive(Clone, Debug)]
struct GeneratedManifest {
    content_type: &'static str,
    body: Value,
    expected: fuzz::manifest::ParsedManifest,
}

fn children(is_index: bool) -> impl Strategy<Value = Vec<Child>> {
    let child = (digests(), 0..=u64::MAX / 2, any::<bool>());
    prop::collection::btree_map(any::<[u8; 4]>(), child, 1..6).prop_map(move |children| {
        let child = |(digest, size, foreign)| Child {
            digest,
            size,
            is_external: foreign && !is_index,
            may_be_manifest: is_index,
        };
        children.into_values().map(child).collect()
    })
}

fn manifests() -> impl Strategy<Value = GeneratedManifest> {
    let kind = prop::sample::select(vec![
        (media_type::OCI_MANIFEST, false),
        (media_type::DOCKER_MANIFEST, false),
        (media_type::OCI_INDEX, true),
        (media_type::DOCKER_LIST, true),
    ]);
    let annotations = prop::option::of(prop::collection::btree_map("\\PC{0,6}", "\\PC{0,6}", 0..4));
    let optional_fields = (prop::option::of("[a-z/+.]{1,12}"), annotations, any::<bool>());
    (kind.prop_flat_map(|kind| (Just(kind), children(kind.1))), prop::option::of(digests()), optional_fields).prop_map(
        |(((content_type, is_index), children), subject, (artifact_type, annotations, has_media_type))| {
            let descriptor = |child: &Child| {
                let mut descriptor = json!({ "digest": child.digest.to_string(), "size": child.size, "data": "e30=" });
                if child.is_external {
                    descriptor["urls"] = json!(["https://example.com/"]);
                    descriptor["mediaType"] = json!("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip");
                }
                descriptor
            };
            let mut descriptors: Vec<Value> = children.iter().map(descriptor).collect();
            let mut body = json!({ "schemaVersion": 2, "unknown": { "layers": [[]] } });
            let mut derived = None;
            if is_index {
                body["manifests"] = Value::Array(descriptors);
            } else {
                body["config"] = descriptors.remove(0);
                derived = body["config"]["mediaType"].as_str().map(str::to_owned);
                // A duplicate layer must not change the result.
                descriptors.extend(descriptors.first().cloned());
                body["layers"] = Value::Array(descriptors);
            }
            if has_media_type {
                body["mediaType"] = json!(content_type);
            }
            for (field, value) in [
                ("subject", subject.map(|digest| json!({ "digest": digest.to_string(), "size": 1, "mediaType": "x" }))),
                ("artifactType", artifact_type.as_ref().map(|text| json!(text))),
                ("annotations", annotations.as_ref().map(|pairs| json!(pairs))),
            ] {
                if let Some(value) = value {
                    body[field] = value;
                }
            }
            let manifest = Manifest {
                media_type: content_type.to_owned(),
                children,
                subject: subject.map(|digest| Subject { digest, size: 1 }),
                artifact_type: artifact_type.or(derived),
                annotations: None,
            };
            GeneratedManifest { content_type, body, expected: (manifest, annotations.unwrap_or_default()) }
        },
    )
}

/// Collects the JSON pointers to `value` and everything nested in it.
fn collect_pointers(value: &Value, pointer: &str, into: &mut Vec<String>) {
    into.push(pointer.to_owned());
    let inside: Vec<(String, &Value)> = match value {
        Value::Array(elements) => {
            elements.iter().enumerate().map(|(position, element)| (position.to_string(), element)).collect()
        }
        Value::Object(members) => members.iter().map(|(key, member)| (key.clone(), member)).collect(),
        _ => Vec::new(),
    };
    for (key, inner) in inside {
        collect_pointers(inner, &format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1")), into);
    }
}

proptest! {
    #[test]
    fn manifest_parser_matches_oracle(generated in manifests(), pretty in any::<bool>(), mutations in mutations()) {
        let GeneratedManifest { content_type, body, expected: facts } = generated;
        let text = if pretty { serde_json::to_string_pretty(&body).expect("JSON") } else { body.to_string() };
        prop_assert_eq!(fuzz::manifest::read(text.as_bytes(), Some(content_type)), Ok(facts));
        fuzz::manifest::check(format!("{content_type}\n{text}").as_bytes());
        fuzz::manifest::check(format!("{content_type}\n{}", mutate(&text, &mutations)).as_bytes());
        fuzz::manifest::check(mutate(&format!("{content_type}; a=b\n{text}"), &mutations).as_bytes());
    }

    #[test]
    fn manifest_with_replaced_value_matches_oracle(
        generated in manifests(), position in any::<Index>(),
        value in prop::sample::select(vec![
            "null", "[]", "{}", "0", "2", "-1", "2.0", "18446744073709551616", "\"\"", "\"sha256:ab\"", "true", "[null]", "[[]]",
            "[{\"digest\":\"sha256:ab\",\"size\":1}]", "{\"digest\":\"\",\"size\":0}",
            // A descriptor as a positional array, which derived serde deserializers would accept.
            "[null,\"sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855\",1,null]",
        ])
    ) {
        let mut body = generated.body;
        let mut pointers = Vec::new();
        collect_pointers(&body, "", &mut pointers);
        let pointer = pointers.swap_remove(position.index(pointers.len()));
        *body.pointer_mut(&pointer).expect("the pointer came from this body") = serde_json::from_str(value).expect("JSON");
        fuzz::manifest::check(format!("{}\n{body}", generated.content_type).as_bytes());
    }
}

proptest! {
    #[test]
    fn manifest_with_changed_letter_case_matches_oracle(generated in manifests(), position in any::<Index>(), folds in any::<bool>()) {
        let text = generated.body.to_string();
        let letters: Vec<(usize, char)> = text.char_indices().filter(|(_, char)| char.is_ascii_alphabetic()).collect();
        let (position, letter) = letters[position.index(letters.len())];
        let other = match letter {
            's' if folds => '\u{17f}',
            'k' if folds => '\u{212a}',
            lower if lower.is_ascii_lowercase() => lower.to_ascii_uppercase(),
            upper => upper.to_ascii_lowercase(),
        };
        let changed = format!("{}{other}{}", &text[..position], &text[position + 1..]);
        fuzz::manifest::check(format!("{}\n{changed}", generated.content_type).as_bytes());
    }
}

/// An EDNS option: a valid or nearly valid client subnet or cookie, or arbitrary bytes.
fn dns_option() -> impl Strategy<Value = Vec<u8>> {
    let subnet = (1..=2_u8, 0..=40_u8, any::<u128>()).prop_map(|(family, source, bits)| {
        let address = (bits & !(u128::MAX >> source)).to_be_bytes();
        (8, [&[0, family, source, 0], &address[..source.div_ceil(8).into()]].concat())
    });
    let bytes = || prop::collection::vec(any::<u8>(), 0..42);
    prop_oneof![3 => subnet, 1 => (Just(10), bytes()), 1 => (7..12_u8, bytes())]
        .prop_map(|(code, value)| [&[0, code, 0, value.len() as u8], &value[..]].concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    #[test]
    fn edns_option_parser_matches_oracle(options in prop::collection::vec(dns_option(), 1..3), flip in any::<Option<(Index, u8)>>()) {
        let mut options = options.concat();
        if let Some((position, bit)) = flip {
            *position.get_mut(&mut options) ^= 1 << (bit % 8);
        }
        let head = b"\0\x07\0\0\0\x01\0\0\0\0\0\x01\x08registry\x07example\x03com\0\0\x01\0\x01\0\0\x29\x04\xd0\0\0\0\0\0";
        fuzz::dns_query::check(&[&head[..], &[options.len() as u8], &options].concat());
    }
}

#[test]
#[ignore = "runs by area"]
fn number_of_children_is_bounded() {
    let descriptor = |position: usize| format!("{{\"digest\":\"sha256:{position:064x}\",\"size\":{position}}}");
    for count in MANIFEST_CHILDREN_MAX - 1..=MANIFEST_CHILDREN_MAX + 1 {
        let listed: Vec<String> = (1..=count).map(descriptor).collect();
        let listed = listed.join(",");
        let index = format!("{{\"schemaVersion\":2,\"manifests\":[{listed}]}}");
        let image = format!("{{\"schemaVersion\":2,\"config\":{},\"layers\":[{listed}]}}", descriptor(0));
        for (content_type, body, children) in
            [(media_type::OCI_INDEX, index, count), (media_type::OCI_MANIFEST, image, count + 1)]
        {
            let read = manifest::parse(body.as_bytes(), Some(content_type));
            assert_eq!(read.is_ok(), children <= MANIFEST_CHILDREN_MAX, "{children} children of {content_type}");
            fuzz::manifest::check(format!("{content_type}\n{body}").as_bytes());
        }
    }
}

proptest! {
    #[test]
    fn typed_values_survive_mutations(mutations in mutations()) {
        let backup = "longshore-paris-20270115T080000Z-abababababababababababababababab-1-000042.backup";
        let list = format!("{backup}.{}.1000.grace", "cd".repeat(32));
        let cases: [(fuzz::Check, &str); 6] = [
            (fuzz::backup_object::check, backup),
            (fuzz::backup_object::check, &list),
            (fuzz::expiry_rules::check, "pr-*=7d,main-?=1h30m"),
            (fuzz::past_time::check, "2027-01-15T09:00:00+01:00"),
            (fuzz::pem::check, "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n"),
            (fuzz::short_digest::check, "sha256:5d41402abc4b"),
        ];
        for (check, text) in cases {
            check(mutate(text, &mutations).as_bytes());
        }
    }
}
