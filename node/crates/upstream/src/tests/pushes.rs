//! Uploads, mounts and the referrers tag.

use futures_util::stream::{self, StreamExt as _};

use super::*;
use crate::Descriptor;

#[tokio::test]
async fn refused_mount_becomes_a_single_request_upload() {
    let server = Server::start(|request| reply([403, 202, 201][request.index], "location: /session?state=a%3D", ""));
    let client = server.client();
    let upload = client.start_upload(&app(), &digest(b"ab"), Some(&app())).await.unwrap().unwrap();
    client.finish_upload(upload, 2, stream::iter(["a", "b"].map(|text| Ok(text.into()))).boxed()).await.unwrap();
    let put = server.requests().pop().unwrap();
    assert!(put.is("PUT /session?state=a%3D&digest=sha256") && put.body == b"ab", "{put:?}");
}

#[tokio::test]
async fn stalled_upload_times_out() {
    let server = Server::start(|_| reply(202, "location: /session", ""));
    let upload = server.client().start_upload(&app(), &digest(b"ab"), None).await.unwrap().unwrap();
    let client = server.client_with_timeout(Duration::from_millis(50));
    assert_fails(client.finish_upload(upload, 2, stream::pending().boxed()).await, ErrorKind::Unavailable, "stalled");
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
