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

#[cfg(test)]
mod tests {
    use domain::Tag;
    use domain::digest::encode_hex;
    use prost::Message as _;

    use super::*;

    #[test]
    fn report_matches_golden_bytes() {
        let image = (domain::RepositoryName::parse("a").unwrap(), Reference::Tag(Tag::parse("t").unwrap()));
        let plain = DeploymentReport { reporter: "r".to_owned(), added: vec![image], ..DeploymentReport::default() };
        let detailed = DeploymentReport { kinds: vec!["k".to_owned()], problem: Some(String::new()), ..plain.clone() };
        for (value, golden) in [(plain, "0a01721203612074"), (detailed, "0a0172120361207432016b3a00")] {
            assert_eq!(encode_hex(&report(&value).encode_to_vec()), golden);
            assert_eq!(read_report(report(&value)), Ok(value));
        }
    }
}
