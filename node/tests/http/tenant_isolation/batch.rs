//! Each call of a batch has its own checks, result and audit record.

use prost::Message as _;
use proto::admin::{Actions, BatchRequest, BatchedCall, SetGrantRequest};
use proto::rpc::BATCH_CALLS_MAX;
use tests::api::Api;

use super::rpc::post;
use crate::fixture::Fixture;

/// The numbers of gRPC status codes.
const OK: i32 = 0;
const INVALID_ARGUMENT: i32 = 3;
const PERMISSION_DENIED: i32 = 7;

fn grant(prefix: &str) -> BatchedCall {
    let actions = Some(Actions { pull: true, ..Actions::default() });
    let request =
        SetGrantRequest { prefix: prefix.to_owned(), grantee: "reader".to_owned(), actions, ..Default::default() };
    BatchedCall { method: "SetGrant".to_owned(), request: request.encode_to_vec().into() }
}

fn empty(method: &str) -> BatchedCall {
    BatchedCall { method: method.to_owned(), ..BatchedCall::default() }
}

/// Returns the code of each call, or `None` if it was skipped.
async fn send(caller: &Api, calls: Vec<BatchedCall>, stop_at_failure: bool) -> Vec<Option<i32>> {
    let response = caller.send(post("Batch", BatchRequest { calls, stop_at_failure }.encode_to_vec())).await;
    assert_eq!(response.status, 200, "{}", String::from_utf8_lossy(&response.body));
    let results = proto::admin::BatchResponse::decode(&response.body[..]).expect("a response").results;
    results.iter().map(|result| (!result.skipped).then_some(result.code)).collect()
}

async fn audited(fixture: &Fixture, text: &str) -> usize {
    let audit = fixture.operator.get("/audit?limit=100").await;
    audit["items"].as_array().expect("records").iter().filter(|record| record.to_string().contains(text)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_is_authorized_and_audited_by_itself() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_tenant("payments").await;
    let calls = vec![grant("payments/batched-a"), grant("web/batched"), grant("payments/batched-b"), empty("Cordon")];
    assert_eq!(send(&lead, calls, false).await, [OK, PERMISSION_DENIED, OK, PERMISSION_DENIED].map(Some));
    assert_eq!([audited(&fixture, "payments/batched").await, audited(&fixture, "web/batched").await], [2, 0]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failure_can_skip_the_calls_that_have_not_started() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_tenant("payments").await;
    let calls = vec![grant("web"), grant("payments/batched")];
    assert_eq!(send(&lead, calls, true).await, [Some(PERMISSION_DENIED), None]);
    assert_eq!(audited(&fixture, "payments/batched").await, 0);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_has_no_listings_no_batches_and_a_limit() {
    let fixture = Fixture::start().await;
    let calls = Vec::from(["ListRepositories", "Batch", "Leave", "Unknown"].map(empty));
    assert_eq!(send(&fixture.operator, calls, false).await, [Some(INVALID_ARGUMENT); 4]);
    let too_many = BatchRequest { calls: vec![grant("team"); BATCH_CALLS_MAX + 1], stop_at_failure: false };
    fixture.operator.expect(400, post("Batch", too_many.encode_to_vec())).await;
    fixture.stop().await;
}
