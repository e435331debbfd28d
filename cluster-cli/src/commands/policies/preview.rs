//! Shows what a change would delete or unprotect before it is made.

use std::time::Duration;

use clap::Args;
use itertools::Itertools as _;
use proto::admin::{PreviewChangeRequest, PreviewChangeResponse, Risk, SetPolicyRequest, ShowPoliciesRequest};

use crate::client::batch::OnRefusal;
use crate::client::{CallOptions, consent};
use crate::output::{errln, out, print_json, units, warn};
use crate::{Client, CommonArgs, Endpoints, Failure, READ};

const PREVIEW: CallOptions = CallOptions { deadline: Duration::from_secs(60), is_write: false };

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Review {
    /// Show what would happen without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl Review {
    /// Previews `request`. True if the change is to be made, false in a dry run.
    pub(crate) async fn approve(self, common: &CommonArgs, request: PreviewChangeRequest) -> Result<bool, Failure> {
        self.present(common, &fetch(&common.endpoints, &request).await?)?;
        Ok(!self.dry_run)
    }

    /// Prints the preview. It is the output of a dry run, and otherwise goes to standard error.
    pub(crate) fn present(self, common: &CommonArgs, preview: &PreviewChangeResponse) -> Result<(), Failure> {
        if !self.dry_run {
            let details =
                preview.details.iter().filter(|_| !preview.deletions.is_empty() || !preview.effects.is_empty());
            details.for_each(|line| errln!("{line}"));
        } else if common.output.json {
            print_json(preview)?;
        } else {
            out!("{}", render(preview));
        }
        warn(&preview.warnings);
        if self.dry_run {
            errln!("dry run: nothing was changed");
        }
        Ok(())
    }
}

/// The details, with a table of each repository's deletions in place of the node's shorter lines.
pub(crate) fn render(preview: &PreviewChangeResponse) -> String {
    let mut lines = preview.totals.clone();
    let due = preview.deletions.iter().filter(|deletion| deletion.due);
    let mut repository = "";
    for deletion in due.sorted_by(|left, right| left.repository.cmp(&right.repository)) {
        if deletion.repository != repository {
            repository = deletion.repository.as_str();
            lines.push(format!("\n{repository}"));
        }
        lines.push(match deletion.tag.as_str() {
            "" => format!("  {}  untagged", deletion.digest),
            tag => format!("  {tag}  {}  pushed {}", deletion.digest, units::timestamp(deletion.pushed_at_ms)),
        });
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

pub(crate) async fn fetch(
    endpoints: &Endpoints,
    request: &PreviewChangeRequest,
) -> Result<PreviewChangeResponse, Failure> {
    check_expiry_support(endpoints, &request.policies).await?;
    endpoints.call(PREVIEW, request, Client::preview_change).await
}

/// Previews each request by itself.
pub(crate) async fn fetch_all(
    endpoints: &Endpoints,
    requests: &[PreviewChangeRequest],
) -> Result<Vec<PreviewChangeResponse>, Failure> {
    for request in requests {
        check_expiry_support(endpoints, &request.policies).await?;
    }
    endpoints.call_all(PREVIEW, OnRefusal::Stop, requests, Client::preview_change).await.into_iter().collect()
}

pub(crate) fn risks(preview: &PreviewChangeResponse) -> Vec<Risk> {
    consent::reported(&preview.risks, preview.classified)
}

/// Asks until a new preview has no further risk. It stands in for the node's own check where several requests make one
/// change of policies, because the steps between them have risks that the change as a whole has not.
pub(crate) async fn confirm_again(endpoints: &Endpoints, request: &PreviewChangeRequest) -> Result<(), Failure> {
    while consent::obtain(&risks(&fetch(endpoints, request).await?))? {}
    Ok(())
}

/// Refuses expiry rules that the node would ignore without an error.
async fn check_expiry_support(endpoints: &Endpoints, requests: &[SetPolicyRequest]) -> Result<(), Failure> {
    if requests.iter().all(|request| request.expire.is_none()) {
        return Ok(());
    }
    let first_page = ShowPoliciesRequest { repository: String::new(), from: Some(String::new()) };
    if endpoints.call(READ, &first_page, Client::show_policies).await?.supports_expiry {
        return Ok(());
    }
    Err(Failure::unavailable("this node runs a release without expiry rules", "upgrade every node, and then retry"))
}
