//! Converts trash commands and their reports to and from protobuf.

use domain::{Reference, Revision, Tag};
use proto::log::{self, trash::Change, trash_image};

use super::Error;
use super::fields::{digest, invalid_field, read_digest, read_repository, read_tag, required};
use crate::command::TrashChange;
use crate::rows::{TagSample, TrashAction, TrashReport};

pub(super) fn change(value: &TrashChange) -> log::Trash {
    let change = match value {
        TrashChange::DeleteTags { repository, tags } => Change::DeleteTags(log::TrashTags {
            repository: repository.to_string(),
            tags: tags.iter().map(Tag::to_string).collect(),
        }),
        TrashChange::Image { action, repository, reference, since } => Change::Image(log::TrashImage {
            action: *action as u32,
            repository: repository.to_string(),
            reference: Some(match reference {
                Reference::Tag(tag) => trash_image::Reference::Tag(tag.to_string()),
                Reference::Digest(image) => trash_image::Reference::Digest(digest(image)),
            }),
            since: since.map(|since| since.0),
        }),
        TrashChange::Repository { action, repository, since } => Change::Repository(log::TrashRepository {
            action: *action as u32,
            repository: repository.to_string(),
            since: since.map(|since| since.0),
        }),
        TrashChange::Advance(repository) => Change::Advance(repository.to_string()),
        TrashChange::Clear(repository) => Change::Clear(repository.to_string()),
        TrashChange::Expire { period_ms } => Change::Expire(*period_ms),
    };
    log::Trash { change: Some(change) }
}

pub(super) fn read_change(message: log::Trash) -> Result<TrashChange, Error> {
    let read_action = |ordinal| TrashAction::from_ordinal(ordinal).ok_or_else(|| invalid_field("action"));
    Ok(match message.change.ok_or(Error::NewerRelease)? {
        Change::DeleteTags(log::TrashTags { repository, tags }) => TrashChange::DeleteTags {
            repository: read_repository(&repository)?,
            tags: tags.iter().map(|tag| read_tag(tag)).collect::<Result<_, _>>()?,
        },
        Change::Image(log::TrashImage { action, repository, reference, since }) => TrashChange::Image {
            action: read_action(action)?,
            repository: read_repository(&repository)?,
            reference: match required(reference, "reference")? {
                trash_image::Reference::Tag(tag) => Reference::Tag(read_tag(&tag)?),
                trash_image::Reference::Digest(image) => Reference::Digest(read_digest(&image)?),
            },
            since: since.map(Revision),
        },
        Change::Repository(log::TrashRepository { action, repository, since }) => TrashChange::Repository {
            action: read_action(action)?,
            repository: read_repository(&repository)?,
            since: since.map(Revision),
        },
        Change::Advance(repository) => TrashChange::Advance(read_repository(&repository)?),
        Change::Clear(repository) => TrashChange::Clear(read_repository(&repository)?),
        Change::Expire(period_ms) => TrashChange::Expire { period_ms },
    })
}

pub(super) fn report(value: &TrashReport) -> log::TrashReport {
    let TrashReport { digest: image, manifests, tags, skipped, missing, period_ms, job } = value.clone();
    log::TrashReport {
        digest: image.as_ref().map(digest),
        manifests,
        tags: tags.count,
        tag_names: tags.names,
        skipped: skipped.count,
        skipped_names: skipped.names,
        missing,
        period_ms,
        job: job.map(|job| job.0),
    }
}

pub(super) fn read_report(message: log::TrashReport) -> Result<TrashReport, Error> {
    Ok(TrashReport {
        digest: message.digest.as_ref().map(read_digest).transpose()?,
        manifests: message.manifests,
        tags: TagSample { count: message.tags, names: message.tag_names },
        skipped: TagSample { count: message.skipped, names: message.skipped_names },
        missing: message.missing,
        period_ms: message.period_ms,
        job: message.job.map(Revision),
    })
}
