//! Previews what changed policies would delete or move, including through rules that a prefix starts to inherit.

use itertools::Itertools as _;
use proto::admin::{Places, SurveyPolicyRequest};
use serde::Serialize;

use super::settings::{Policies, ancestors, effective};
use crate::client::Endpoints;
use crate::commands::gc::retention::{Retention, RetentionPreview, preview_retention, render_preview};
use crate::commands::policy::placement::{PlacementReport, placement_report, render_scan};
use crate::failure::Failure;

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Effect {
    Retention { prefix: String, preview: RetentionPreview },
    Placement { prefix: String, preview: PlacementReport },
}

impl Effect {
    pub(super) fn render(&self, colour: bool) -> String {
        match self {
            Effect::Retention { prefix, preview } => format!("retention under {prefix:?}: {}", render_preview(preview)),
            Effect::Placement { prefix, preview } => {
                render_scan(&format!("replicas under {prefix:?}"), preview, colour)
            }
        }
    }
}

/// Leaves out prefixes that hold nothing.
pub(super) async fn preview(
    endpoints: &Endpoints,
    before: &Policies,
    after: &Policies,
) -> Result<Vec<Effect>, Failure> {
    let has_policy = |prefix: &&str| before.contains_key(*prefix) || after.contains_key(*prefix);
    let mut effects = Vec::new();
    for prefix in before.keys().merge(after.keys()).dedup() {
        let [old, new] = [before, after].map(|all| effective(all, prefix, |policy| &policy.retention));
        if old != new && new != Retention::default() {
            let mut preview = preview_retention(endpoints, prefix, Some(new)).await?;
            // Repositories under a longer prefix belong to the preview of that prefix.
            preview.repositories.retain(|found| ancestors(&found.repository).find(has_policy) == Some(prefix));
            effects.extend((preview.looked_at > 0).then(|| Effect::Retention { prefix: prefix.clone(), preview }));
        }
        let [old, new] = [before, after].map(|all| {
            (effective(all, prefix, |policy| &policy.placement), effective(all, prefix, |policy| &policy.durability))
        });
        if old != new {
            let request = SurveyPolicyRequest {
                prefix: prefix.clone(),
                below: true,
                placement: (old.0 != new.0).then(|| Places { regions: Vec::from_iter(new.0) }),
                durability: Some(new.1.to_string()),
                ..SurveyPolicyRequest::default()
            };
            let preview = placement_report(endpoints, request).await?;
            effects.extend((preview.blobs > 0).then(|| Effect::Placement { prefix: prefix.clone(), preview }));
        }
    }
    Ok(effects)
}
