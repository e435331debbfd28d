//! Converts the condition of a proposal to and from protobuf.

use domain::{Digest, RegionId};
use proto::log::{self, resource_condition::Resource as Kind};

use super::Error;
use super::fields::{array, id, invalid_field, read_repository, read_tag, required};
use crate::condition::{Condition, Resource, Version};

pub(super) fn condition(value: &Condition) -> log::ResourceCondition {
    let (resource, item) = match value.resource.clone() {
        Resource::Policy(prefix) => (Kind::Policy(prefix), String::new()),
        Resource::Principal(name) => (Kind::Principal(name), String::new()),
        Resource::Group(name) => (Kind::Group(name), String::new()),
        Resource::Grant { prefix, grantee } => (Kind::GrantOn(prefix), grantee),
        Resource::Webhook(name) => (Kind::Webhook(name), String::new()),
        Resource::RateLimit(subject) => (Kind::RateLimit(subject), String::new()),
        Resource::Remote(kind, name) => (Kind::Remote(kind as u32), name),
        Resource::TeamGroup(name) => (Kind::TeamGroup(name), String::new()),
        Resource::TeamPolicy(prefix) => (Kind::TeamPolicy(prefix), String::new()),
        Resource::Description(name) => (Kind::Description(name.to_string()), String::new()),
        Resource::Signer(name) => (Kind::Signer(name), String::new()),
        Resource::Gate(prefix) => (Kind::Gate(prefix), String::new()),
        Resource::GateOverride(repository, digest) => (Kind::OverrideIn(repository.to_string()), digest.to_string()),
        Resource::Region(region) => (Kind::Region(region.0), String::new()),
        Resource::Repository(name) => (Kind::Repository(name.to_string()), String::new()),
        Resource::Tag(repository, tag) => (Kind::TagIn(repository.to_string()), tag.to_string()),
    };
    log::ResourceCondition { resource: Some(resource), item, version: value.version.map(|version| id(&version.0)) }
}

pub(super) fn read_condition(message: log::ResourceCondition) -> Result<Condition, Error> {
    let log::ResourceCondition { resource, item, version } = message;
    let resource = match required(resource, "resource")? {
        Kind::Policy(prefix) => Resource::Policy(prefix),
        Kind::Principal(name) => Resource::Principal(name),
        Kind::Group(name) => Resource::Group(name),
        Kind::GrantOn(prefix) => Resource::Grant { prefix, grantee: item },
        Kind::Webhook(name) => Resource::Webhook(name),
        Kind::RateLimit(subject) => Resource::RateLimit(subject),
        Kind::Remote(kind) => Resource::Remote(super::remote::read_kind(kind)?, item),
        Kind::TeamGroup(name) => Resource::TeamGroup(name),
        Kind::TeamPolicy(prefix) => Resource::TeamPolicy(prefix),
        Kind::Description(name) => Resource::Description(read_repository(&name)?),
        Kind::Signer(name) => Resource::Signer(name),
        Kind::Gate(prefix) => Resource::Gate(prefix),
        Kind::OverrideIn(repository) => {
            let digest = Digest::parse(&item).map_err(|_| invalid_field("digest"))?;
            Resource::GateOverride(read_repository(&repository)?, digest)
        }
        Kind::Region(region) => Resource::Region(RegionId(region)),
        Kind::Repository(name) => Resource::Repository(read_repository(&name)?),
        Kind::TagIn(repository) => Resource::Tag(read_repository(&repository)?, read_tag(&item)?),
    };
    Ok(Condition { resource, version: version.map(|version| array(&version, "version").map(Version)).transpose()? })
}

#[cfg(test)]
mod tests {
    use domain::{RepositoryName, Tag};

    use super::*;

    #[test]
    fn every_condition_survives_encoding() {
        let (name, repository) = (|| "a".to_owned(), || RepositoryName::parse("a/b").unwrap());
        for resource in [
            Resource::Policy(String::new()),
            Resource::Principal(name()),
            Resource::Group(name()),
            Resource::Grant { prefix: String::new(), grantee: name() },
            Resource::Webhook(name()),
            Resource::RateLimit(name()),
            Resource::Remote(crate::rows::RemoteKind::Import, name()),
            Resource::TeamGroup(name()),
            Resource::TeamPolicy(name()),
            Resource::Description(repository()),
            Resource::Signer(name()),
            Resource::Gate(String::new()),
            Resource::GateOverride(repository(), Digest::Sha256([1; 32])),
            Resource::Region(RegionId(2)),
            Resource::Repository(repository()),
            Resource::Tag(repository(), Tag::parse("t").unwrap()),
        ] {
            for version in [None, Some(Version([7; 16]))] {
                let value = Condition { resource: resource.clone(), version };
                assert_eq!(read_condition(condition(&value)).unwrap(), value);
            }
        }
    }
}
