//! Finds an image's source repository, commit and build date in its annotations and labels, and derives links.

use std::collections::BTreeMap;

use proto::admin::ImageBuild;

const SOURCE_KEYS: [&str; 2] = ["org.opencontainers.image.source", "org.label-schema.vcs-url"];
const COMMIT_KEYS: [&str; 2] = ["org.opencontainers.image.revision", "org.label-schema.vcs-ref"];
const CREATED_KEYS: [&str; 2] = ["org.opencontainers.image.created", "org.label-schema.build-date"];
/// A longer value is ignored.
const VALUE_BYTES_MAX: usize = 2048;

/// Fills the empty fields of `build` from annotations or labels.
pub(crate) fn extend(build: &mut ImageBuild, entries: &BTreeMap<String, String>) {
    let fields =
        [(&mut build.source, SOURCE_KEYS), (&mut build.commit, COMMIT_KEYS), (&mut build.created, CREATED_KEYS)];
    for (field, keys) in fields {
        let mut values = keys.iter().filter_map(|key| entries.get(*key)).map(|value| value.trim());
        if field.is_empty()
            && let Some(value) = values.find(|value| (1..=VALUE_BYTES_MAX).contains(&value.len()))
        {
            value.clone_into(field);
        }
    }
    let page = WebPage::of(&build.source);
    build.source_url = page.as_ref().map(WebPage::url).unwrap_or_default();
    build.commit_url = page.and_then(|page| page.commit_url(&build.commit)).unwrap_or_default();
}

/// Where a browser finds a Git remote.
struct WebPage<'a> {
    /// `http` or `https`.
    scheme: &'static str,
    /// With its port, if that is a web server's.
    host: &'a str,
    /// Without slashes at its ends.
    path: &'a str,
}

impl<'a> WebPage<'a> {
    /// Takes a URL, `USER@HOST:PATH` or `HOST/PATH`. Drops the user, who may come with a CI job's token.
    fn of(remote: &'a str) -> Option<WebPage<'a>> {
        let is_allowed = |char: char| char.is_ascii_graphic() && !"\"<>\\`".contains(char);
        let remote = remote.split('#').next().filter(|remote| remote.chars().all(is_allowed))?;
        let (scheme, host, path) = match remote.split_once("://") {
            Some((scheme, rest)) => {
                let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
                let host = authority.rsplit('@').next()?;
                match scheme.to_ascii_lowercase().trim_start_matches("git+") {
                    "https" => ("https", host, path),
                    "http" => ("http", host, path),
                    "ssh" | "git" => ("https", host.split(':').next()?, path),
                    _ => return None,
                }
            }
            None => {
                let (authority, path) = remote.split_once([':', '/'])?;
                // Anything else is a relative path, or a scheme such as `javascript`.
                let host = authority.rsplit('@').next().filter(|_| authority.contains(['.', '@']))?;
                ("https", host, path)
            }
        };
        let path = path.trim_matches('/');
        is_host(host).then(|| WebPage { scheme, host, path: path.strip_suffix(".git").unwrap_or(path) })
    }

    fn url(&self) -> String {
        format!("{}://{}/{}", self.scheme, self.host, self.path)
    }

    fn commit_url(&self, commit: &str) -> Option<String> {
        // Flux writes `BRANCH@sha1:HASH`.
        let hash = commit.rsplit(':').next()?;
        let is_hash = (7..=64).contains(&hash.len()) && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hash || self.path.is_empty() || self.path.contains('?') {
            return None;
        }
        // A source may name a directory within the repository.
        let path = self.path.split("/-/").next()?;
        let segments: Vec<&str> = path.split('/').collect();
        let host = self.host.to_ascii_lowercase();
        let commits = match (host.as_str(), segments.as_slice()) {
            ("github.com", [owner, name, ..]) => format!("{owner}/{name}/commit"),
            ("bitbucket.org", [owner, name, ..]) => format!("{owner}/{name}/commits"),
            _ if host.contains("gitlab") || path != self.path => format!("{path}/-/commit"),
            // Bitbucket Data Center.
            (_, ["scm", project, name] | ["projects", project, "repos", name, ..]) => {
                format!("projects/{project}/repos/{name}/commits")
            }
            (_, [project, name]) if host.contains("bitbucket") => format!("projects/{project}/repos/{name}/commits"),
            _ => format!("{path}/commit"),
        };
        Some(format!("{}://{}/{commits}/{hash}", self.scheme, self.host))
    }
}

fn is_host(host: &str) -> bool {
    let (name, port) = host.split_once(':').unwrap_or((host, "443"));
    name.starts_with(|char: char| char.is_ascii_alphanumeric())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || ".-".contains(char))
        && port.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn build(source: &str, commit: &str) -> ImageBuild {
        let mut build = ImageBuild::default();
        extend(&mut build, &entries(&[(SOURCE_KEYS[0], source), (COMMIT_KEYS[0], commit)]));
        build
    }

