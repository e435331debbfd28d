//! Verifies OpenID Connect ID tokens (JWTs) from external issuers.
//!
//! This module does no I/O: the caller supplies the issuer's keys and the current time. The issuer's keys determine
//! which algorithms are allowed. Keys that a token embeds or links to (`jwk`, `jku`, `x5c`, `x5u`) are ignored.
//!
//! The `jsonwebtoken` crate is deliberately not used. Since version 10 its built-in backends are aws-lc-rs and
//! RustCrypto, so it would add a second signature library beside ring, which does all the cryptography here. Most of
//! this module is policy that would remain around any library: size limits, rejecting duplicate JSON keys, choosing the
//! algorithm by key, and validating against the caller's clock. Discovery reads a few fields of one JSON document,
//! which does not justify `openidconnect`.
//!
//! ```text
//! discovery   the issuer's discovery document
//! keys        the issuer's public keys (JWKS) and signature verification
//! token       parses a JWT without verifying it
//! ```

mod discovery;
mod keys;
mod token;

pub use discovery::DiscoveryDocument;
pub use keys::KeySet;

use domain::limits::ID_TOKEN_BYTES_MAX;
use serde_json::{Map, Value};

use token::UnverifiedToken;

/// Maximum size of an issuer's response, which can have the user's groups in each of three tokens.
pub const RESPONSE_BYTES_MAX: usize = 4 * ID_TOKEN_BYTES_MAX;
/// Tolerated clock skew between the issuer and this node.
const LEEWAY_S: u64 = 60;
/// Latest accepted Unix timestamp: the end of the year 9999. This rejects timestamps mistakenly given in milliseconds.
const TIMESTAMP_S_MAX: u64 = 253_402_300_799;

/// The values that a token is validated against.
#[derive(Clone, Copy, Debug)]
pub struct Validation<'a> {
    /// Must equal the `iss` claim byte for byte.
    pub issuer: &'a str,
    /// Must appear in the `aud` claim. An empty audience never matches.
    pub audience: &'a str,
    /// Current Unix time in seconds.
    pub now_s: u64,
}

