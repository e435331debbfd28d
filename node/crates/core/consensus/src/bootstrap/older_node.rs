//! Recognizes the answers of nodes that run an older release. Their wording can no longer change.

/// A join with a member name or zone leaves the old field empty, so that an older release cannot ignore them.
pub(super) fn has_refused_empty_region(status: &tonic::Status) -> bool {
    status.message().contains("field `region`")
}
