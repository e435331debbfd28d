//! Text formats of join tokens, operator enrollment tokens and OIDC login tokens. `Debug` omits their secrets.

use crate::digest::{decode_hex, encode_hex};
use crate::ids::KeyId;

/// Prefix of a stored OIDC credential. The `credentials` crate parses what follows each of these prefixes.
pub const OIDC_PREFIX: &str = "oidc:";
/// Prefix of a stored robot secret hash.
pub const ROBOT_HASH_PREFIX: &str = "sha256:";
/// Prefix of a stored password hash.
pub const PASSWORD_HASH_PREFIX: &str = "$argon2";
/// Prefix of a password hash from an `htpasswd` file.
pub const BCRYPT_HASH_PREFIX: &str = "$2";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Adds a node to the cluster.
    Join,
    /// Enrolls an operator.
    Login,
}

impl TokenKind {
    fn prefix(self) -> &'static str {
        match self {
            TokenKind::Join => "lsj1-",
            TokenKind::Login => "lso1-",
        }
    }
}

/// A single-use join or enrollment token. It pins the cluster's CA, so the bearer can authenticate the cluster before
/// sending the secret.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Token({kind:?})")]
pub struct Token {
    pub kind: TokenKind,
    pub ca_key_id: KeyId,
    /// Randomly generated.
    pub secret: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a token begins with {prefix} and has {length} characters",
    prefix = .kind.prefix(),
    length = .kind.prefix().len() + 128
)]
pub struct InvalidTokenError {
    /// The expected kind.
    pub kind: TokenKind,
}

impl Token {
    pub fn parse(kind: TokenKind, text: &str) -> Result<Token, InvalidTokenError> {
        let read = || {
            let (ca_key_id, secret) = text.trim().strip_prefix(kind.prefix())?.split_at_checked(64)?;
            Some(Token { kind, ca_key_id: KeyId::from_hex(ca_key_id)?, secret: decode_hex(secret)? })
        };
        read().ok_or(InvalidTokenError { kind })
    }

    /// The full token, including the secret. Never log it.
    pub fn reveal(&self) -> String {
        format!("{}{}{}", self.kind.prefix(), self.ca_key_id, encode_hex(&self.secret))
    }
}

/// A reusable token that tells the CLI which OIDC issuer to log in with and which cluster CA to trust. It grants no
/// access without a token from that issuer.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("OidcLoginToken({name} at {issuer})")]
pub struct OidcLoginToken {
    pub ca_key_id: KeyId,
    /// A random secret that authenticates the operator's key. A removed node may see the operator's OIDC token, but
    /// cannot register its own key without this secret.
    pub secret: [u8; 32],
    /// The operator's name.
    pub name: String,
    /// The CLI's OAuth 2.0 client id.
    pub client: String,
    /// An `https://` URL.
    pub issuer: String,
}

const OIDC_LOGIN_PREFIX: &str = "lsp1-";

impl OidcLoginToken {
    /// Returns `None` for invalid input. A valid token needs no shell quoting.
    pub fn parse(text: &str) -> Option<OidcLoginToken> {
        let mut parts = text.trim().strip_prefix(OIDC_LOGIN_PREFIX)?.splitn(4, ',').map(str::to_owned);
        let (keys, name, client, issuer) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let (ca_key_id, secret) = keys.split_at_checked(64)?;
        let is_shell_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/%@+,=".contains(&byte);
        let is_valid = [&name, &client, &issuer].iter().all(|part| !part.is_empty() && part.bytes().all(is_shell_safe));
        let (ca_key_id, secret) = (KeyId::from_hex(ca_key_id)?, decode_hex(secret)?);
        let token = OidcLoginToken { ca_key_id, secret, name, client, issuer };
        (is_valid && token.issuer.starts_with("https://")).then_some(token)
    }

    /// The full token, including the secret. Never log it.
    pub fn reveal(&self) -> String {
        let OidcLoginToken { ca_key_id, secret, name, client, issuer } = self;
        format!("{OIDC_LOGIN_PREFIX}{ca_key_id}{},{name},{client},{issuer}", encode_hex(secret))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oidc_login_token_round_trips_and_debug_hides_secret() {
        let token = OidcLoginToken {
            ca_key_id: KeyId([0xab; 32]),
            secret: [0xcd; 32],
            name: "ada@example.com".to_owned(),
            client: "longshore".to_owned(),
            issuer: "https://id.example.com/realms/a,b".to_owned(),
        };
        let text = token.reveal();
        assert!(!format!("{token:?}").contains("cdcd"));
        assert_eq!(OidcLoginToken::parse(&format!("{text}\n")), Some(token.clone()));
        for wrong in [
            text.replace("https", "http"),
            text.replace("longshore", ""),
            text.replace("longshore", "a b"),
            text.replace("ada", "$(ada)"),
            text.replace("lsp1", "lso1"),
            text.replace("abab", "ab"),
        ] {
            assert_eq!(OidcLoginToken::parse(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn token_round_trips_and_debug_hides_secret() {
        let token = Token { kind: TokenKind::Join, ca_key_id: KeyId([0xab; 32]), secret: [0xcd; 32] };
        let text = token.reveal();
        assert_eq!(Token::parse(TokenKind::Join, &format!(" {text}\n")), Ok(token.clone()));
        assert!(!format!("{token:?}").contains("cdcd"));
        let wrong = Token::parse(TokenKind::Login, &text).expect_err("a join token is not an enrollment token");
        assert_eq!(wrong.to_string(), "a token begins with lso1- and has 133 characters");
        for malformed in
            ["", "lsj1-", &text[1..], &text[..text.len() - 1], &format!("{text}0"), &text.replace('a', "ä")]
        {
            assert!(Token::parse(TokenKind::Join, malformed).is_err(), "{malformed}");
        }
    }
}
