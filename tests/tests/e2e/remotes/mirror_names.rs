//! The names under which mirror clients reach the pull-through cache, and grants to networks.

use http::{Method, StatusCode};
use serde_json::Value;
use tests::api::PASSWORD;
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options};
use tests::image::Image;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::source_registry::{Match, SourceRegistry};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::access::access_control::{basic, cli, get, token};

const ALIAS: &str = "docker-io.registry.example.com";
const BY_PREFIX: &str = "/v2/docker.io/library/nginx/manifests/v1";
const UNPREFIXED: &str = "/v2/library/nginx/manifests/v1";

/// A loopback source plays Docker Hub. The local repository `library/nginx` holds another image than the source's.
/// The test is a trusted proxy, so that it can choose the host and the client's address.
struct Fixture {
    cluster: Cluster,
    source: SourceRegistry,
    operator: Operator,
    anonymous: Registry,
}

fn remote_image() -> Image {
    Image::new(1, &[100])
}

fn local_image() -> Image {
    Image::new(2, &[100])
}

fn on_alias(path: &str) -> HttpRequest {
    get(path).header("x-forwarded-host", ALIAS)
}

impl Fixture {
    async fn start(login: bool) -> Fixture {
        let settings = [("http.trusted_proxies", "127.0.0.0/8"), ("upstream.local_names", "old.example.com")];
        let settings = settings.map(|(key, value)| (key, format!("[{value:?}]"))).to_vec();
        let options = Options { login, settings, ..Options::default() };
        let (cluster, source) = tokio::join!(Cluster::start(1, options), SourceRegistry::start());
        source.push_image("library/nginx", "v1", &remote_image()).await;
        cluster.at(0).push_image("library/nginx", "v1", &local_image()).await.expect("a push");
        let operator = Operator(cluster.regions[0].endpoint());
        operator.run(&format!("upstream create docker.io --url {} {}", source.url(), source.allow_flags())).await;
        Fixture { anonymous: Registry::at(cluster.regions[0].http.to_string()), cluster, source, operator }
    }

    /// Returns the login of a user who may pull only under `prefix`.
    async fn add_user(&self, name: &str, prefix: &str) -> String {
        cli(&self.cluster, &["user", "create", name, "--password-stdin"]);
        self.operator.run(&format!("grant {name} pull {prefix}")).await;
        basic(name, PASSWORD)
    }

    async fn send(&self, request: HttpRequest) -> HttpResponse {
        self.anonymous.send(request).await.expect("a response")
    }

    async fn status(&self, request: HttpRequest, authorization: &str) -> StatusCode {
        self.send(request.header("authorization", authorization)).await.status
    }

