//! Decides whether one of cosign's tags may replace the tag of the same name in another repository.
//!
//! Such a tag points to one manifest with a layer for each signature or attestation. A signature is in the annotations
//! of its layer, and several can share one blob.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The target loses nothing.
    Copy,
    /// The target already has every entry.
    Keep,
    /// Each has an entry that the other lacks.
    Conflict,
}

#[derive(Deserialize)]
struct Document {
    layers: BTreeSet<Layer>,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Layer {
    digest: String,
    annotations: Option<BTreeMap<String, String>>,
}

/// The arguments are the bodies of the two manifests.
pub(super) fn decide(source: &[u8], target: Option<&[u8]>) -> Decision {
    let Some(target) = target else { return Decision::Copy };
    if source == target {
        return Decision::Keep;
    }
    match [source, target].map(|body| serde_json::from_slice::<Document>(body).ok()) {
        [Some(source), Some(target)] if source.layers.is_subset(&target.layers) => Decision::Keep,
        [Some(source), Some(target)] if target.layers.is_subset(&source.layers) => Decision::Copy,
        _ => Decision::Conflict,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Signatures of one payload, which differ only in their annotations.
    fn signed_by(keys: &str) -> Vec<u8> {
        let layers = keys.chars().map(|key| json!({ "digest": "sha256:00", "annotations": { "signature": key } }));
        json!({ "layers": Vec::from_iter(layers) }).to_string().into_bytes()
    }

    #[test]
    fn target_never_loses_a_signature() {
        for (source, target, expected) in [
            ("a", "a", Decision::Keep),
            ("a", "ba", Decision::Keep),
            ("ab", "a", Decision::Copy),
            ("a", "b", Decision::Conflict),
            ("ab", "ac", Decision::Conflict),
        ] {
            assert_eq!(decide(&signed_by(source), Some(signed_by(target).as_slice())), expected, "{source} {target}");
        }
        assert_eq!(decide(&signed_by("a"), None), Decision::Copy);
    }

    #[test]
    fn target_of_another_form_is_not_replaced() {
        let index = json!({ "manifests": [] }).to_string();
        assert_eq!(decide(&signed_by("a"), Some(index.as_bytes())), Decision::Conflict);
    }
}
