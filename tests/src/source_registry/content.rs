//! Changes and reads the content of a [`SourceRegistry`], bypassing its log, faults and login.

use bytes::Bytes;
use http::{HeaderValue, Method};
use serde_json::{Value, json};

use super::SourceRegistry;
use super::backend::index_of;
use super::message::{Received, json_array};
use crate::client::HttpResponse;
use crate::image::{Blob, INDEX, Image, MANIFEST, Manifest};
use crate::registry::with_digest;

const ACCEPT: [&str; 4] = [
    MANIFEST,
    INDEX,
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];

/// Generates a small artifact that refers to `subject`.
pub fn referrer(subject: &Manifest, seed: u64) -> Image {
    let image = Image::new(seed, &[64]);
    let mut body: Value = serde_json::from_slice(&image.manifest.body).expect("a manifest is JSON");
    body["artifactType"] = "application/vnd.example.signature".into();
    body["subject"] = json!({"mediaType": subject.media_type, "digest": subject.digest, "size": subject.body.len()});
    Image { manifest: Manifest::new(MANIFEST, body.to_string().into()), ..image }
}

impl SourceRegistry {
    pub async fn push_blob(&self, repository: &str, blob: &Blob) {
        let digest = blob.digest();
        if self.read(Method::HEAD, &format!("/v2/{repository}/blobs/{digest}")).await.is_some() {
            return;
        }
        let bytes = match blob {
            Blob::Generated(content) => content.bytes(),
            Blob::Literal(bytes) => bytes.clone(),
        };
        let start = Received::internal(Method::POST, &format!("/v2/{repository}/blobs/uploads/"));
        let upload = self.write(start, Bytes::new()).await;
        self.write(Received::internal(Method::PUT, &with_digest(upload.header("location"), &digest)), bytes).await;
    }

    /// A registry in memory stores the manifest under its stated digest, without validating it.
    pub async fn put_manifest(&self, repository: &str, reference: &str, manifest: &Manifest) {
        let mut request = Received::internal(Method::PUT, &format!("/v2/{repository}/manifests/{reference}"));
        request.headers.insert("content-type", HeaderValue::from_static(manifest.media_type));
        request.headers.insert("docker-content-digest", manifest.digest.parse().expect("a valid header value"));
        self.write(request, manifest.body.clone()).await;
    }

    pub async fn push_image(&self, repository: &str, reference: &str, image: &Image) {
        for blob in &image.blobs {
            self.push_blob(repository, blob).await;
        }
        self.put_manifest(repository, reference, &image.manifest).await;
    }

    /// Pushes the images by digest, and then their index.
    pub async fn push_index(&self, repository: &str, reference: &str, images: &[&Image]) -> Manifest {
        let mut children = Vec::new();
        for image in images {
            self.push_image(repository, &image.manifest.digest, image).await;
            children.push(&image.manifest);
        }
        let index = Manifest::index(&children);
        self.put_manifest(repository, reference, &index).await;
        index
    }

    /// Pushes a [`referrer`]. Without the referrers API, also updates the referrers tag.
    pub async fn push_referrer(&self, repository: &str, subject: &Manifest, seed: u64) -> Image {
        let image = referrer(subject, seed);
        self.push_image(repository, &image.manifest.digest, &image).await;
        if self.proxy.backend.referrers().is_disabled {
            let descriptors = self.proxy.backend.referrers().descriptors(repository, &subject.digest);
            let index = Manifest::new(INDEX, index_of(&descriptors).to_string().into());
            self.put_manifest(repository, &subject.digest.replace(':', "-"), &index).await;
        }
        image
    }

    /// Keeps the manifest. Also works with distribution 2, whose API cannot delete a tag.
    pub async fn delete_tag(&self, repository: &str, tag: &str) {
        let Some(root) = self.storage_directory() else { return self.delete_manifest(repository, tag).await };
        let directory = root.join(format!("docker/registry/v2/repositories/{repository}/_manifests/tags/{tag}"));
        std::fs::remove_dir_all(directory).expect("the tag exists");
    }

    pub async fn delete_manifest(&self, repository: &str, digest: &str) {
        let request = Received::internal(Method::DELETE, &format!("/v2/{repository}/manifests/{digest}"));
        self.write(request, Bytes::new()).await;
    }

    pub async fn delete_blob(&self, repository: &str, digest: &str) {
        self.write(Received::internal(Method::DELETE, &format!("/v2/{repository}/blobs/{digest}")), Bytes::new()).await;
    }

    /// The digest of a manifest, if it exists.
    pub async fn digest(&self, repository: &str, reference: &str) -> Option<String> {
        let response = self.read(Method::HEAD, &format!("/v2/{repository}/manifests/{reference}")).await?;
        Some(response.header("docker-content-digest").to_owned())
    }

    /// Sorted. Empty for an unknown repository.
    pub async fn tags(&self, repository: &str) -> Vec<String> {
        let (proxy, path) = (self.proxy.clone(), format!("/v2/{repository}/tags/list"));
        self.servers.run(async move { proxy.backend.list(&path, "tags").await }).await.unwrap_or_default()
    }

    /// The sorted digests that a client finds through the referrers API or, without it, the referrers tag.
    pub async fn referrers(&self, repository: &str, subject: &str) -> Vec<String> {
        let path = match self.proxy.backend.referrers().is_disabled {
            true => format!("/v2/{repository}/manifests/{}", subject.replace(':', "-")),
            false => format!("/v2/{repository}/referrers/{subject}"),
        };
        let Some(index) = self.read(Method::GET, &path).await else { return Vec::new() };
        let entries = json_array(&index.body, "manifests");
        let mut digests: Vec<_> = entries.iter().filter_map(|entry| entry["digest"].as_str()).collect();
        digests.sort_unstable();
        digests.into_iter().map(str::to_owned).collect()
    }

    async fn read(&self, method: Method, path: &str) -> Option<HttpResponse> {
        let mut request = Received::internal(method, path);
        for media_type in ACCEPT {
            request.headers.append("accept", HeaderValue::from_static(media_type));
        }
        Some(self.send(request, Bytes::new()).await).filter(|response| response.status.is_success())
    }

    async fn write(&self, request: Received, body: Bytes) -> HttpResponse {
        let description = format!("{} {}", request.method, request.path);
        let response = self.send(request, body).await;
        assert!(response.status.is_success(), "{description} at the source: {} {}", response.status, response.text());
        response
    }

    async fn send(&self, request: Received, body: Bytes) -> HttpResponse {
        let proxy = self.proxy.clone();
        self.servers.run(async move { proxy.backend.respond(&request, body).await }).await
    }
}
