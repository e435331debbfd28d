//! Tests the HTTP API against real services. The OCI conformance cases run on one region, and again on three regions
//! with requests sent round-robin. The responses must be the same.
//!
//! Tests of validation and refusals use the whole node in [`fixture`], which costs less than a process and the CLI.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod accounts;
mod ambiguous_input;
mod anonymous_clients;
mod blob_api;
mod blocks;
mod client;
mod cluster;
mod concurrent_copies;
mod consent;
mod console;
mod corruption;
mod deployed_images;
mod event_reference;
mod failover;
mod false_protections;
mod fixture;
mod image_marks;
mod limits;
mod listings;
mod login;
mod malformed_input;
mod management_api;
mod manifests;
mod mirror_clients;
mod namespaces;
mod orphans;
mod paging;
mod pulls;
mod refused_pushes;
mod remotes;
mod shared_quotas;
mod short_digests;
mod tag_moves;
mod tenant_isolation;
mod trash;
mod uploads;
mod upstream_answers;

use std::time::Duration;

use cluster::{ClusterOptions, TestCluster};
use node_http::Settings;

async fn run_conformance_cases(cluster: &TestCluster) {
    blob_api::all(cluster).await;
    uploads::all(cluster).await;
    manifests::all(cluster).await;
    listings::all(cluster).await;
    event_reference::recorded_events_have_documented_fields(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn single_region_conforms() {
    let cluster = TestCluster::start(1).await;
    run_conformance_cases(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_final_put_succeeds_after_replica_is_replaced() {
    let cluster = TestCluster::start(1).await;
    orphans::retry_after_replica_replaced(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_blob_is_removed_and_corrupt_manifest_is_withheld() {
    let cluster = TestCluster::start(1).await;
    orphans::rejected_upload_is_removed(&cluster).await;
    corruption::corrupt_manifest_is_not_served(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_final_put_does_not_wait_for_owner() {
    let registry = registry::Config { owner_wait_max: Duration::from_mins(10), ..registry::Config::default() };
    let cluster = TestCluster::start_with_options(2, ClusterOptions { registry, ..ClusterOptions::default() }).await;
    uploads::final_put_with_stalled_owner(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn uploads_start_during_failover() {
    let options = ClusterOptions { failover_wait_ms_max: Some(u64::from(u32::MAX)), ..ClusterOptions::default() };
    let cluster = TestCluster::start_with_options(3, options).await;
    failover::uploads_wait_for_election(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_does_not_wait_for_quorum() {
    let options = ClusterOptions { failover_wait_ms_max: Some(u64::from(u32::MAX)), ..ClusterOptions::default() };
    let cluster = TestCluster::start_with_options(2, options).await;
    failover::shutdown_fails_waiting_upload(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn stalled_region_gives_unknown_outcome_and_no_log_growth() {
    let registry = registry::Config { durability_wait_max: Duration::from_millis(500), ..registry::Config::default() };
    let cluster = TestCluster::start_with_options(2, ClusterOptions { registry, ..ClusterOptions::default() }).await;
    uploads::cancel_with_stalled_owner(&cluster).await;
    manifests::waiting_manifest_is_logged_once(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orphaned_replicas_are_swept_repeatedly() {
    let replication = replication::Config { sweep_after_ms: 200, ..replication::Config::default() };
    let cluster = TestCluster::start_with_options(1, ClusterOptions { replication, ..ClusterOptions::default() }).await;
    orphans::orphans_are_swept(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_are_enforced() {
    let settings = Settings {
        pushes_max: 2,
        queue_time_max: Duration::from_secs(2),
        body_idle_max: Duration::from_hours(1),
        ..Settings::default()
    };
    let cluster = TestCluster::start_with(1, settings).await;
    limits::all(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_bodies_time_out() {
    let settings = Settings { pushes_max: 2, body_idle_max: Duration::from_millis(500), ..Settings::default() };
    let cluster = TestCluster::start_with(1, settings).await;
    limits::idle_bodies(&cluster).await;
    limits::idle_bodies_free_their_slots(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn waiting_requests_do_not_block_others() {
    let cluster = TestCluster::start_with(2, Settings { waiters_max: 1, ..Settings::default() }).await;
    limits::waiters(&cluster).await;
    uploads::idle_clients(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn three_regions_behave_as_one_registry() {
    let options = ClusterOptions { failover_wait_ms_max: Some(3_000), ..ClusterOptions::default() };
    let cluster = TestCluster::start_with_options(3, options).await;
    run_conformance_cases(&cluster).await;
    manifests::if_match_any_with_concurrent_writes(&cluster).await;
    manifests::local_durability_waits_for_remote_blob(&cluster).await;
    uploads::owner_down(&cluster).await;
    limits::without_quorum(&cluster).await;
    cluster.stop().await;
}