/// The reason an ID token was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdTokenError {
    #[error(
        "the ID token is larger than {} KiB; have the identity provider put fewer groups or other claims in it",
        ID_TOKEN_BYTES_MAX / 1024
    )]
    TooLarge,
    /// The token is not a JWT, or contains duplicate JSON keys.
    #[error("the token is not a well-formed JWT")]
    Malformed,
    #[error("the token requires an unsupported extension (`crit` header)")]
    UnsupportedExtension,
    #[error("the identity provider's JWKS has no usable key that matches the token's `kid`")]
    UnknownKey,
    /// The token is unsigned, or uses an algorithm that the key does not allow.
    #[error("the token's signature algorithm is not allowed for the identity provider's key")]
    AlgorithmMismatch,
    #[error("the token's signature is invalid")]
    InvalidSignature,
    #[error("the token was not issued by `{expected}`")]
    WrongIssuer { expected: String },
    #[error("the token's audience does not include `{expected}`")]
    WrongAudience { expected: String },
    #[error("the token's `{name}` claim is missing or malformed")]
    InvalidClaim { name: &'static str },
    #[error("the token expired {ago_s} s ago")]
    Expired { ago_s: u64 },
    #[error("the token is not valid yet: its `{name}` claim is {ahead_s} s in the future; check for clock skew")]
    NotYetValid { name: &'static str, ahead_s: u64 },
}

pub fn check_size(token: &str) -> Result<(), IdTokenError> {
    if token.len() > ID_TOKEN_BYTES_MAX { Err(IdTokenError::TooLarge) } else { Ok(()) }
}

/// Returns the `iss` claim without verifying the token. Use it only to choose which issuer's keys to fetch.
pub fn unverified_issuer(token: &str) -> Option<String> {
    UnverifiedToken::parse(token)?.payload.get("iss")?.as_str().map(str::to_owned)
}

/// Verifies the signature, issuer, audience and validity period, and returns the claims (RFC 7515 §5.2, RFC 7519 §7.2).
pub fn verify(token: &str, keys: &KeySet, expected: &Validation<'_>) -> Result<Claims, IdTokenError> {
    let Claims(claims) = verify_ignoring_time(token, keys, expected)?;
    // Security control: id-token-expiry-required
    let expires_s = timestamp_claim(&claims, "exp")?.ok_or(IdTokenError::InvalidClaim { name: "exp" })?;
    let ago_s = expected.now_s.saturating_sub(expires_s);
    // Security control: id-token-expiry
    if ago_s >= LEEWAY_S {
        return Err(IdTokenError::Expired { ago_s });
    }
    for name in ["nbf", "iat"] {
        let ahead_s = timestamp_claim(&claims, name)?.unwrap_or(0).saturating_sub(expected.now_s);
        // Security control: id-token-not-before
        if ahead_s > LEEWAY_S {
            return Err(IdTokenError::NotYetValid { name, ahead_s });
        }
    }
    // An ID token must have a subject (OpenID Connect Core 1.0 §2).
    let subject = claims.get("sub").and_then(Value::as_str).filter(|subject| !subject.is_empty());
    // Security control: id-token-subject
    subject.ok_or(IdTokenError::InvalidClaim { name: "sub" })?;
    Ok(Claims(claims))
}

/// Verifies only the signature, issuer and audience. That is enough to explain a refusal, but not to accept a token.
pub fn verify_ignoring_time(token: &str, keys: &KeySet, expected: &Validation<'_>) -> Result<Claims, IdTokenError> {
    check_size(token)?;
    let token = UnverifiedToken::parse(token).ok_or(IdTokenError::Malformed)?;
    // Security control: id-token-critical-header
    if token.header.contains_key("crit") {
        return Err(IdTokenError::UnsupportedExtension);
    }
    keys.verify_signature(&token)?;
    let claims = token.payload;
    // Security control: id-token-issuer
    if claims.get("iss").and_then(Value::as_str) != Some(expected.issuer) {
        return Err(IdTokenError::WrongIssuer { expected: expected.issuer.to_owned() });
    }
    let has_audience = claims.get("aud").is_some_and(|audience| is_or_contains(audience, expected.audience));
    // Security control: id-token-audience
    // Security control: id-token-empty-audience
    if expected.audience.is_empty() || !has_audience {
        return Err(IdTokenError::WrongAudience { expected: expected.audience.to_owned() });
    }
    Ok(Claims(claims))
}

/// Reads a `NumericDate` claim (RFC 7519 §2), truncated to seconds. Returns `None` if the claim is absent.
fn timestamp_claim(claims: &Map<String, Value>, name: &'static str) -> Result<Option<u64>, IdTokenError> {
    let Some(value) = claims.get(name) else { return Ok(None) };
    let timestamp_s = value.as_u64().or_else(|| {
        let seconds = std::time::Duration::try_from_secs_f64(value.as_f64()?).ok()?;
        Some(seconds.as_secs())
    });
    // Security control: id-token-timestamp-range
    timestamp_s.filter(|seconds| *seconds <= TIMESTAMP_S_MAX).map(Some).ok_or(IdTokenError::InvalidClaim { name })
}

/// True if `claim` equals `text` or is an array that contains it.
fn is_or_contains(claim: &Value, text: &str) -> bool {
    match claim {
        // Security control: claim-exact-match
        Value::String(value) => value == text,
        Value::Array(items) => items.iter().any(|item| item.as_str() == Some(text)),
        _ => false,
    }
}

/// The claims of a verified token.
#[derive(Clone, Debug, PartialEq)]
pub struct Claims(Map<String, Value>);

impl Claims {
    /// Parses a userinfo response, which must be about `subject` (OpenID Connect Core 1.0 §5.3.2).
    pub fn from_userinfo(body: &[u8], subject: &str) -> Option<Claims> {
        Some(Claims(serde_json::from_slice(body).ok()?)).filter(|claims| claims.subject() == subject)
    }

    /// Adds the claims that only `other` has.
    #[must_use]
    pub fn completed_by(self, mut other: Claims) -> Claims {
        other.0.extend(self.0);
        other
    }

    pub fn subject(&self) -> &str {
        self.text("sub").unwrap_or_default()
    }

    /// A claim's value, if it is a string.
    pub fn text(&self, name: &str) -> Option<&str> {
        find_claim(&self.0, name)?.as_str()
    }

    pub fn json(&self, name: &str) -> Option<String> {
        find_claim(&self.0, name).map(Value::to_string)
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn contains(&self, name: &str) -> bool {
        find_claim(&self.0, name).is_some()
    }

    /// True if the user has this claim, but the issuer only says where to get it (OpenID Connect Core 1.0 §5.6.2).
    /// Entra ID does so with more than 200 groups, or it sets `hasgroups`.
    pub fn is_withheld(&self, name: &str) -> bool {
        let outer = name.split_once('.').map_or(name, |(outer, _)| outer);
        let is_listed = self.0.get("_claim_names").is_some_and(|names| names.get(name).or(names.get(outer)).is_some());
        !self.contains(name) && (is_listed || (name == "groups" && self.has_value("hasgroups", "true")))
    }

    /// True if the issuer says that the user has entered this claim, and that it is unverified.
    pub fn is_unverified(&self, name: &str) -> bool {
        matches!(name, "email" | "phone_number") && self.has_value(&format!("{name}_verified"), "false")
    }

    /// True if the claim equals `value` or is an array that contains that string. A numeric or boolean claim is
    /// compared in its JSON form.
    ///
    /// If no claim has the exact name, dots select nested fields: `kubernetes.io.namespace` is the field `namespace` of
    /// the claim `kubernetes.io`.
    pub fn has_value(&self, name: &str, value: &str) -> bool {
        find_claim(&self.0, name).is_some_and(|claim| {
            is_or_contains(claim, value) || scalar_to_string(claim).is_some_and(|text| text == value)
        })
    }
}

fn scalar_to_string(claim: &Value) -> Option<String> {
    match claim {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Resolves a dotted claim name. The longest prefix that is a key wins. There is no backtracking, so the contents of a
/// nested object cannot change which claim a name refers to.
fn find_claim<'a>(object: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    if let Some(exact) = object.get(name) {
        return Some(exact);
    }
    let mut splits = name.rmatch_indices('.').map(|(at, _)| (&name[..at], &name[at + 1..]));
    let (inner, rest) = splits.find_map(|(prefix, rest)| Some((object.get(prefix)?, rest)))?;
    find_claim(inner.as_object()?, rest)
}

#[cfg(test)]
mod tests;
