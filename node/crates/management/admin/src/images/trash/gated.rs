//! Gives gates the evidence for restoring a tag. Signatures can only be verified once they have left the trash.

use std::time::Duration;

use consensus::Origin;
use domain::{Digest, Reference, RepositoryName, Revision, Tag};
use runtime::clock;
use state::Outcome;
use state::command::{Command, TrashChange};
use state::rows::{TrashAction, TrashReport};

use crate::{Error, Services};

/// For all tags of one restore.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The image of a trashed tag, if the tag's name is free.
fn restorable_target(services: &Services, repository: &RepositoryName, tag: &Tag) -> Result<Option<Digest>, Error> {
    let view = services.metadata.local_view()?;
    let is_free = view.tag(repository, tag)?.is_none();
    Ok(view.trashed_tag(repository, tag)?.filter(|_| is_free))
}

/// Adds the evidence that the restore of a single tag needs.
pub(super) async fn with_evidence(services: &Services, origin: Origin, change: &TrashChange) -> Result<Origin, Error> {
    let TrashChange::Image { action: TrashAction::Restore, repository, reference: Reference::Tag(tag), .. } = change
    else {
        return Ok(origin);
    };
    let Some(digest) = restorable_target(services, repository, tag)? else { return Ok(origin) };
    let deadline = clock::now() + EVIDENCE_TIMEOUT;
    let evidence = services.gates.evidence_for_tag(repository, tag, digest, deadline).await;
    Ok(Origin { evidence, ..origin })
}

/// Tries the tags that a restore has skipped again, now that their images are back. Updates `report`, and returns the
/// revision of the last success.
pub(super) async fn restore_skipped(
    services: &Services,
    origin: &Origin,
    repository: &RepositoryName,
    since: Option<Revision>,
    report: &mut TrashReport,
) -> Result<Option<Revision>, Error> {
    if report.job.is_some() || report.skipped.count == 0 || !services.gates.covers(repository) {
        return Ok(None);
    }
    let deadline = clock::now() + EVIDENCE_TIMEOUT;
    let mut last = None;
    for name in report.skipped.names.clone() {
        let Ok(tag) = Tag::parse(&name) else { continue };
        let Some(digest) = restorable_target(services, repository, &tag)? else { continue };
        // The name may since have been deleted from an image that this restore is not about.
        if report.digest.is_some_and(|image| image != digest) || clock::now() >= deadline {
            continue;
        }
        let evidence = services.gates.evidence_for_tag(repository, &tag, digest, deadline).await;
        // The restore has already changed the version that the request was conditional on.
        let origin = Origin { evidence, condition: None, ..origin.clone() };
        let reference = Reference::Tag(tag);
        let change =
            TrashChange::Image { action: TrashAction::Restore, repository: repository.clone(), reference, since };
        let Ok(applied) = services.metadata.propose(origin, Command::Trash(change)).await else { continue };
        if matches!(applied.outcome, Outcome::Trash(restored) if restored.tags.count > 0) {
            report.skipped.count -= 1;
            report.skipped.names.retain(|other| *other != name);
            report.tags.count += 1;
            report.tags.names.push(name);
            last = Some(applied.revision);
        }
    }
    Ok(last)
}
