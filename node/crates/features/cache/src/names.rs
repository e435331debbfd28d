//! Maps the three ways in which clients name a cached repository to one local name: by prefix, by containerd's `ns`
//! parameter, and by a host alias for dockerd.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::{ReadConsistency, Reads, WatchTopic};
use parking_lot::RwLock;
use state::view::{Error, View};
use tokio::sync::watch;

const DOCKER_HUB_ALIAS: &str = "docker-io";
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The names of one upstream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    name: String,
    prefix: String,
    /// The URL without its scheme.
    address: String,
    is_docker_hub: bool,
    /// The first label of the host alias. A name without a dot has none, because an upstream called `quay` must not
    /// take over a registry at `quay.example.com`.
    alias: Option<String>,
}

impl Namespace {
    fn new(name: &str, prefix: &str, url: &str) -> Namespace {
        let is_docker_hub = upstream::is_docker_hub(name) || upstream::is_docker_hub(url);
        let alias = name.contains('.').then(|| name.replace(['.', ':'], "-"));
        let address = without_scheme(url).to_owned();
        Namespace { name: name.to_owned(), prefix: prefix.to_owned(), address, is_docker_hub, alias }
    }

    fn strip_prefix<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_prefix(&self.prefix)?.strip_prefix('/')
    }

    /// The local name for a request that selected this upstream by its alias.
    pub fn local_name(&self, name: &str) -> String {
        self.local_name_at(&self.name, name)
    }

    /// The local name of the image `host/name`. With `override_path`, containerd puts the prefix before the name. That
    /// is removed only where it cannot be an organization, as `quay` is in `quay.io/quay/clair`.
    pub fn local_name_at(&self, host: &str, name: &str) -> String {
        let is_host = |text: &str| text.contains('.') && is_same_host(&host.replace(':', "-"), text);
        // At Docker Hub, a name has at most two components, and an organization has no dot.
        let is_impossible = |rest: &str| self.is_docker_hub && (rest.contains('/') || self.prefix.contains('.'));
        let rest = self.strip_prefix(name).filter(|rest| self.prefix.split('/').any(is_host) || is_impossible(rest));
        self.qualify(rest.unwrap_or(name))
    }

    fn is_official_image(&self, name: &str) -> bool {
        self.is_docker_hub && !name.contains('/')
    }

    fn qualify(&self, name: &str) -> String {
        format!("{}/{}{name}", self.prefix, if self.is_official_image(name) { "library/" } else { "" })
    }
}

/// The names of all upstreams. If several match, an upstream's own name takes precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespaces(Vec<Namespace>);

impl Namespaces {
    pub fn read(view: &View) -> Result<Namespaces, Error> {
        Ok(Namespaces(
            view.upstreams()?.iter().map(|row| Namespace::new(&row.name, &row.prefix, &row.remote.url)).collect(),
        ))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn docker_hub(&self) -> Option<&Namespace> {
        self.0.iter().find(|it| it.is_docker_hub)
    }

    pub fn by_ns(&self, ns: &str) -> Option<&Namespace> {
        let named = self.0.iter().find(|it| is_same_host(&it.name, ns));
        let addressed = named.or_else(|| self.0.iter().find(|it| is_same_host(&it.address, ns)));
        addressed.or_else(|| self.docker_hub().filter(|_| upstream::is_docker_hub(ns)))
    }

    pub fn by_alias(&self, host: &str) -> Option<&Namespace> {
        let (label, _) = host.split_once('.')?;
        let named = self.0.iter().find(|it| it.alias.as_ref().is_some_and(|alias| alias.eq_ignore_ascii_case(label)));
        named.or_else(|| label.eq_ignore_ascii_case(DOCKER_HUB_ALIAS).then(|| self.docker_hub())?)
    }

    /// The first labels of all host aliases.
    pub fn aliases(&self) -> Vec<String> {
        let named = self.0.iter().filter_map(|it| it.alias.clone());
        named.chain(self.docker_hub().map(|_| DOCKER_HUB_ALIAS.to_owned())).collect()
    }

    /// Adds `library/` to a name such as `docker.io/nginx`. `None` for every other name.
    pub fn complete(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|it| Some(it.qualify(it.strip_prefix(name).filter(|rest| it.is_official_image(rest))?)))
    }
}

/// Keeps [`Namespaces`] in memory, because every request needs them.
pub struct Names {
    reads: Reads,
    changes: watch::Receiver<u64>,
    /// With the value of `changes` from before they were read.
    cached: RwLock<Option<(u64, Arc<Namespaces>)>>,
}

impl Names {
    pub fn new(reads: Reads) -> Names {
        Names { changes: reads.watch(WatchTopic::Remotes), reads, cached: RwLock::default() }
    }

    pub fn current(&self) -> Result<Arc<Namespaces>, Error> {
        let version = *self.changes.borrow();
        if let Some((_, namespaces)) = self.cached.read().as_ref().filter(|(cached, _)| *cached == version) {
            return Ok(namespaces.clone());
        }
        let namespaces = Arc::new(Namespaces::read(&self.reads.local_view()?)?);
        *self.cached.write() = Some((version, namespaces.clone()));
        Ok(namespaces)
    }

