//! An issuer's configuration, and the decisions that follow from a user's claims.

use std::collections::{BTreeMap, BTreeSet};

use credentials::oidc::Claims;
use domain::role::is_operator_name;
use serde::{Deserialize, Serialize};
use state::access::AccessControl;
use state::rows::SsoIssuer;

use super::error::{SsoError, quote};

pub const CALLBACK_PATH: &str = "/console/sso/callback";
/// These limit what is kept about one login.
const CLAIMS_SHOWN_MAX: usize = 50;
const VALUE_CHARACTERS_MAX: usize = 1000;

/// Binds a sealed client secret to its issuer.
pub fn sealing_context(issuer: &str) -> String {
    format!("sso issuer {issuer}")
}

/// The part of an issuer's row that `apply` does not read, stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub label: String,
    pub client_id: String,
    pub ca_pem: String,
    pub username_claim: String,
    pub groups_claim: String,
    /// A user needs one of the values of each claim.
    pub required_claims: BTreeMap<String, Vec<String>>,
    pub scopes: Vec<String>,
    /// Only `openid` and `scopes` are requested, whatever the issuer offers.
    #[serde(default)]
    pub has_exact_scopes: bool,
    pub login_ttl_ms: u64,
}

impl Settings {
    pub fn decode(row: &SsoIssuer) -> Option<Settings> {
        serde_json::from_str(&row.settings).ok()
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// A warning for the operator, if the claim that names new users is not among those that the issuer lists.
    pub(super) fn username_warning(&self, supported: &[String]) -> Option<String> {
        let claim = &self.username_claim;
        if supported.is_empty() || supported.contains(claim) {
            return None;
        }
        let has_email = supported.iter().any(|name| name == "email");
        Some(format!(
            "the identity provider does not list the claim `{claim}`, without which new users cannot log in; unless it \
             sends that claim anyway, repeat this command with `--replace --username-claim {}`",
            if has_email { "email" } else { "CLAIM" }
        ))
    }
}

pub(super) struct Issuer {
    pub(super) name: String,
    pub(super) row: SsoIssuer,
    pub(super) settings: Settings,
}

impl Issuer {
    /// A login that began at `url` must not continue elsewhere, or its code or token would reach another server.
    pub(super) fn find(access: &AccessControl, name: &str, url: Option<&str>) -> Result<Issuer, SsoError> {
        let row = access.issuers.get(name).filter(|row| url.is_none_or(|url| row.url == url));
        row.and_then(|row| Some(Issuer { name: name.to_owned(), settings: Settings::decode(row)?, row: row.clone() }))
            .ok_or_else(|| SsoError::refused("this identity provider is not configured; choose another way to log in"))
    }

    /// The claims that decide who may log in, and with which groups.
    fn access_claims(&self) -> impl Iterator<Item = &str> {
        let groups = (!self.row.group_mappings.is_empty()).then_some(&self.settings.groups_claim);
        self.settings.required_claims.keys().chain(groups).map(String::as_str)
    }

    /// By default, Keycloak sends the group `staff` as `/staff`. At other issuers, those can be different groups.
    fn has_value(&self, claims: &Claims, name: &str, value: &str) -> bool {
        let has_paths = name == self.settings.groups_claim && self.row.url.rsplit('/').nth(1) == Some("realms");
        claims.has_value(name, value) || (has_paths && claims.has_value(name, &format!("/{value}")))
    }

    /// The claims that the settings name, with their values. The values of the others are left empty.
    pub(super) fn describe_claims(&self, claims: &Claims) -> Vec<(String, String)> {
        let Settings { username_claim, groups_claim, required_claims, .. } = &self.settings;
        let named: BTreeSet<&str> =
            required_claims.keys().chain([username_claim, groups_claim]).map(String::as_str).collect();
        let value = |name: &str| {
            let Some(json) = claims.json(name) else { return "(not sent)".to_owned() };
            let start: String = json.chars().take(VALUE_CHARACTERS_MAX).collect();
            format!("{}{}", domain::text::escape(&start), if start.len() < json.len() { "…" } else { "" })
        };
        let others = claims.names().filter(|name| !named.contains(name)).map(|name| (quote(name), String::new()));
        named.iter().map(|name| (quote(name), value(name))).chain(others).take(CLAIMS_SHOWN_MAX).collect()
    }

    /// True if fetching more claims cannot change the outcome.
    pub(super) fn has_all_claims(&self, claims: &Claims) -> bool {
        // An issuer may put the address in the ID token, and say only at its userinfo endpoint that it is unverified.
        let is_known = |name: &str| claims.contains(name) && (name != "email" || claims.contains("email_verified"));
        is_known(&self.settings.username_claim) && self.access_claims().all(is_known)
    }

    /// The first claim that is known to keep the user from logging in. Also check [`Issuer::withheld_claim`].
    pub(super) fn unmet_claim(&self, claims: &Claims) -> Option<&str> {
        let is_met = |name: &str, values: &[String]| {
            !claims.is_unverified(name) && values.iter().any(|value| self.has_value(claims, name, value))
        };
        let mut known = self.settings.required_claims.iter().filter(|(name, _)| !claims.is_withheld(name));
        known.find(|(name, values)| !is_met(name, values)).map(|(name, _)| name.as_str())
    }

