//! Parses an issuer's JSON Web Key Set (JWKS) and verifies signatures. Each key allows only the algorithms of its key
//! type.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde_json::Value;

use super::IdTokenError;
use super::token::UnverifiedToken;

const DOCUMENT_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of keys per issuer.
const KEYS_MAX: usize = 100;
/// Minimum RSA key size (RFC 7518 §3.3).
const RSA_BITS_MIN: usize = 2048;

/// An issuer's public signing keys.
#[derive(Clone, Debug)]
pub struct KeySet(Vec<Key>);

impl KeySet {
    /// Parses a JWKS document (RFC 7517 §5). Returns `None` if it is malformed or too large. Skips keys that are
    /// unsupported or not intended for signatures.
    pub fn parse(jwks: &[u8]) -> Option<KeySet> {
        // Security control: jwks-size-limit
        if jwks.len() > DOCUMENT_BYTES_MAX {
            return None;
        }
        let document: Value = serde_json::from_slice(jwks).ok()?;
        let keys = document.as_object()?.get("keys")?.as_array()?;
        (keys.len() <= KEYS_MAX).then(|| KeySet(keys.iter().filter_map(Key::from_jwk).collect()))
    }

    /// True if a key matches the token's `kid`. A token without a `kid` matches any key, and a malformed token matches
    /// none.
    pub fn has_key_for(&self, token: &str) -> bool {
        UnverifiedToken::parse(token).is_some_and(|token| self.candidate_keys(&token).next().is_some())
    }

    /// The keys that match the token's `kid`, or all keys if it has none. Key ids should be unique, so there is usually
    /// one match.
    fn candidate_keys(&self, token: &UnverifiedToken<'_>) -> impl Iterator<Item = &Key> {
        let key_id = token.header.get("kid").cloned();
        // Security control: id-token-key-id
        self.0.iter().filter(move |key| key_id.is_none() || key.id == key_id)
    }

    /// Succeeds if any candidate key signed the token.
    pub(super) fn verify_signature(&self, token: &UnverifiedToken<'_>) -> Result<(), IdTokenError> {
        let algorithm = token.header.get("alg").and_then(Value::as_str).ok_or(IdTokenError::Malformed)?;
        let mut error = IdTokenError::UnknownKey;
        for key in self.candidate_keys(token) {
            match key.verify(algorithm, token.signing_input.as_bytes(), &token.signature) {
                Some(true) => return Ok(()),
                Some(false) => error = IdTokenError::InvalidSignature,
                None if error == IdTokenError::UnknownKey => error = IdTokenError::AlgorithmMismatch,
                None => {}
            }
        }
        Err(error)
    }
}

#[derive(Clone, Debug)]
struct Key {
    /// The JWK's `kid`.
    id: Option<Value>,
    /// The JWK's `alg`. If set, no other algorithm is allowed.
    allowed_algorithm: Option<String>,
    public: PublicKey,
}

#[derive(Clone, Debug)]
enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An elliptic-curve key and the name of its only algorithm.
    Curve(&'static str, UnparsedPublicKey<Vec<u8>>),
}

impl Key {
    /// Returns `None` unless the JWK is a supported signing key (RFC 7517 §4, RFC 7518 §6, RFC 8037 §2).
    fn from_jwk(jwk: &Value) -> Option<Key> {
        // Security control: jwk-signing-use
        if jwk.get("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let text = |name: &str| jwk.get(name).and_then(Value::as_str);
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name)?).ok();
        let point = |length: usize| {
            let (x, y) = (bytes("x")?, bytes("y")?);
            // The prefix 4 marks an uncompressed point (SEC 1 §2.3.3).
            (x.len() == length && y.len() == length).then(|| [&[4], x.as_slice(), &y].concat())
        };
        let curve = |algorithm, verifier: &'static dyn VerificationAlgorithm, public| {
            PublicKey::Curve(algorithm, UnparsedPublicKey::new(verifier, public))
        };
        let public = match (text("kty")?, text("crv")) {
            ("RSA", _) => parse_rsa_key(&bytes("n")?, &bytes("e")?)?,
            ("EC", Some("P-256")) => curve("ES256", &ECDSA_P256_SHA256_FIXED, point(32)?),
            ("EC", Some("P-384")) => curve("ES384", &ECDSA_P384_SHA384_FIXED, point(48)?),
            ("OKP", Some("Ed25519")) => curve("EdDSA", &ED25519, bytes("x").filter(|x| x.len() == 32)?),
            _ => return None,
        };
        let allowed_algorithm = match jwk.get("alg") {
            Some(algorithm) => Some(algorithm.as_str().filter(|algorithm| public.allows(algorithm))?.to_owned()),
            None => None,
        };
        Some(Key { id: jwk.get("kid").cloned(), allowed_algorithm, public })
    }

    /// Returns whether the signature is valid, or `None` if this key does not allow `algorithm`.
    fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> Option<bool> {
        // Security control: jwk-key-type
        // Security control: jwk-declared-algorithm
        if self.allowed_algorithm.as_ref().is_some_and(|allowed_algorithm| allowed_algorithm != algorithm)
            || !self.public.allows(algorithm)
        {
            return None;
        }
        let verified = match &self.public {
            PublicKey::Rsa(key) => key.verify(rsa_parameters(algorithm)?, message, signature),
            PublicKey::Curve(_, key) => key.verify(message, signature),
        };
        // Security control: id-token-signature
        Some(verified.is_ok())
    }
}

impl PublicKey {
    fn allows(&self, algorithm: &str) -> bool {
        match self {
            PublicKey::Rsa(_) => rsa_parameters(algorithm).is_some(),
            PublicKey::Curve(allowed_algorithm, _) => *allowed_algorithm == algorithm,
        }
    }
}

fn parse_rsa_key(n: &[u8], e: &[u8]) -> Option<PublicKey> {
    // Some issuers add a leading zero as a sign byte, which ring rejects.
    let [n, e] = [n, e].map(|number| number.iter().copied().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    let leading_zero_bits = usize::try_from(n.first()?.leading_zeros()).ok()?;
    (n.len() * 8 - leading_zero_bits >= RSA_BITS_MIN).then_some(PublicKey::Rsa(RsaPublicKeyComponents { n, e }))
}

/// Maps a JWS algorithm name to its RSA parameters (RFC 7518 §3.1).
fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    match algorithm {
        "RS256" => Some(&RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Some(&RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Some(&RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Some(&RSA_PSS_2048_8192_SHA256),
        "PS384" => Some(&RSA_PSS_2048_8192_SHA384),
        "PS512" => Some(&RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}
