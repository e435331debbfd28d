//! Keys and row encodings of deployed images.

use domain::{Reference, RepositoryName};

use super::space::{KeyBuilder, KeyPart, Space};
use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::rows::{Deployment, DeploymentEntry, Reporter};

impl_row!(Deployment { until_ms });

impl Row for Reporter {
    fn version(&self) -> u8 {
        if self.problem.is_empty() { 1 } else { 2 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let row = Self::read(reader)?;
        Ok(Reporter { problem: Field::read_field(reader)?, ..row })
    }

    fn write(&self, writer: &mut Writer) {
        writer.u64(self.at_ms);
        writer.u32(self.entries);
        if !self.problem.is_empty() {
            writer.str(&self.problem);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Reporter { at_ms: reader.u64()?, entries: reader.u32()?, problem: String::new() })
    }
}

impl Row for DeploymentEntry {
    fn version(&self) -> u8 {
        if self.kinds.is_empty() { 1 } else { 2 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let row = Self::read(reader)?;
        Ok(DeploymentEntry { kinds: Field::read_field(reader)?, ..row })
    }

    fn write(&self, writer: &mut Writer) {
        self.deployment.write(writer);
        if !self.kinds.is_empty() {
            self.kinds.write_field(writer);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(DeploymentEntry { deployment: Deployment::read(reader)?, kinds: Vec::new() })
    }
}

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
