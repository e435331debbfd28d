//! Hashes and verifies user passwords and robot secrets.

use std::ops::RangeInclusive;

use argon2::password_hash::phc::PasswordHash;
use argon2::{Algorithm, Argon2, Params, PasswordHasher as _, PasswordVerifier as _, Version};
use domain::digest::encode_hex;
use domain::token::{OIDC_PREFIX, ROBOT_HASH_PREFIX};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::federation::Federation;

/// Memory cost per hash. OWASP recommends this value for argon2id with two passes and a parallelism of 1.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
/// A fixed prefix lets secret scanners detect leaked robot secrets.
const ROBOT_SECRET_PREFIX: &str = "lsr1-";
/// Each step doubles the time of a login attempt. The highest cost takes about a second.
pub(crate) const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// bcrypt ignores the rest of a password.
const BCRYPT_PASSWORD_BYTES: usize = 72;

/// `None` unless `hash` is a well-formed bcrypt hash.
pub(crate) fn bcrypt_cost(hash: &str) -> Option<u32> {
    let is_supported = hash.is_ascii() && ["$2a$", "$2b$", "$2y$"].iter().any(|prefix| hash.starts_with(prefix));
    is_supported.then(|| hash.parse::<bcrypt::HashParts>())?.ok().map(|parts| parts.get_cost())
}

fn argon2() -> Argon2<'static> {
    let parameters = Params::new(MEMORY_KIB, PASSES, 1, None).expect("the argon2 parameters are valid");
    Argon2::new(Algorithm::Argon2id, Version::V0x13, parameters)
}

/// Hashes a password with argon2id and a random salt. Takes tens of milliseconds.
pub fn hash_password(password: &str) -> String {
    argon2().hash_password(password.as_bytes()).expect("a password of any length can be hashed").to_string()
}

/// Generates a robot secret and returns `(secret, hash)`. The secret has 256 random bits, so unsalted SHA-256 is
/// sufficient.
pub fn new_robot_secret() -> (String, String) {
    let mut random = [0; 32];
    SystemRandom::new().fill(&mut random).expect("the system random number generator is available");
    let secret = format!("{ROBOT_SECRET_PREFIX}{}", encode_hex(&random));
    let stored = hash_robot_secret(&secret);
    (secret, stored)
}

/// The stored form of a robot's secret, which must be long and random.
pub fn hash_robot_secret(secret: &str) -> String {
    format!("{ROBOT_HASH_PREFIX}{}", encode_hex(digest(&SHA256, secret.as_bytes()).as_ref()))
}

/// An account's stored credential: a password hash, a robot secret hash or an encoded [`Federation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredCredential<'a>(pub &'a str);

impl StoredCredential<'_> {
    /// True for password hashes, which take tens of milliseconds and 19 MiB to verify.
    pub fn is_slow_to_verify(&self) -> bool {
        !self.0.starts_with(ROBOT_HASH_PREFIX) && !self.0.starts_with(OIDC_PREFIX)
    }

    /// True for a password hash that was imported from an `htpasswd` file.
    pub fn is_bcrypt(&self) -> bool {
        bcrypt_cost(self.0).is_some_and(|cost| BCRYPT_COSTS.contains(&cost))
    }

    /// True if the hash should be replaced by that of `password`, which matched it. bcrypt cannot tell a very long
    /// password, or one that repeats after a NUL, from the real one.
    pub fn should_rehash(&self, password: &str) -> bool {
        self.is_bcrypt() && password.len() < BCRYPT_PASSWORD_BYTES && !password.contains('\0')
    }

    /// True if the credential is well-formed.
    pub fn is_valid(&self) -> bool {
        if self.0.starts_with(OIDC_PREFIX) {
            return Federation::decode(self.0).is_some();
        }
        match self.0.strip_prefix(ROBOT_HASH_PREFIX) {
            Some(hash) => hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()),
            None if self.is_bcrypt() => true,
            None => PasswordHash::new(self.0).is_ok_and(|hash| hash.algorithm.as_str() == "argon2id"),
        }
    }

    /// True if this is the hash of `secret`. Always false for a federation.
    pub fn matches_secret(&self, secret: &str) -> bool {
        if !self.is_slow_to_verify() {
            // Both sides are hashes, so the timing of the comparison reveals nothing about the secret.
            // Security control: robot-secret-match
            return hash_robot_secret(secret) == self.0;
        }
        if self.is_bcrypt() {
            return bcrypt::verify(secret, self.0).unwrap_or(false);
        }
        PasswordHash::new(self.0).is_ok_and(|hash| argon2().verify_password(secret.as_bytes(), &hash).is_ok())
    }
}

/// The minimum that NIST SP 800-63B requires.
pub const PASSWORD_CHARACTERS_MIN: usize = 8;
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// The rule for a new password. The CLI sends only a hash, so each front end applies it before it hashes.
pub fn check_password(password: &str) -> Result<(), domain::Rejection> {
    if password.chars().count() < PASSWORD_CHARACTERS_MIN || password.len() > PASSWORD_BYTES_MAX {
        let reason = format!(
            "the password must have at least {PASSWORD_CHARACTERS_MIN} characters and at most {PASSWORD_BYTES_MAX} bytes"
        );
        return Err(domain::Rejection::new(reason, "choose a different password"));
    }
    if password.contains('\0') {
        return Err(domain::Rejection::new("the password contains a NUL byte", "remove it, or save the text as UTF-8"));
    }
    if password.contains(domain::text::NO_BREAK_SPACES) {
        let reason = "the password contains a no-break space, which looks like an ordinary one";
        return Err(domain::Rejection::new(reason, "type the password instead of pasting it"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_bcrypt_password_is_not_rehashed() {
        let long = "x".repeat(80);
        for (password, should_rehash) in [("short", true), (&long, false)] {
            let hash = bcrypt::hash(password, 4).expect("the cost is valid");
            let stored = StoredCredential(&hash);
            assert!(stored.is_valid() && stored.matches_secret(password) && !stored.matches_secret("x"));
            assert_eq!(stored.should_rehash(password), should_rehash);
        }
    }

    #[test]
    fn hash_matches_only_its_secret() {
        let password = hash_password("correct horse");
        assert!(password.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{password}");
        assert_ne!(password, hash_password("correct horse"), "each hash must have a different salt");
        let (secret, robot) = new_robot_secret();
        assert_ne!(secret, new_robot_secret().0);
        for (stored, secret, is_slow) in [(&password, "correct horse", true), (&robot, secret.as_str(), false)] {
            let stored = StoredCredential(stored);
            assert!(stored.is_valid() && stored.matches_secret(secret) && stored.is_slow_to_verify() == is_slow);
            assert!(
                !stored.matches_secret("")
                    && !stored.matches_secret(&format!("{secret} "))
                    && !stored.matches_secret(stored.0)
            );
        }
        for invalid in ["", "secret", "sha256:12", "$argon2i$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaGhhc2hoYXNo"] {
            assert!(!StoredCredential(invalid).is_valid(), "{invalid}");
            assert!(!StoredCredential(invalid).matches_secret("secret"), "{invalid}");
        }
    }

    #[test]
    fn new_password_has_no_nul_and_no_no_break_space() {
        assert!(check_password("a long pässword 東京").is_ok());
        for (password, cause) in [("a-long\0password", "NUL"), ("a-long\u{a0}password", "no-break space")] {
            assert!(check_password(password).is_err_and(|rejection| rejection.reason.contains(cause)), "{cause}");
        }
    }
}
