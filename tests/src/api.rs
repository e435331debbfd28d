//! A client of the management API under `/api/v1`.

pub mod tenants;

use http::{Method, StatusCode};
use serde_json::Value;

use crate::client::{HttpRequest, HttpResponse, Payload};
use crate::cluster::WAIT_TIMEOUT;
use crate::image::Manifest;
use crate::registry::Registry;
use crate::wait;

/// The password of the users that tests create.
pub const PASSWORD: &str = "a password: with a colon";

/// `line` is a method and a path below `/api/v1`. A null body is not sent.
pub fn request(line: &str, body: &Value) -> HttpRequest {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let base = if path.starts_with("/v1/") || path.starts_with("/api/") { "" } else { "/api/v1" };
    let request = HttpRequest::new(method.parse().expect("a method"), format!("{base}{path}"));
    if body.is_null() {
        return request;
    }
    request.header("content-type", "application/json").payload(Payload::Literal(body.to_string().into()))
}

pub fn json_of(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_else(|_| panic!("not JSON: {}", response.text()))
}

pub struct Api(pub Registry);

impl Api {
    pub async fn send(&self, request: HttpRequest) -> HttpResponse {
        self.0.send(request).await.expect("a response")
    }

    pub async fn expect(&self, status: u16, request: HttpRequest) -> Value {
        let response = self.send(request.clone()).await;
        assert_eq!(response.status, status, "{} {}: {}", request.method, request.path, response.text());
        json_of(&response)
    }

    pub async fn call(&self, status: u16, line: &str, body: Value) -> Value {
        self.expect(status, request(line, &body)).await
    }

    pub async fn get(&self, path: &str) -> Value {
        self.call(200, &format!("GET {path}"), Value::Null).await
    }

    pub async fn create(&self, path: &str, body: Value) -> Value {
        self.call(201, &format!("PUT {path}"), body).await
    }
}

/// Removes the named fields at any depth.
pub fn without(value: Value, names: &[&str]) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(|item| without(item, names)).collect(),
        Value::Object(fields) => {
            let kept = fields.into_iter().filter(|(name, _)| !names.contains(&name.as_str()));
            kept.map(|(name, field)| (name, without(field, names))).collect()
        }
        other => other,
    }
}

/// Returns the response without its `Date` header, so that two responses can be compared.
pub async fn comparable_response(
    registry: &Registry,
    request: HttpRequest,
) -> (StatusCode, http::HeaderMap, bytes::Bytes) {
    let mut response = registry.send(request.header("x-request-id", "the-same-one")).await.expect("a response");
    response.headers.remove("date");
    (response.status, response.headers, response.body)
}

/// Pushes a manifest that must be denied. Returns the message that the client gets.
pub async fn refused_push(api: &Api, repository: &str, tag: &str) -> Value {
    let manifest = Manifest::padded_index(99, 100);
    let request = HttpRequest::new(Method::PUT, format!("/v2/{repository}/manifests/{tag}"))
        .header("content-type", manifest.media_type)
        .payload(Payload::Literal(manifest.body));
    let response = api.send(request).await;
    assert_eq!(response.status, 403, "{}", response.text());
    json_of(&response)["errors"][0]["message"].take()
}

/// Polls a listing until its items are as expected.
pub async fn await_items(api: &Api, path: &str, is_expected: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    wait::until(path, WAIT_TIMEOUT, || async {
        let items = api.get(path).await["items"].as_array().expect("items").clone();
        if is_expected(&items) { Ok(items) } else { Err(format!("{items:?}")) }
    })
    .await
}