    /// The first claim that decides the user's access, and whose value the issuer has left out.
    pub(super) fn withheld_claim(&self, claims: &Claims) -> Option<&str> {
        self.access_claims().find(|name| claims.is_withheld(name))
    }

    pub(super) fn groups(&self, claims: &Claims) -> BTreeSet<String> {
        let name = &self.settings.groups_claim;
        let mappings = self.row.group_mappings.iter().filter(|_| !claims.is_unverified(name));
        mappings.filter(|(value, _)| self.has_value(claims, name, value)).map(|(_, group)| group.clone()).collect()
    }

    /// The name for a new user, or the reason why there is none.
    pub(super) fn username<'a>(&self, claims: &'a Claims) -> Result<&'a str, String> {
        let claim = &self.settings.username_claim;
        match claims.text(claim) {
            None => Err(format!(
                "the identity provider sent no `{claim}` claim to name your account; an owner of the cluster can fix \
                 that for all users by repeating `cluster-cli sso create` with `--replace --username-claim {}`",
                if claims.text("email").is_some() { "email" } else { "CLAIM" }
            )),
            Some(_) if claims.is_unverified(claim) => {
                Err("the identity provider has not verified your email address".to_owned())
            }
            Some(name) if is_operator_name(name) => Ok(name),
            Some(name) => {
                Err(format!("\"{}\" is not a valid user name (up to 64 letters, digits and . _ - @)", quote(name)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn issuer(settings: Settings) -> Issuer {
        let row = SsoIssuer { group_mappings: vec![("/eng".to_owned(), "dev".to_owned())], ..SsoIssuer::default() };
        Issuer { name: "corp".to_owned(), row, settings }
    }

    fn claims(mut value: Value) -> Claims {
        value["sub"] = json!("1");
        Claims::from_userinfo(value.to_string().as_bytes(), "1").unwrap()
    }

    #[test]
    fn leading_slash_of_a_group_is_optional_only_at_keycloak() {
        let mut issuer = issuer(Settings { groups_claim: "groups".to_owned(), ..Settings::default() });
        for (url, group, expected) in [
            ("https://id.example.com/realms/staff", "/staff", true),
            ("https://id.example.com/realms/staff", "/guests/staff", false),
            ("https://id.example.com", "/staff", false),
        ] {
            issuer.row.url = url.to_owned();
            assert_eq!(issuer.has_value(&claims(json!({ "groups": [group] })), "groups", "staff"), expected);
        }
    }

    #[test]
    fn only_mapped_groups_count() {
        let issuer = issuer(Settings { groups_claim: "realm.roles".to_owned(), ..Settings::default() });
        let groups = |roles| Vec::from_iter(issuer.groups(&claims(json!({ "realm": { "roles": roles } }))));
        assert_eq!(groups(json!(["/eng", "admins"])), ["dev"]);
        assert_eq!(groups(json!("/eng")), ["dev"]);
        assert!(groups(json!(["dev", "/eng/interns"])).is_empty());
    }

    #[test]
    fn user_needs_one_value_of_every_required_claim() {
        let required_claims = serde_json::from_value(json!({ "groups": ["a", "b"], "hd": ["example.com"] })).unwrap();
        let issuer = issuer(Settings { required_claims, ..Settings::default() });
        assert_eq!(issuer.unmet_claim(&claims(json!({ "groups": ["b"], "hd": "example.com" }))), None);
        assert_eq!(issuer.unmet_claim(&claims(json!({ "groups": ["a", "b"] }))), Some("hd"));
    }

    #[test]
    fn withheld_groups_are_not_mistaken_for_none() {
        let required_claims = serde_json::from_value(json!({ "groups": ["a"] })).unwrap();
        let issuer = issuer(Settings { required_claims, ..Settings::default() });
        for withheld in [json!({ "_claim_names": { "groups": "src1" } }), json!({ "hasgroups": true })] {
            assert_eq!(issuer.unmet_claim(&claims(withheld.clone())), None);
            assert_eq!(issuer.withheld_claim(&claims(withheld)), Some("groups"));
        }
        for known in [json!({ "_claim_names": { "address": "src1" } }), json!({ "hasgroups": true, "groups": [] })] {
            assert_eq!(issuer.unmet_claim(&claims(known.clone())), Some("groups"));
            assert_eq!(issuer.withheld_claim(&claims(known)), None);
        }
    }

    #[test]
    fn address_is_incomplete_without_its_verification() {
        let issuer = issuer(Settings {
            username_claim: "email".to_owned(),
            groups_claim: "sub".to_owned(),
            ..Settings::default()
        });
        assert!(!issuer.has_all_claims(&claims(json!({ "email": "dev@example.com" }))));
        assert!(issuer.has_all_claims(&claims(json!({ "email": "dev@example.com", "email_verified": true }))));
    }

    #[test]
    fn unverified_or_malformed_address_names_no_user() {
        let issuer = issuer(Settings { username_claim: "email".to_owned(), ..Settings::default() });
        assert_eq!(issuer.username(&claims(json!({ "email": "dev@example.com" }))), Ok("dev@example.com"));
        for refused in [
            json!({ "email": "dev@example.com", "email_verified": false }),
            json!({ "email": "admin+ci@example.com" }),
            json!({ "email": 7 }),
        ] {
            assert!(issuer.username(&claims(refused.clone())).is_err(), "{refused}");
        }
    }
}
