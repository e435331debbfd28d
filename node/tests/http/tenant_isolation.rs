//! Who may use each route of the management API, and what one tenant can learn about another through it.

mod batch;
mod rpc;

use std::collections::BTreeSet;

use http::Method;
use proto::admin;
use serde_json::{Value, json};
use tests::api::tenants::{self, Operation, add_gate, source_with_image};
use tests::api::{Api, await_items, json_of, request, without};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::fixture::{Fixture, remote};

const CALLERS: [&str; 6] =
    ["anonymous", "admin of another namespace", "pull only", "admin of the namespace", "role view", "role operate"];

/// The documented access, the status for each of [`CALLERS`], and the operations.
const EXPECTED: &[(&str, [u16; 6], &str)] = &[
    ("anyone", [200; 6], "whoami listRepositories search dockerSearch getUsage listUnusedImages listTrash listEvents"),
    ("anyone", [404, 404, 200, 200, 200, 200], "getRepository listTags getTag getTagHistory listImages getImage"),
    ("anyone", [404, 404, 200, 200, 200, 200], "getDescription"),
    ("anyone", [404, 404, 403, 200, 403, 200], "putDescription"),
    // A role is no permission to pull. The image has no SBOM.
    ("anyone", [404, 404, 200, 200, 403, 403], "getManifest"),
    ("anyone", [404, 404, 404, 404, 403, 403], "getSbom"),
    ("anyone", [404, 404, 404, 404, 403, 403], "getScanSbom"),
    ("anyone", [404, 404, 200, 200, 200, 200], "getScan"),
    ("anyone", [200; 6], "findImages listScanExceptions"),
    ("operate", [401, 403, 403, 403, 403, 200], "addScanException removeScanException importScanExceptions"),
    // Only a deletion that is too large for one log entry has a record.
    ("anyone", [404; 6], "getTrashOperation"),
    ("anyone", [404, 404, 403, 200, 403, 200], "deleteRepository deleteImage deleteTag rollBackTag"),
    ("anyone", [404, 404, 403, 200, 403, 200], "restoreTrash purgeTrash retagImage deleteTags"),
    ("account", [401, 200, 200, 200, 200, 200], "getStatus listRegions getRegion listRobots listGrants"),
    ("account", [401, 404, 404, 200, 200, 200], "getRobot getGrant"),
    ("account", [401, 403, 403, 200, 200, 200], "getUser"),
    ("account", [401, 403, 403, 200, 403, 200], "putRobot renewRobot deleteRobot putGrant deleteGrant"),
    ("view", [401, 403, 403, 403, 200, 200], "listUsers listGroups getGroup listRoles listIssuers listAuditRecords"),
    ("view", [401, 403, 403, 403, 200, 200], "listPolicies getPolicy listWebhooks getAtRisk"),
    ("operate", [401, 403, 403, 403, 403, 200], "putUser deleteUser putGroup deleteGroup putPolicy deletePolicy"),
    ("account", [401, 200, 200, 200, 200, 200], "listOwnRefusals"),
    ("account", [401, 403, 403, 200, 200, 200], "listNamespaceWebhooks listNamespaceActivity listNamespaceRefusals"),
    ("view", [401, 200, 403, 200, 200, 200], "listPulls"),
    // This webhook is the operators'.
    ("account", [401, 403, 403, 403, 200, 200], "getWebhook listDeliveries"),
    ("account", [401, 403, 403, 403, 403, 200], "putWebhook deleteWebhook testWebhook pauseWebhook resumeWebhook"),
    ("account", [401, 403, 403, 403, 403, 200], "redeliverEvents replayEvents discardEvents rotateWebhookSecret"),
    ("operate", [401, 403, 403, 403, 403, 200], "setCordon setPause putRateLimit deleteRateLimit"),
    ("operate", [401, 403, 403, 403, 403, 200], "setMemberCordon setMemberPause"),
    ("view", [401, 403, 403, 403, 200, 200], "listUpstreams getUpstream listImports getImport listMirrors getMirror"),
    ("view", [401, 403, 403, 403, 200, 200], "listExports listSites listRateLimits getRateLimit"),
    ("account", [401, 200, 200, 200, 200, 200], "listNamespaces"),
    ("account", [401, 403, 403, 200, 200, 200], "getNamespace getTeamPolicy getTeamGate"),
    ("account", [401, 403, 403, 200, 403, 200], "putTeamPolicy deleteTeamPolicy putTeamGate deleteTeamGate"),
    ("operate", [401, 403, 403, 403, 403, 200], "createNamespace deleteNamespace"),
    // No role gives the permission `scan`.
    ("account", [401, 403, 403, 403, 403, 403], "claimScanJobs extendScanJob submitScanResults getScanDocument"),
    ("account", [401, 403, 403, 403, 403, 403], "checkScanDatabase"),
    ("view", [401, 403, 403, 403, 200, 200], "getScanStatus"),
    ("operate", [401, 403, 403, 403, 403, 200], "putScanDatabase retryScans"),
    // No advisory database is set.
    ("view", [401, 403, 403, 403, 404, 404], "getScanDatabase"),
    ("operate", [401, 403, 403, 403, 403, 404], "deleteScanDatabase"),
    ("operate", [401, 403, 403, 403, 403, 409], "acceptScanDatabase"),
    // Robots have no password.
    ("account", [401, 200, 409, 200, 409, 409], "changePassword"),
    ("account", [401, 403, 403, 200, 200, 200], "listNamespaceMembers listNamespaceGroups listNamespaceRobots"),
    ("account", [401, 403, 403, 200, 200, 200], "listNamespaceIssuers"),
    ("view", [401, 403, 403, 403, 200, 200], "listCiIssuers"),
    ("operate", [401, 403, 403, 403, 403, 200], "approveCiIssuer withdrawCiIssuer"),
    ("anyone", [200; 6], "listGates"),
    ("anyone", [404, 404, 200, 200, 200, 200], "getGate getVerdict"),
    ("view", [401, 403, 403, 403, 200, 200], "listSigners getSigner listGateOverrides"),
    ("operate", [401, 403, 403, 403, 403, 200], "putSigner deleteSigner putGate deleteGate"),
    ("operate", [401, 403, 403, 403, 403, 200], "putGateOverride deleteGateOverride"),
    ("view", [401, 403, 403, 403, 200, 200], "listBlocks getBlock"),
    ("operate", [401, 403, 403, 403, 403, 200], "createBlock deleteBlock"),
    ("anyone", [404, 404, 200, 200, 200, 200], "listDerivedImages"),
    ("account", [401, 200, 200, 200, 200, 200], "listReporters"),
    // This reporter is the operators'.
    ("account", [401, 404, 404, 404, 200, 200], "listDeployedImages"),
    ("account", [401, 404, 404, 404, 403, 200], "deleteReporter"),
    // In the other namespace, the report matches no image.
    ("account", [401, 409, 403, 200, 403, 200], "reportDeployedImages"),
    // The role is not enough without a grant to pull.
    ("operate", [401, 403, 403, 403, 403, 403], "exportImages"),
    ("operate", [401, 403, 403, 403, 403, 200], "putUpstream deleteUpstream warmUpstream putImport cancelImport"),
    ("operate", [401, 403, 403, 403, 403, 200], "planImport syncImport verifyImport cutoverImport finishImport"),
    ("operate", [401, 403, 403, 403, 403, 200], "pauseImport resumeImport putMirror deleteMirror syncMirror"),
    ("operate", [401, 403, 403, 403, 403, 200], "pauseMirror resumeMirror deleteSite"),
];

