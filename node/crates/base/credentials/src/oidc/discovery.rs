//! Parses an issuer's discovery document (OpenID Connect Discovery 1.0 §4).

use serde::Deserialize;

/// The endpoint URLs that an issuer publishes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct DiscoveryDocument {
    issuer: String,
    pub jwks_uri: Option<String>,
    /// Starts the device authorization flow (RFC 8628 §4).
    pub device_authorization_endpoint: Option<String>,
    pub token_endpoint: Option<String>,
    pub authorization_endpoint: Option<String>,
    pub userinfo_endpoint: Option<String>,
    /// Source: OpenID Connect RP-Initiated Logout 1.0 §2.1.
    pub end_session_endpoint: Option<String>,
    pub scopes_supported: Option<Vec<String>>,
    /// Need not be complete.
    pub claims_supported: Option<Vec<String>>,
    pub token_endpoint_auth_methods_supported: Option<Vec<String>>,
    /// Source: RFC 9207 §3.
    pub authorization_response_iss_parameter_supported: Option<bool>,
}

impl DiscoveryDocument {
    /// The well-known URL of the issuer's discovery document.
    pub fn url(issuer: &str) -> String {
        format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
    }

    /// Parses the document and checks that it belongs to `issuer`. The error is a message for the user.
    pub fn parse(issuer: &str, body: &[u8]) -> Result<DiscoveryDocument, &'static str> {
        let document: DiscoveryDocument =
            serde_json::from_slice(body).map_err(|_| "the response is not a valid OIDC discovery document")?;
        if document.issuer == issuer {
            Ok(document)
        } else if document.issuer.strip_suffix('/') == Some(issuer) {
            Err("the provider's issuer URL ends with a slash; add one to the configured issuer URL")
        } else if issuer.strip_suffix('/') == Some(document.issuer.as_str()) {
            Err("the provider's issuer URL does not end with a slash; remove it from the configured issuer URL")
        } else {
            Err("the `issuer` in the discovery document does not exactly match the configured issuer URL")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_must_match_issuer_exactly() {
        let issuer = "https://id.example.com/a/";
        assert_eq!(DiscoveryDocument::url(issuer), "https://id.example.com/a/.well-known/openid-configuration");
        let body = br#"{"issuer":"https://id.example.com/a/","jwks_uri":"https://id.example.com/keys","x":1}"#;
        let document = DiscoveryDocument::parse(issuer, body).expect("the document is valid");
        assert_eq!(document.jwks_uri.as_deref(), Some("https://id.example.com/keys"));
        assert_eq!(document.token_endpoint, None);
        assert!(
            DiscoveryDocument::parse("https://id.example.com/a", body).is_err_and(|error| error.contains("add one")),
            "the issuer URL must match byte for byte"
        );
        assert!(DiscoveryDocument::parse(issuer, b"<html>").is_err());
    }
}
