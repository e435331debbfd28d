//! Commands that delete content, restore it from the trash, or purge it.

use domain::{Reference, RepositoryName, Revision, Tag};

use crate::rows::TrashAction;

/// The first three variants return `Outcome::Trash`. The leader proposes the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrashChange {
    /// Deletes all of these tags, or none. Their manifests stay.
    DeleteTags { repository: RepositoryName, tags: Vec<Tag> },
    /// Acts atomically on an image with its tags, children, referrers and signature tags.
    Image {
        action: TrashAction,
        repository: RepositoryName,
        reference: Reference,
        /// A restore or purge does not find earlier deletions. Since format level 18.
        since: Option<Revision>,
    },
    /// Acts on a whole repository, and starts a job if one step is not enough.
    Repository {
        action: TrashAction,
        repository: RepositoryName,
        /// For a restore, the oldest deletion to undo. The default is the last deletion of the repository, or else 0.
        /// Since format level 18, a purge leaves earlier deletions too.
        since: Option<Revision>,
    },
    /// Performs the next step of the repository's job, if it has one.
    Advance(RepositoryName),
    /// Starts to delete or purge a repository of a removed namespace.
    Clear(RepositoryName),
    /// Removes the next page of expired entries among those with this trash period.
    Expire { period_ms: u64 },
}

impl TrashChange {
    /// The action and target for the audit log, or `None` for background work. These strings must not change.
    pub(crate) fn describe(&self) -> Option<(String, String)> {
        let name = |action, noun| match action {
            TrashAction::Delete => format!("{noun}.delete"),
            TrashAction::Restore | TrashAction::Purge => format!("trash.{action}"),
        };
        Some(match self {
            TrashChange::DeleteTags { repository, tags } => {
                let targets: Vec<String> = tags.iter().map(Tag::to_string).collect();
                ("tag.delete".to_owned(), format!("{repository}:{}", targets.join(",")))
            }
            TrashChange::Image { action, repository, reference, .. } => {
                let separator = if matches!(reference, Reference::Tag(_)) { ':' } else { '@' };
                (name(*action, "image"), format!("{repository}{separator}{reference}"))
            }
            TrashChange::Repository { action, repository, .. } => (name(*action, "repository"), repository.to_string()),
            TrashChange::Advance(_) | TrashChange::Clear(_) | TrashChange::Expire { .. } => return None,
        })
    }

    pub(super) fn summary(&self) -> (&'static str, Vec<(&'static str, String)>) {
        match self {
            TrashChange::Advance(repository) => ("advance_trash_job", vec![("repository", repository.to_string())]),
            TrashChange::Clear(repository) => ("clear_repository", vec![("repository", repository.to_string())]),
            TrashChange::Expire { period_ms } => ("expire_trash", vec![("period_ms", period_ms.to_string())]),
            _ => {
                let (action, target) = self.describe().unwrap_or_default();
                ("trash", vec![("action", action), ("target", target)])
            }
        }
    }
}
