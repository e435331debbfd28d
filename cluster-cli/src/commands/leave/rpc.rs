//! Admin API calls for `leave`.

use proto::admin::{LeaveRequest, LeaveResponse};
use serde::Serialize;

use crate::client::older_node::explain_older_node;
use crate::commands::members::Scope;
use crate::{Client, Endpoints, Failure, WRITE};

/// Limit on the example blobs, and on the repositories, listed in a [`DecommissionReport`].
const LISTED_MAX: usize = 20;

/// The replicas that the cluster would lose by removing a region or a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct DecommissionReport {
    pub(crate) revision: u64,
    pub(crate) copies: u64,
    pub(crate) bytes: u64,
    pub(crate) last_copies: u64,
    pub(crate) last_copy_bytes: u64,
    pub(crate) examples: Vec<(String, u64)>,
    /// The first repositories, in name order, that reference the last replicas.
    pub(crate) repositories: Vec<String>,
    pub(crate) repositories_total: u64,
    /// Last replicas that no remaining member can fetch.
    pub(crate) stranded: u64,
    /// One sentence for each member whose replicas do not count.
    pub(crate) uncounted: Vec<String>,
    /// The protections that end.
    pub(crate) warnings: Vec<String>,
    /// Why the removal of a region with several members would stop halfway.
    pub(crate) refusal: Option<String>,
    #[serde(skip)]
    pub(crate) refusal_hint: String,
}

impl DecommissionReport {
    pub(crate) fn merge_page(&mut self, page: LeaveResponse) {
        self.revision = page.revision;
        self.copies += page.copies;
        self.bytes += page.bytes;
        self.last_copies += page.last_copies;
        self.last_copy_bytes += page.last_copy_bytes;
        self.examples.extend(page.examples.into_iter().map(|copy| (copy.digest, copy.bytes)));
        // Keep the largest blobs across all pages.
        self.examples.sort_by(|left, right| (right.1, &right.0).cmp(&(left.1, &left.0)));
        self.examples.truncate(LISTED_MAX);
        self.repositories.extend(page.repositories);
        self.repositories.truncate(LISTED_MAX);
        self.repositories_total += page.repositories_total;
        self.stranded += page.stranded;
        self.uncounted = page.uncounted;
        self.warnings.extend(page.warnings);
        if !page.refusal.is_empty() {
            self.refusal = Some(page.refusal);
            self.refusal_hint = page.refusal_hint;
        }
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
) -> Result<DecommissionReport, Failure> {
    let mut request = LeaveRequest { dry_run: true, ..leave_request(scope, force) };
    let mut total = DecommissionReport::default();
    loop {
        let page = send_leave(endpoints, request.clone()).await?;
        request.after = page.next.clone();
        total.merge_page(page);
        if request.after.is_empty() {
            return Ok(total);
        }
        on_progress(total.copies);
    }
}

pub(crate) async fn send_leave(endpoints: &Endpoints, request: LeaveRequest) -> Result<LeaveResponse, Failure> {
    endpoints.call(WRITE, &request, Client::leave).await.map_err(explain_older_node)
}
