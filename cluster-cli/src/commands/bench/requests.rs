//! The OCI distribution requests that the benchmarks send.

use bytes::Bytes;
use domain::digest::Algorithm;
use http::{StatusCode, header};
use ring::digest::{Context, SHA256};

use super::blob_generator::{Blob, finish_digest};
use super::http::{Body, Client, LOG_HINT, empty, full};
use super::target::path_and_query;
use crate::Failure;

/// More than any manifest that a benchmark pushes.
const MANIFEST_BYTES_MAX: usize = 4096;
const OCTET_STREAM: &str = "application/octet-stream";
pub(crate) const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// Performs a monolithic upload: a POST opens the session and one PUT completes it.
async fn push(client: &mut Client, repository: &str, digest: &str, size: usize, body: Body) -> Result<(), Failure> {
    let start_path = format!("/v2/{repository}/blobs/uploads/");
    let length = [("content-length", "0")];
    let headers = client.send_expecting("POST", &start_path, &length, empty(), StatusCode::ACCEPTED).await?;
    let location = headers.get(header::LOCATION).and_then(|value| value.to_str().ok());
    let location = location
        .ok_or_else(|| Failure::failed("the registry started an upload but returned no Location header", LOG_HINT))?;
    let path = path_and_query(location);
    let separator = if path.contains('?') { '&' } else { '?' };
    let complete_path = format!("{path}{separator}digest={digest}");
    let size = size.to_string();
    let headers = [("content-length", size.as_str()), ("content-type", OCTET_STREAM)];
    client.send_expecting("PUT", &complete_path, &headers, body, StatusCode::CREATED).await.map(drop)
}

pub(crate) async fn push_blob(client: &mut Client, repository: &str, blob: &Blob) -> Result<(), Failure> {
    push(client, repository, &blob.digest, blob.size(), blob.body()).await
}

/// Pushes `bytes` as a blob and returns the digest.
pub(crate) async fn push_bytes(client: &mut Client, repository: &str, bytes: Bytes) -> Result<String, Failure> {
    let digest = Algorithm::Sha256.digest(&bytes).to_string();
    push(client, repository, &digest, bytes.len(), full(bytes)).await?;
    Ok(digest)
}

/// Pulls a blob and checks only its length.
pub(crate) async fn pull_blob(client: &mut Client, repository: &str, blob: &Blob) -> Result<(), Failure> {
    let length = client.get(&format!("/v2/{repository}/blobs/{}", blob.digest), &[], |_| ()).await?;
    check_size(blob, length)
}

/// Sends a HEAD request for a blob and checks the announced length.
pub(crate) async fn head_blob(client: &mut Client, repository: &str, blob: &Blob) -> Result<(), Failure> {
    let path = format!("/v2/{repository}/blobs/{}", blob.digest);
    let headers = client.send_expecting("HEAD", &path, &[], empty(), StatusCode::OK).await?;
    let length = headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    check_size(blob, length.unwrap_or(0))
}

fn check_size(blob: &Blob, length: u64) -> Result<(), Failure> {
    if length == blob.size() as u64 {
        return Ok(());
    }
    Err(Failure::failed(
        format!("size mismatch for blob {}: received {length} bytes, expected {}", blob.digest, blob.size()),
        LOG_HINT,
    ))
}

/// Pulls a blob and verifies its digest.
pub(crate) async fn pull_and_verify_blob(client: &mut Client, repository: &str, blob: &Blob) -> Result<(), Failure> {
    let mut context = Context::new(&SHA256);
    client.get(&format!("/v2/{repository}/blobs/{}", blob.digest), &[], |chunk| context.update(chunk)).await?;
    let digest = finish_digest(context);
    if digest == blob.digest {
        return Ok(());
    }
    Err(Failure::failed(format!("digest mismatch: expected {}, received {digest}", blob.digest), LOG_HINT))
}

pub(crate) async fn put_manifest(client: &mut Client, repository: &str, tag: &str, body: Bytes) -> Result<(), Failure> {
    let length = body.len().to_string();
    let headers = [("content-type", MANIFEST_MEDIA_TYPE), ("content-length", length.as_str())];
    let path = format!("/v2/{repository}/manifests/{tag}");
    client.send_expecting("PUT", &path, &headers, full(body), StatusCode::CREATED).await.map(drop)
}

/// Pulls a manifest and checks that it is the right one: each has its tag as an annotation.
pub(crate) async fn get_manifest(client: &mut Client, repository: &str, tag: &str) -> Result<(), Failure> {
    let path = format!("/v2/{repository}/manifests/{tag}");
    let mut body = Vec::new();
    let keep = |chunk: &Bytes| body.extend_from_slice(&chunk[..chunk.len().min(MANIFEST_BYTES_MAX - body.len())]);
    client.get(&path, &[("accept", MANIFEST_MEDIA_TYPE)], keep).await?;
    if std::str::from_utf8(&body).is_ok_and(|text| text.contains(&format!("\"{tag}\""))) {
        return Ok(());
    }
    Err(Failure::failed(format!("GET {path} did not return the manifest that was pushed to this tag"), LOG_HINT))
}