/// The statuses if the path names a team's robot, group or webhook, or a grant to its group.
const EXPECTED_FOR_TEAMS: &[([u16; 6], &str)] = &[
    ([401, 404, 404, 200, 200, 200], "getRobot getGrant"),
    ([401, 403, 403, 200, 200, 200], "getGroup getWebhook listDeliveries"),
    ([401, 403, 403, 200, 403, 200], "putRobot renewRobot deleteRobot putGroup deleteGroup putGrant deleteGrant"),
    ([401, 403, 403, 200, 403, 200], "putWebhook deleteWebhook testWebhook pauseWebhook resumeWebhook"),
    ([401, 403, 403, 200, 403, 200], "redeliverEvents replayEvents discardEvents rotateWebhookSecret"),
];

/// Creates a team robot, a team group with a grant, and a team webhook, each named `TEAM/own`.
async fn add_team_resources(fixture: &Fixture, admin: &Api, team: &str) {
    for (path, body) in [
        ("/robots/TEAM%2Fown", json!({ "permissions": ["pull"] })),
        ("/groups/TEAM%2Fown", json!({ "members": [format!("{team}/own")] })),
        ("/grants/TEAM/@TEAM%2Fown", json!({ "permissions": ["push"] })),
        ("/webhooks/TEAM%2Fown", json!({ "url": format!("{}/own", fixture.receiver.url) })),
    ] {
        admin.create(&path.replace("TEAM", team), body).await;
    }
}

/// Adds an upstream, an import, a mirror and a site, and leaves them idle. The other registry listens until it is
/// dropped.
async fn add_remotes(fixture: &Fixture, name: &str) -> SourceRegistry {
    let source = source_with_image().await;
    for (kind, prefix) in [("upstreams", "cache"), ("imports", "imported"), ("mirrors", "mirrored")] {
        let path = format!("/{kind}/{name}");
        fixture.operator.create(&path, remote(&source, json!({ "prefix": prefix }))).await;
        fixture.await_idle(&path).await;
    }
    fixture.operator.expect(200, HttpRequest::new(Method::GET, format!("/v2/_events?site={name}"))).await;
    await_items(&fixture.operator, "/sites", |sites| !sites.is_empty()).await;
    source
}