    /// Includes an upstream that another region has just added. `None` if no quorum answers promptly.
    #[boxed]
    pub async fn confirmed(&self) -> Option<Namespaces> {
        let view = tokio::time::timeout(CONFIRMATION_WAIT_MAX, self.reads.view(ReadConsistency::Pull, None)).await;
        Namespaces::read(&view.ok()?.ok()?).ok()
    }

    /// Whether `ns` names this registry. `dialled` is the request's host, and `configured` lists further names.
    pub fn is_local(&self, ns: &str, dialled: &str, configured: &[String]) -> Result<bool, Error> {
        if is_same_host(ns, dialled) || configured.iter().any(|name| is_same_host(ns, name)) {
            return Ok(true);
        }
        let view = self.reads.local_view()?;
        let zones = view.dns_names()?;
        Ok(view.members()?.iter().any(|member| {
            let hosts = [ns, dialled, without_scheme(&member.public_url)];
            [member.region_name.as_str(), member.name.as_str()].into_iter().any(|label| {
                let [ns, dialled, public] = hosts.map(|host| without_label(host, label));
                let without_port = ns.split(':').next().unwrap_or_default();
                is_same_host(ns, dialled)
                    || is_same_host(ns, public)
                    || zones.iter().any(|zone| is_same_host(without_port, zone))
            })
        }))
    }
}

fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}

/// Turns `paris.registry.example.com` into `registry.example.com`.
fn without_label<'a>(host: &'a str, label: &str) -> &'a str {
    host.split_once('.').filter(|(first, _)| first.eq_ignore_ascii_case(label)).map_or(host, |(_, rest)| rest)
}

fn is_same_host(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|host| host.strip_suffix(":443").unwrap_or(host).trim_end_matches('.'));
    one.eq_ignore_ascii_case(other)
}

/// These tests call only pure functions, so nothing is resolved or dialled.
#[cfg(test)]
mod tests {
    use super::*;

    fn namespaces() -> Namespaces {
        Namespaces(vec![
            Namespace::new("hub", "docker.io", "https://registry-1.docker.io"),
            Namespace::new("quay", "quay", "https://quay.example.com"),
            Namespace::new("team.example.com", "team", "https://harbor.example.com/team"),
        ])
    }

    #[test]
    fn ns_selects_an_upstream_by_name_or_host() {
        for (ns, name, expected) in [
            ("docker.io", "nginx", Some("docker.io/library/nginx")),
            ("docker.io", "docker.io/library/nginx", Some("docker.io/library/nginx")),
            ("Quay.example.com:443", "quay/clair", Some("quay/quay/clair")),
            ("team.example.com", "app", Some("team/app")),
            ("harbor.example.com", "app", None),
            ("quay.example.com:5000", "app", None),
        ] {
            let local = namespaces().by_ns(ns).map(|it| it.local_name_at(ns, name));
            assert_eq!(local.as_deref(), expected, "{ns} {name}");
        }
    }

    #[test]
    fn prefix_is_removed_only_if_it_cannot_be_an_organization() {
        for (upstream, prefix, ns, name, expected) in [
            ("acme", "acme", "ghcr.io", "acme/tools/app", "acme/acme/tools/app"),
            ("acme", "acme", "acme", "acme/app", "acme/acme/app"),
            ("acme.io", "acme.io", "registry.acme.io", "acme.io/tools/app", "acme.io/acme.io/tools/app"),
            ("ghcr.io", "cache/gh", "ghcr.io", "cache/gh/app", "cache/gh/cache/gh/app"),
            ("ghcr.io", "ghcr.io", "ghcr.io", "ghcr.io/acme/app", "ghcr.io/acme/app"),
            ("ghcr.io", "cache/ghcr.io", "ghcr.io", "cache/ghcr.io/acme/app", "cache/ghcr.io/acme/app"),
            ("a.test:5000", "a.test-5000", "a.test:5000", "a.test-5000/app", "a.test-5000/app"),
            ("docker.io", "hub", "docker.io", "hub/library/nginx", "hub/library/nginx"),
            ("docker.io", "hub", "docker.io", "hub/nginx", "hub/hub/nginx"),
        ] {
            let namespace = Namespace::new(upstream, prefix, &format!("https://{ns}"));
            assert_eq!(namespace.local_name_at(ns, name), expected, "{upstream} {name}");
        }
    }

    #[test]
    fn library_is_added_only_to_official_images_of_docker_hub() {
        assert_eq!(namespaces().complete("docker.io/nginx").unwrap(), "docker.io/library/nginx");
        for name in ["docker.io", "docker.io/team/app", "docker.io2/nginx", "quay/nginx", "nginx"] {
            assert_eq!(namespaces().complete(name), None, "{name}");
        }
    }

    #[test]
    fn name_without_a_dot_is_no_host_alias() {
        let namespaces = namespaces();
        let hosts = ["quay.example.com", "Docker-io.example.com:5000", "team-example-com.example.com"];
        let prefixes = hosts.map(|host| namespaces.by_alias(host).map(|it| it.prefix.as_str()));
        assert_eq!(prefixes, [None, Some("docker.io"), Some("team")]);
    }
}
