//! URLs and shell commands that contain names from users.

use domain::text::shell_word;
use itertools::Itertools;

/// A path with a query string. Empty values are left out.
pub(crate) fn url(path: &str, params: &[(&str, &str)]) -> String {
    let query = crate::params::encode(params.iter().copied().filter(|(_, value)| !value.is_empty()));
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

pub(crate) fn repository_url(name: &str) -> String {
    url("/console/repository", &[("name", name)])
}

pub(crate) fn image_url(repository: &str, reference: &str) -> String {
    url("/console/image", &[("repository", repository), ("reference", reference)])
}

pub(crate) fn block_url(digest: &str) -> String {
    url("/console/admin/block", &[("digest", digest)])
}

pub(crate) fn pulls_url(image: &str) -> String {
    url("/console/pulls", &[("image", image)])
}

/// A tab of a namespace's page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NamespaceTab {
    pub(crate) label: &'static str,
    pub(crate) path: &'static str,
}

impl NamespaceTab {
    pub(crate) const OVERVIEW: Self = Self { label: "Overview", path: "/console/namespace" };
    pub(crate) const MEMBERS: Self = Self { label: "Access", path: "/console/namespace/members" };
    pub(crate) const ROBOTS: Self = Self { label: "Robots", path: "/console/namespace/robots" };
    pub(crate) const POLICY: Self = Self { label: "Policy", path: "/console/namespace/policy" };
    pub(crate) const VULNERABILITIES: Self =
        Self { label: "Vulnerabilities", path: "/console/namespace/vulnerabilities" };
    pub(crate) const WEBHOOKS: Self = Self { label: "Webhooks", path: "/console/namespace/webhooks" };
    pub(crate) const ACTIVITY: Self = Self { label: "Activity", path: "/console/namespace/activity" };
    pub(crate) const TRASH: Self = Self { label: "Trash", path: "/console/namespace/trash" };

    pub(crate) const ALL: [NamespaceTab; 8] = [
        Self::OVERVIEW,
        Self::MEMBERS,
        Self::ROBOTS,
        Self::POLICY,
        Self::VULNERABILITIES,
        Self::WEBHOOKS,
        Self::ACTIVITY,
        Self::TRASH,
    ];

    pub(crate) fn url(self, namespace: &str) -> String {
        url(self.path, &[("name", namespace)])
    }
}

/// Joins words into a command line in which a shell expands nothing.
pub(crate) fn shell(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    words.into_iter().map(|word| shell_word(word.as_ref())).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_cannot_add_a_query_parameter() {
        assert_eq!(url("/p", &[("q", "a/b&c=d#e"), ("after", "")]), "/p?q=a/b%26c%3Dd%23e");
    }

    #[test]
    fn shell_words_are_quoted_and_stay_on_one_line() {
        assert_eq!(shell(["team/app:1", "$(id)", "a'\nb"]), r#"team/app:1 '$(id)' "a'\nb""#);
    }
}
