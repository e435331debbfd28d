//! The client side of registry token authentication: exchanges credentials for bearer tokens.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use http::{Method, StatusCode};

use super::{Client, HttpRequest, HttpResponse, RequestBody, SendError, StreamingResponse, lock};

/// Cached tokens by scope.
pub(super) type TokenCache = Arc<Mutex<HashMap<String, String>>>;

/// Returns a parameter of a `WWW-Authenticate` challenge, or an empty string if it is absent.
pub fn parameter<'a>(challenge: &'a str, name: &str) -> &'a str {
    let rest = challenge.split_once(&format!("{name}=\"")).map_or("", |(_, rest)| rest);
    rest.split('"').next().unwrap_or_default()
}

/// The `Authorization` value for the token in a token response.
pub fn bearer(response: &HttpResponse) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
    Some(format!("Bearer {}", body["token"].as_str()?))
}

/// Guesses the scope that a request needs from the repository in its path.
fn scope_for_path(path: &str) -> String {
    let path = path.strip_prefix("/v2/").unwrap_or_default().split('?').next().unwrap_or_default();
    let end =
        ["/blobs/", "/manifests/", "/tags/", "/referrers/"].iter().filter_map(|segment| path.rfind(segment)).max();
    end.map_or("registry:catalog:*".to_owned(), |end| format!("repository:{}:pull,push,delete", &path[..end]))
}

impl Client {
    /// Sends credentials only to the token endpoint, and a bearer token with every other request.
    #[must_use]
    pub fn with_tokens(self) -> Client {
        Client { tokens: Some(TokenCache::default()), ..self }
    }

    /// An anonymous client of the same address.
    #[must_use]
    pub fn logged_out(&self) -> Client {
        Client { authorization: None, tokens: None, ..self.with_new_pool() }
    }

    /// The `Authorization` value for a request to `path`. Fetches a token if necessary.
    pub(super) async fn authorization_for(&self, path: &str) -> Result<Option<String>, SendError> {
        let Some(tokens) = &self.tokens else { return Ok(self.authorization.clone()) };
        let scope = scope_for_path(path);
        let cached = lock(tokens).get(&scope).cloned();
        let token = match cached {
            Some(token) => token,
            None => self.fetch_token(&scope).await?,
        };
        lock(tokens).insert(scope, token.clone());
        Ok(Some(token))
    }

    /// Fetches the token that a 401 challenge demands, if this client uses tokens.
    pub(super) async fn token_for_challenge(&self, response: &StreamingResponse) -> Result<Option<String>, SendError> {
        if self.tokens.is_none() || response.status != StatusCode::UNAUTHORIZED {
            return Ok(None);
        }
        self.fetch_token(parameter(response.header("www-authenticate"), "scope")).await.map(Some)
    }

    async fn fetch_token(&self, scope: &str) -> Result<String, SendError> {
        let request = HttpRequest::new(Method::GET, format!("/token?scope={}", domain::query::escape(scope)));
        let response = async {
            self.open_with(request, RequestBody::Buffered(None), self.authorization.clone()).await?.read_all().await
        };
        let response =
            response.await.map_err(|failure| SendError::NotSent(format!("token request failed: {failure:?}")))?;
        bearer(&response)
            .ok_or_else(|| SendError::NotSent(format!("token request failed: {} {}", response.status, response.text())))
    }
}