    #[test]
    fn commit_link_follows_the_forge() {
        for (source, commits) in [
            ("https://github.com/acme/api", "https://github.com/acme/api/commit"),
            ("https://github.com/acme/api/tree/main/cmd", "https://github.com/acme/api/commit"),
            ("git+https://github.com/acme/api.git#main:docker", "https://github.com/acme/api/commit"),
            ("git@github.com:acme/api.git", "https://github.com/acme/api/commit"),
            ("github.com/acme/api", "https://github.com/acme/api/commit"),
            ("ssh://git@gitlab.example.com:2222/a/b/api.git", "https://gitlab.example.com/a/b/api/-/commit"),
            ("https://code.example.com/a/api/-/tree/main", "https://code.example.com/a/api/-/commit"),
            ("git@bitbucket.org:acme/api.git", "https://bitbucket.org/acme/api/commits"),
            ("https://git.example.com/scm/pay/api.git", "https://git.example.com/projects/pay/repos/api/commits"),
            ("http://git.example.com:3000/acme/api/", "http://git.example.com:3000/acme/api/commit"),
        ] {
            assert_eq!(build(source, "0123abc").commit_url, format!("{commits}/0123abc"), "{source}");
        }
    }

    #[test]
    fn link_has_no_credentials() {
        let source = "https://job:secret@gitlab.example.com/acme/api.git";
        assert_eq!(build(source, "").source_url, "https://gitlab.example.com/acme/api");
    }

    #[test]
    fn only_web_addresses_become_links() {
        for source in [
            "javascript:alert(1)",
            "JavaScript://example.com/%0aalert(1)",
            "data:text/html,text",
            "file:///etc/hostname",
            "//example.com/app",
            "../app",
            "https://",
            "https://example.com\\@example.net/",
            "https://example.com/\" onclick=\"",
            "https://example.com/\u{202e}",
        ] {
            let build = build(source, "0123abc");
            assert_eq!([build.source_url, build.commit_url], ["", ""], "{source}");
        }
    }

    #[test]
    fn only_a_hash_gets_a_commit_link() {
        let commits = ["main", "../../settings", "main@sha1:0123abc"];
        let is_linked = commits.map(|commit| !build("https://github.com/acme/api", commit).commit_url.is_empty());
        assert_eq!(is_linked, [false, false, true]);
    }

    #[test]
    fn later_entries_fill_only_what_is_missing() {
        let mut build = build("https://github.com/acme/api", " ");
        let labels =
            [(SOURCE_KEYS[1], "https://example.com/base"), (COMMIT_KEYS[1], "0123abc"), (CREATED_KEYS[1], "2026")];
        extend(&mut build, &entries(&labels));
        assert_eq!([build.commit_url, build.created], ["https://github.com/acme/api/commit/0123abc", "2026"]);
    }
}
