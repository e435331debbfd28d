//! Who may call each method that `cluster-cli` sends to the registry's port.

use http::Method;
use prost::Message;
use proto::admin;
use serde_json::{Value, json};
use tests::api::Api;
use tests::api::tenants::add_gate;
use tests::client::{HttpRequest, Payload};

use super::{CALLERS, add_team_resources};
use crate::fixture::Fixture;

/// For each of [`CALLERS`]: `y` succeeds, `n` is denied, `h` is not found, and `a` is admitted, whatever then becomes
/// of its empty request. A method that is in neither table needs an operator's key.
const QUERIES: &[(&str, &str)] = &[
    ("yyyyyy", "ListRepositories Search ShowUsage ListUnused ListTrash Events FindImages ListScanExceptions ListGates"),
    ("hhyyyy", "ShowRepository ListTags ListImages ShowImage ImageStatus TagHistory ShowScan CheckGate"),
    ("hhyyyy", "ListDerivedImages"),
    ("hhyyyy", "ExpandDigest"),
    ("hhhhhh", "ShowTrashOperation Init Join CheckJoin ProbeJoin Enrol Hello ApplyToJoin"),
    // A role is no permission to pull. The image has no SBOM.
    ("hhhhnn", "ReadScanSbom"),
    ("nnnnnn", "Export"),
    ("nyyyyy", "ShowAccess ListNamespaces ListReporters ListUnapplied"),
    ("nynyyy", "ShowPolicies ShowWebhooks ListApprovedIssuers ListForeignSettings Audit ListPulls"),
    ("nnnyyy", "ShowNamespace PreviewChange"),
    ("nnnyny", "CheckSetting"),
    ("nnnnyy", "ClusterStatus ListRoles ListRateLimits ListSsoIssuers ListSigners ListGateOverrides ListSites"),
    ("nnnnyy", "ListBlocks ListRefusals ShowScanDatabase ScanStatus ShowUpstreams ShowImports ShowMirrors"),
    ("nnnnaa", "SurveyPolicy SurveyRetention Removals"),
    ("nnnnna", "PlanImport"),
    ("nhhhhh", "ListDeployments"),
    ("aaaaaa", "DryRun RunChange Batch"),
];

const CHANGES: &[(&str, &str)] = &[
    ("hhnyny", "SetDescription RollbackTag PreviewRollback RetagImage DeleteRepository DeleteImage DeleteTags"),
    ("hhnyny", "RestoreTrash PurgeTrash"),
    ("nnnyny", "SetPrincipal RemovePrincipal SetGrant SetGroup SetPolicy SetGate ChangeWebhook"),
    ("nnnnna", "Cordon Pause SetUserDisabled ApproveIssuer SetRateLimit RemoveSite CreateNamespace RemoveNamespace"),
    ("nnnnna", "SetSigner SetGateOverride SetScanDatabase RetryScans SetScanExceptions ImportScanExceptions"),
    ("nnnnna", "AddUpstream RemoveUpstream WarmUpstream StartImport ChangeImport AddMirror ChangeMirror"),
    ("nnnnna", "SetBlock"),
    ("nanana", "ReportDeployments"),
    ("nhhhhh", "RemoveReporter"),
    ("nnnnnn", "RequireLogin SetRole"),
];

fn encode<T: Message + serde::de::DeserializeOwned>(fields: Value) -> Vec<u8> {
    serde_json::from_value::<T>(fields).expect("the fields of the request").encode_to_vec()
}

/// A request that is aimed at `payments`. Those that share an arm begin with the same fields.
fn message(method: &str) -> Vec<u8> {
    let repository = "payments/api";
    let policy = json!({ "prefix": "payments", "trash_ms": 7_200_000 });
    match method {
        "ShowRepository" | "ListTags" | "ListImages" | "ShowTrashOperation" | "DeleteRepository" | "RestoreTrash"
        | "PurgeTrash" => encode::<admin::ShowRepositoryRequest>(json!({ "repository": repository })),
        "ShowImage" | "ImageStatus" | "TagHistory" | "ShowScan" | "ReadScanSbom" | "CheckGate" | "SetDescription"
        | "RollbackTag" | "PreviewRollback" | "DeleteImage" | "DeleteTags" | "ListDerivedImages" => {
            encode::<admin::ShowImageRequest>(json!({ "repository": repository, "reference": "v1" }))
        }
        "RetagImage" => {
            encode::<admin::RetagImageRequest>(json!({ "repository": repository, "reference": "v1", "tag": "copy" }))
        }
        "ExpandDigest" => {
            let digest = tests::image::Image::new(2, &[100]).manifest.digest;
            encode::<admin::ExpandDigestRequest>(json!({ "repository": repository, "digest": &digest[..19] }))
        }
        "Search" => encode::<admin::SearchRequest>(json!({ "q": "api" })),
        "FindImages" => encode::<admin::FindImagesRequest>(json!({ "advisory": "CVE-2099-0001" })),
        "ShowNamespace" => encode::<admin::ShowNamespaceRequest>(json!({ "namespace": "payments" })),
        "SetPrincipal" | "RemovePrincipal" | "SetGroup" => {
            encode::<admin::RemovePrincipalRequest>(json!({ "name": "payments/own" }))
        }
        "SetGrant" => encode::<admin::SetGrantRequest>(json!({ "prefix": "payments", "grantee": "payments/own" })),
        "SetPolicy" => encode::<admin::SetPolicyRequest>(policy),
        "PreviewChange" => encode::<admin::PreviewChangeRequest>(json!({ "policies": [policy] })),
        "SetGate" => encode::<admin::SetGateRequest>(json!({ "prefix": "payments", "settings": { "deny": "high" } })),
        "ChangeWebhook" => {
            let change = Some(admin::change_webhook_request::Change::Pause(true));
            admin::ChangeWebhookRequest { name: "payments/own".to_owned(), change }.encode_to_vec()
        }
        "CheckSetting" => {
            let robot = admin::SetPrincipalRequest { name: "payments/own".to_owned(), ..Default::default() };
            let setting = Some(admin::check_setting_request::Setting::Principal(robot));
            admin::CheckSettingRequest { setting, compare_only: true }.encode_to_vec()
        }
        _ => Vec::new(),
    }
}

