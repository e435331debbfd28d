//! Refresh tokens, which let a login outlast the ID token that it began with. They cannot be renewed.

use std::time::Duration;

use credentials::Signer;
use domain::Revision;
use serde::{Deserialize, Serialize};

/// The maximum duration of a job on GitHub-hosted runners.
const LIFETIME: Duration = Duration::from_hours(6);
/// Distinguishes a refresh token from other secrets.
pub(crate) const PREFIX: &str = "lsf1-";
/// Separates the key from that of access tokens, so that neither kind passes for the other.
const PURPOSE: &str = "refresh token";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Claims {
    name: String,
    generation: u64,
    /// Unix time in seconds.
    expires: u64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RefreshError {
    #[error("the refresh token is invalid, or the cluster's keys were rotated; log in again with a new ID token")]
    Invalid,
    #[error("the refresh token expired {0} s ago; log in again with a new ID token")]
    Expired(u64),
}

/// A token for one generation of a robot. `signer` is the one that signs access tokens.
pub(crate) fn issue(signer: &Signer, name: &str, generation: Revision, now_s: u64) -> String {
    let claims = Claims { name: name.to_owned(), generation: generation.0, expires: now_s + LIFETIME.as_secs() };
    format!("{PREFIX}{}", signer.derive(PURPOSE).sign(&serde_json::to_vec(&claims).unwrap_or_default()))
}

/// The name and generation in a token. The caller checks that they are still current.
pub(crate) fn verify(signer: &Signer, token: &str, now_s: u64) -> Result<(String, Revision), RefreshError> {
    let payload = token.strip_prefix(PREFIX).and_then(|signed| signer.derive(PURPOSE).verify(signed));
    let claims: Claims = payload.and_then(|json| serde_json::from_slice(&json).ok()).ok_or(RefreshError::Invalid)?;
    // Security control: refresh-token-expiry
    match now_s.checked_sub(claims.expires) {
        Some(ago_s) => Err(RefreshError::Expired(ago_s)),
        None => Ok((claims.name, Revision(claims.generation))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refresh_token_expires_after_six_hours() {
        let signer = Signer::new(b"secret", "token");
        let token = issue(&signer, "ci", Revision(7), 100);
        assert_eq!(verify(&signer, &token, 21_699), Ok(("ci".to_owned(), Revision(7))));
        assert_eq!(verify(&signer, &token, 21_705), Err(RefreshError::Expired(5)));
    }

    #[test]
    fn refresh_token_is_valid_under_no_other_key() {
        let signer = Signer::new(b"secret", "token");
        let token = issue(&signer, "ci", Revision(7), 0);
        assert_eq!(verify(&Signer::new(b"rotated", "token"), &token, 0), Err(RefreshError::Invalid));
        assert_eq!(signer.verify(&token[PREFIX.len()..]), None);
    }
}
