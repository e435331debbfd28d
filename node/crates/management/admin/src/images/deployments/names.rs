//! Parses the names in a report, and finds the repositories of this registry that each can mean.

use std::collections::{BTreeSet, HashMap};

use cache::names::Namespaces;
use domain::image_name::{self, Pasted};
use domain::{Digest, RepositoryName, ShortDigest, Tag};
use state::command::ImageName;
use state::rows::{Actions, ImportJob, ImportPhase};

use crate::accounts::sso::registry_urls;
use crate::{Context, Error, Operation};

const DOCKER_HUB: &str = "docker.io";

/// One word of a report.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Name<'a> {
    /// `[HOST/]PATH`. Empty for a digest or an id.
    pub(super) repository: &'a str,
    pub(super) tag: Option<Tag>,
    pub(super) digest: Option<Digest>,
    pub(super) short: Option<ShortDigest>,
}

impl<'a> Name<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Name<'a>> {
        let bare = image_name::strip_scheme(text);
        let id = if [12, 64].contains(&bare.len()) && !bare.contains(':') { &format!("sha256:{bare}") } else { bare };
        if let Ok(digest) = Digest::parse(id) {
            return Some(Name { digest: Some(digest), ..Name::default() });
        } else if let Some((_, short, "")) = ShortDigest::split(id) {
            return Some(Name { short: Some(short), ..Name::default() });
        }
        let (path, tag, digest) = image_name::split(Pasted::parse(text).map_or(bare, |pasted| pasted.path));
        RepositoryName::parse(path).ok()?;
        Some(Name {
            repository: image_name::split(text).0,
            tag: tag.map(Tag::parse).transpose().ok()?,
            digest: digest.map(Digest::parse).transpose().ok()?,
            short: None,
        })
    }

    pub(super) fn has_digest(&self, digest: &Digest) -> bool {
        self.digest == Some(*digest) || self.short.as_ref().is_some_and(|short| short.is_start_of(digest))
    }
}

/// The repositories that a name can mean.
#[derive(Default)]
pub(super) struct Candidates {
    /// The one that a pull from this registry would read. It may be missing, or not the caller's.
    pub(super) own: Option<RepositoryName>,
    /// Those that are meant to have the name's images, so that a missing image is protected when it arrives.
    pub(super) expected: BTreeSet<RepositoryName>,
    /// Those to which a mirror rule or a proxy may lead.
    pub(super) similar: BTreeSet<RepositoryName>,
    /// The name may be that of another registry.
    pub(super) is_foreign: bool,
}

/// The repositories, with images or with trash, that a report is compared with.
pub(super) struct Scope {
    pub(super) repositories: BTreeSet<RepositoryName>,
    /// A part of them: those in the reporter's list that the caller may no longer report.
    pub(super) denied: BTreeSet<RepositoryName>,
}

impl Scope {
    pub(super) fn read(context: &Context, listed: BTreeSet<&RepositoryName>) -> Result<Scope, Error> {
        let view = context.view();
        let trashed = view.trash_usage_under("")?.into_iter().map(|(name, _)| name);
        let all = view.repositories(None, usize::MAX)?.into_iter().chain(trashed);
        let denied = BTreeSet::from_iter(listed.into_iter().filter(|name| !is_allowed(context, name)).cloned());
        let repositories = all.filter(|name| is_allowed(context, name)).chain(denied.iter().cloned()).collect();
        Ok(Scope { repositories, denied })
    }
}

fn is_allowed(context: &Context, repository: &RepositoryName) -> bool {
    let viewer = context.viewer();
    // Security control: report-scope
    context.may(Operation::ReportDeployments)
        || viewer.is_registry_open()
        || viewer.permissions(repository).actions.includes(Actions::REPORT)
}

/// `a/b/c`, `b/c` and `c`.
fn suffixes(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |rest| Some(rest.split_once('/')?.1))
}

