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
        // Security control: federation-all-claims
        !self.claims.is_empty() && self.claims.iter().all(|(name, value)| claims.has_value(name, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StoredCredential;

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
