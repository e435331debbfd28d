//! OIDC federation: an account authenticates with ID tokens from an external issuer, such as a CI system, instead of a
//! secret.

use std::collections::BTreeMap;

use domain::token::OIDC_PREFIX;
use serde::{Deserialize, Serialize};

use crate::oidc::Claims;

/// Maximum number of required claims per account.
const CLAIMS_MAX: usize = 32;
/// Maximum size of the stored JSON.
const ENCODED_BYTES_MAX: usize = 8 * 1024;

/// Issuers at which anyone can get a token, and their claims that belong to one customer.
const PUBLIC_ISSUERS: [(&str, &[&str]); 3] = [
    (
        "https://token.actions.githubusercontent.com",
        &[
            "repository",
            "repository_id",
            "repository_owner",
            "repository_owner_id",
            "sub",
            "workflow_ref",
            "enterprise",
            "enterprise_id",
        ],
    ),
    (
        "https://gitlab.com",
        &["project_path", "project_id", "namespace_path", "namespace_id", "sub", "user_id", "user_login"],
    ),
    ("https://accounts.google.com", &["sub", "email", "hd"]),
];

/// If any user of `issuer` could get a token with all `required` claims, returns the claims that would prevent that.
pub fn missing_customer_claims<'a>(
    issuer: &str,
    required: impl IntoIterator<Item = &'a String>,
) -> Option<&'static [&'static str]> {
    let (_, own) = PUBLIC_ISSUERS.into_iter().find(|(url, _)| *url == issuer.trim_end_matches('/'))?;
    required.into_iter().all(|name| !own.contains(&name.as_str())).then_some(own)
}

/// The issuer that an account trusts, and the claims that its ID tokens must contain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Federation {
    /// The `iss` claim: an `https://` URL.
    pub issuer: String,
    /// The required `aud` claim. If empty, the cluster's service name is required.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub audience: String,
    /// Claims that must all match. At least one is required, or any token from the issuer would be accepted.
    pub claims: BTreeMap<String, String>,
}

impl Federation {
    /// Encodes the string that the account stores instead of a password hash.
    pub fn encode(&self) -> String {
        format!("{OIDC_PREFIX}{}", serde_json::to_string(self).unwrap_or_default())
    }

    /// Decodes a stored credential. Returns `None` if it is invalid, or is the hash of a password or robot secret.
    pub fn decode(stored: &str) -> Option<Federation> {
        let text = stored.strip_prefix(OIDC_PREFIX).filter(|text| text.len() <= ENCODED_BYTES_MAX)?;
        let federation: Federation = serde_json::from_str(text).ok()?;
        // Security control: federation-https-issuer
        let host = federation.issuer.strip_prefix("https://")?;
        let is_valid_url = !host.is_empty() && !host.contains(['@', '?', '#', ' ']) && !host.starts_with('/');
        let has_claims = (1..=CLAIMS_MAX).contains(&federation.claims.len());
        // Security control: federation-requires-claims
        (is_valid_url
            && has_claims
            && federation.claims.iter().all(|(name, value)| !name.is_empty() && !value.is_empty()))
        .then_some(federation)
    }

    /// True if the token has every required claim.
    pub fn matches_claims(&self, claims: &Claims) -> bool {
        let is_met = |name: &str, value: &str| claims.has_value(name, value) && !claims.is_unverified(name);
        // Security control: federation-all-claims
        !self.claims.is_empty() && self.claims.iter().all(|(name, value)| is_met(name, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StoredCredential;

    #[test]
    fn unverified_email_matches_nothing() {
        let claims = BTreeMap::from([("email".to_owned(), "ada@example.com".to_owned())]);
        let federation = Federation { issuer: String::new(), audience: String::new(), claims };
        for (rest, expected) in [
            ("", true),
            (r#", "email_verified": true"#, true),
            (r#", "email_verified": false"#, false),
            (r#", "email_verified": "false""#, false),
        ] {
            let json = format!(r#"{{"sub": "1", "email": "ada@example.com"{rest}}}"#);
            let claims = Claims::from_userinfo(json.as_bytes(), "1").unwrap();
            assert_eq!(federation.matches_claims(&claims), expected, "{json}");
        }
    }

    #[test]
    fn public_issuer_needs_a_claim_of_one_customer() {
        for (issuer, claims, expected) in [
            ("https://token.actions.githubusercontent.com", ["ref", "environment"], false),
            ("https://token.actions.githubusercontent.com", ["ref", "job_workflow_ref"], false),
            ("https://token.actions.githubusercontent.com", ["ref", "repository"], true),
            ("https://gitlab.com/", ["ref", "ref_protected"], false),
            ("https://gitlab.example.com", ["ref", "ref_protected"], true),
            ("https://accounts.google.com", ["name", "email_verified"], false),
        ] {
            let missing = missing_customer_claims(issuer, &claims.map(str::to_owned));
            assert_eq!(missing.is_none(), expected, "{issuer} {claims:?}");
        }
    }

    #[test]
    fn federation_requires_https_issuer_and_claims() {
        let claims = BTreeMap::from([("repository".to_owned(), "example/app".to_owned())]);
        let issuer = "https://issuer.example.com/path".to_owned();
        let federation = Federation { issuer, audience: String::new(), claims };
        let stored = federation.encode();
        assert_eq!(Federation::decode(&stored), Some(federation.clone()));
        assert!(StoredCredential(&stored).is_valid() && !StoredCredential(&stored).is_slow_to_verify());
        assert!(
            !StoredCredential(&stored).matches_secret(&stored) && !StoredCredential(&stored).matches_secret(""),
            "a federation must not match any password"
        );
        for invalid in [
            Federation { claims: BTreeMap::new(), ..federation.clone() },
            Federation { claims: BTreeMap::from([("repository".to_owned(), String::new())]), ..federation.clone() },
            Federation { issuer: "http://issuer.example.com".to_owned(), ..federation.clone() },
            Federation { issuer: "https://ada@issuer.example.com".to_owned(), ..federation.clone() },
            Federation { issuer: "https://".to_owned(), ..federation },
        ] {
            let stored = invalid.encode();
            assert!(Federation::decode(&stored).is_none() && !StoredCredential(&stored).is_valid(), "{stored}");
        }
        for invalid in ["oidc:", "oidc:{}", "sha256:00"] {
            assert!(Federation::decode(invalid).is_none(), "{invalid}");
        }
    }
}
