//! Blobs that are stored on disk but recorded in the metadata late or never.

use blobs::handle::{CommittedBlob, Pin, SessionKey};
use consensus::Origin;
use domain::{Blake3Root, Digest, ReplicaId, RepositoryName};
use state::command::Command;

use crate::blob_api::{bytes, digest};
use crate::cluster::TestCluster;
use crate::limits::TIMEOUT;

const REPOSITORY: &str = "p/one";

async fn record(cluster: &TestCluster, stored: CommittedBlob) {
    let CommittedBlob { digest, size, root, copy: replica } = stored;
    let claim = cluster.metadata(0).claim().unwrap();
    let repository = RepositoryName::parse(REPOSITORY).unwrap();
    let command = Command::RecordBlob { repository, digest, size, root, claim, replica, is_repair: false };
    cluster.metadata(0).propose(Origin::new("test"), command).await.unwrap();
}

/// Uploads a blob and stores it without recording it.
async fn store_unrecorded(cluster: &TestCluster, content: &[u8]) -> (String, SessionKey, CommittedBlob, Pin) {
    let response = cluster.request_to(0, "POST", &format!("/v2/{REPOSITORY}/blobs/uploads/")).send().await.expect(202);
    let uuid = response.header("docker-upload-uuid").unwrap().replace('-', "");
    let key = SessionKey(u128::from_str_radix(&uuid, 16).unwrap().to_be_bytes());
    let session = response.location();
    cluster.request_to(0, "PATCH", &session).body(content.to_vec()).send().await.expect(202);
    let (stored, pin) = cluster.blobs(0).complete(key, Digest::parse(&digest(content)).unwrap()).await.unwrap();
    (session, key, stored, pin)
}

async fn replicas(cluster: &TestCluster, digest: Digest) -> Vec<ReplicaId> {
    let found = cluster.blobs(0).inventory(None, 10_000).await.unwrap();
    found.into_iter().filter(|(blob, ..)| *blob == digest).map(|(_, copy, _)| copy).collect()
}

/// Retries a final PUT that was applied but whose response was lost, after another upload has replaced its replica.
pub(crate) async fn retry_after_replica_replaced(cluster: &TestCluster) {
    let content = bytes(30, 5000);
    let (session, _, stored, _pin) = store_unrecorded(cluster, &content).await;
    record(cluster, stored).await;
    let monolithic = format!("/v2/p/two/blobs/uploads/?digest={}", digest(&content));
    cluster.request_to(0, "POST", &monolithic).body(content.clone()).send().await.expect(201);
    let again =
        cluster.request_to(0, "PUT", &format!("{session}?digest={}", digest(&content))).send().await.expect(201);
    cluster.get(&again.location()).await.expect(200).has_body(&content);
}

/// A monolithic upload that `apply` rejects leaves nothing on disk.
pub(crate) async fn rejected_upload_is_removed(cluster: &TestCluster) {
    let content = bytes(31, 5000);
    let blob_digest = Digest::parse(&digest(&content)).unwrap();
    // A conflicting root hash is a rejection that can be triggered on a healthy node.
    let other = CommittedBlob { digest: blob_digest, size: 5000, root: Blake3Root([7; 32]), copy: ReplicaId([7; 16]) };
    record(cluster, other).await;
    let monolithic = format!("/v2/p/two/blobs/uploads/?digest={blob_digest}");
    cluster.request_to(0, "POST", &monolithic).body(content.clone()).send().await.error(500, "UNKNOWN");
    assert_eq!(replicas(cluster, blob_digest).await, []);
}

/// Orphaned replicas are swept periodically, not only at startup.
pub(crate) async fn orphans_are_swept(cluster: &TestCluster) {
    // A second file of a recorded blob does not count against the budget for unknown files.
    let (_, _, recorded, _pin) = store_unrecorded(cluster, &bytes(33, 5000)).await;
    record(cluster, recorded).await;
    for seed in [32, 33] {
        let (_, key, stored, pin) = store_unrecorded(cluster, &bytes(seed, 5000)).await;
        cluster.blobs(0).finish_upload(key).await;
        drop(pin);
        let deadline = runtime::clock::now() + TIMEOUT;
        while replicas(cluster, stored.digest).await.contains(&stored.copy) {
            assert!(runtime::clock::now() < deadline, "the orphaned replica was not swept");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
}