pub(super) struct Resolver<'a> {
    context: &'a Context,
    scope: &'a Scope,
    by_suffix: HashMap<&'a str, Vec<&'a RepositoryName>>,
    caches: Namespaces,
    /// Those that can still copy images.
    imports: Vec<ImportJob>,
    /// Addresses of this registry, with or without a scheme.
    addresses: Vec<String>,
    /// Whether each host that has occurred so far is this registry.
    hosts: HashMap<String, bool>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(context: &'a Context, scope: &'a Scope, hosts: &[String]) -> Result<Self, Error> {
        let mut addresses = Vec::from_iter(registry_urls(context.services())?);
        addresses.extend((context.backend().local_names)());
        addresses.extend(hosts.iter().cloned().chain([context.host().to_owned()]));
        let mut by_suffix = HashMap::<_, Vec<_>>::new();
        for repository in &scope.repositories {
            suffixes(repository.as_str()).for_each(|suffix| by_suffix.entry(suffix).or_default().push(repository));
        }
        let mut imports = context.view().imports()?;
        imports.retain(|job| job.phase != ImportPhase::Finished);
        let caches = Namespaces::read(context.view())?;
        Ok(Resolver { context, scope, by_suffix, caches, imports, addresses, hosts: HashMap::new() })
    }

    /// Takes a [`Name::repository`].
    pub(super) fn resolve(&mut self, text: &str) -> Result<Candidates, Error> {
        let pasted = Pasted::parse(text);
        let path = pasted.map_or(image_name::strip_scheme(text), |pasted| pasted.path);
        let (own, is_foreign) = match pasted {
            _ if text.is_empty() => return Ok(Candidates::default()),
            Some(pasted) if self.is_own(pasted)? => (self.caches.complete(path).or(Some(path.to_owned())), false),
            Some(pasted) => (self.cached(pasted, path), true),
            None if self.find(path).is_some() => (Some(path.to_owned()), false),
            None => {
                let cached = self.caches.by_ns(DOCKER_HUB).map(|cache| cache.local_name_at(DOCKER_HUB, path));
                (cached.filter(|name| self.find(name).is_some()).or(Some(path.to_owned())), true)
            }
        };
        let own = own.and_then(|name| RepositoryName::parse(&name).ok());
        let mut found = Candidates { is_foreign, ..Candidates::default() };
        found
            .expected
            .extend(own.clone().filter(|name| self.scope.repositories.contains(name) || self.is_awaited(name)));
        if is_foreign {
            self.add_foreign(pasted, path, &mut found);
        }
        Ok(Candidates { own, ..found })
    }

    fn add_foreign(&self, pasted: Option<Pasted<'_>>, path: &str, found: &mut Candidates) {
        let whole = pasted.map_or(path, |pasted| pasted.whole);
        found.expected.extend([path, whole].into_iter().filter_map(|name| self.find(name)));
        for job in &self.imports {
            let address = image_name::strip_scheme(&job.remote.url).trim_end_matches('/');
            let at_source = whole.strip_prefix(address).and_then(|rest| rest.strip_prefix('/'));
            let local = job.names.to_local(at_source.unwrap_or(path));
            found.expected.extend(local.filter(|name| {
                self.scope.repositories.contains(name) || at_source.is_some() && is_allowed(self.context, name)
            }));
        }
        // A mirror rule puts components before the path, and a proxy takes some away.
        let official = path.strip_prefix("library/");
        let longer = [path].into_iter().chain(official).filter_map(|path| self.by_suffix.get(path)).flatten();
        found.similar.extend(longer.map(|name| (*name).clone()));
        found.similar.extend(suffixes(path).filter_map(|suffix| self.find(suffix)));
    }

    /// True if an import can still bring images to the repository, and the caller may report them.
    pub(super) fn is_awaited(&self, name: &RepositoryName) -> bool {
        self.imports.iter().any(|job| job.names.to_source(name).is_some()) && is_allowed(self.context, name)
    }

    fn find(&self, name: &str) -> Option<RepositoryName> {
        RepositoryName::parse(name).ok().filter(|name| self.scope.repositories.contains(name))
    }

    fn cached(&self, pasted: Pasted<'_>, path: &str) -> Option<String> {
        let named = self.caches.by_ns(pasted.host).map(|cache| cache.local_name_at(pasted.host, path));
        let aliased = self.caches.by_alias(pasted.host).map(|cache| cache.local_name(path));
        // The name of a cache that the caller cannot see must look like that of any other registry.
        named.or(aliased).filter(|name| self.context.visibility().covers(name) || self.find(name).is_some())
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

pub(super) fn parse_cursor(text: &str) -> Option<ImageName> {
    let (repository, reference) = image_name::parse(text).ok()?;
    Some((repository, reference?))
}
