//! Layer 1: client credentials. Covers user passwords, robot secrets and the short-lived tokens issued in exchange for
//! them. This is the only crate that uses argon2.
//!
//! ```text
//! htpasswd      parses the account files of other registries
//! secret        hashes and verifies passwords and robot secrets
//! federation    accounts that authenticate with OIDC ID tokens
//! oidc          verifies ID tokens from external issuers
//! pkce          PKCE challenge and verifier for OAuth logins
//! webhook       signs webhook requests
//! signer        signs and verifies the cluster's own tokens with HMAC
//! ```

mod federation;
pub mod htpasswd;
pub mod oidc;
mod pkce;
mod secret;
mod signer;
mod webhook;

pub use federation::{Federation, missing_customer_claims};
pub use pkce::Pkce;
pub use secret::{
    PASSWORD_BYTES_MAX, PASSWORD_CHARACTERS_MIN, StoredCredential, check_password, hash_password, hash_robot_secret,
    new_robot_secret,
};
pub use signer::Signer;
pub use webhook::WebhookKey;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Decodes the name and secret that follow `Basic ` in an `Authorization` header (RFC 7617 §2). Returns `None` if
/// malformed.
pub fn decode_basic_auth(text: &str) -> Option<(String, String)> {
    let decoded = String::from_utf8(STANDARD.decode(text.trim()).ok()?).ok()?;
    let (name, secret) = decoded.split_once(':')?;
    Some((name.to_owned(), secret.to_owned()))
}

/// Builds an `Authorization` header value, including the `Basic ` prefix (RFC 7617 §2).
pub fn basic_auth_header(name: &str, secret: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{secret}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_auth_splits_at_first_colon() {
        let decode = |text: &str| decode_basic_auth(&STANDARD.encode(text));
        assert_eq!(decode("ada:a:b"), Some(("ada".to_owned(), "a:b".to_owned())));
        assert_eq!(decode(":"), Some((String::new(), String::new())));
        assert_eq!(decode("ada"), None);
        let header = basic_auth_header("ada", "a:b");
        assert_eq!(header.strip_prefix("Basic ").and_then(decode_basic_auth), decode("ada:a:b"));
        assert_eq!(decode_basic_auth("not base64!"), None);
        assert_eq!(decode_basic_auth(&STANDARD.encode([0xff, b':'])), None);
    }
}
