//! Keys and row encodings of deployed images.

use domain::{Reference, RepositoryName};

use super::space::{KeyBuilder, KeyPart, Space};
use crate::codec::{DecodeError, impl_row};
use crate::rows::{Deployment, Reporter};

impl_row!(Reporter { at_ms, entries });
impl_row!(Deployment { until_ms });

impl KeyPart for Reference {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        Reference::parse(&<String as KeyPart>::parse(key)?).map_err(|_| DecodeError("reference in key is malformed"))
    }
}

/// With an empty `reporter`, the prefix of all deployments of the tag or digest.
pub(crate) fn deployment_key(repository: &RepositoryName, reference: &Reference, reporter: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Deployments)
        .repository(repository)
        .raw(format!("{reference}\0{reporter}").as_bytes())
        .build()
}

pub(crate) fn list_prefix(reporter: &str) -> KeyBuilder {
    KeyBuilder::new(Space::ReporterLists).raw(reporter.as_bytes()).raw(&[0])
}

pub(crate) fn list_key(reporter: &str, repository: &RepositoryName, reference: &Reference) -> Vec<u8> {
    list_prefix(reporter).repository(repository).raw(reference.to_string().as_bytes()).build()
}
