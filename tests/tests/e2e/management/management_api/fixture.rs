//! A cluster with two tenants, and a client of `/api/v1`.

use http::Method;
use serde_json::{Value, json};
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::receiver::Receiver;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::access::access_control::{PASSWORD, basic};

/// `line` is a method and a path below `/api/v1`. A null body is not sent.
pub(crate) fn request(line: &str, body: &Value) -> HttpRequest {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let base = if path.starts_with("/v1/") || path.starts_with("/api/") { "" } else { "/api/v1" };
    let request = HttpRequest::new(method.parse().expect("a method"), format!("{base}{path}"));
    if body.is_null() {
        return request;
    }
    request.header("content-type", "application/json").payload(Payload::Literal(body.to_string().into()))
}

pub(crate) fn json_of(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_else(|_| panic!("not JSON: {}", response.text()))
}

/// The image of each tenant's override. It need not exist.
const OVERRIDDEN: &str = "sha256:1111111111111111111111111111111111111111111111111111111111111111";

pub(crate) struct Api(pub(crate) Registry);

impl Api {
    pub(crate) async fn send(&self, request: HttpRequest) -> HttpResponse {
        self.0.send(request).await.expect("a response")
    }

    pub(crate) async fn expect(&self, status: u16, request: HttpRequest) -> Value {
        let response = self.send(request.clone()).await;
        assert_eq!(response.status, status, "{} {}: {}", request.method, request.path, response.text());
        json_of(&response)
    }

    pub(crate) async fn call(&self, status: u16, line: &str, body: Value) -> Value {
        self.expect(status, request(line, &body)).await
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        self.call(200, &format!("GET {path}"), Value::Null).await
    }

    pub(crate) async fn create(&self, path: &str, body: Value) -> Value {
        self.call(201, &format!("PUT {path}"), body).await
    }
}

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) cli: Operator,
    pub(crate) receiver: Receiver,
    /// Has the role `operate`, and may push everywhere.
    pub(crate) operator: Api,
}

impl Fixture {
    pub(crate) async fn start(regions: usize) -> Fixture {
        let (cluster, cli, receiver) =
            crate::observability::webhooks::start(regions, Options { login: true, ..Options::default() }).await;
        cli.run("role set tests operate").await;
        Fixture { operator: Api(cluster.at(0)), cluster, cli, receiver }
    }

    pub(crate) fn anonymous(&self) -> Api {
        Api(Registry::at(self.cluster.regions[0].http.to_string()))
    }

    pub(crate) fn login(&self, name: &str, secret: &str) -> Api {
        Api(self.anonymous().0.with_authorization(basic(name, secret)))
    }

    pub(crate) async fn add_robot(&self, name: &str) -> Api {
        let created = self.operator.create(&format!("/robots/{name}"), json!({})).await;
        self.login(name, created["result"]["secret"].as_str().expect("a secret"))
    }

    /// Creates one resource of every kind, named after `team`. All tenants push the same images. Returns the admin of
    /// the prefix.
    pub(crate) async fn add_tenant(&self, team: &str) -> Api {
        for (path, body) in [
            ("/users/TEAM-dev", json!({ "password": PASSWORD, "groups": [team] })),
            ("/robots/TEAM-dev+ci", json!({})),
            ("/grants/TEAM/@TEAM", json!({ "permissions": ["admin"] })),
            ("/limits/@TEAM", json!({ "requests_per_hour": 36_000_000 })),
            ("/policies/TEAM", json!({ "trash_ms": 3_600_000, "quota": { "tags": 100 } })),
            ("/namespaces/TEAM/policy", json!({ "immutable_tags": ["release-*"] })),
            ("/webhooks/TEAM", json!({ "url": format!("{}/{team}", self.receiver.url), "prefix": team })),
        ] {
            self.operator.create(&path.replace("TEAM", team), body).await;
        }
        self.operator.call(200, "POST /scan/exceptions", exception(team)).await;
        for (seed, tag) in [(1, "v1"), (2, "v1"), (3, "old")] {
            self.operator.0.push_image(&format!("{team}/api"), tag, &Image::new(seed, &[100])).await.expect("a push");
        }

        self.operator.call(200, &format!("DELETE /repositories/{team}/api/images/old"), Value::Null).await;
        self.login(&format!("{team}-dev"), PASSWORD)
    }

