//! Corruption in a region's replicated state.

use bytes::Bytes;
use consensus::Origin;
use domain::{Digest, RepositoryName, Tag};
use state::command::{Command, PutManifest};

use crate::blob_api::digest;
use crate::cluster::TestCluster;

/// A manifest whose stored body does not match its digest is never served.
pub(crate) async fn corrupt_manifest_is_not_served(cluster: &TestCluster) {
    let (original, flipped) = (br#"{"schemaVersion":2}"#, br#"{"schemaVersion":3}"#);
    let original_digest = digest(original);
    let corrupt = PutManifest {
        repository: RepositoryName::parse("damaged/one").unwrap(),
        digest: Digest::parse(&original_digest).unwrap(),
        media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
        body: Bytes::from_static(flipped),
        children: Vec::new(),
        subject: None,
        artifact_type: None,
        annotations: None,
        tags: vec![Tag::parse("v1").unwrap()],
        precondition: None,
    };
    // The state machine does not verify digests, because the registry does that before proposing.
    let put = Command::PutManifest(Box::new(corrupt));
    cluster.metadata(0).propose(Origin::new("test"), put).await.unwrap();
    for reference in ["v1", &original_digest] {
        let path = format!("/v2/damaged/one/manifests/{reference}");
        cluster.request_to(0, "GET", &path).send().await.error(503, "UNAVAILABLE");
    }
}
