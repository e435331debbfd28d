//! The token flow, as clients go it: a secret is shown for a token, and the token with each request.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use http::{Method, StatusCode};

use super::{Answer, Ask, Client, Failure, Open, Sending, lock};

/// Tokens that a client was given, by the scope that it asks for first.
pub(super) type Tokens = Arc<Mutex<HashMap<String, String>>>;

/// A parameter of `WWW-Authenticate`; empty where it has none.
pub fn parameter<'a>(challenge: &'a str, name: &str) -> &'a str {
    let rest = challenge.split_once(&format!("{name}=\"")).map_or("", |(_, rest)| rest);
    rest.split('"').next().unwrap_or_default()
}

/// `Authorization` with the token that an answer gives.
pub fn bearer(answer: &Answer) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(&answer.body).ok()?;
    Some(format!("Bearer {}", body["token"].as_str()?))
}

/// What a client would ask for before a request: its repository, as far as the path plainly names one.
fn scope_of(path: &str) -> String {
    let path = path.strip_prefix("/v2/").unwrap_or_default().split('?').next().unwrap_or_default();
    let end = ["/blobs/", "/manifests/", "/tags/", "/referrers/"].iter().filter_map(|word| path.rfind(word)).max();
    end.map_or("registry:catalog:*".to_owned(), |end| format!("repository:{}:pull,push,delete", &path[..end]))
}

impl Client {
    /// Shows its login for tokens alone, and a token with every request.
    #[must_use]
    pub fn with_tokens(self) -> Client {
        Client { tokens: Some(Tokens::default()), ..self }
    }

    /// A client of the same address that shows nothing.
    #[must_use]
    pub fn logged_out(&self) -> Client {
        Client { authorization: None, tokens: None, ..self.anew() }
    }

    /// What a request for this path shows, if anything.
    pub(super) async fn shown(&self, path: &str) -> Result<Option<String>, Failure> {
        let Some(tokens) = &self.tokens else { return Ok(self.authorization.clone()) };
        let scope = scope_of(path);
        let kept = lock(tokens).get(&scope).cloned();
        let token = match kept {
            Some(token) => token,
            None => self.token(&scope).await?,
        };
        lock(tokens).insert(scope, token.clone());
        Ok(Some(token))
    }

    /// The token that an answer asks for, where this client has tokens and it does.
    pub(super) async fn demanded(&self, answer: &Open) -> Result<Option<String>, Failure> {
        if self.tokens.is_none() || answer.status != StatusCode::UNAUTHORIZED {
            return Ok(None);
        }
        self.token(parameter(answer.header("www-authenticate"), "scope")).await.map(Some)
    }

    async fn token(&self, scope: &str) -> Result<String, Failure> {
        let ask = Ask::new(Method::GET, format!("/token?scope={}", domain::query::escape(scope)));
        let given =
            async { self.open_with(ask, Sending::Whole(None), self.authorization.clone()).await?.whole().await };
        let given = given.await.map_err(|failure| Failure::NotSent(format!("no token: {failure:?}")))?;
        bearer(&given).ok_or_else(|| Failure::NotSent(format!("no token: {} {}", given.status, given.text())))
    }
}