async fn await_delivered(fixture: &Fixture) {
    wait::until("the webhooks to catch up", WAIT_TIMEOUT, || async {
        let shown = fixture.owner.client().show_webhooks(admin::ShowWebhooksRequest {}).await;
        let webhooks = shown.map_err(|status| status.to_string())?.webhooks;
        webhooks.into_iter().find(|webhook| webhook.behind != 0).map_or(Ok(()), |webhook| Err(webhook.name))
    })
    .await;
}

/// The operations on what [`add_team_resources`] creates.
async fn team_operations(fixture: &Fixture, team: &str) -> Vec<Operation> {
    let paths = [
        ("/robots/TEAM-dev+ci", "/robots/TEAM%2Fown"),
        ("/groups/TEAM", "/groups/TEAM%2Fown"),
        ("/grants/TEAM/@TEAM", "/grants/TEAM/@TEAM%2Fown"),
        ("/webhooks/TEAM", "/webhooks/TEAM%2Fown"),
    ];
    let paths = paths.map(|(from, to)| (from.replace("TEAM", team), to.replace("TEAM", team)));
    let mut operations = Vec::new();
    for mut operation in tenants::operations(&fixture.operator, team).await {
        let Some((from, to)) = paths.iter().find(|(from, _)| operation.request.path.contains(from)) else { continue };
        operation.request.path = operation.request.path.replace(from, to);
        if operation.id == "putGroup" {
            // A team group takes no robot of the operators.
            let members = json!({ "members": ["payments-dev"] });
            operation.request = request(&format!("PUT {}", operation.request.path), &members);
        }
        operations.push(operation);
    }
    operations
}

