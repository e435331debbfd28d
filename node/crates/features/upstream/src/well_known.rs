//! The addresses of public registries.

use crate::parse::{RegistryUrl, registry_url};

pub(crate) const DOCKER_HUB: &str = "https://registry-1.docker.io";

/// Each URL, with the names that stand for it besides its host.
const REGISTRIES: &[(&str, &[&str])] = &[
    (DOCKER_HUB, &["docker.io", "index.docker.io", "registry.hub.docker.com", "dockerhub", "docker-hub"]),
    ("https://ghcr.io", &["ghcr"]),
    ("https://quay.io", &["quay"]),
    ("https://gcr.io", &["gcr"]),
    ("https://registry.k8s.io", &["k8s.gcr.io"]),
    ("https://public.ecr.aws", &[]),
    ("https://mcr.microsoft.com", &[]),
    ("https://registry.gitlab.com", &[]),
    ("https://nvcr.io", &[]),
    ("https://cgr.dev", &[]),
    ("https://registry.access.redhat.com", &[]),
    ("https://registry.redhat.io", &[]),
];

pub fn well_known_url(name: &str) -> Option<&'static str> {
    let entry =
        REGISTRIES.iter().find(|(url, names)| url.strip_prefix("https://") == Some(name) || names.contains(&name));
    entry.map(|(url, _)| *url)
}

/// True for a name or the root URL of Docker Hub, whose official images are under `library/`.
pub fn is_docker_hub(name_or_url: &str) -> bool {
    registry_url(name_or_url)
        .is_ok_and(|url| url.namespace.is_empty() && well_known_url(url.root.authority()) == Some(DOCKER_HUB))
}

/// Replaces a host that appears in image names but serves no registry API, such as `docker.io`.
pub(crate) fn api_root(root: tls::Url) -> tls::Url {
    let known = well_known_url(root.authority()).filter(|_| root.authority().contains('.'));
    known.and_then(|url| url.parse().ok()).unwrap_or(root)
}

/// The URL as a client reports it. `None` if it is not that of a registry.
pub fn normalize_url(text: &str) -> Option<String> {
    let RegistryUrl { root, namespace } = registry_url(text).ok()?;
    Some(RegistryUrl { root: api_root(root), namespace }.to_string())
}

/// These tests call only pure functions, so nothing is resolved or dialled.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_names_have_a_default_url() {
        assert_eq!(well_known_url("docker.io"), Some(DOCKER_HUB));
        assert_eq!(well_known_url("quay.io"), Some("https://quay.io"));
        assert_eq!(well_known_url("registry.example.com"), None);
    }

    #[test]
    fn docker_hub_is_recognized_by_name_or_root_url() {
        assert!(["docker.io", "https://index.docker.io/v2/", DOCKER_HUB].into_iter().all(is_docker_hub));
        assert!(!["ghcr.io", "docker.io.example.com", "docker.io/team", ""].into_iter().any(is_docker_hub));
    }

    #[test]
    fn short_names_in_urls_stay_local_hosts() {
        let root = |url: &str| api_root(url.parse().unwrap()).to_string();
        assert_eq!(root("https://quay"), "https://quay/");
        assert_eq!(root("https://docker.io"), format!("{DOCKER_HUB}/"));
    }
}