    /// Creates a signer, a gate and an override for `team`.
    pub(crate) async fn add_gate(&self, team: &str) {
        for (path, body) in [
            (format!("/signers/{team}"), body_of("putSigner")),
            (format!("/gates/{team}"), json!({ "tags": ["gated-*"], "signed_by": [team] })),
            (format!("/namespaces/{team}/gate"), json!({ "tags": ["gated-*"], "signed_by": [team] })),
            (format!("/gate-overrides/{team}%2Fapi/{OVERRIDDEN}"), body_of("putGateOverride")),
        ] {
            self.operator.create(&path, body).await;
        }
    }

    /// Runs [`add_commands`], and adds a site. The other registry listens until it is dropped.
    pub(crate) async fn add_remotes(&self, name: &str) -> SourceRegistry {
        let source = source_with_image().await;
        for command in add_commands(&source, name) {
            self.cli.run(&command).await;
        }
        crate::remotes::sites::add_site(&self.cluster, name).await;
        source
    }

    pub(crate) async fn await_delivered(&self) {
        wait::until("the webhooks to catch up", WAIT_TIMEOUT, || self.cli.check_delivered()).await;
    }

    /// A valid request for every operation of the OpenAPI document, aimed at the resources of `team`.
    pub(crate) async fn operations(&self, team: &str) -> Vec<Operation> {
        let scan_document = format!("/scan/documents?repository=TEAM%2Fapi&digest={}", tests::content::sha256(b""));
        let values = [
            ("{repository}", "TEAM%2Fapi"),
            ("{prefix}", "TEAM"),
            ("{user}", "TEAM-dev"),
            ("{robot}", "TEAM-dev+ci"),
            ("{group}", "TEAM"),
            ("{grantee}", "@TEAM"),
            ("{subject}", "@TEAM"),
            ("{webhook}", "TEAM"),
            ("{upstream}", "TEAM"),
            ("{import}", "TEAM"),
            ("{mirror}", "TEAM"),
            ("{account}", "tests"),
            ("{site}", "TEAM"),
            ("{namespace}", "TEAM"),
            ("{signer}", "TEAM"),
            ("{digest}", OVERRIDDEN),
            ("{tag}", "v1"),
            ("{reference}", "v1"),
            ("{region}", "paris"),
            ("{member}", "paris"),
            ("{revision}", "1"),
            ("/scan/documents", scan_document.as_str()),
            ("/search", "/search?q=api"),
            ("/scan/findings", "/scan/findings?advisory=CVE-2099-0001"),
            ("TEAM", team),
        ];
        let (document, mut operations) = (self.anonymous().get("/openapi.json").await, Vec::new());
        for (template, methods) in document["paths"].as_object().expect("paths") {
            let path = values.iter().fold(template.clone(), |path, (name, value)| path.replace(name, value));
            for (method, operation) in methods.as_object().expect("operations") {
                let [id, access] =
                    ["operationId", "x-longshore-access"].map(|key| operation[key].as_str().expect(key).to_owned());
                let body = operation.get("requestBody").map_or(Value::Null, |_| body_of(&id));
                operations.push(Operation {
                    id,
                    access,
                    request: request(&format!("{} {path}", method.to_uppercase()), &body),
                });
            }
        }
        operations
    }
}

pub(crate) fn source_image() -> Image {
    Image::new(77, &[100])
}

/// Another registry, which holds app:v1.
pub(crate) async fn source_with_image() -> SourceRegistry {
    let source = SourceRegistry::in_memory().await;
    source.push_image("app", "v1", &source_image()).await;
    source
}

/// Commands that add an upstream, an import and a mirror, and leave them idle.
pub(crate) fn add_commands(source: &SourceRegistry, name: &str) -> [String; 3] {
    let remote = format!("{} --allow-http --allow-network 127.0.0.1", source.url());
    [
        format!("upstream create {name} --prefix cache --url {remote}"),
        format!("import start {name} --prefix imported --wait --from {remote}"),
        format!("mirror create mirrored {remote} --name {name} --wait"),
    ]
}

