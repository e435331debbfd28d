//! Tests of the admin API, on a server without listeners.

use std::time::Duration;

use admin::policies::policy;
use domain::{Blake3Root, Digest, ReplicaId, RepositoryName, Revision};
use prost::Message as _;
use state::command::{Command, SetPolicy};
use tonic::Code;

use super::*;
use crate::server::tests::new_server;

async fn new_member(directory: &tempfile::TempDir) -> AdminService {
    let service = AdminService::new(new_server(directory.path()).0, &Request::default());
    service.init(types::InitRequest { region: "paris".into(), ..Default::default() }).await.unwrap();
    let mut request = Request::default();
    request.extensions_mut().insert(CallerIdentity::Operator { name: "operator".into(), role: Role::Own });
    AdminService::new(service.server, &request)
}

#[tokio::test]
async fn unjoined_node_reports_code_and_hint() {
    let directory = tempfile::tempdir().unwrap();
    let (server, _) = new_server(directory.path());
    server.open().await.unwrap();
    let service = AdminService::new(server, &Request::default());
    let status = node_status(&service.server);
    assert_eq!(status.problems, [types::Problem { code: "node_unjoined".into(), message: status.impaired[0].clone() }]);
    let error = service.run_gc(types::RunGcRequest {}).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    assert!(error.metadata().get_bin(proto::admin::HINT_KEY).is_some());
}

#[tokio::test]
async fn gc_run_reports_deletions_and_is_audited() {
    let directory = tempfile::tempdir().unwrap();
    let service = new_member(&directory).await;
    let services = service.server.phase.get().services().unwrap();
    let execute = async |command| services.execute(Origin::system(), command).await.unwrap();
    let run = async || service.run_gc(types::RunGcRequest {}).await.unwrap();
    execute(Command::RecordBlob {
        repository: RepositoryName::parse("app").unwrap(),
        digest: Digest::Sha256([1; 32]),
        size: 7,
        root: Blake3Root([2; 32]),
        claim: services.metadata.writes.wait_for_claim().await,
        replica: ReplicaId(Default::default()),
        is_repair: false,
    })
    .await;
    execute(Command::SetPolicy(SetPolicy { gc_grace_ms: Some(1_200_000), ..SetPolicy::default() })).await;
    let first = run().await;
    assert_eq!((first.links, first.blobs, first.gc_grace_ms), (0, 0, 1_200_000), "within the grace period");
    let mut runs = Vec::new();
    for _ in 0..3 {
        for _ in 0..25 {
            execute(Command::Tick { elapsed_ms: 60_000, hash_index: Revision(0), hash: [0; 32] }).await;
        }
        runs.push(run().await);
    }
    let totals = runs.iter().fold((0, 0, 0), |sum, run| (sum.0 + run.links, sum.1 + run.blobs, sum.2 + run.bytes));
    assert!(totals == (1, 1, 7) || runs.iter().any(|run| run.running), "{runs:?}");
    let audited = audit::show(&services, types::AuditRequest { action: "gc.run".into(), ..Default::default() }).await;
    assert_eq!(audited.unwrap().records.len(), 4);
    assert!(policy::show(&services, Default::default()).await.unwrap().next_retention_ms.is_some());
    assert!(retention::removals(&services, Default::default()).await.unwrap().next_retention_ms.is_some());
    service.server.close(Duration::from_secs(10)).await;
}

#[tokio::test]
async fn refusals_name_their_subject() {
    let directory = tempfile::tempdir().unwrap();
    let service = new_member(&directory).await;
    let leave = types::LeaveRequest { region: "paris".into(), ..Default::default() };
    let error = service.leave(leave).await.unwrap_err();
    assert!(error.message().contains("region paris"), "{error}");
    let policy = serde_json::json!({
        "immutable_tags": { "globs": ["v*"] },
        "retention": { "last": 1, "matching": ["stable", "a b"] },
    });
    let policy: types::SetPolicyRequest = serde_json::from_value(policy).unwrap();
    let error = service.unary("SetPolicy", policy.encode_to_vec().into()).await.unwrap_err();
    assert!(error.code() == Code::InvalidArgument && error.message().ends_with(": `a b`"), "{error}");
    service.server.close(Duration::from_secs(10)).await;
}
