//! Converts reports of deployed images to and from protobuf.

use domain::Reference;
use proto::log;

use super::Error;
use super::fields::{invalid_field, read_repository};
use crate::command::{DeploymentReport, ImageName};

pub(super) fn report(value: &DeploymentReport) -> log::DeploymentReport {
    let DeploymentReport { reporter, added, released, removed, is_removal, kinds, problem } = value;
    let [added, released, removed] = [added, released, removed].map(|names| names.iter().map(write_name).collect());
    log::DeploymentReport {
        reporter: reporter.clone(),
        added,
        released,
        removed,
        is_removal: *is_removal,
        kinds: kinds.clone(),
        problem: problem.clone(),
    }
}

pub(super) fn read_report(message: log::DeploymentReport) -> Result<DeploymentReport, Error> {
    let log::DeploymentReport { reporter, added, released, removed, is_removal, kinds, problem } = message;
    let read = |names: Vec<String>| names.iter().map(|name| read_name(name)).collect::<Result<_, Error>>();
    Ok(DeploymentReport {
        reporter,
        added: read(added)?,
        released: read(released)?,
        removed: read(removed)?,
        is_removal,
        kinds,
        problem,
    })
}

pub(super) fn write_name((repository, reference): &ImageName) -> String {
    format!("{repository} {reference}")
}

pub(super) fn read_name(text: &str) -> Result<ImageName, Error> {
    let (repository, reference) = text.split_once(' ').unwrap_or_default();
    Ok((read_repository(repository)?, Reference::parse(reference).map_err(|_| invalid_field("reference"))?))
}
