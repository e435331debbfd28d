//! The limits of grants to networks, and of logins under the host name of an upstream.

use http::Method;
use serde_json::Value::Null;
use serde_json::json;
use tests::api::Api;
use tests::client::HttpRequest;
use tests::image::Image;
use tests::source_registry::SourceRegistry;

use crate::fixture::{Fixture, remote};

const ALIAS: &str = "docker-io.registry.example.com";

const BY_PREFIX: &str = "/v2/docker.io/library/nginx/manifests/v1";

const UNPREFIXED: &str = "/v2/library/nginx/manifests/v1";

fn get(path: &str) -> HttpRequest {
    HttpRequest::new(Method::GET, path)
}

fn on_alias(path: &str) -> HttpRequest {
    get(path).header("x-forwarded-host", ALIAS)
}

/// A loopback source plays Docker Hub, and `library/nginx` also exists locally. The test is a trusted proxy, so that it
/// can choose the host and the client's address.
async fn start() -> (Fixture, SourceRegistry) {
    let fixture = Fixture::start_with(&[("http.trusted_proxies", r#"["127.0.0.0/8"]"#)]).await;
    let source = SourceRegistry::in_memory().await;
    source.push_image("library/nginx", "v1", &Image::new(1, &[100])).await;
    fixture.operator.0.push_image("library/nginx", "v1", &Image::new(2, &[100])).await.unwrap();
    fixture.operator.create("/upstreams/docker.io", remote(&source, json!({ "prefix": "docker.io" }))).await;
    (fixture, source)
}

/// A client with the token that an anonymous `request` gets.
async fn with_token(fixture: &Fixture, request: HttpRequest) -> Api {
    let issued = fixture.anonymous().expect(200, request).await;
    Api(fixture.anonymous().0.with_authorization(format!("Bearer {}", issued["token"].as_str().unwrap())))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passwords_on_the_alias_have_a_limit_of_their_own() {
    let (fixture, _source) = start().await;
    let user = fixture.add_user("ci", "pull", "docker.io").await;
    assert_eq!(user.send(on_alias(UNPREFIXED)).await.status, 200);
    for attempt in 0..12 {
        assert_eq!(fixture.login("ci", &attempt.to_string()).send(on_alias("/token")).await.status, 200);
    }

    assert_eq!(user.send(on_alias(UNPREFIXED)).await.status, 401, "passwords are no longer checked here");
    assert_eq!(user.send(get(BY_PREFIX)).await.status, 200);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn network_grant_allows_only_pulls_from_that_network() {
    let (fixture, _source) = start().await;
    for network in ["net:192.0.2.0/24", "net:2001:db8::/32"] {
        fixture.grant(network, "pull", "library").await;
    }
    let inside = |request: HttpRequest| request.header("x-forwarded-for", "192.0.2.9");
    let scopes = "scope=repository:library/nginx:*&scope=registry:catalog:*";
    let client = with_token(&fixture, inside(get(&format!("/token?{scopes}")))).await;
    for (address, status) in [("192.0.2.255", 200), ("2001:db8::7", 200), ("192.0.2.9, 198.51.100.1", 401)] {
        let send = |path| client.send(get(path).header("x-forwarded-for", address));
        assert_eq!(send(UNPREFIXED).await.status, status, "{address}");
        assert_eq!(send("/v2/_catalog").await.text().contains("nginx"), status == 200, "{address}");
    }
    for (method, path) in [(Method::GET, BY_PREFIX), (Method::DELETE, UNPREFIXED), (Method::PUT, UNPREFIXED)] {
        assert_eq!(client.send(inside(HttpRequest::new(method, path))).await.status, 401);
    }

    fixture.operator.call(200, "DELETE /grants/library/net:192.0.2.0%2F24", Null).await;
    assert_eq!(client.send(inside(get(UNPREFIXED))).await.status, 401);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_of_a_proxy_earns_no_network_grant() {
    let (fixture, _source) = start().await;
    for network in ["net:127.0.0.0/8", "net:192.0.2.0/24"] {
        fixture.grant(network, "pull", "library").await;
    }
    let anonymous = fixture.anonymous();
    let lister = with_token(&fixture, get("/token?scope=registry:catalog:*")).await;
    assert_eq!(anonymous.send(get(UNPREFIXED)).await.status, 401);
    for hops in ["unknown", "127.0.0.2", "198.51.100.1, 192.0.2.9"] {
        let refused = anonymous.send(get(UNPREFIXED).header("x-forwarded-for", hops)).await;
        assert!(refused.status == 401 && refused.text().contains("http.trusted_proxies"), "{refused:?}");
        let catalog = lister.send(get("/v2/_catalog").header("x-forwarded-for", hops)).await;
        assert!(!catalog.text().contains("nginx"), "{hops}");
    }
    fixture.stop().await;
}
