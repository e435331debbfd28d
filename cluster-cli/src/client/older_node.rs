//! Recognizes the answers of nodes that run an older release. Their wording can no longer change.

use proto::admin::{PreviewChangeResponse, Warning, WarningCode};

use crate::failure::{Exit, Failure};

/// How releases without members refuse an empty `region`, and an unknown kind of change.
const OLDER_RELEASE_REFUSALS: [&str; 2] = ["invalid region name ``", "the request contains no change"];

/// Replaces the error with which an older node refuses a request that names a member.
pub(crate) fn explain_older_node(failure: Failure) -> Failure {
    if failure.exit != Exit::Usage || !OLDER_RELEASE_REFUSALS.iter().any(|text| failure.message.contains(text)) {
        return failure;
    }
    let message = "the node runs an older release, which does not support this request; nothing was changed";
    let hint = "upgrade all nodes; until then, each region has one member, and takes no --member or --zone";
    Failure::failed(message, hint)
}

/// Gives warnings the one code that `apply` needs.
pub(crate) fn with_codes(warnings: Vec<String>) -> Vec<Warning> {
    let classify = |text: String| {
        let is_unclaimed = text.starts_with("the grant is unclaimed") || text.starts_with("the group `");
        Warning { code: if is_unclaimed { WarningCode::Unclaimed.into() } else { 0 }, text }
    };
    warnings.into_iter().map(classify).collect()
}

pub(crate) fn with_totals(mut preview: PreviewChangeResponse) -> PreviewChangeResponse {
    if preview.totals.is_empty() {
        preview.totals = preview.details.iter().filter(|line| !line.starts_with("Delete ")).cloned().collect();
    }
    preview
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_of_an_older_node_asks_for_an_upgrade() {
        let refusal = Failure::usage("a:1: invalid region name ``: use 1 to 32 lower-case letters", "");
        assert!(explain_older_node(refusal).hint.starts_with("upgrade"));
        let other = Failure::usage("a:1: there is no region `oslo`", "");
        assert_eq!(explain_older_node(other.clone()), other);
    }
}
