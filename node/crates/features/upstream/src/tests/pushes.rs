//! Manifest pushes, deletions and the referrers tag.

use super::*;
use crate::Descriptor;

#[tokio::test]
async fn deletion_answered_with_404_counts_only_if_the_manifest_is_gone() {
    assert_eq!(Server::start(|_| reply(404, "", "")).client().delete_manifest(&app(), &latest()).await, Ok(()));
    let client = Server::start(|request| reply(if request.is("DELETE") { 404 } else { 200 }, "", "{}")).client();
    assert_fails(client.delete_manifest(&app(), &latest()).await, ErrorKind::Rejected, "does not allow");
}

#[tokio::test]
async fn changed_manifest_fails_the_push() {
    let client = Server::start(|_| reply(201, &format!("docker-content-digest: {}", digest(b"")), "")).client();
    assert_fails(client.put_manifest(&app(), &latest(), "a/b", "{}".into()).await, ErrorKind::Invalid, "changed");
}

#[tokio::test]
async fn referrers_tag_lists_each_current_referrer_once() {
    let mut stored = Vec::new();
    let server = Server::start(move |request| {
        if request.is("PUT") {
            stored.clone_from(&request.body);
        }
        reply(if request.head.contains("/manifests/sha256-") && !stored.is_empty() { 200 } else { 404 }, "", &stored)
    });
    let (client, subject) = (server.client(), digest(b""));
    let entry = |body| Descriptor {
        digest: digest(body),
        media_type: "a/b".into(),
        size: 1,
        artifact_type: None,
        annotations: None,
    };
    for body in [b"a", b"b", b"b"] {
        client.add_to_referrers_tag(&app(), &subject, entry(body)).await.unwrap();
    }
    client.remove_from_referrers_tag(&app(), &subject, &digest(b"a")).await.unwrap();
    assert_eq!(client.referrers(&app(), &subject).await.unwrap(), [entry(b"b")]);
}