fn exception(scope: &str) -> Value {
    json!({ "advisory": "CVE-2099-0001", "scope": scope, "reason": "not reachable", "ttl_ms": 86_400_000 })
}

fn body_of(operation: &str) -> Value {
    match operation {
        "putUser" => json!({ "groups": [] }),
        "putGroup" => json!({ "members": ["tests"] }),
        "createNamespace" => json!({ "namespace": "fresh", "admin": "payments-dev" }),
        "changePassword" => json!({ "current_password": PASSWORD, "new_password": "another password" }),
        "putDescription" => json!({ "description": "text" }),
        "putGrant" => json!({ "permissions": ["pull"] }),
        "approveCiIssuer" | "withdrawCiIssuer" => json!({ "url": "https://ci.example.com", "prefix": "" }),
        "addScanException" => exception("payments"),
        "removeScanException" => json!({ "advisory": "CVE-2099-0001", "scope": "payments" }),
        "importScanExceptions" => {
            let statements =
                json!([{ "vulnerability": "CVE-2099-0002", "status": "fixed", "products": ["pkg:npm/a"] }]);
            let document = json!({ "@context": "https://openvex.dev/ns", "statements": statements });
            json!({ "document": document.to_string(), "scope": "payments", "ttl_ms": 86_400_000 })
        }
        "retagImage" => json!({ "tag": "copy" }),
        "putSigner" => json!({ "issuer": "https://ci.test", "identity": "ci@example.com" }),
        "putGate" | "putTeamGate" => json!({ "deny": "critical" }),
        "putGateOverride" => json!({ "reason": "urgent", "ttl_ms": 86_400_000 }),
        "deleteTags" => json!({ "tags": ["v1"] }),
        "claimScanJobs" => json!({ "worker": "w", "scanner": "s", "isolation": "none", "limit": 1 }),
        "extendScanJob" => json!({ "repository": "payments/api", "digest": tests::content::sha256(b""), "lease": 1 }),
        "checkScanDatabase" => json!({ "digest": tests::content::sha256(b""), "built_ms": 1 }),
        "acceptScanDatabase" => json!({ "digest": tests::content::sha256(b"") }),
        "putScanDatabase" => json!({ "artifact": "tools/db:2" }),
        "retryScans" => json!({ "repository": "payments/api" }),
        "replayEvents" => json!({ "from": 1 }),
        "putUpstream" => json!({ "settings": { "prefix": "cache", "ttl_ms": 1 } }),
        "putImport" | "planImport" => json!({ "settings": { "prefix": "imported", "prune": true } }),
        "putMirror" => json!({ "settings": { "prefix": "mirrored", "deletes": true } }),
        "warmUpstream" => json!({ "repository": "app", "reference": "v1" }),
        "setCordon" | "setMemberCordon" => json!({ "cordoned": true }),
        "setPause" | "setMemberPause" => json!({ "paused": true }),
        _ => json!({}),
    }
}

pub(crate) struct Operation {
    pub(crate) id: String,
    /// What the document says that a caller needs.
    pub(crate) access: String,
    pub(crate) request: HttpRequest,
}

impl Operation {
    /// True if it needs an advisory database or a worker's permission, which the fixture does not have.
    pub(crate) fn needs_scanning(&self) -> bool {
        let of_workers =
            ["claimScanJobs", "extendScanJob", "submitScanResults", "checkScanDatabase", "getScanDocument"];
        of_workers
            .iter()
            .chain(&["getScanDatabase", "deleteScanDatabase", "acceptScanDatabase"])
            .any(|id| *id == self.id)
    }

    pub(crate) fn dry_run(&self) -> HttpRequest {
        let query = if self.request.method == Method::GET { "" } else { "?dry_run=true" };
        HttpRequest { path: format!("{}{query}", self.request.path), ..self.request.clone() }
    }
}

/// Removes the named fields at any depth.
pub(crate) fn without(value: Value, names: &[&str]) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(|item| without(item, names)).collect(),
        Value::Object(fields) => {
            let kept = fields.into_iter().filter(|(name, _)| !names.contains(&name.as_str()));
            kept.map(|(name, field)| (name, without(field, names))).collect()
        }
        other => other,
    }
}
