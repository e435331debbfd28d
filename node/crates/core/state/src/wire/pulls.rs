//! Converts pull reports to and from protobuf.

use proto::log;

use super::Error;
use super::fields::{self, read_digest, read_repository};
use crate::command::PullReport;
use crate::rows::Pulls;

pub(super) fn report(value: &PullReport) -> log::PullReport {
    let PullReport { session, sequence, is_counting, ref images } = *value;
    let images = images.iter().map(|(repository, digest, pulls)| {
        let Pulls { count, checks, last_pull_ms, last_check_ms } = *pulls;
        let (repository, digest) = (repository.to_string(), fields::digest(digest));
        log::PullCount { repository, digest, count, checks, last_pull_ms, last_check_ms }
    });
    log::PullReport { session, sequence, is_counting, images: images.collect() }
}

pub(super) fn read_report(message: log::PullReport) -> Result<PullReport, Error> {
    let log::PullReport { session, sequence, is_counting, images } = message;
    let images = images.into_iter().map(|image| {
        let log::PullCount { repository, digest, count, checks, last_pull_ms, last_check_ms } = image;
        Ok((read_repository(&repository)?, read_digest(&digest)?, Pulls { count, checks, last_pull_ms, last_check_ms }))
    });
    Ok(PullReport { session, sequence, is_counting, images: images.collect::<Result<_, Error>>()? })
}
