//! The files of an OCI image layout, and those that an export adds. Source: OCI image-spec, "Image Layout".

use domain::Digest;

pub const VERSION_FILE: &str = "oci-layout";
pub const VERSION: &str = r#"{"imageLayoutVersion":"1.0.0"}"#;
/// An export writes this last, so a layout that has it is complete.
pub const INDEX_FILE: &str = "index.json";
/// An export writes this first. It shows that a later run may resume here.
pub const MARKER_FILE: &str = "longshore-export.json";
/// Everything that the exported images consist of, including omitted blobs.
pub const INVENTORY_FILE: &str = "longshore-inventory.txt";
/// The blobs that an incremental export omits.
pub const BASE_FILE: &str = "longshore-base.txt";

/// Maximum size of a file outside `blobs/`.
pub const DOCUMENT_BYTES_MAX: u64 = 256 << 20;
/// Maximum digests in an export or an inventory, and maximum entries in an index.
pub const ITEMS_MAX: usize = 1_000_000;

pub fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm().name(), digest.hex())
}

pub fn parse_blob_path(path: &str) -> Option<Digest> {
    let (algorithm, hex) = path.strip_prefix("blobs/")?.split_once('/')?;
    Digest::parse(&format!("{algorithm}:{hex}")).ok()
}

/// The content of [`MARKER_FILE`].
pub fn marker(prefix: &str) -> String {
    serde_json::json!({ "prefix": prefix }).to_string()
}

/// The prefix in [`MARKER_FILE`].
pub fn parse_marker(body: &[u8]) -> Option<String> {
    Some(serde_json::from_slice::<serde_json::Value>(body).ok()?.get("prefix")?.as_str()?.to_owned())
}
