//! The harness for conformance cases: a registry client with per-case repositories, manifest builders, and response
//! assertions.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::balancer::Balancer;
use tests::client::{Client, HttpRequest, HttpResponse, Payload, StreamingResponse};
use tests::cluster::{Cluster, Region};
use tests::content::{sha256, sha512};
use tests::image::{INDEX, MANIFEST};
use tests::registry::with_digest;
use tokio::sync::RwLock;

/// A test case's name and function.
pub(crate) type Case = (&'static str, fn(Arc<TestEnv>) -> Pin<Box<dyn Future<Output = ()> + Send>>);

/// Declares test cases, and a function that lists them.
macro_rules! cases {
    ($($(#[$attribute:meta])* async fn $name:ident($env:ident) $body:block)*) => {
        $($(#[$attribute])* async fn $name($env: std::sync::Arc<$crate::harness::TestEnv>) $body)*

        pub(crate) fn cases() -> Vec<$crate::harness::Case> {
            vec![$((stringify!($name), |at| Box::pin($name(at)))),*]
        }
    };
}
pub(crate) use cases;

/// The repository prefix whose policy accepts manifests with missing children.
const SPARSE_PREFIX: &str = "sparse";
/// The repository prefix whose policy makes `v*` tags immutable.
const IMMUTABLE_PREFIX: &str = "immutable";

pub(crate) const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
pub(crate) const LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
/// The content type of blob uploads.
pub(crate) const OCTET_STREAM: &str = "application/octet-stream";

/// Sets the policies that the cases for sparse manifests and immutable tags need.
pub(crate) async fn set_policies(cluster: &Cluster) {
    let mut admin = cluster.regions[0].admin().await.expect("the admin API of the first region is reachable");
    admin.set_sparse(SPARSE_PREFIX, true).await.expect("the policy is set");
    admin.set_immutable_tags(IMMUTABLE_PREFIX, "v*").await.expect("the policy is set");
}

/// A digest algorithm. Blob cases run with both SHA-256 and SHA-512.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Algorithm(fn(&[u8]) -> String);

pub(crate) const ALGORITHMS: [Algorithm; 2] = [Algorithm(sha256), Algorithm(sha512)];

impl Algorithm {
    /// Returns `sha256:…` or `sha512:…`.
    pub(crate) fn digest(self, bytes: &[u8]) -> String {
        (self.0)(bytes)
    }
}

pub(crate) type SharedCluster = Arc<RwLock<Cluster>>;

/// The environment of one test case.
pub(crate) struct TestEnv {
    registry: Client,
    /// `None` for a single region.
    _balancer: Option<Balancer>,
    /// The registry address of each region.
    addresses: Vec<String>,
    /// Used by cases that inject faults.
    pub(crate) cluster: SharedCluster,
    name: String,
    next_id: AtomicU64,
}

impl TestEnv {
    /// Creates the environment for the case `name`.
    pub(crate) async fn new(cluster: SharedCluster, name: &str) -> TestEnv {
        let (addresses, backends, login) = {
            let regions = &cluster.read().await.regions;
            let addresses: Vec<String> = regions.iter().map(Region::registry).collect();
            (addresses, regions.iter().map(|region| region.http.to_string()).collect(), regions[0].login.clone())
        };
        if addresses.len() == 1 {
            return TestEnv::for_address(cluster, addresses[0].clone(), name);
        }
        // Each case has its own load balancer, so that concurrent cases do not affect its round-robin order.
        let balancer = Balancer::listen(backends).await;
        let env = TestEnv::for_address(cluster, balancer.address(), name);
        // Single-region suites use Basic authentication. Here one region issues a token and the next one verifies it.
        let with_tokens = |login| Client::new(format!("{login}@{}", balancer.address())).with_tokens();
        TestEnv { registry: login.map_or(env.registry, with_tokens), _balancer: Some(balancer), addresses, ..env }
    }

    /// Creates an environment that sends all requests to `address` and cannot address individual regions.
    pub(crate) fn for_address(cluster: SharedCluster, address: String, name: &str) -> TestEnv {
        TestEnv {
            registry: Client::new(address.clone()),
            _balancer: None,
            addresses: vec![address],
            cluster,
            name: name.replace('_', "-"),
            next_id: AtomicU64::new(0),
        }
    }

    /// Returns an unused repository name.
    pub(crate) fn repository(&self) -> String {
        self.repository_under("rows")
    }

    /// Returns an unused repository that accepts manifests with missing children.
    pub(crate) fn sparse_repository(&self) -> String {
        self.repository_under(SPARSE_PREFIX)
    }

    /// Returns an unused repository whose `v*` tags are immutable.
    pub(crate) fn immutable_repository(&self) -> String {
        self.repository_under(IMMUTABLE_PREFIX)
    }

    fn repository_under(&self, prefix: &str) -> String {
        format!("{prefix}/{}/{}", self.name, self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Generates bytes that no other case pushes.
    pub(crate) fn bytes(&self, len: usize) -> Bytes {
        let seed = format!("{} {}", self.name, self.next_id.fetch_add(1, Ordering::Relaxed));
        let mut bytes = Vec::with_capacity(len + 64);
        let mut block = sha512(seed.as_bytes());
        while bytes.len() < len {
            bytes.extend_from_slice(block.as_bytes());
            block = sha512(block.as_bytes());
        }
        bytes.truncate(len);
        Bytes::from(bytes)
    }

    /// Sends a request and asserts that the response is not marked stale, which a healthy cluster never does.
    pub(crate) async fn send(&self, request: HttpRequest) -> HttpResponse {
        let request_line = format!("{} {}", request.method, request.path);
        let response =
            self.registry.send(request).await.unwrap_or_else(|failure| panic!("{request_line}: {failure:?}"));
        assert!(!response.is_marked_stale(), "{request_line}: {:?}", response.headers);
        response
    }

    /// Sends a request whose body stalls after `prefix`, and returns the server's early response.
    pub(crate) async fn send_endless(&self, request: HttpRequest, prefix: Bytes) -> HttpResponse {
        let request_line = format!("{} {}", request.method, request.path);
        let body = stream::iter([prefix]).chain(stream::pending());
        let open = self
            .registry
            .open_stream(request, body)
            .await
            .unwrap_or_else(|failure| panic!("{request_line}: {failure:?}"));
        open.read_all().await.unwrap_or_else(|failure| panic!("{request_line}: {failure:?}"))
    }

    /// Sends a request without reading the response body.
    pub(crate) async fn open(&self, request: HttpRequest) -> StreamingResponse {
        let request_line = format!("{} {}", request.method, request.path);
        self.registry.open(request).await.unwrap_or_else(|failure| panic!("{request_line}: {failure:?}"))
    }

    pub(crate) async fn get(&self, path: impl Into<String>) -> HttpResponse {
        self.send(HttpRequest::new(Method::GET, path)).await
    }

    pub(crate) async fn head(&self, path: impl Into<String>) -> HttpResponse {
        self.send(HttpRequest::new(Method::HEAD, path)).await
    }

    pub(crate) async fn delete(&self, path: impl Into<String>) -> HttpResponse {
        self.send(HttpRequest::new(Method::DELETE, path)).await
    }

    /// Opens an upload session and returns its location.
    pub(crate) async fn start_upload(&self, repository: &str) -> String {
        let response = self.send(HttpRequest::new(Method::POST, uploads_path(repository))).await.is(202);
        response.location()
    }

    pub(crate) async fn patch(&self, location: &str, offset: usize, chunk: &[u8]) -> HttpResponse {
        let range = format!("{offset}-{}", offset + chunk.len() - 1);
        let request = HttpRequest::new(Method::PATCH, location)
            .header("content-range", range)
            .header("content-type", OCTET_STREAM);
        self.send(request.payload(Payload::Literal(Bytes::copy_from_slice(chunk)))).await
    }

    /// Sends the final PUT of an upload. `body` may be empty.
    pub(crate) async fn finish_upload(&self, location: &str, digest: &str, body: &[u8]) -> HttpResponse {
        let request = HttpRequest::new(Method::PUT, with_digest(location, digest)).header("content-type", OCTET_STREAM);
        self.send(request.payload(Payload::Literal(Bytes::copy_from_slice(body)))).await
    }

    /// Pushes a blob with POST and PUT, and returns its digest.
    pub(crate) async fn push(&self, repository: &str, body: &[u8], algorithm: Algorithm) -> String {
        let digest = algorithm.digest(body);
        let location = self.start_upload(repository).await;
        self.finish_upload(&location, &digest, body).await.created(&digest);
        digest
    }

    /// Asserts that the `Location` of a 201 response serves `bytes`.
    pub(crate) async fn assert_location_serves(&self, response: &HttpResponse, bytes: &[u8]) {
        let fetched = self.get(response.location()).await.is(200);
        assert_eq!(fetched.body, bytes, "the Location serves different bytes");
    }

    pub(crate) async fn assert_not_found(&self, path: &str) {
        self.head(path).await.is(404);
    }

    pub(crate) async fn put(&self, repository: &str, reference: &str, media_type: &str, body: &[u8]) -> HttpResponse {
        self.send(self.put_request(repository, reference, media_type, body)).await
    }

    /// Builds a manifest PUT without `Content-Length`, as the official OCI conformance suite sends it.
    pub(crate) fn put_request(&self, repository: &str, reference: &str, media_type: &str, body: &[u8]) -> HttpRequest {
        let request =
            HttpRequest::new(Method::PUT, manifest_path(repository, reference)).header("content-type", media_type);
        request.payload(Payload::Chunked(Bytes::copy_from_slice(body)))
    }

    /// Builds a manifest PUT for `path`, with `Content-Length`.
    pub(crate) fn put_request_for_path(&self, path: &str, media_type: &str, body: &[u8]) -> HttpRequest {
        let request = HttpRequest::new(Method::PUT, path).header("content-type", media_type);
        request.payload(Payload::Literal(Bytes::copy_from_slice(body)))
    }

    /// Returns a client with its own connections.
    pub(crate) fn new_client(&self) -> Client {
        self.registry.with_new_pool()
    }

    /// Returns a client for the last region, bypassing the load balancer.
    pub(crate) fn last_region(&self) -> Client {
        self.client(self.addresses.len() - 1)
    }

    pub(crate) fn clients(&self) -> Vec<Client> {
        (0..self.addresses.len()).map(|region| self.client(region)).collect()
    }

    pub(crate) fn client(&self, region: usize) -> Client {
        Client::new(self.addresses[region].clone())
    }

    /// Pushes an untagged single-layer image and returns its manifest.
    pub(crate) async fn push_image(&self, repository: &str, algorithm: Algorithm) -> TestManifest {
        let (config, layer) = (self.bytes(60), self.bytes(700));
        self.push(repository, &config, algorithm).await;
        self.push(repository, &layer, algorithm).await;
        let body = image(algorithm, &config, &[(LAYER, &layer)], &json!({}));
        let manifest_data = TestManifest::new(MANIFEST, body, algorithm);
        let response = self.put_by_digest(repository, &manifest_data).await;
        self.assert_location_serves(&response, &manifest_data.body).await;
        manifest_data
    }

    /// Puts a manifest by its digest.
    pub(crate) async fn put_by_digest(&self, repository: &str, manifest_data: &TestManifest) -> HttpResponse {
        self.put(repository, &manifest_data.digest, manifest_data.media_type, &manifest_data.body)
            .await
            .created(&manifest_data.digest)
    }

    /// Puts a manifest under a tag. The request has no digest, so the registry uses SHA-256.
    pub(crate) async fn tag(&self, repository: &str, tag: &str, manifest_data: &TestManifest) -> HttpResponse {
        self.put(repository, tag, manifest_data.media_type, &manifest_data.body)
            .await
            .created(&sha256(&manifest_data.body))
    }

    /// Lists the tags of a repository in response order.
    pub(crate) async fn tags(&self, repository: &str) -> Vec<String> {
        let response = self.get(format!("/v2/{repository}/tags/list")).await.is(200);
        names(&response, "tags")
    }
}

/// A manifest body with its media type and digest.
pub(crate) struct TestManifest {
    pub(crate) media_type: &'static str,
    pub(crate) body: Bytes,
    pub(crate) digest: String,
}

impl TestManifest {
    pub(crate) fn new(media_type: &'static str, body: Bytes, algorithm: Algorithm) -> TestManifest {
        let digest = algorithm.digest(&body);
        TestManifest { media_type, body, digest }
    }

    /// Builds an image index. The fields of `extra` extend or override the defaults.
    pub(crate) fn index(algorithm: Algorithm, children: &[&TestManifest], extra: &Value) -> TestManifest {
        let entries: Vec<Value> = children.iter().map(|child| child.descriptor()).collect();
        let mut body = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries});
        merge_fields(&mut body, extra);
        TestManifest::new(INDEX, Bytes::from(body.to_string()), algorithm)
    }

    pub(crate) fn descriptor(&self) -> Value {
        json!({"mediaType": self.media_type, "digest": self.digest, "size": self.body.len()})
    }
}

fn merge_fields(body: &mut Value, extra: &Value) {
    for (key, value) in extra.as_object().into_iter().flatten() {
        body[key] = value.clone();
    }
}

pub(crate) fn descriptor(algorithm: Algorithm, media_type: &str, bytes: &[u8]) -> Value {
    json!({"mediaType": media_type, "digest": algorithm.digest(bytes), "size": bytes.len()})
}

/// Builds an image manifest. The fields of `extra` extend or override the defaults.
pub(crate) fn image(algorithm: Algorithm, config: &[u8], layers: &[(&str, &[u8])], extra: &Value) -> Bytes {
    let layers: Vec<Value> =
        layers.iter().map(|(media_type, bytes)| descriptor(algorithm, media_type, bytes)).collect();
    let mut body = json!({
        "schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor(algorithm, CONFIG, config), "layers": layers,
    });
    merge_fields(&mut body, extra);
    Bytes::from(body.to_string())
}

/// The URL path for opening upload sessions.
pub(crate) fn uploads_path(repository: &str) -> String {
    format!("/v2/{repository}/blobs/uploads/")
}

pub(crate) fn blob_path(repository: &str, digest: &str) -> String {
    format!("/v2/{repository}/blobs/{digest}")
}

pub(crate) fn manifest_path(repository: &str, reference: &str) -> String {
    format!("/v2/{repository}/manifests/{reference}")
}

/// Parses the string array `key` from a JSON response.
pub(crate) fn names(response: &HttpResponse, key: &str) -> Vec<String> {
    let body: Value = serde_json::from_slice(&response.body).expect("a list is JSON");
    let list = body[key].as_array().unwrap_or_else(|| panic!("`{key}` is not an array: {body}"));
    list.iter().map(|name| name.as_str().expect("names are text").to_owned()).collect()
}

/// The 14 error codes of the OCI distribution specification.
const CODES: &[&str] = &[
    "BLOB_UNKNOWN",
    "BLOB_UPLOAD_INVALID",
    "BLOB_UPLOAD_UNKNOWN",
    "DIGEST_INVALID",
    "MANIFEST_BLOB_UNKNOWN",
    "MANIFEST_INVALID",
    "MANIFEST_UNKNOWN",
    "NAME_INVALID",
    "NAME_UNKNOWN",
    "SIZE_INVALID",
    "UNAUTHORIZED",
    "DENIED",
    "UNSUPPORTED",
    "TOOMANYREQUESTS",
];

/// Chainable assertions on a response.
pub(crate) trait ResponseAssertions: Sized {
    /// Asserts the status code.
    fn is(self, status: u16) -> Self;
    /// Asserts a header value. An empty `value` also matches an absent header.
    fn has(self, name: &str, value: impl AsRef<str>) -> Self;
    /// Asserts a 201 with `Location` and `Docker-Content-Digest`.
    fn created(self, digest: &str) -> Self;
    /// Asserts an error response in the OCI format.
    fn refused(self, status: u16, code: &str) -> Self;
    /// Returns the `Location` header, which must be an absolute path.
    fn location(&self) -> String;
}

impl ResponseAssertions for HttpResponse {
    fn is(self, status: u16) -> Self {
        let expected = StatusCode::from_u16(status).expect("a status");
        assert_eq!(self.status, expected, "{:?} {}", self.headers, self.text());
        assert_eq!(self.header("docker-distribution-api-version"), "registry/2.0", "missing API version header");
        self
    }

    fn has(self, name: &str, value: impl AsRef<str>) -> Self {
        assert_eq!(self.header(name), value.as_ref(), "{name}: {:?}", self.headers);
        self
    }

    fn created(self, digest: &str) -> Self {
        let response = self.is(201).has("docker-content-digest", digest);
        response.location();
        response
    }

    fn refused(self, status: u16, code: &str) -> Self {
        assert!(CODES.contains(&code), "{code} is not an OCI error code");
        let response = self.is(status);
        assert_eq!(response.code(), code, "{}", response.text());
        assert!(response.header("content-type").starts_with("application/json"), "{:?}", response.headers);
        response
    }

    fn location(&self) -> String {
        let location = self.header("location");
        assert!(location.starts_with("/v2/"), "a Location is path-absolute: {location:?}");
        location.to_owned()
    }
}
