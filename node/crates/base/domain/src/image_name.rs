//! Image names as people type or paste them: `[SCHEME://][HOST/]REPOSITORY[:TAG][@DIGEST]`.
//!
//! The syntax cannot tell a host from the start of a name, because a cache has repositories such as
//! `docker.io/library/nginx`. So [`parse`] takes no host, and [`Pasted::resolve`] removes only the registry's own.

use crate::{Digest, Reference, RepositoryName, Tag};

/// Splits `NAME[:TAG][@DIGEST]` without validating it. A colon before the last slash belongs to the name.
pub fn split(text: &str) -> (&str, Option<&str>, Option<&str>) {
    let (tagged, digest) = text.split_once('@').map_or((text, None), |(name, digest)| (name, Some(digest)));
    match tagged.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag), digest),
        _ => (tagged, None, digest),
    }
}

/// Parses `REPOSITORY[:TAG][@DIGEST]`. As in a pull, a digest overrides a tag.
pub fn parse(text: &str) -> Result<(RepositoryName, Option<Reference>), String> {
    let (name, tag, digest) = split(text);
    let name = RepositoryName::parse(name).map_err(|error| error.to_string())?;
    let tag = tag.map(Tag::parse).transpose().map_err(|error| error.to_string())?;
    let digest = digest.map(Digest::parse).transpose().map_err(|error| error.to_string())?;
    Ok((name, digest.map(Reference::Digest).or(tag.map(Reference::Tag))))
}

/// Removes the scheme of Helm, skopeo, a pod's `imageID` or a URL.
pub fn strip_scheme(text: &str) -> &str {
    let schemes = ["oci://", "docker://", "docker-pullable://", "https://", "http://"];
    schemes.into_iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text)
}

/// A name whose first component may be a host.
#[derive(Clone, Copy, Debug)]
pub struct Pasted<'a> {
    pub host: &'a str,
    /// What follows the host. Never empty or `/`, which would select all repositories.
    pub path: &'a str,
    /// The host and the path.
    pub whole: &'a str,
    /// A scheme or a port shows that `host` is an address.
    pub is_address: bool,
}

impl<'a> Pasted<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let whole = strip_scheme(text);
        let (host, path) = whole.split_once('/').filter(|(_, path)| path.starts_with(char::is_alphanumeric))?;
        let is_address = whole != text || host.contains(':');
        (is_address || host.contains('.') || host == "localhost").then_some(Pasted { host, path, whole, is_address })
    }

    /// The repository or prefix that is meant if the host is part of its name.
    pub fn literal_name(&self) -> Option<RepositoryName> {
        RepositoryName::parse(split(self.whole).0.trim_end_matches('/')).ok()
    }

    /// True if the host and port are those of `url`, whose scheme is optional.
    pub fn is_at(&self, url: &str) -> bool {
        let normalize = |address: &str| {
            let address = address.trim_end_matches(":443").trim_end_matches(":80").to_ascii_lowercase();
            match ["127.0.0.1:", "[::1]:"].into_iter().find_map(|loopback| address.strip_prefix(loopback)) {
                Some(port) => format!("localhost:{port}"),
                None => address,
            }
        };
        !url.is_empty() && normalize(self.host) == normalize(strip_scheme(url).trim_end_matches('/'))
    }

    /// The name within this registry. `is_own` says that the host is one of its addresses, and `is_in_use` that it
    /// has content at or under [`Pasted::literal_name`], including in the trash.
    pub fn resolve(&self, is_own: bool, is_in_use: bool) -> Result<&'a str, String> {
        let Pasted { host, path, whole, is_address } = *self;
        match (is_own, is_in_use, is_address) {
            // The name of an existing repository keeps its meaning.
            (true, true, false) => Ok(whole),
            (true, ..) => Ok(path),
            (false, false, true) => Err(format!("`{host:.100}` is not a known address of this registry")),
            (false, ..) => Ok(whole),
        }
    }
}

/// What to do if [`Pasted::resolve`] fails.
pub const HOST_HINT: &str = "if you mean an image of this registry, leave out the registry's address";

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str, is_in_use: bool) -> Option<&str> {
        let Some(pasted) = Pasted::parse(text) else { return Some(text) };
        let is_own = ["https://r.example.com/", "http://127.0.0.1:5001"].iter().any(|url| pasted.is_at(url));
        pasted.resolve(is_own, is_in_use).ok()
    }

    #[test]
    fn own_address_is_removed_once() {
        for host in ["r.example.com", "R.example.com:443", "oci://r.example.com", "localhost:5001", "[::1]:5001"] {
            for name in ["app:v1", "docker.io/library/nginx", "r.example.com/app"] {
                assert_eq!(resolve(&format!("{host}/{name}"), false), Some(name), "{host}");
            }
        }
    }

    #[test]
    fn other_hosts_are_never_removed() {
        for is_in_use in [false, true] {
            assert_eq!(resolve("docker.io/library/nginx:1", is_in_use), Some("docker.io/library/nginx:1"));
        }
        assert_eq!(resolve("oci://ghcr.io/app:1", true), Some("ghcr.io/app:1"));
        for text in ["oci://ghcr.io/app:1", "localhost:5002/app:1", "r.example.com:5001/app:1", "oci://team/app"] {
            assert_eq!(resolve(text, false), None, "{text}");
        }
    }

    #[test]
    fn existing_repository_wins_unless_there_is_a_scheme() {
        assert_eq!(resolve("r.example.com/app:v1", true), Some("r.example.com/app:v1"));
        assert_eq!(resolve("oci://r.example.com/app:v1", true), Some("app:v1"));
    }

    #[test]
    fn address_alone_does_not_mean_all_repositories() {
        for text in ["r.example.com/", "oci://r.example.com//", "r.example.com/:v1"] {
            assert_eq!(resolve(text, false), Some(text));
        }
    }

    #[test]
    fn digest_overrides_tag() {
        let digest = Digest::Sha256([1; 32]);
        assert_eq!(parse(&format!("team/api:v1@{digest}")).unwrap().1, Some(Reference::Digest(digest)));
    }

    #[test]
    fn incomplete_names_and_addresses_do_not_parse() {
        for text in ["", "team/api:", "team/api@", "team/api@v1", "localhost:5001/api", "oci://team/api:v1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