pub(super) fn post(method: &str, message: Vec<u8>) -> HttpRequest {
    let request = HttpRequest::new(Method::POST, format!("/api/v1/rpc/{method}"));
    request.header("content-type", "application/x-protobuf").payload(Payload::Literal(message.into()))
}

async fn wrong_answers(method: &str, callers: &[Api]) -> Vec<String> {
    let find = |table: &[(&'static str, &str)]| {
        table.iter().find(|(_, names)| names.split(' ').any(|name| name == method)).map(|(expected, _)| *expected)
    };
    let is_change = find(CHANGES).is_some();
    let expected = find(CHANGES).or(find(QUERIES)).unwrap_or("nnnnnn");
    let plan = admin::DryRunRequest { method: method.to_owned(), request: message(method).into() };
    let mut wrong = Vec::new();
    for ((name, caller), expected) in CALLERS.iter().zip(callers).zip(expected.chars()) {
        // An allowed change is only tried as a dry run, so that the next caller finds the same state.
        let real = (!is_change || matches!(expected, 'n' | 'h')).then(|| post(method, message(method)));
        // The request of a dry run also decodes as that of `RunChange`.
        let guarded = (is_change && real.is_some()).then(|| post("RunChange", plan.encode_to_vec()));
        for request in real.into_iter().chain(guarded).chain(is_change.then(|| post("DryRun", plan.encode_to_vec()))) {
            let response = caller.send(request).await;
            let text = String::from_utf8_lossy(&response.body);
            let is_right = match response.status.as_u16() {
                200 if CALLERS[..2].contains(name) && text.contains("payments") => false,
                200 => matches!(expected, 'y' | 'a'),
                401 | 403 => expected == 'n',
                404 => matches!(expected, 'h' | 'a'),
                400 | 409 => expected == 'a',
                _ => false,
            };
            if !is_right {
                wrong.push(format!("{method} as {name}: {} {text:?}\n", response.status));
            }
        }
    }
    wrong
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_admits_only_the_expected_accounts() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_tenant("payments").await;
    add_team_resources(&fixture, &lead, "payments").await;
    add_gate(&fixture.operator, "payments").await;
    let callers = [
        fixture.anonymous(),
        fixture.add_tenant("web").await,
        fixture.add_robot("reader").await,
        lead,
        fixture.add_robot("auditor").await,
        fixture.add_robot("ops").await,
    ];
    fixture.grant("reader", "pull", "payments").await;
    fixture.set_role("auditor", "view").await;
    fixture.set_role("ops", "operate").await;
    let service = std::fs::read_to_string(tests::binaries::repository().join("proto/proto/admin.proto")).unwrap();
    let methods =
        Vec::from_iter(service.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()));
    let mut listed = QUERIES.iter().chain(CHANGES).flat_map(|(_, names)| names.split(' '));
    assert_eq!(listed.find(|name| !methods.contains(name)), None);
    let audited = fixture.operator.get("/audit").await;
    let mut wrong = Vec::new();
    for method in &methods {
        wrong.extend(wrong_answers(method, &callers).await);
    }
    assert!(wrong.is_empty(), "{}", wrong.concat());
    assert_eq!(fixture.operator.get("/audit").await["items"], audited["items"], "a dry run or refusal had an effect");
    for method in methods {
        fixture.login("ops", "a wrong secret").expect(401, post(method, message(method))).await;
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protobuf_requests_give_a_tenant_no_more_than_json_routes() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_tenant("payments").await;
    let without_expiry = encode::<admin::SetPrincipalRequest>(json!({ "name": "payments/new", "is_new": true }));
    lead.expect(403, post("SetPrincipal", without_expiry)).await;
    let of_another = encode::<admin::ShowAccessRequest>(json!({ "repository": "web/api", "name": "tests" }));
    lead.expect(403, post("ShowAccess", of_another)).await;
    lead.expect(403, post("Audit", encode::<admin::AuditRequest>(json!({ "after": 0 })))).await;
    lead.expect(403, post("ListRepositories", Vec::new()).header("sec-fetch-site", "cross-site")).await;
    lead.call(415, "POST /rpc/ListRepositories", json!({})).await;
    fixture.stop().await;
}
