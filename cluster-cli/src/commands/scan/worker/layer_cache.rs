//! Reads and fills Trivy's cache of analysed layers. Trivy does not open a layer that it finds there.
//!
//! The cache is a bbolt file whose keys depend on Trivy's build. So Trivy itself writes it, for a placeholder layer
//! with a long history text, and the worker overwrites that text with an analysis.

use std::collections::BTreeMap;
use std::fs::File;

use scans::analysis::Fields;
use serde::Deserialize;

use super::bolt;
use super::error::Error;

const HISTORY_MEMBER: &[u8] = br#""CreatedBy":""#;

fn unknown_format() -> Error {
    Error::Failed("Trivy's cache has an unknown format; use Trivy 0.70, or upgrade the worker".to_owned())
}

/// A cache that has only the placeholder layer.
pub(super) struct Template {
    before: Vec<u8>,
    space_bytes: usize,
    after: Vec<u8>,
}

impl Template {
    /// `history_bytes` is the length of the placeholder's history text.
    pub(super) fn parse(cache: &[u8], history_bytes: usize) -> Result<Template, Error> {
        let start = cache.windows(HISTORY_MEMBER.len()).position(|window| window == HISTORY_MEMBER);
        let (before, rest) = cache.split_at(start.ok_or_else(unknown_format)?);
        let space_bytes = HISTORY_MEMBER.len() + history_bytes + 1;
        let parts = rest.split_at_checked(space_bytes).filter(|(member, _)| member.ends_with(b"\""));
        let (_, after) = parts.ok_or_else(unknown_format)?;
        Ok(Template { before: before.to_vec(), space_bytes, after: after.to_vec() })
    }

    /// The cache with these JSON members in place of the history.
    pub(super) fn fill(&self, members: &str) -> Result<Vec<u8>, Error> {
        let too_large = || Error::Failed("the analysis does not fit into Trivy's cache".to_owned());
        let padding = vec![b' '; self.space_bytes.checked_sub(members.len()).ok_or_else(too_large)?];
        Ok([self.before.as_slice(), members.as_bytes(), padding.as_slice(), self.after.as_slice()].concat())
    }
}

/// The package repository of the highest layer that names one. Trivy's report leaves it out.
pub(super) fn repository(cache: &File, diff_ids: &[String]) -> Result<Fields, Error> {
    #[derive(Deserialize)]
    struct Layer {
        #[serde(rename = "DiffID")]
        diff_id: String,
        #[serde(rename = "Repository")]
        repository: Option<Fields>,
    }
    let mut layers = BTreeMap::new();
    let walked = bolt::walk(cache, &mut |_, _, value| {
        if let Ok(layer) = serde_json::from_slice::<Layer>(value) {
            layers.insert(layer.diff_id, layer.repository);
        }
    });
    if walked.is_none() || !diff_ids.iter().all(|id| layers.contains_key(id)) {
        return Err(unknown_format());
    }
    Ok(diff_ids.iter().rev().find_map(|id| layers.remove(id).flatten()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn analysis_replaces_the_history_and_keeps_the_length() {
        let cache = br#"key{"Size":1,"CreatedBy":"xxx"}rest"#;
        let template = Template::parse(cache, 3).unwrap();
        assert_eq!(template.fill(r#""OS":{}"#).unwrap(), br#"key{"Size":1,"OS":{}          }rest"#);
        assert!(template.fill(&"a".repeat(18)).is_err());
        assert!(Template::parse(cache, 4).is_err() && Template::parse(b"{}", 3).is_err());
    }
}
