//! Lists what retention rules would delete.

use std::time::Duration;

use proto::admin::{ExpiringRepository, Retention, SurveyRetentionRequest, SurveyRetentionResponse};
use serde::Serialize;

use crate::client::CallOptions;
use crate::output::units;
use crate::{Client, Endpoints, Failure, Progress};

/// One batch reads at least a whole repository, and everything under a size limit.
const SURVEY: CallOptions = CallOptions { deadline: Duration::from_mins(10), is_write: false };
/// Maximum number of tags, and of manifests, listed per repository in text output.
const LISTED_MAX: usize = 20;

/// Lists what would be deleted, grouped by repository.
pub(crate) fn render_preview(preview: &RetentionPreview) -> String {
    let sum = |count: fn(&RetentionCandidates) -> u64| preview.repositories.iter().map(count).sum::<u64>();
    let tags = units::count(sum(|expiring| expiring.tags.len() as u64), "tag");
    let manifests = units::count(sum(|expiring| expiring.manifests.len() as u64), "manifest");
    let scanned = units::count(preview.looked_at, "repository");
    let mut page = format!("{tags} and {manifests} would be deleted now ({scanned} scanned)\n");
    if preview.repositories.iter().any(|expiring| expiring.freed_bytes.is_some()) {
        page.push_str(&format!("This frees {}\n", units::bytes(sum(|expiring| expiring.freed_bytes.unwrap_or(0)))));
    }
    for RetentionCandidates { repository, tags, manifests, untagged, .. } in &preview.repositories {
        page.push_str(&format!("\n{repository}\n"));
        for (tag, digest, at_ms) in tags.iter().take(LISTED_MAX) {
            page.push_str(&format!("  {tag}  {digest}  pushed {}\n", units::timestamp(*at_ms)));
        }
        for digest in manifests.iter().take(LISTED_MAX) {
            page.push_str(&format!("  {digest}  untagged\n"));
        }
        let more = tags.len().saturating_sub(LISTED_MAX) + manifests.len().saturating_sub(LISTED_MAX);
        if more > 0 {
            page.push_str(&format!("  and {more} more; --json lists them\n"));
        }
        if *untagged > 0 {
            let untagged = units::count(*untagged, "manifest");
            page.push_str(&format!("  {untagged} without a tag will be deleted after the retention period\n"));
        }
    }
    page
}

/// The tags and manifests that retention would delete from one repository.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct RetentionCandidates {
    pub(crate) repository: String,
    /// Name, digest and last update time of each tag.
    pub(crate) tags: Vec<(String, String, u64)>,
    /// Digests of unreferenced manifests whose retention period has expired.
    pub(crate) manifests: Vec<String>,
    /// Number of unreferenced manifests whose retention period would start now.
    pub(crate) untagged: u64,
    /// Absent if the node does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) freed_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct RetentionPreview {
    pub(crate) revision: u64,
    /// Number of repositories scanned.
    pub(crate) looked_at: u64,
    pub(crate) repositories: Vec<RetentionCandidates>,
    pub(crate) next_retention_ms: Option<u64>,
}

fn candidates_from_wire(wire: ExpiringRepository) -> RetentionCandidates {
    let ExpiringRepository { repository, tags, manifests, untagged, freed_bytes } = wire;
    let tags = tags.into_iter().map(|tag| (tag.tag, tag.digest, tag.at_ms)).collect();
    RetentionCandidates { repository, tags, manifests, untagged, freed_bytes }
}

/// Previews what retention would delete under a prefix. If given, `retention` overrides the current rules.
pub(crate) async fn preview_retention(
    endpoints: &Endpoints,
    prefix: &str,
    retention: Option<Retention>,
) -> Result<RetentionPreview, Failure> {
    let mut request =
        SurveyRetentionRequest { prefix: prefix.to_owned(), below: true, retention, after: String::new() };
    let mut preview = RetentionPreview::default();
    let progress = Progress::stderr();
    loop {
        let SurveyRetentionResponse { revision, repositories, looked_at, next, next_retention_ms } =
            endpoints.call(SURVEY, &request, Client::survey_retention).await?;
        preview.revision = revision;
        preview.next_retention_ms = preview.next_retention_ms.or(next_retention_ms);
        preview.looked_at += looked_at;
        preview.repositories.extend(repositories.into_iter().map(candidates_from_wire));
        if next.is_empty() {
            return Ok(preview);
        }
        request.after = next;
        progress.show(&format!("scanned {}", units::count(preview.looked_at, "repository")));
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn preview_lists_expired_tags_and_manifests() {
        let preview = RetentionPreview {
            next_retention_ms: None,
            revision: 9,
            looked_at: 3,
            repositories: vec![RetentionCandidates {
                repository: "team/api".to_owned(),
                tags: vec![("v1".to_owned(), "sha256:ab".to_owned(), 1_763_757_296_000)],
                manifests: vec!["sha256:cd".to_owned(); 21],
                untagged: 1,
                freed_bytes: Some(500),
            }],
        };
        let output = render_preview(&preview);
        assert!(
            output.starts_with("1 tag and 21 manifests would be deleted now (3 repositories scanned)\nThis frees 500"),
            "{output}"
        );
        assert!(output.contains("  v1  sha256:ab  pushed 2025-11-21 20:34:56\n"), "{output}");
        assert!(output.ends_with(
            "  and 1 more; --json lists them\n  1 manifest without a tag will be deleted after the retention period\n"
        ));
    }
}
