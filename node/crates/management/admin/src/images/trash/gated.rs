//! Gives gates the evidence for restoring a tag. Signatures can only be verified once they have left the trash.

use std::time::Duration;

use consensus::Origin;
use domain::{Digest, Reference, RepositoryName, Revision, Tag};
use runtime::{clock, pipeline};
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
    let mut candidates = Vec::new();
    for tag in report.skipped.names.iter().filter_map(|name| Tag::parse(name).ok()) {
        let target = restorable_target(services, repository, &tag)?;
        // The name may since have been deleted from an image that this restore is not about.
        if let Some(digest) = target.filter(|digest| report.digest.is_none_or(|image| image == *digest)) {
            candidates.push((tag, digest));
        }
    }
    let restore = |(tag, digest): (Tag, Digest)| restore_tag(services, origin, repository, since, tag, digest);
    let restores = Vec::from_iter(candidates.into_iter().map(restore));
    let mut last = None;
    for (name, revision) in pipeline::run_all(restores).await.into_iter().flatten() {
        report.skipped.count -= 1;
        report.skipped.names.retain(|other| *other != name);
        report.tags.count += 1;
        report.tags.names.push(name);
        last = last.max(Some(revision));
    }
    Ok(last)
}

/// Returns the tag's name and the revision, if the tag is back.
async fn restore_tag(
    services: &Services,
    origin: &Origin,
    repository: &RepositoryName,
    since: Option<Revision>,
    tag: Tag,
    digest: Digest,
) -> Option<(String, Revision)> {
    let evidence = services.gates.evidence_for_tag(repository, &tag, digest, clock::now() + EVIDENCE_TIMEOUT).await;
    // The restore has already changed the version that the request was conditional on.
    let origin = Origin { evidence, condition: None, ..origin.clone() };
    let name = tag.to_string();
    let reference = Reference::Tag(tag);
    let change = TrashChange::Image { action: TrashAction::Restore, repository: repository.clone(), reference, since };
    let applied = services.metadata.propose(origin, Command::Trash(change)).await.ok()?;
    let is_restored = matches!(&applied.outcome, Outcome::Trash(restored) if restored.tags.count > 0);
    is_restored.then_some((name, applied.revision))
}