/// Describes each answer that does not have the expected status.
async fn wrong_answers(operation: &Operation, callers: &[Api], statuses: [u16; 6]) -> Vec<String> {
    let mut wrong = Vec::new();
    for ((name, caller), status) in CALLERS.iter().zip(callers).zip(statuses) {
        // An allowed change is only tried as a dry run, so that the next caller finds the same state.
        for request in [operation.dry_run()].into_iter().chain((status != 200).then(|| operation.request.clone())) {
            let line = format!("{} {}", operation.id, request.path);
            let response = caller.send(request).await;
            if response.status != status {
                wrong.push(format!("{line} as {name}: {} {}", response.status, response.text()));
            }
        }
    }
    wrong
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_admits_only_the_expected_callers() {
    let fixture = Fixture::start().await;
    let (admin, other) = (fixture.add_tenant("payments").await, fixture.add_tenant("web").await);
    let (reader, auditor, operator) =
        (fixture.add_robot("reader").await, fixture.add_robot("auditor").await, fixture.add_robot("ops").await);
    fixture.grant("reader", "pull", "payments").await;
    fixture.set_role("auditor", "view").await;
    fixture.set_role("ops", "operate").await;
    let _source = add_remotes(&fixture, "payments").await;
    add_team_resources(&fixture, &admin, "payments").await;
    add_gate(&fixture.operator, "payments").await;
    tenants::add_block_and_reporter(&fixture.operator, "payments").await;
    let callers = [fixture.anonymous(), other, reader, admin, auditor, operator];
    let operations = tenants::operations(&fixture.operator, "payments").await;
    let listed: BTreeSet<_> = EXPECTED.iter().flat_map(|(_, _, ids)| ids.split(' ')).collect();
    assert_eq!(BTreeSet::from_iter(operations.iter().map(|operation| &*operation.id)), listed, "update EXPECTED");
    let (audited, mut wrong) = (fixture.operator.get("/audit").await, Vec::new());
    for operation in &operations {
        let (access, statuses, _) =
            EXPECTED.iter().find(|(_, _, ids)| ids.split(' ').any(|id| id == operation.id)).unwrap();
        assert_eq!(operation.access, *access, "{}", operation.id);
        wrong.extend(wrong_answers(operation, &callers, *statuses).await);
    }
    let of_team = team_operations(&fixture, "payments").await;
    assert_eq!(of_team.len(), EXPECTED_FOR_TEAMS.iter().flat_map(|(_, ids)| ids.split(' ')).count());
    for operation in &of_team {
        let (statuses, _) =
            EXPECTED_FOR_TEAMS.iter().find(|(_, ids)| ids.split(' ').any(|id| id == operation.id)).unwrap();
        wrong.extend(wrong_answers(operation, &callers, *statuses).await);
    }
    assert!(wrong.is_empty(), "{}", wrong.concat());
    assert_eq!(fixture.operator.get("/audit").await["items"], audited["items"], "a dry run or refusal had an effect");
    let impostor = fixture.login("ops", "a wrong secret");
    for operation in operations {
        impostor.expect(401, operation.request).await;
    }
    fixture.stop().await;
}

/// The answers, without the cluster's revision and the fields that follow the clock or a node's claim.
async fn answers(caller: &Api, requests: &[HttpRequest]) -> Vec<String> {
    let mut answers = Vec::new();
    for request in requests {
        let response = caller.send(request.clone()).await;
        let volatile =
            ["revision", "checked_ago_ms", "expires_in_ms", "window_start_ms", "since_ms", "owner", "owner_member"];
        let body = without(json_of(&response), &volatile);
        let headers = [response.header("etag"), response.header("link")];
        answers.push(format!("{} {}: {} {headers:?} {body}", request.method, request.path, response.status));
    }
    answers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn answers_do_not_change_with_the_data_of_other_tenants() {
    let fixture = Fixture::start().await;
    fixture.operator.call(200, "PUT /policies/_", json!({ "quota": { "tags": 1000 } })).await;
    let tenant = fixture.add_tenant("payments").await;
    let mut requests = Vec::new();
    for team in ["payments", "payments-eu"] {
        let of_team = team_operations(&fixture, team).await;
        for operation in tenants::operations(&fixture.operator, team).await.into_iter().chain(of_team) {
            requests.extend([operation.dry_run(), operation.dry_run().header("if-match", "*")]);
        }
    }
    let by_digest = format!("/search?q={}", Image::new(2, &[100]).manifest.digest);
    let paths = [
        "/repositories?limit=1",
        "/repositories?prefix=payments-eu",
        "/usage?limit=1",
        "/usage?prefix=payments-eu",
        "/search?q=v1&limit=1",
        &by_digest,
        "/trash?limit=1",
        "/robots?limit=1",
        "/robots?owner=payments-eu-dev",
        "/grants?limit=1",
        "/grants?grantee=payments-eu/own",
        "/namespaces?limit=1",
        "/events?kind=repository-created&limit=1",
    ];
    requests.extend(paths.map(|path| request(&format!("GET {path}"), &Value::Null)));
    requests.push(request("PUT /groups/payments%2Fown?dry_run=true", &json!({ "members": ["payments-eu/own"] })));
    requests.push(request("PUT /grants/payments/payments-eu%2Fown?dry_run=true", &json!({ "permissions": ["pull"] })));
    add_team_resources(&fixture, &tenant, "payments").await;
    add_gate(&fixture.operator, "payments").await;
    await_delivered(&fixture).await;
    let observe = async || [answers(&tenant, &requests).await, answers(&fixture.anonymous(), &requests).await].concat();
    let before = observe().await;
    // One sorts before the tenant, and one starts with its name.
    for team in ["analytics", "payments-eu"] {
        let admin = fixture.add_tenant(team).await;
        add_team_resources(&fixture, &admin, team).await;
        add_gate(&fixture.operator, team).await;
    }
    let changed = before.iter().zip(observe().await).filter(|(before, after)| *before != after);
    let changed: String = changed.map(|(before, after)| format!("- {before}\n+ {after}\n")).collect();
    assert!(changed.is_empty(), "{changed}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_cannot_widen_their_own_rights() {
    let fixture = Fixture::start().await;
    let tenant = fixture.add_tenant("payments").await;
    for (line, body) in [
        ("PUT /robots/payments-dev+ci", json!({ "groups": ["operators"] })),
        ("PUT /robots/payments-dev+new", json!({ "groups": ["operators"] })),
        ("PUT /robots/payments-dev+new", json!({ "ttl_ms": 400 * 86_400_000_u64 })),
        ("PUT /grants/_/payments-dev", json!({ "permissions": ["pull"] })),
        ("PUT /grants/payments/payments-dev", json!({ "permissions": ["scan"] })),
        ("PUT /grants/payments/payments-dev+ci", json!({ "permissions": ["bypass"] })),
        ("PUT /grants/payments/*", json!({ "permissions": ["push"] })),
    ] {
        tenant.call(403, line, body).await;
    }
    let created = tenant.create("/robots/payments-dev+new", json!({})).await;
    tenant.create("/grants/_/payments-dev+new", json!({ "permissions": ["admin"] })).await;
    let robot = fixture.login("payments-dev+new", created["result"]["secret"].as_str().unwrap());
    assert_eq!(robot.get("/whoami").await["may_pull"], json!(["payments"]));
    robot.call(404, "GET /grants/_/tests", Value::Null).await;
    fixture.stop().await;
}
