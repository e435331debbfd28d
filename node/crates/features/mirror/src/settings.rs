//! A mirror's options, and the names of its repositories at the target.

use domain::RepositoryName;
use serde::{Deserialize, Serialize};
use state::rows::PushMirror;

/// Stored as JSON in the mirror's row, so field names must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    pub(crate) deletes: bool,
    pub(crate) strip_prefix: bool,
    /// The region of the member that pushes. Empty for the leader.
    pub(crate) via: String,
    /// The row's `resyncs` for the one full sync that may replace images that only the target has.
    pub(crate) overwriting_sync: Option<u64>,
}

impl Settings {
    pub(crate) fn of(row: &PushMirror) -> Settings {
        serde_json::from_slice(&row.settings).unwrap_or_default()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the settings are JSON")
    }
}

/// Splits a registry URL into its origin and its path, without the slash between them.
pub(crate) fn split_url(url: &str) -> (&str, &str) {
    url.match_indices('/').nth(2).map_or((url, ""), |(at, _)| (&url[..at], url[at..].trim_matches('/')))
}

/// Maps repository names between this registry and the target.
pub(crate) struct Names {
    local: String,
    remote: String,
}

impl Names {
    pub(crate) fn new(prefix: &str, url: &str, strip_prefix: bool) -> Names {
        let (_, path) = split_url(url);
        let remote = if path.is_empty() && !strip_prefix { prefix } else { path };
        Names { local: prefix.to_owned(), remote: remote.to_owned() }
    }

    pub(crate) fn to_remote(&self, local: &str) -> Option<RepositoryName> {
        replace_prefix(local, &self.local, &self.remote)
    }

    pub(crate) fn to_local(&self, remote: &str) -> Option<RepositoryName> {
        replace_prefix(remote, &self.remote, &self.local)
    }
}

fn replace_prefix(name: &str, from: &str, to: &str) -> Option<RepositoryName> {
    let rest = name.strip_prefix(from)?;
    let rest = if from.is_empty() || rest.is_empty() { rest } else { rest.strip_prefix('/')? };
    RepositoryName::parse(format!("{to}/{rest}").trim_matches('/')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_path_replaces_the_prefix() {
        for (prefix, path, strips, local, expected) in [
            ("team", "", false, "team/app", Some("team/app")),
            ("team", "/", true, "team/app", Some("app")),
            ("team", "/backup/x", false, "team/app", Some("backup/x/app")),
            ("team/app", "/copy", false, "team/app", Some("copy")),
            ("", "/backup", false, "team/app", Some("backup/team/app")),
            ("team", "", true, "team", None),
            ("team", "", false, "teams/app", None),
        ] {
            let names = Names::new(prefix, &format!("https://old.example.com{path}"), strips);
            assert_eq!(names.to_remote(local).as_ref().map(RepositoryName::as_str), expected);
            let back = expected.and_then(|remote| names.to_local(remote));
            assert_eq!(back.as_ref().map(RepositoryName::as_str), expected.and(Some(local)));
        }
    }
}