    async fn token(&self, request: HttpRequest) -> String {
        let body: Value = serde_json::from_slice(&self.send(request).await.body).expect("JSON");
        format!("Bearer {}", body["token"].as_str().expect("a token"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_ns_and_alias_share_one_cached_copy() {
    let (fixture, image) = (Fixture::start(false).await, remote_image());
    for (name, ns) in [("docker.io/nginx", ""), ("docker.io/library/nginx", ""), ("library/nginx", "docker.io")] {
        let response = fixture.send(get(format!("/v2/{name}/manifests/v1?ns={ns}"))).await;
        assert_eq!((&response.body, response.header("oci-namespace")), (&image.manifest.body, ns));
        assert_eq!(
            fixture.send(get(format!("/v2/{name}/blobs/{}?ns={ns}", image.blobs[1].digest()))).await.status,
            200
        );
    }
    // The test client cannot set `Host`.
    let mut stream = tokio::net::TcpStream::connect(fixture.cluster.regions[0].http).await.unwrap();
    let mut text = format!("GET {UNPREFIXED} HTTP/1.1\r\nHost: {ALIAS}\r\nConnection: close\r\n\r\n");
    stream.write_all(text.as_bytes()).await.unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    assert!(text.contains(&image.manifest.digest), "{text}");
    assert_eq!([Match::manifests(), Match::blobs()].map(|kind| fixture.source.count(kind.get())), [1, 1]);
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn only_the_registrys_own_names_reach_a_local_namesake() {
    let fixture = Fixture::start(false).await;
    let request =
        |ns: &str| get(format!("{UNPREFIXED}?ns={ns}")).header("x-forwarded-host", "paris.registry.example.com");
    let public = fixture.cluster.regions[0].http.to_string();
    for ns in ["paris.registry.example.com:443", "registry.example.com", "old.example.com", &public] {
        assert_eq!(fixture.send(request(ns)).await.body, local_image().manifest.body, "{ns}");
    }
    for ns in ["other.example.com", "example.com", "registry.example.com:5000", ".", "%0D%0A"] {
        let response = fixture.send(request(ns)).await;
        assert_eq!((response.status.as_u16(), &*response.code()), (404, "NAME_UNKNOWN"), "{ns}");
    }
    fixture.operator.run("upstream remove docker.io --yes").await;
    assert_eq!(fixture.send(request("other.example.com")).await.status, 200, "without upstreams, `ns` is ignored");
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn link_keeps_the_clients_name_and_ns() {
    let fixture = Fixture::start(false).await;
    fixture.source.push_image("library/nginx", "v2", &remote_image()).await;
    let first = fixture.send(get("/v2/library/nginx/tags/list?n=1&ns=docker.io")).await;
    let next = upstream::parse::next_link(first.header("link")).expect("a link");
    assert!(next.starts_with("/v2/library/nginx/tags/list?"), "{next}");
    assert!(fixture.send(get(next)).await.text().contains(r#"["v2"]"#));
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn token_for_the_unprefixed_name_has_the_permissions_of_the_mapped_name() {
    let fixture = Fixture::start(true).await;
    let mapped = || get(format!("{UNPREFIXED}?ns=docker.io"));
    let challenge = fixture.send(mapped()).await;
    assert!(challenge.header("www-authenticate").contains(r#""repository:docker.io/library/nginx:pull""#));
    let (ci, developer) =
        (fixture.add_user("ci", "docker.io").await, fixture.add_user("payments-dev", "library").await);
    for (login, name, expected) in [
        (&ci, "library/nginx", [200, 401, 403]),
        (&ci, "docker.io/library/nginx", [200, 200, 403]),
        (&ci, "library/redis", [401, 401, 403]),
        (&developer, "library/nginx", [403, 403, 200]),
    ] {
        let token = token(&fixture.anonymous, Some(login), &[&format!("repository:{name}:pull")]).await;
        for (request, expected) in [mapped(), get(BY_PREFIX), get(UNPREFIXED)].into_iter().zip(expected) {
            assert_eq!(fixture.status(request, &token).await, expected, "{name}");
        }
    }
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn foreign_credentials_are_anonymous_only_on_the_alias() {
    let fixture = Fixture::start(true).await;
    let (path, login) = ("/token?scope=repository:library/nginx:pull", basic("hub-account", "hub-password"));
    assert_eq!(fixture.status(on_alias(UNPREFIXED), &login).await, 401);
    fixture.operator.run("grant * pull docker.io --yes").await;
    for authorization in [&fixture.token(on_alias(path).header("authorization", &login)).await, &login, "Bearer a.b"] {
        assert_eq!(fixture.status(on_alias(UNPREFIXED), authorization).await, 200);
    }
    assert_eq!(fixture.status(get(path), &login).await, 401);
    assert!(fixture.source.requests(Match::any()).iter().all(|request| request.header("authorization").is_empty()));
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn every_response_says_who_may_cache_it() {
    let fixture = Fixture::start(false).await;
    for (name, image) in [("library/nginx", local_image()), ("docker.io/library/nginx", remote_image())] {
        for (path, expected) in [
            (format!("blobs/{}", image.blobs[1].digest()), "private, max-age=31536000"),
            (format!("manifests/{}", image.manifest.digest), "private, no-cache"),
            (format!("referrers/{}", image.manifest.digest), "private, no-cache"),
            ("manifests/v1".to_owned(), "private, no-cache"),
            ("tags/list".to_owned(), "private, no-cache"),
            ("manifests/unknown".to_owned(), "no-store"),
        ] {
            for entity_tag in ["\"other\"", "*"] {
                let request = get(format!("/v2/{name}/{path}")).header("if-none-match", entity_tag);
                assert_eq!(fixture.send(request).await.header("cache-control"), expected, "{name}/{path}");
            }
        }
    }
    for path in ["/", "/v2", "/v2/", "/token", "/readyz", "/healthz", "/metrics", "/api/v1/whoami", "/unknown"] {
        assert_eq!(fixture.send(get(path)).await.header("cache-control"), "no-store", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn network_grant_is_the_same_resource_in_files_and_the_api() {
    let fixture = Fixture::start(true).await;
    let file = fixture.cluster.directory().join("grants.toml");
    std::fs::write(&file, "grant = [{ grantee = 'net:192.0.2.7', prefix = 'library', permissions = 'pull' }]").unwrap();
    fixture.operator.run(&format!("apply -f {} --yes", file.display())).await;
    assert!(fixture.operator.run("apply --export").await.contains("net:192.0.2.7/32"));
    fixture.operator.run("role set tests operate").await;
    let revoke = HttpRequest::new(Method::DELETE, "/api/v1/grants/library/net:192.0.2.7%2F32");
    fixture.cluster.at(0).expect(revoke, StatusCode::OK).await.expect("the grant exists");
    assert!(!fixture.operator.run("access show").await.contains("net:"));

    fixture.operator.run("grant * pull library --network 192.0.2.0/24 --network 2001:db8::/32 --yes").await;
    fixture.operator.run("revoke * library --network 192.0.2.0/24").await;
    let exported = fixture.operator.run("apply --export").await;
    assert!(exported.contains("net:2001:db8::/32") && !exported.contains("net:192"), "{exported}");
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn override_path_reaches_a_cache_with_its_own_prefix() {
    let fixture = Fixture::start(false).await;
    let source = &fixture.source;
    source.push_image("hub/nginx", "v1", &local_image()).await;
    fixture.operator.run("upstream remove docker.io --yes").await;
    let connection = format!("--url {} {}", source.url(), source.allow_flags());
    fixture.operator.run(&format!("upstream create docker.io --prefix hub {connection}")).await;
    for (name, image) in [
        ("hub/library/nginx", remote_image()),
        ("library/nginx", remote_image()),
        ("hub/hub/nginx", local_image()),
        ("hub/nginx", local_image()),
    ] {
        let response = fixture.send(get(format!("/v2/{name}/manifests/v1?ns=docker.io"))).await;
        assert_eq!(response.body, image.manifest.body, "{name}");
    }
    fixture.cluster.finish().await;
}
