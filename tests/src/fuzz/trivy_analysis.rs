//! The stored analysis of an image, and the entry of Trivy's cache that a worker builds from it.

use scans::Analysis;
use serde_json::{Value, json};

use super::assert_short_message;

/// The cache entry is nested more deeply than the analysis, and serde_json reads fewer than 128 levels.
const DEPTH_MAX: usize = 100;

pub fn check(bytes: &[u8]) {
    let analysis = match Analysis::decode(&String::from_utf8_lossy(bytes)) {
        Ok(analysis) => analysis,
        Err(error) => return assert_short_message(&error),
    };
    let members = analysis.to_cache_members();
    if !is_exact(&json!(analysis), DEPTH_MAX) {
        return;
    }
    assert_eq!(Analysis::decode(&analysis.encode()).as_ref(), Ok(&analysis));
    let layer: Value = serde_json::from_str(&format!("{{{members}}}")).expect("the cache entry is JSON");
    assert_eq!(layer["OS"].as_object(), Some(&analysis.os));
    let count = |file: &Value| file["Packages"].as_array().map(Vec::len);
    assert_eq!(count(&layer["PackageInfos"][0]), Some(analysis.os_packages.len()));
    for (index, (kind, packages)) in analysis.libraries.iter().enumerate() {
        let application = &layer["Applications"][index];
        assert_eq!(application["Type"].as_str(), Some(kind.as_str()));
        assert_eq!(count(application), Some(packages.len()));
    }
}

/// True if serde_json reads the value back unchanged. It may round a floating-point number.
fn is_exact(value: &Value, depth: usize) -> bool {
    match value {
        Value::Array(items) => depth > 0 && items.iter().all(|item| is_exact(item, depth - 1)),
        Value::Object(fields) => depth > 0 && fields.values().all(|field| is_exact(field, depth - 1)),
        other => !other.is_f64(),
    }
}
