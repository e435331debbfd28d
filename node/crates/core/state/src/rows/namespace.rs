//! Namespaces and their removal (format level 16 and later).

use domain::Revision;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NamespaceRow {
    pub(crate) exists: bool,
    /// The end of the last removal. Everything up to here is the history of an earlier team.
    pub(crate) removed: Option<Revision>,
    /// Repositories that were deleted before this are not the team's. Since format level 18.
    pub(crate) created: Option<Revision>,
}

/// Reserves the name of a removed namespace until nothing of it is left, so that the next team inherits nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceRemoval {
    /// As in tag rows.
    pub actor: String,
    /// The trash period of its images. 0 deletes them permanently, and purges the trash.
    pub trash_ms: u64,
    /// The last stage that is complete, or 0.
    pub(crate) stage: u32,
}

impl NamespaceRemoval {
    /// First: whatever gives access, or sends or fetches anything.
    pub(crate) const ACCESS: u32 = 1;
    /// When no image is live: the policies and gates that protected them.
    pub(crate) const RULES: u32 = 2;
    /// When the trash is empty: the policies that keep its layers in their regions.
    pub(crate) const PLACEMENT: u32 = 3;

    /// True if the removal only waits for the trash to expire.
    pub fn is_waiting(&self) -> bool {
        self.stage >= Self::RULES && self.trash_ms > 0
    }
}
