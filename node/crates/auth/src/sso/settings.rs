//! An issuer's configuration, and the decisions that follow from a user's claims.

use std::collections::{BTreeMap, BTreeSet};

use credentials::oidc::Claims;
use domain::role::is_operator_name;
use serde::{Deserialize, Serialize};
use state::access::AccessControl;
use state::rows::SsoIssuer;

use super::error::{SsoError, quote};

pub const CALLBACK_PATH: &str = "/console/sso/callback";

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
    pub login_ttl_ms: u64,
}

impl Settings {
    pub fn decode(row: &SsoIssuer) -> Option<Settings> {
        serde_json::from_str(&row.settings).ok()
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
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
            .ok_or_else(|| SsoError::refused("this issuer is not configured; choose another way to log in"))
    }

    /// True if fetching more claims cannot change the outcome.
    pub(super) fn has_all_claims(&self, claims: &Claims) -> bool {
        let Settings { username_claim, groups_claim, required_claims, .. } = &self.settings;
        let groups = Some(groups_claim).filter(|_| !self.row.group_mappings.is_empty());
        required_claims.keys().chain([username_claim]).chain(groups).all(|name| claims.contains(name))
    }

    /// The first claim that keeps the user from logging in.
    pub(super) fn unmet_claim(&self, claims: &Claims) -> Option<&str> {
        let is_met = |name: &str, values: &[String]| {
            !is_unverified(claims, name) && values.iter().any(|value| claims.has_value(name, value))
        };
        self.settings.required_claims.iter().find(|(name, values)| !is_met(name, values)).map(|(name, _)| name.as_str())
    }

    pub(super) fn groups(&self, claims: &Claims) -> BTreeSet<String> {
        let name = &self.settings.groups_claim;
        let mappings = self.row.group_mappings.iter().filter(|_| !is_unverified(claims, name));
        mappings.filter(|(value, _)| claims.has_value(name, value)).map(|(_, group)| group.clone()).collect()
    }

    /// The name for a new user, or the reason why there is none.
    pub(super) fn username<'a>(&self, claims: &'a Claims) -> Result<&'a str, String> {
        let claim = &self.settings.username_claim;
        match claims.text(claim) {
            None => Err(format!("the issuer sent no `{claim}` claim to name your account")),
            Some(_) if is_unverified(claims, claim) => Err("the issuer has not verified your email address".to_owned()),
            Some(name) if is_operator_name(name) => Ok(name),
            Some(name) => {
                Err(format!("\"{}\" is not a valid user name (up to 64 letters, digits and . _ - @)", quote(name)))
            }
        }
    }
}

fn is_unverified(claims: &Claims, name: &str) -> bool {
    name == "email" && claims.has_value("email_verified", "false")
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
