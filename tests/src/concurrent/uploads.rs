//! Blob uploads and mounts of the concurrent workload, including ones that fail on purpose.

use http::{Method, StatusCode};

use crate::client::{HttpRequest, Payload};
use crate::history::{Name, Request};
use crate::registry::with_digest;

use super::actor::Actor;
use super::fixtures::BlobFixture;

/// Limit per client. It is far below a region's limit on open sessions.
const ABANDONED_UPLOADS_MAX: usize = 4;

impl Actor {
    pub(super) async fn push_random_blob(&mut self, repository: &Name) {
        let blob = self.pick_blob();
        self.push_blob(repository, blob).await;
    }

    /// Uploads a blob with a random method: a single POST, a monolithic PUT, or PATCH requests.
    pub(super) async fn push_blob(&mut self, repository: &Name, index: usize) {
        let fixtures = self.fixtures.clone();
        let BlobFixture { digest, bytes } = &fixtures.blobs[index];
        let request = Request::PushBlob { repository: repository.clone(), digest: digest.clone() };
        let uploads = format!("/v2/{repository}/blobs/uploads/");
        let method = self.random.below(6);
        if method == 0 {
            let http_request =
                HttpRequest::new(Method::POST, with_digest(&uploads, digest)).payload(Payload::Literal(bytes.clone()));
            self.write(request, http_request).await;
            return;
        }
        let Some(opened) =
            self.recorder.send_unrecorded(&self.http, "open upload", HttpRequest::new(Method::POST, uploads)).await
        else {
            return;
        };
        if opened.status != StatusCode::ACCEPTED {
            return;
        }
        let mut location = opened.header("location").to_owned();
        if self.abandoned_uploads < ABANDONED_UPLOADS_MAX && self.one_in(50) {
            self.abandoned_uploads += 1;
            return;
        }
        let half = bytes.len() / 2;
        let (chunks, last) = match method {
            1 | 2 => (vec![], Payload::Literal(bytes.clone())),
            3 => (vec![(Payload::Chunked(bytes.clone()), None)], Payload::Empty),
            4 if half > 0 => {
                let first = (Payload::Literal(bytes.slice(..half)), Some((0, half)));
                (vec![first, (Payload::Literal(bytes.slice(half..)), Some((half, bytes.len())))], Payload::Empty)
            }
            _ => (vec![(Payload::Literal(bytes.slice(..half)), None)], Payload::Literal(bytes.slice(half..))),
        };
        for (payload, range) in chunks.into_iter().filter(|(payload, _)| !is_empty(payload)) {
            let http_request = HttpRequest::new(Method::PATCH, &location).payload(payload);
            let http_request = match range {
                Some((from, to)) => http_request.header("content-range", format!("{from}-{}", to - 1)),
                None => http_request,
            };
            match self.recorder.send_unrecorded(&self.http, "patch", http_request).await {
                Some(response) if response.status == StatusCode::ACCEPTED => {
                    response.header("location").clone_into(&mut location);
                }
                _ => return,
            }
        }
        let http_request = HttpRequest::new(Method::PUT, with_digest(&location, digest)).payload(last);
        if let Some(response) = self.write(request, http_request).await
            && response.status == StatusCode::CREATED
        {
            self.recorder.mark_closed(&location, &response);
        }
    }

    /// Opens an upload and cancels it. Half of the time it first tries to close it with the wrong digest.
    pub(super) async fn run_failing_upload(&mut self, repository: &Name) {
        let uploads = format!("/v2/{repository}/blobs/uploads/");
        let Some(opened) =
            self.recorder.send_unrecorded(&self.http, "open upload", HttpRequest::new(Method::POST, uploads)).await
        else {
            return;
        };
        let location = opened.header("location").to_owned();
        if location.is_empty() {
            return;
        }
        if self.one_in(2) {
            let digest = self.pick_blob_digest();
            let bytes = Payload::Literal("matches no digest".into());
            let http_request = HttpRequest::new(Method::PUT, with_digest(&location, &digest)).payload(bytes);
            self.recorder.send_unrecorded(&self.http, "close, wrong digest", http_request).await;
        }
        self.cancel(&location).await;
    }

    async fn cancel(&mut self, location: &str) {
        let response = self
            .recorder
            .send_unrecorded(&self.http, "cancel upload", HttpRequest::new(Method::DELETE, location))
            .await;
        // A 404 also means that the session no longer exists.
        if response.is_some_and(|response| [204, 404].contains(&response.status.as_u16())) {
            self.recorder.mark_cancelled(location);
        }
    }

    pub(super) async fn mount(&mut self, repository: &Name) {
        let digest = self.pick_blob_digest();
        self.mount_blob(repository, digest).await;
    }

    /// Mounts a blob. If the registry opens an upload instead, either completes or cancels it.
    pub(super) async fn mount_blob(&mut self, repository: &Name, digest: Name) {
        let fixtures = self.fixtures.clone();
        let from = if self.one_in(3) { None } else { Some(self.pick(&fixtures.repositories)) };
        let mut path = format!("/v2/{repository}/blobs/uploads/?mount={digest}");
        if let Some(from) = &from {
            path += &format!("&from={from}");
        }
        let request = Request::MountBlob { repository: repository.clone(), from, digest: digest.clone() };
        let Some(response) = self.write(request, HttpRequest::new(Method::POST, path)).await else { return };
        if response.status != StatusCode::ACCEPTED {
            return;
        }
        let location = response.header("location").to_owned();
        let blob = fixtures.blobs.iter().find(|blob| blob.digest == digest);
        match blob.filter(|_| self.one_in(2)) {
            Some(blob) => {
                let request = Request::PushBlob { repository: repository.clone(), digest: digest.clone() };
                let http_request = HttpRequest::new(Method::PUT, with_digest(&location, &digest));
                let closed = self.write(request, http_request.payload(Payload::Literal(blob.bytes.clone()))).await;
                if let Some(response) = closed.filter(|response| response.status == StatusCode::CREATED) {
                    self.recorder.mark_closed(&location, &response);
                }
            }
            None => self.cancel(&location).await,
        }
    }
}

fn is_empty(payload: &Payload) -> bool {
    match payload {
        Payload::Empty => true,
        Payload::Literal(bytes) | Payload::Chunked(bytes) => bytes.is_empty(),
        Payload::Generated(content) => content.is_empty(),
    }
}
