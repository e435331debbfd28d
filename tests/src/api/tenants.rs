//! A tenant with one resource of every kind, and a request for every operation on them.

use http::Method;
use serde_json::{Value, json};

use super::{Api, PASSWORD, request};
use crate::client::HttpRequest;
use crate::content::sha256;
use crate::image::Image;
use crate::receiver::Receiver;
use crate::source_registry::SourceRegistry;

/// The image of each tenant's override, and of a block. It need not exist.
const OVERRIDDEN: &str = "sha256:1111111111111111111111111111111111111111111111111111111111111111";

/// Creates one resource of every kind, named after `team`. All tenants push the same images. The admin of the
/// prefix is the user `TEAM-dev`.
pub async fn add_tenant(operator: &Api, receiver: &Receiver, team: &str) {
    for (path, body) in [
        ("/users/TEAM-dev", json!({ "password": PASSWORD, "groups": [team] })),
        ("/robots/TEAM-dev+ci", json!({})),
        ("/grants/TEAM/@TEAM", json!({ "permissions": ["admin"] })),
        ("/limits/@TEAM", json!({ "requests_per_hour": 36_000_000 })),
        ("/policies/TEAM", json!({ "trash_ms": 3_600_000, "quota": { "tags": 100 } })),
        ("/namespaces/TEAM/policy", json!({ "immutable_tags": ["release-*"] })),
        ("/webhooks/TEAM", json!({ "url": format!("{}/{team}", receiver.url), "prefix": team })),
    ] {
        operator.create(&path.replace("TEAM", team), body).await;
    }
    operator.call(200, "POST /scan/exceptions", exception(team)).await;
    for (seed, tag) in [(1, "v1"), (2, "v1"), (3, "old")] {
        operator.0.push_image(&format!("{team}/api"), tag, &Image::new(seed, &[100])).await.expect("a push");
    }

    operator.call(200, &format!("DELETE /repositories/{team}/api/images/old"), Value::Null).await;
}

/// Creates a signer, a gate and an override for `team`.
pub async fn add_gate(operator: &Api, team: &str) {
    for (path, body) in [
        (format!("/signers/{team}"), body_of("putSigner")),
        (format!("/gates/{team}"), json!({ "tags": ["gated-*"], "signed_by": [team] })),
        (format!("/namespaces/{team}/gate"), json!({ "tags": ["gated-*"], "signed_by": [team] })),
        (format!("/gate-overrides/{team}%2Fapi/{OVERRIDDEN}"), body_of("putGateOverride")),
    ] {
        operator.create(&path, body).await;
    }
}

/// Creates a block, and a reporter named after `team`. Its image is outside all tenants, so theirs can be deleted.
pub async fn add_block_and_reporter(operator: &Api, team: &str) {
    operator.0.push_image("running", "v1", &Image::new(4, &[100])).await.expect("a push");
    operator.call(200, "POST /deployed", json!({ "name": team, "images": ["running:v1"] })).await;
    operator.call(200, "POST /blocks", body_of("createBlock")).await;
}

pub fn source_image() -> Image {
    Image::new(77, &[100])
}

/// Another registry, which holds app:v1.
pub async fn source_with_image() -> SourceRegistry {
    let source = SourceRegistry::in_memory().await;
    source.push_image("app", "v1", &source_image()).await;
    source
}

/// A valid request for every operation of the OpenAPI document, aimed at the resources of `team`.
pub async fn operations(api: &Api, team: &str) -> Vec<Operation> {
    let scan_document = format!("/scan/documents?repository=TEAM%2Fapi&digest={}", sha256(b""));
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
        ("{reporter}", "TEAM"),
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
    let (document, mut operations) = (api.get("/openapi.json").await, Vec::new());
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
        "createBlock" => json!({ "image": OVERRIDDEN, "reason": "poisoned" }),
        "reportDeployedImages" => json!({ "name": "prod", "images": ["payments/api:v1"] }),
        "deleteTags" => json!({ "tags": ["v1"] }),
        "claimScanJobs" => json!({ "worker": "w", "scanner": "s", "isolation": "none", "limit": 1 }),
        "extendScanJob" => json!({ "repository": "payments/api", "digest": sha256(b""), "lease": 1 }),
        "checkScanDatabase" => json!({ "digest": sha256(b""), "built_ms": 1 }),
        "acceptScanDatabase" => json!({ "digest": sha256(b"") }),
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

pub struct Operation {
    pub id: String,
    /// What the document says that a caller needs.
    pub access: String,
    pub request: HttpRequest,
}

impl Operation {
    /// True if it needs an advisory database or a worker's permission, which the fixture does not have.
    pub fn needs_scanning(&self) -> bool {
        let of_workers =
            ["claimScanJobs", "extendScanJob", "submitScanResults", "checkScanDatabase", "getScanDocument"];
        of_workers
            .iter()
            .chain(&["getScanDatabase", "deleteScanDatabase", "acceptScanDatabase"])
            .any(|id| *id == self.id)
    }

    pub fn dry_run(&self) -> HttpRequest {
        let query = if self.request.method == Method::GET { "" } else { "?dry_run=true" };
        HttpRequest { path: format!("{}{query}", self.request.path), ..self.request.clone() }
    }
}
