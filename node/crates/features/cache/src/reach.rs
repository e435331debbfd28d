//! What an upstream lets clients read: it needs a list of names with a login, and a change may widen it.

use proto::admin::{RemoteSummary, UpstreamSettings};
use state::rows::Policy;

pub(crate) const INCLUDE_HINT: &str = "name the repositories with --include, such as 'team/*', or use '*' for all; \
                                       in the API and in a settings file, that is `allow`";

/// A connection, and the names that clients may pull through it.
#[derive(Clone, Debug, Default)]
pub struct Reach {
    pub remote: RemoteSummary,
    pub settings: UpstreamSettings,
}

impl Reach {
    pub fn has_login(&self) -> bool {
        !self.remote.username.is_empty() || !self.remote.credential_helper.is_empty()
    }

    /// True if its account or its address differs from that of `before`.
    pub fn has_new_login(&self, before: Option<&Reach>) -> bool {
        let is_same = |old: &RemoteSummary| {
            (&old.username, &old.credential_helper) == (&self.remote.username, &self.remote.credential_helper)
                && (self.remote.url.is_empty() || remotes::is_same_address(&self.remote.url, &old.url))
        };
        self.has_login() && !before.is_some_and(|before| is_same(&before.remote))
    }

    /// True if it would serve all that its login can read, without an explicit pattern. An upstream that an earlier
    /// release has stored like that can still be changed in other ways.
    pub(crate) fn lacks_include(&self, before: Option<&Reach>) -> bool {
        let had_include = before.is_some_and(|before| !before.settings.allow.is_empty());
        self.has_login() && self.settings.allow.is_empty() && (had_include || self.has_new_login(before))
    }

    /// Phrases for what it serves beyond `before`.
    pub fn gains_over(&self, before: &Reach) -> Vec<String> {
        let all = ["*".to_owned()];
        let [old, new] =
            [before, self].map(|it| if it.settings.allow.is_empty() { &all[..] } else { &it.settings.allow });
        let included = new.iter().filter(|glob| !is_covered(glob, old));
        let unexcluded = before.settings.deny.iter().filter(|glob| !is_covered(glob, &self.settings.deny));
        let mut gains = Vec::from_iter(included.map(|glob| format!("the repositories that match `{glob}`")));
        gains.extend(unexcluded.map(|glob| format!("the repositories that `{glob}` excluded")));
        let url = upstream::normalize_url(&self.remote.url).unwrap_or_else(|| before.remote.url.clone());
        if self.has_new_login(Some(before)) {
            let RemoteSummary { username, credential_helper, .. } = &self.remote;
            gains.push(format!("the private images that the login `{username}{credential_helper}` can read at {url}"));
        } else if before.remote.url.starts_with(&format!("{url}/")) {
            gains.push(format!("the repositories of {url} outside {}", before.remote.url));
        }
        gains
    }
}

/// True if `others` certainly select every name that `glob` does. A glob also selects the names below a match.
fn is_covered(glob: &str, others: &[String]) -> bool {
    let covers = |other: &String| {
        // A `?` would match the `*` itself, but not all that it stands for.
        let is_comparable = !other.contains('?') || !glob.contains('*');
        let matches = |text| state::glob::selects(std::slice::from_ref(other), text);
        other == glob || (is_comparable && Policy::prefixes(glob).any(matches))
    };
    others.iter().any(covers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reach(username: &str, allow: &str, deny: &str) -> Reach {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let url = "https://registry.test/team".to_owned();
        Reach {
            remote: RemoteSummary { url, username: username.to_owned(), ..Default::default() },
            settings: UpstreamSettings { allow: words(allow), deny: words(deny), ..Default::default() },
        }
    }

    #[test]
    fn login_needs_an_include_unless_it_never_had_one() {
        let open = reach("ci", "", "");
        for before in [None, Some(reach("", "", "")), Some(reach("ci", "a", "")), Some(reach("other", "", ""))] {
            assert!(open.lacks_include(before.as_ref()), "{before:?}");
        }
        assert!(!open.lacks_include(Some(&open)));
        assert!(!reach("ci", "*", "").lacks_include(None) && !reach("", "", "").lacks_include(None));
    }

    #[test]
    fn only_more_names_or_another_login_widen() {
        let before = reach("ci", "pub/* lib a?", "pub/secret");
        let gains = |username, allow, deny| reach(username, allow, deny).gains_over(&before).len();
        assert_eq!(gains("ci", "pub/* lib a?", "pub/secret"), 0);
        assert_eq!(gains("ci", "pub/app* lib/x ab", "pub/s* other"), 0);
        assert_eq!(gains("", "lib", "pub"), 0);
        for allow in ["", "*", "pub", "library", "a*"] {
            assert_eq!(gains("ci", allow, "pub/secret"), 1, "{allow}");
        }
        assert_eq!(gains("ci", "pub/*", "pub/secret/x"), 1);
        assert_eq!(gains("admin", "lib", "pub/secret"), 1);
    }

    #[test]
    fn shorter_path_widens() {
        let before = reach("", "", "");
        let remote = RemoteSummary { url: "registry.test".into(), ..Default::default() };
        assert_eq!(Reach { remote, ..before.clone() }.gains_over(&before).len(), 1);
    }
}
