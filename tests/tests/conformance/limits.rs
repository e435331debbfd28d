//! Cases that need small limits: overload, and expiry of abandoned uploads.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Method;
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::wait;
use tokio::task::JoinSet;

use crate::harness::{ALGORITHMS, OCTET_STREAM, ResponseAssertions, cases};

/// The limit on concurrent pushes.
const PUSHES_MAX: usize = 4;

/// A low push limit, a short time in the queue, and a short upload expiry.
pub(crate) fn options() -> Options {
    let settings = vec![
        ("http.pushes_max", PUSHES_MAX.to_string()),
        ("writes.response_max", "\"8s\"".to_owned()),
        ("upload.expiry", "\"1s\"".to_owned()),
    ];
    Options { settings, ..Options::default() }
}

cases! {
    async fn excess_pushes_are_429_while_pulls_continue(env) {
        let repository = env.repository();
        let mut uploads: JoinSet<()> = JoinSet::new();
        for _ in 0..PUSHES_MAX {
            let location = env.start_upload(&repository).await;
            let client = env.new_client();
            uploads.spawn(async move {
                // The previous request holds its permit until its response is sent, so this one may get a 429 and must
                // retry.
                loop {
                    let request = HttpRequest::new(Method::PATCH, location.clone()).header("content-type", OCTET_STREAM);
                    let body = stream::iter([Bytes::from_static(b"the first bytes of many")]).chain(stream::pending());
                    drop(client.open_stream(request, body).await);
                    wait::retry_pause().await;
                }
            });
        }
        let path = format!("/v2/{repository}/blobs/uploads/");
        let response: HttpResponse = wait::until("all push permits to be in use", WAIT_TIMEOUT, || async {
            let response = env.send(HttpRequest::new(Method::POST, path.clone())).await;
            if response.status == 202 { Err("a permit is still free".to_owned()) } else { Ok(response) }
        })
        .await;
        env.get("/v2/_catalog").await.is(200);
        let response = response.refused(429, "TOOMANYREQUESTS");
        let seconds: u64 = response.header("retry-after").parse().expect("Retry-After is a number of seconds");
        assert!(seconds > 0);
        uploads.shutdown().await;
        wait::until("the push permits to be released", WAIT_TIMEOUT, || async {
            let response = env.send(HttpRequest::new(Method::POST, path.clone())).await;
            if response.status == 202 { Ok(()) } else { Err(response.status.to_string()) }
        })
        .await;
    }

    async fn abandoned_session_expires_and_frees_staging(env) {
        let repository = env.repository();
        let location = env.start_upload(&repository).await;
        let location = env.patch(&location, 0, &env.bytes(300_000)).await.is(202).location();
        let staged = || async {
            let cluster = env.cluster.read().await;
            cluster.regions[0].files("/staging/")
        };
        let before = staged().await;
        assert!(before.len() >= 2, "a session has files: {before:?}");
        wait::until("the session to expire", WAIT_TIMEOUT, || async {
            // Cluster time advances sooner while the log receives writes.
            env.push(&repository, b"{}", ALGORITHMS[0]).await;
            let response = env.get(&location).await;
            if response.status == 404 { Ok(()) } else { Err(response.status.to_string()) }
        })
        .await;
        env.patch(&location, 0, b"bytes").await.refused(404, "BLOB_UPLOAD_UNKNOWN");
        env.get(&location).await.refused(404, "BLOB_UPLOAD_UNKNOWN");
        wait::until("the staging files to be deleted", WAIT_TIMEOUT, || async {
            let after = staged().await;
            let left: Vec<_> = before.iter().filter(|path| after.contains(path)).collect();
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
    }
}
