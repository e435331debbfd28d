//! Chooses the scopes of a login and of its renewals.

use super::settings::Issuer;

pub(super) const OFFLINE_ACCESS: &str = "offline_access";
/// These select the ID token, its claims and the refresh token. Entra ID does not always list them as granted.
const OPENID_SCOPES: [&str; 4] = ["openid", "profile", "email", OFFLINE_ACCESS];

/// The `scope` of an authorization request. `offered` is from the discovery document. `is_offline` also asks for a
/// refresh token.
pub(super) fn for_login(issuer: &Issuer, offered: Option<&[String]>, is_offline: bool) -> String {
    let Issuer { row, settings, .. } = issuer;
    let offers = |scope: &str| offered.map(|all| all.iter().any(|item| item == scope));
    let mut scopes = vec!["openid"];
    if !settings.has_exact_scopes {
        scopes.extend(["profile", "email"].into_iter().filter(|scope| offers(scope) != Some(false)));
        let reads_groups = !row.group_mappings.is_empty() || settings.required_claims.contains_key("groups");
        scopes.extend((reads_groups && offers("groups") == Some(true)).then_some("groups"));
        scopes.extend((is_offline && offers(OFFLINE_ACCESS) != Some(false)).then_some(OFFLINE_ACCESS));
    }
    for scope in settings.scopes.iter().flat_map(|scopes| scopes.split_whitespace()) {
        // A console session has no use for a refresh token, which may displace that of the credential helper.
        let is_needed = is_offline || scope != OFFLINE_ACCESS;
        if is_needed && !scopes.contains(&scope) {
            scopes.push(scope);
        }
    }
    scopes.join(" ")
}

/// The `scope` of a renewal. RFC 6749 §6 makes it optional, but Entra ID needs it after a login with a scope of the
/// client's own API. An issuer may omit `granted` if it equals `requested`.
pub(super) fn for_renewal(requested: &str, granted: Option<&str>) -> String {
    let Some(granted) = granted.filter(|granted| !granted.trim().is_empty()) else { return requested.to_owned() };
    let mut scopes: Vec<&str> = granted.split_whitespace().collect();
    for scope in requested.split_whitespace() {
        if OPENID_SCOPES.contains(&scope) && !scopes.contains(&scope) {
            scopes.push(scope);
        }
    }
    scopes.join(" ")
}

#[cfg(test)]
mod tests {
    use state::rows::SsoIssuer;

    use super::*;
    use crate::sso::settings::Settings;

    fn issuer(scopes: &[&str], has_exact_scopes: bool) -> Issuer {
        let scopes = scopes.iter().map(|scope| (*scope).to_owned()).collect();
        let settings = Settings { scopes, has_exact_scopes, ..Settings::default() };
        let row = SsoIssuer { group_mappings: vec![("eng".to_owned(), "dev".to_owned())], ..SsoIssuer::default() };
        Issuer { name: "corp".to_owned(), row, settings }
    }

    #[test]
    fn exact_list_replaces_the_scopes_that_the_issuer_offers() {
        let offered = ["openid", "email", "groups", "offline_access"].map(str::to_owned);
        let offered = Some(offered.as_slice());
        assert_eq!(for_login(&issuer(&["api"], false), offered, true), "openid email groups offline_access api");
        let exact = issuer(&["profile", "offline_access"], true);
        assert_eq!(for_login(&exact, offered, true), "openid profile offline_access");
        assert_eq!(for_login(&exact, offered, false), "openid profile");
    }

    #[test]
    fn renewal_repeats_the_granted_scopes_and_keeps_the_id_token() {
        assert_eq!(for_renewal("openid groups", None), "openid groups");
        assert_eq!(for_renewal("openid offline_access read write", Some("read")), "read openid offline_access");
    }
}
