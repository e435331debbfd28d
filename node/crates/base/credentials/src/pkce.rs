//! Proof Key for Code Exchange (PKCE) with the S256 method (RFC 7636).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;

/// Binds an OAuth token request to the authorization request that started the login.
pub struct Pkce {
    /// Sent with the authorization request.
    pub challenge: String,
    /// Sent with the token request.
    pub verifier: String,
}

impl Pkce {
    /// A new random verifier and its challenge.
    pub fn generate() -> Pkce {
        let random: [u8; 32] = ring::rand::generate(&SystemRandom::new())
            .expect("the system random number generator is available")
            .expose();
        let verifier = URL_SAFE_NO_PAD.encode(random);
        Pkce { challenge: Pkce::challenge_for(&verifier), verifier }
    }

    pub fn challenge_for(verifier: &str) -> String {
        URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()))
    }
}
