//! Lists what retention rules would delete.

use std::time::Duration;

use proto::admin::{ExpiringRepository, ExpiringTag, SurveyRetentionRequest, SurveyRetentionResponse};

use crate::client::CallOptions;
use crate::output::{Json, units};
use crate::{Client, Endpoints, Failure, Progress};

/// One batch reads at least a whole repository, and everything under a size limit.
const SURVEY: CallOptions = CallOptions { deadline: Duration::from_mins(10), is_write: false };
/// Maximum number of tags, and of manifests, listed per repository in text output.
const LISTED_MAX: usize = 20;

/// Lists what would be deleted, grouped by repository.
pub(crate) fn render_preview(preview: &SurveyRetentionResponse) -> String {
    let sum = |count: fn(&ExpiringRepository) -> u64| preview.repositories.iter().map(count).sum::<u64>();
    let tags = units::count(sum(|expiring| expiring.tags.len() as u64), "tag");
    let manifests = units::count(sum(|expiring| expiring.manifests.len() as u64), "manifest");
    let scanned = units::count(preview.looked_at, "repository");
    let mut page = format!("{tags} and {manifests} would be deleted now ({scanned} scanned)\n");
    if preview.repositories.iter().any(|expiring| expiring.freed_bytes.is_some()) {
        page.push_str(&format!("This frees {}\n", units::bytes(sum(|expiring| expiring.freed_bytes.unwrap_or(0)))));
    }
    for ExpiringRepository { repository, tags, manifests, untagged, .. } in &preview.repositories {
        page.push_str(&format!("\n{repository}\n"));
        for ExpiringTag { tag, digest, at_ms } in tags.iter().take(LISTED_MAX) {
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

pub(crate) fn preview_json(preview: &SurveyRetentionResponse) -> Json {
    let repository_json = |expiring: &ExpiringRepository| {
        let tags = Vec::from_iter(expiring.tags.iter().map(|tag| (&tag.tag, &tag.digest, tag.at_ms)));
        Json::of(expiring).with("tags", tags).omit_if_null(&["freed_bytes"])
    };
    let repositories = Vec::from_iter(preview.repositories.iter().map(repository_json));
    Json::of(preview).omit(&["next"]).with("repositories", repositories)
}

/// Previews what retention would delete under a prefix.
pub(crate) async fn preview_retention(endpoints: &Endpoints, prefix: &str) -> Result<SurveyRetentionResponse, Failure> {
    let mut request = SurveyRetentionRequest { prefix: prefix.to_owned(), below: true, ..Default::default() };
    let mut preview = SurveyRetentionResponse::default();
    let progress = Progress::stderr();
    loop {
        let SurveyRetentionResponse { revision, repositories, looked_at, next, next_retention_ms } =
            endpoints.call(SURVEY, &request, Client::survey_retention).await?;
        preview.revision = revision;
        preview.next_retention_ms = preview.next_retention_ms.or(next_retention_ms);
        preview.looked_at += looked_at;
        preview.repositories.extend(repositories);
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
        let preview = SurveyRetentionResponse {
            next_retention_ms: None,
            next: String::new(),
            revision: 9,
            looked_at: 3,
            repositories: vec![ExpiringRepository {
                repository: "team/api".to_owned(),
                tags: vec![ExpiringTag { tag: "v1".into(), digest: "sha256:ab".into(), at_ms: 1_763_757_296_000 }],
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
