//! Exchanges credentials for a bearer token, as Docker does. See distribution's "Token Authentication Specification".

use std::time::Duration;

use domain::query::escape;
use serde::Deserialize;

/// Applies when the token response has no `expires_in`.
const DEFAULT_TOKEN_TTL_S: u64 = 60;

/// Builds the path and query of a token request from the `WWW-Authenticate` challenge of the registry at `url`.
///
/// Returns `None` if the challenge is not `Bearer`, or if the realm is on another server, which must not receive the
/// credentials.
pub(crate) fn token_path(challenge: &str, url: &str, repository: &str) -> Option<String> {
    let fields = challenge.strip_prefix("Bearer ")?;
    let field = |name: &str| Some(fields.split_once(&format!("{name}=\""))?.1.split_once('"')?.0);
    let realm = field("realm")?;
    let without_default_port = url.strip_suffix(if url.starts_with("https:") { ":443" } else { ":80" }).unwrap_or(url);
    let path = [url, without_default_port]
        .into_iter()
        .filter_map(|origin| realm.strip_prefix(origin))
        .find(|path| path.starts_with('/'))?;
    let (service, scope) = (field("service").unwrap_or_default(), format!("repository:{repository}:pull,push"));
    Some(format!("{path}?service={}&scope={}", escape(service), escape(&scope)))
}

/// Returns the `Authorization` header value and how long to use it before refreshing.
pub(crate) fn parse_token_response(body: &[u8]) -> Option<(String, Duration)> {
    #[derive(Deserialize)]
    struct TokenResponse {
        token: String,
        expires_in: Option<u64>,
    }
    let TokenResponse { token, expires_in } = serde_json::from_slice(body).ok()?;
    let ttl_s = expires_in.unwrap_or(DEFAULT_TOKEN_TTL_S).min(u32::MAX.into());
    Some((format!("Bearer {token}"), Duration::from_secs(ttl_s) / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_sent_only_to_the_registry() {
        let path = |realm: &str| {
            token_path(&format!("Bearer realm=\"{realm}\",service=\"a/b\""), "https://r.example.com:443", "team/app")
        };
        let expected = "/token?service=a%2Fb&scope=repository%3Ateam%2Fapp%3Apull%2Cpush";
        assert_eq!(path("https://r.example.com/token").as_deref(), Some(expected));
        assert_eq!(path("https://r.example.com:443/token").as_deref(), Some(expected));
        for other in
            ["http://r.example.com/token", "https://r.example.com:4430/token", "https://r.example.com.example.org/"]
        {
            assert_eq!(path(other), None, "{other}");
        }
        assert_eq!(token_path("Basic realm=\"r\"", "http://r.example.com:80", "app"), None);
    }

    #[test]
    fn token_is_refreshed_before_expiry() {
        let read = |body: &str| {
            parse_token_response(body.as_bytes()).map(|(header, refresh_after)| (header, refresh_after.as_secs()))
        };
        assert_eq!(read(r#"{"token":"t","expires_in":900}"#), Some(("Bearer t".to_owned(), 450)));
        assert_eq!(read(r#"{"token":"t"}"#), Some(("Bearer t".to_owned(), 30)));
        assert_eq!(read("<html>"), None);
    }
}
