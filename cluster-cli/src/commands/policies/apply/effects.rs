//! Splits the node's preview by prefix, for the `effects` of the JSON output.

use std::collections::BTreeMap;

use policy::ancestors;
use proto::admin::{ExpiringRepository, ExpiringTag, PlannedDeletion, PreviewChangeResponse, SurveyRetentionResponse};
use serde::Serialize;

use crate::commands::policies::gc::retention::preview_json;
use crate::commands::policies::policy::placement::scan_json;
use crate::output::Json;

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Effect {
    Retention { prefix: String, preview: Json },
    Placement { prefix: String, preview: Json },
}

pub(crate) fn by_prefix(all: &PreviewChangeResponse, next_retention_ms: Option<u64>) -> Vec<Effect> {
    let mut deletions = BTreeMap::<&str, Vec<&PlannedDeletion>>::new();
    for deletion in &all.deletions {
        deletions.entry(&deletion.repository).or_default().push(deletion);
    }
    let mut retained = BTreeMap::<&str, Vec<ExpiringRepository>>::new();
    let has_rules = |prefix: &&str| all.effects.iter().any(|effect| effect.new_retention && effect.prefix == *prefix);
    for (repository, deletions) in deletions {
        let found = candidates(repository, &deletions);
        if let Some(prefix) = ancestors(repository).find(has_rules)
            && (found.untagged > 0 || deletions.iter().any(|deletion| deletion.due))
        {
            retained.entry(prefix).or_default().push(found);
        }
    }
    let mut effects = Vec::new();
    for effect in &all.effects {
        let prefix = effect.prefix.clone();
        if effect.new_retention {
            let repositories = retained.remove(prefix.as_str()).unwrap_or_default();
            let preview = SurveyRetentionResponse {
                revision: all.revision,
                looked_at: effect.repositories,
                repositories,
                next_retention_ms,
                next: String::new(),
            };
            effects.push(Effect::Retention { prefix: prefix.clone(), preview: preview_json(&preview) });
        }
        effects.extend(effect.replicas.as_ref().map(|scan| Effect::Placement { prefix, preview: scan_json(scan) }));
    }
    effects
}

fn candidates(repository: &str, deletions: &[&PlannedDeletion]) -> ExpiringRepository {
    let mut found = ExpiringRepository { repository: repository.to_owned(), ..Default::default() };
    for PlannedDeletion { tag, digest, pushed_at_ms, due, .. } in deletions {
        match (tag.is_empty(), due) {
            (false, true) => {
                found.tags.push(ExpiringTag { tag: tag.clone(), digest: digest.clone(), at_ms: *pushed_at_ms })
            }
            (false, false) => {}
            (true, true) => found.manifests.push(digest.clone()),
            (true, false) => found.untagged += 1,
        }
    }
    found
}
