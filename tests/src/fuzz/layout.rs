//! Checks the parsers for the files of an OCI layout, an export and distribution's storage. Each one gets every input.

use std::io::Cursor;
use std::path::{Component, Path};

use archive::{index, inventory, storage, tarball};
use serde_json::Value;

use super::assert_short_message;

pub fn check(bytes: &[u8]) {
    check_tar(bytes);
    check_index(bytes);
    let text = String::from_utf8_lossy(bytes);
    if let Some(digest) = storage::parse_link(bytes) {
        assert_eq!(digest.to_string(), text.trim());
    }
    match inventory::parse(&text) {
        Ok(digests) => {
            assert!(digests.iter().all(|digest| text.contains(&digest.to_string())));
            assert_eq!(inventory::parse(&inventory::render(&Default::default(), digests.iter().copied())), Ok(digests));
        }
        Err(error) => assert_short_message(&error),
    }
    match inventory::parse_base(&text) {
        Ok(blobs) => assert_eq!(inventory::parse_base(&inventory::render_base(blobs.clone().into_iter())), Ok(blobs)),
        Err(error) => assert_short_message(&error),
    }
}

/// Repairs the checksums, which a fuzzer would rarely guess.
fn check_tar(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    for header in bytes.as_chunks_mut::<512>().0.iter_mut().filter(|block| block[257..].starts_with(b"ustar")) {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..156].copy_from_slice(format!("{sum:07o}\0").as_bytes());
    }
    let members = tarball::scan(Cursor::new(&bytes)).inspect_err(assert_short_message);
    for (path, member) in members.unwrap_or_default() {
        assert!(Path::new(&path).components().all(|part| matches!(part, Component::Normal(_))), "{path:?}");
        assert!(member.start + member.size <= bytes.len() as u64, "{path:?} ends outside the file");
    }
}

/// No entry is lost or invented, whatever its name.
fn check_index(bytes: &[u8]) {
    let Ok(repositories) = index::parse(bytes, "default").inspect_err(assert_short_message) else { return };
    let document: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let is_plain = |entry: &Value| entry.is_object() && !entry["annotations"].is_array();
    let Some(entries) = document["manifests"].as_array().filter(|entries| entries.iter().all(is_plain)) else { return };
    let listed = entries.iter().filter(|entry| entry["annotations"]["vnd.longshore.generated"].is_null());
    let listed: std::collections::BTreeSet<_> =
        listed.filter_map(|entry| entry["digest"].as_str().map(str::to_owned)).collect();
    let found = repositories.values().flat_map(|repository| repository.manifests.keys());
    assert_eq!(listed, found.map(ToString::to_string).collect());
}
