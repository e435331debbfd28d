//! The kubelet's credential provider protocol. The pod's service account token becomes the password of an OIDC robot,
//! so the provider stores nothing and makes no request.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::{Failure, Result, print};
use crate::protocol::read_input;

const API_VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";
const ROBOT_ANNOTATION: &str = "longshore/robot";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    api_version: String,
    image: String,
    service_account_token: Option<String>,
    service_account_annotations: Option<BTreeMap<String, String>>,
}

pub(crate) fn provide() -> Result<()> {
    print(respond(&read_input()?)?);
    Ok(())
}

fn respond(input: &str) -> Result<Value> {
    // The parser's error could quote the token, and the kubelet logs it.
    let request = serde_json::from_str(input).ok().filter(|request: &Request| request.api_version == API_VERSION);
    let request = request.ok_or_else(|| {
        Failure::new(
            "standard input is not a supported CredentialProviderRequest",
            format!("run this command from the kubelet, with apiVersion {API_VERSION}"),
        )
    })?;
    let token = request.service_account_token.filter(|token| !token.is_empty()).ok_or_else(|| {
        Failure::new(
            "the kubelet sent no service account token",
            "set tokenAttributes for this provider, which needs Kubernetes 1.34 or newer",
        )
    })?;
    let annotations = request.service_account_annotations.unwrap_or_default();
    // The kubelet compares ports literally, so `:443` stays.
    let host = request.image.split('/').next().unwrap_or_default();
    let auth = match annotations.get(ROBOT_ANNOTATION).map(|robot| robot.trim()) {
        // The pod may have a pull secret, or pull a public image.
        None | Some("") => json!({}),
        Some(robot) => json!({host: {"username": robot, "password": token}}),
    };
    Ok(json!({
        "apiVersion": API_VERSION,
        "kind": "CredentialProviderResponse",
        "cacheKeyType": "Registry",
        // A cached response could outlast the token.
        "cacheDuration": "0s",
        "auth": auth,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_with(key: &str, value: Value) -> String {
        let mut request = json!({
            "apiVersion": API_VERSION,
            "kind": "CredentialProviderRequest",
            "image": "registry.example.com/team/app",
            "serviceAccountToken": "a.b.c",
            "serviceAccountAnnotations": {"longshore/robot": "team/app"},
        });
        request[key] = value;
        request.to_string()
    }

    #[test]
    fn token_is_the_password_for_the_host_as_the_image_spells_it() {
        for host in ["registry.example.com", "registry.example.com:443", "[::1]:5000"] {
            let response = respond(&request_with("image", json!(format!("{host}/team/app:v1")))).unwrap();
            assert_eq!(response["auth"], json!({host: {"username": "team/app", "password": "a.b.c"}}));
        }
    }

    #[test]
    fn service_account_without_a_robot_gets_no_credential() {
        for annotations in [Value::Null, json!({}), json!({"longshore/robot": " "})] {
            assert_eq!(respond(&request_with("serviceAccountAnnotations", annotations)).unwrap()["auth"], json!({}));
        }
    }

    #[test]
    fn unusable_request_names_the_setting_but_not_the_token() {
        for (key, value, advice) in [
            ("serviceAccountToken", "", "tokenAttributes"),
            ("apiVersion", "credentialprovider.kubelet.k8s.io/v1alpha1", "apiVersion"),
            ("serviceAccountAnnotations", "a.b.c", "apiVersion"),
        ] {
            let message = respond(&request_with(key, json!(value))).unwrap_err().to_string();
            assert!(message.contains(advice) && !message.contains("a.b.c"), "{message}");
        }
    }
}
