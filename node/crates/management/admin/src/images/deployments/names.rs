//! Maps the image names in a report to repositories of this registry, as a pull of each name would.

use std::collections::HashMap;

use cache::names::Namespaces;
use domain::image_name::{self, Pasted};
use domain::{Digest, Reference, RepositoryName, Tag};
use state::command::ImageName;

use crate::accounts::sso::registry_urls;
use crate::{Context, Error};

pub(super) enum Resolved {
    /// A name with both a tag and a digest has two references.
    Local(RepositoryName, Vec<Reference>),
    /// The host of another registry, and the name there.
    Foreign(String, RepositoryName),
    Invalid,
}

pub(super) struct Resolver<'a> {
    context: &'a Context,
    caches: Namespaces,
    /// Addresses of this registry, with or without a scheme.
    addresses: Vec<String>,
    /// Whether each host that has occurred so far is this registry.
    hosts: HashMap<String, bool>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(context: &'a Context, hosts: &[String]) -> Result<Self, Error> {
        let mut addresses = Vec::from_iter(registry_urls(context.services())?);
        addresses.extend((context.backend().local_names)());
        addresses.extend(hosts.iter().cloned().chain([context.host().to_owned()]));
        Ok(Resolver { context, caches: Namespaces::read(context.view())?, addresses, hosts: HashMap::new() })
    }

    pub(super) fn resolve(&mut self, text: &str) -> Result<Resolved, Error> {
        let pasted = Pasted::parse(text);
        let (name, tag, digest) = image_name::split(pasted.map_or(image_name::strip_scheme(text), |it| it.path));
        let (Ok(path), Some(references)) = (RepositoryName::parse(name), parse_references(tag, digest)) else {
            return Ok(Resolved::Invalid);
        };
        let local = match pasted {
            Some(pasted) => self.with_host(pasted, name)?,
            None if self.exists(name)? => Some(name.to_owned()),
            None => match self.cached("docker.io", name) {
                Some(cached) if self.exists(&cached)? => Some(cached),
                _ => Some(path.to_string()),
            },
        };
        Ok(match local.as_deref().map(RepositoryName::parse) {
            Some(Ok(repository)) => Resolved::Local(repository, references),
            Some(Err(_)) => Resolved::Invalid,
            None => Resolved::Foreign(pasted.map_or("", |it| it.host).to_owned(), path),
        })
    }

    fn with_host(&mut self, pasted: Pasted<'_>, name: &str) -> Result<Option<String>, Error> {
        if self.is_own(pasted)? {
            return Ok(Some(self.caches.complete(name).unwrap_or_else(|| name.to_owned())));
        }
        let aliased = self.caches.by_alias(pasted.host).map(|cache| cache.local_name(name));
        // The name of a cache that the caller cannot see must look like that of any other registry.
        let cached = self.cached(pasted.host, name).or(aliased).filter(|name| self.context.visibility().covers(name));
        let literal = format!("{}/{name}", pasted.host);
        Ok(if cached.is_none() && self.exists(&literal)? { Some(literal) } else { cached })
    }

    fn cached(&self, host: &str, name: &str) -> Option<String> {
        self.caches.by_ns(host).map(|cache| cache.local_name_at(host, name))
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        let name = RepositoryName::parse(name).ok().filter(|name| self.context.visibility().includes(name));
        Ok(name.map(|name| self.context.view().repository(&name)).transpose()?.flatten().is_some())
    }

    fn is_own(&mut self, pasted: Pasted<'_>) -> Result<bool, Error> {
        if let Some(is_own) = self.hosts.get(pasted.host) {
            return Ok(*is_own);
        }
        let is_own = self.addresses.iter().any(|address| pasted.is_at(address))
            || self.context.services().cache.names().is_local(pasted.host, self.context.host(), &[])?;
        self.hosts.insert(pasted.host.to_owned(), is_own);
        Ok(is_own)
    }
}

fn parse_references(tag: Option<&str>, digest: Option<&str>) -> Option<Vec<Reference>> {
    let tag = tag.or(digest.is_none().then_some("latest")).map(|tag| Tag::parse(tag).ok().map(Reference::Tag));
    tag.into_iter().chain(digest.map(|digest| Digest::parse(digest).ok().map(Reference::Digest))).collect()
}

pub(super) fn parse_cursor(text: &str) -> Option<ImageName> {
    let (repository, reference) = image_name::parse(text).ok()?;
    Some((repository, reference?))
}
