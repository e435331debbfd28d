//! Admin API calls for `leave`.

use proto::admin::{LeaveRequest, LeaveResponse};

use crate::commands::members::Scope;
use crate::output::Json;
use crate::{Client, Endpoints, Failure, WRITE};

/// Limit on the example blobs, and on the repositories, that a preview lists.
const LISTED_MAX: usize = 20;

/// The JSON output of `leave`: the replicas that the cluster loses with a region or a member.
pub(super) fn impact_json(impact: &LeaveResponse) -> Json {
    let examples = Vec::from_iter(impact.examples.iter().map(|blob| (&blob.digest, blob.bytes)));
    Json::of(impact)
        .omit(&["under_way", "vote_needed", "waits_for", "next", "refusal_hint"])
        .null_if_default(&["refusal"])
        .with("examples", examples)
}

pub(crate) fn merge_page(total: &mut LeaveResponse, page: LeaveResponse) {
    total.revision = page.revision;
    total.copies += page.copies;
    total.bytes += page.bytes;
    total.last_copies += page.last_copies;
    total.last_copy_bytes += page.last_copy_bytes;
    total.examples.extend(page.examples);
    // Keep the largest blobs across all pages.
    total.examples.sort_by(|left, right| (right.bytes, &right.digest).cmp(&(left.bytes, &left.digest)));
    total.examples.truncate(LISTED_MAX);
    total.repositories.extend(page.repositories);
    total.repositories.truncate(LISTED_MAX);
    total.repositories_total += page.repositories_total;
    total.stranded += page.stranded;
    total.uncounted = page.uncounted;
    total.warnings.extend(page.warnings);
    if !page.refusal.is_empty() {
        total.refusal = page.refusal;
        total.refusal_hint = page.refusal_hint;
    }
}

pub(super) fn leave_request(scope: &Scope, force: bool) -> LeaveRequest {
    let (region, member) = scope.to_wire();
    LeaveRequest { region, member, force, ..LeaveRequest::default() }
}

/// Counts the blobs that removing a region or a member would affect. Calls `on_progress` between pages with the number
/// of replicas scanned.
pub(crate) async fn preview_leave(
    endpoints: &Endpoints,
    scope: &Scope,
    force: bool,
    on_progress: impl Fn(u64),
) -> Result<LeaveResponse, Failure> {
    let mut request = LeaveRequest { dry_run: true, ..leave_request(scope, force) };
    let mut total = LeaveResponse::default();
    loop {
        let page = send_leave(endpoints, request.clone()).await?;
        request.after = page.next.clone();
        merge_page(&mut total, page);
        if request.after.is_empty() {
            return Ok(total);
        }
        on_progress(total.copies);
    }
}

pub(crate) async fn send_leave(endpoints: &Endpoints, request: LeaveRequest) -> Result<LeaveResponse, Failure> {
    endpoints.call(WRITE, &request, Client::leave).await
}
