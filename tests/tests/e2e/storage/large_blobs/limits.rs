//! A blob whose announced length cannot fit is refused before its bytes are sent.

use domain::limits::BLOB_BYTES_MAX;
use futures_util::stream;
use http::{Method, StatusCode};
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options};
use tests::content::sha256;
use tests::image::Image;
use tests::registry::{Registry, with_digest};

/// Announces `length` bytes, and sends none.
async fn announce(registry: &Registry, method: &Method, length: u64) -> HttpResponse {
    let location = registry.start_upload("app").await.expect("an upload opens");
    let path = match *method {
        Method::POST => with_digest("/v2/app/blobs/uploads/", &sha256(b"large")),
        Method::PUT => with_digest(&location, &sha256(b"large")),
        _ => location,
    };
    let request = HttpRequest::new(method.clone(), path).header("content-length", length.to_string());
    let response = registry.open_stream(request, stream::pending()).await.expect("the node responds without the body");
    response.read_all().await.expect("the response is complete")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn length_above_the_limit_or_the_free_space_is_refused_before_the_body() {
    let cluster = Cluster::start(1, Options::default()).await;
    let disk = rustix::fs::statvfs(cluster.directory()).expect("the file system has a size");
    let disk_bytes = disk.f_blocks * disk.f_frsize;
    for method in [Method::POST, Method::PATCH, Method::PUT] {
        let response = announce(&cluster.at(0), &method, BLOB_BYTES_MAX + 1).await;
        assert_eq!(response.status, StatusCode::PAYLOAD_TOO_LARGE, "{method}: {}", response.text());
        if disk_bytes <= BLOB_BYTES_MAX {
            let response = announce(&cluster.at(0), &method, disk_bytes).await;
            assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{method}: {}", response.text());
            assert!(response.text().contains("full"), "{method}: {}", response.text());
        }
    }
    cluster.at(0).push_image("app", "v1", &Image::new(1, &[2_000_000])).await.expect("smaller blobs still fit");
    cluster.finish().await;
}
