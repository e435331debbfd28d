//! Globs for the identity in a signing certificate, which is a URL or an email address.

use domain::text::is_unprintable;

use crate::error::{IDENTITY_BYTES_MAX, SignerError, check_length};

/// Hosts on which any user can create a project and get a certificate for it.
const PUBLIC_HOSTS: [&str; 3] = ["github.com", "gitlab.com", "buildkite.com"];

/// A pattern for a whole identity, in which `*` matches any text.
#[derive(Debug)]
pub(crate) struct IdentityGlob(String);

impl IdentityGlob {
    pub(crate) fn parse(glob: &str) -> Result<IdentityGlob, SignerError> {
        check_length("identity", glob, IDENTITY_BYTES_MAX)?;
        let is_regex = glob.starts_with('^') || glob.starts_with(".*") || glob.ends_with('$') || glob.contains('\\');
        if is_regex || !is_one_word(glob) {
            return Err(SignerError::InvalidIdentity);
        }
        // Security control: signer-identity-not-broad
        if glob.contains('*') && !names_an_owner(glob) {
            return Err(SignerError::BroadIdentity);
        }
        if !glob.contains([':', '@']) {
            return Err(SignerError::InvalidIdentity);
        }
        Ok(IdentityGlob(glob.to_owned()))
    }

    pub(crate) fn matches(&self, identity: &str) -> bool {
        // A workflow's URL ends with a branch name, which can look like an email address.
        if is_url(identity) != is_url(&self.0) {
            return false;
        }
        let mut parts = self.0.split('*');
        let Some(rest) = identity.strip_prefix(parts.next().unwrap_or_default()) else { return false };
        let Some(last) = parts.next_back() else { return rest.is_empty() };
        let rest = parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1));
        rest.is_some_and(|rest| rest.ends_with(last))
    }
}

pub(crate) fn is_one_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|char: char| char.is_whitespace() || is_unprintable(char))
}

fn is_url(identity: &str) -> bool {
    identity.contains(':')
}

/// True if no wildcard can change who owns a matching identity.
fn names_an_owner(glob: &str) -> bool {
    if !is_url(glob) {
        let after_wildcards = glob.rsplit('*').next().unwrap_or_default();
        return after_wildcards.split_once('@').is_some_and(|(_, domain)| !domain.is_empty());
    }
    let before_wildcards = glob.split('*').next().unwrap_or_default();
    let address = before_wildcards.split_once("://").and_then(|(_, address)| address.split_once('/'));
    address.is_some_and(|(host, path)| !host.is_empty() && (path.contains('/') || !PUBLIC_HOSTS.contains(&host)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glob_matches_the_whole_identity() {
        let workflow = "https://github.com/example/app/.github/workflows/release.yml@refs/tags/v1";
        for (glob, identity, expected) in [
            (workflow, workflow, true),
            ("https://github.com/example/*", workflow, true),
            ("https://github.com/example/*/release.yml@refs/tags/*", workflow, true),
            ("https://github.com/example/*/release.yml@refs/heads/*", workflow, false),
            ("https://github.com/example/app", workflow, false),
            ("https://github.com/example/*/release.yml", workflow, false),
            ("https://ci.test/a*a", "https://ci.test/a", false),
            ("https://ci.test/*", "https://other.test/https://ci.test/app", false),
            ("*@example.com", "ci@example.com", true),
            ("*@example.com", "ci@example.com.test", false),
            ("*@example.com", "https://github.com/other/app/ci.yml@refs/heads/ci@example.com", false),
            ("ci@example.com", "my-ci@example.com", false),
        ] {
            assert_eq!(IdentityGlob::parse(glob).unwrap().matches(identity), expected, "{glob} {identity}");
        }
    }

    #[test]
    fn glob_that_matches_other_owners_is_refused() {
        let hosts = ["https://*", "https://ci.test*", "https://*.test/app", "*://ci.test/app", "*/example/app"];
        let owners = ["https://github.com/*", "https://github.com/example*", "https://gitlab.com/*/app"];
        let domains = ["*", "**", "*@*", "*@", "ci@*", "*example.com", "*@*.com"];
        for glob in hosts.into_iter().chain(owners).chain(domains) {
            assert_eq!(IdentityGlob::parse(glob).unwrap_err(), SignerError::BroadIdentity, "{glob}");
        }
    }

    #[test]
    fn regular_expression_or_plain_word_is_refused() {
        for glob in ["", "ci", ".*", "^https://ci.test/.+", "ci@example\\.com", "ci@example.com\n", "a b@example.com"] {
            assert_eq!(IdentityGlob::parse(glob).unwrap_err(), SignerError::InvalidIdentity, "{glob}");
        }
    }
}
