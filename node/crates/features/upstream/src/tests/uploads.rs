//! Mounts, and uploads to registries that limit or interrupt them.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _};

use super::*;
use crate::{BlobReader, UploadLimit};

const SIZE: usize = 40_000;

fn content() -> Vec<u8> {
    (0..=250).cycle().take(SIZE).collect()
}

enum TestBlob {
    Intact,
    Stalled,
    Unreadable,
}

impl BlobReader for TestBlob {
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, io::Result<BoxStream<'static, io::Result<Bytes>>>> {
        let part = Bytes::from(content()).slice(range.start as usize..range.end as usize);
        let body: BoxStream<'static, io::Result<Bytes>> = match self {
            TestBlob::Intact => stream::iter([Ok(part)]).boxed(),
            TestBlob::Stalled => stream::pending().boxed(),
            TestBlob::Unreadable => stream::iter([Err(io::Error::other("bad disk"))]).boxed(),
        };
        Box::pin(std::future::ready(Ok(body)))
    }
}

/// Checks each chunk's location and range, and the content at the end. `fault` may answer instead, and may change
/// what the session holds.
fn target(fault: impl Fn(&Received, &mut Vec<u8>) -> Option<Reply> + Send + 'static) -> Server {
    let mut stored = Vec::new();
    Server::start(move |request| {
        if let Some(answer) = fault(request, &mut stored) {
            return answer;
        }
        if request.is("POST") {
            stored.clear();
        } else if !request.is("GET") {
            let range = format!("{}-{}", stored.len(), (stored.len() + request.body.len()).saturating_sub(1));
            let is_in_order = request.is("PUT") || request.header("content-range") == range;
            if !is_in_order || request.parameter("state") != stored.len().to_string() {
                return reply(416, "", "");
            }
            stored.extend(&request.body);
        }
        if request.is("PUT") {
            let is_intact = request.parameter("digest") == digest(&stored).to_string();
            return reply(if is_intact { 201 } else { 400 }, "", "");
        }
        let headers = format!("location: /session?state={}|range: 0-{}", stored.len(), stored.len().saturating_sub(1));
        reply(202, &format!("{headers}|oci-chunk-min-length: 9000"), "")
    })
}

async fn start(client: &Client, mount_from: Option<&RepositoryName>) -> Result<Option<crate::Upload>, Error> {
    client.start_upload(&app(), &digest(&content()), SIZE as u64, mount_from).await
}

async fn upload(client: &Client, limit: &UploadLimit) -> Result<(), Error> {
    client.finish_upload(start(client, None).await?.expect("nothing is mounted"), &TestBlob::Intact, limit).await
}

fn body_lengths(server: &Server) -> Vec<usize> {
    server.requests().iter().map(|request| request.body.len()).filter(|length| *length > 0).collect()
}

#[tokio::test]
async fn blob_goes_in_one_request_by_default() {
    let server = target(|_, _| None);
    upload(&server.client(), &UploadLimit::default()).await.unwrap();
    assert_eq!((server.requests().len(), body_lengths(&server)), (2, vec![SIZE]));
}

#[tokio::test]
async fn size_limit_is_found_once() {
    let server = target(|request, _| (request.body.len() > 10_000).then(|| reply(413, "", "<html>")));
    let limit = UploadLimit::default();
    for _ in 0..2 {
        upload(&server.client(), &limit).await.unwrap();
    }
    let chunks = vec![9000, 9000, 9000, 9000, 4000];
    assert_eq!(body_lengths(&server), [vec![SIZE, 32_768, 16_384], chunks.clone(), chunks].concat());
}

#[tokio::test]
async fn failed_chunk_loses_no_earlier_chunk() {
    let server = target(|request, stored| match request.index {
        2 => Some(reply(429, "", "")),
        4 => {
            stored.extend(&request.body[..4000]);
            Some(reply(502, "", ""))
        }
        _ => None,
    });
    upload(&server.client(), &UploadLimit::new(10_000)).await.unwrap();
    assert_eq!(body_lengths(&server), [10_000, 10_000, 10_000, 10_000, 10_000, 6000]);
}

#[tokio::test]
async fn mount_that_fails_or_has_no_effect_becomes_an_upload() {
    for status in [201, 202, 403, 404, 500] {
        let server = target(move |request, _| match request.index {
            0 => Some(reply(status, "", "")),
            _ => request.is("HEAD").then(|| reply(404, "", "")),
        });
        assert!(start(&server.client(), Some(&app())).await.unwrap().is_some(), "{status}");
    }
}

#[tokio::test]
async fn only_a_blob_that_is_served_needs_no_upload() {
    for (head, get, expected) in
        [(200, 200, true), (200, 404, false), (200, 503, true), (401, 200, true), (500, 500, false)]
    {
        let server = Server::start(move |request| reply(if request.is("HEAD") { head } else { get }, "", "ab"));
        assert_eq!(server.client().has_blob(&app(), &digest(b"ab"), 2).await, Ok(expected), "{head} {get}");
    }
}

#[tokio::test]
async fn missing_repository_gets_advice() {
    let client = Server::start(|_| reply(404, "", r#"{"errors":[{"code":"NAME_UNKNOWN"}]}"#)).client();
    assert_fails(start(&client, None).await, ErrorKind::NotFound, "`app` to be created first");
}

#[tokio::test]
async fn blob_that_stalls_or_cannot_be_read_fails_the_upload() {
    for (blob, timeout_ms, reason) in [(TestBlob::Stalled, 50, "stalled"), (TestBlob::Unreadable, 10_000, "bad disk")] {
        let server = target(|_, _| None);
        let upload = start(&server.client(), None).await.unwrap().unwrap();
        let client = server.client_with_timeout(Duration::from_millis(timeout_ms));
        assert_fails(
            client.finish_upload(upload, &blob, &UploadLimit::default()).await,
            ErrorKind::Unavailable,
            reason,
        );
    }
}
