//! The mock issuer's authorization code flow, with single-use codes and rotating refresh tokens.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use domain::query::{Query, escape};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::client::basic;

#[derive(Default)]
pub(super) struct CodeFlow {
    /// The authorization request behind each unused code and refresh token.
    grants: HashMap<String, Query>,
    issued: u64,
}

impl CodeFlow {
    fn issue(&mut self, request: Query) -> String {
        self.issued += 1;
        let token = format!("issuer-grant-{}", self.issued);
        self.grants.insert(token.clone(), request);
        token
    }

    /// Approves an authorization request, and returns the query of the redirect.
    pub(super) fn authorize(&mut self, query: &str) -> String {
        let request = Query::parse(query);
        assert_eq!((request.get("response_type"), request.get("code_challenge_method")), (Some("code"), Some("S256")));
        let state = request.get("state").expect("a state").to_owned();
        format!("state={state}&code={}", self.issue(request))
    }

    /// Returns `None` for a request that is not part of this flow. Only the userinfo endpoint reports `groups`.
    pub(super) fn handle(
        &mut self,
        request: &str,
        secret: &str,
        user: Option<&Value>,
        sign: impl Fn(Value) -> String,
    ) -> Option<(&'static str, Value)> {
        if request.starts_with("GET /userinfo ") && request.contains("Bearer access\r\n") {
            return Some(("200 OK", user?.clone()));
        }
        let form = Query::parse(request.split_once("\r\n\r\n")?.1);
        let grant = self.grants.remove(form.get("code").or(form.get("refresh_token"))?);
        if !request.contains(&basic(&format!("longshore:{}", escape(secret)))) {
            return Some(("401 Unauthorized", json!({ "error": "invalid_client" })));
        }
        let challenge =
            URL_SAFE_NO_PAD.encode(digest(&SHA256, form.get("code_verifier").unwrap_or_default().as_bytes()));
        let grant = grant.filter(|grant| {
            form.get("code").is_none()
                || (grant.get("code_challenge") == Some(&challenge)
                    && grant.get("redirect_uri") == form.get("redirect_uri"))
        });
        let Some((grant, mut claims)) = grant.zip(user.and_then(Value::as_object).cloned()) else {
            return Some(("400 Bad Request", json!({ "error": "invalid_grant" })));
        };
        claims.remove("groups");
        claims.entry("nonce").or_insert(json!(grant.get("nonce")));
        let refresh_token = grant.get("scope")?.contains("offline_access").then(|| self.issue(grant));
        Some((
            "200 OK",
            json!({ "id_token": sign(claims.into()), "access_token": "access", "refresh_token": refresh_token }),
        ))
    }
}
