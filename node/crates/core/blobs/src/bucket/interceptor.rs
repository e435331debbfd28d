//! An HTTP interceptor for capability probes. It records response statuses, and corrupts request bodies on demand.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse};

/// Runs after a request is signed, so its changes look like corruption in transit.
#[derive(Debug, Default)]
pub(super) struct Interceptor {
    flips_bits: AtomicBool,
    /// The status of the last response, or 0 if there was none.
    status: AtomicU16,
}

impl Interceptor {
    /// Runs `work` with one bit flipped in the body of every PUT.
    pub(super) fn with_bit_flips<T>(&self, work: impl FnOnce() -> T) -> T {
        self.flips_bits.store(true, Ordering::Relaxed);
        let result = work();
        self.flips_bits.store(false, Ordering::Relaxed);
        result
    }

    /// Runs `work` without changing the recorded status.
    pub(super) fn without_recording(&self, work: impl FnOnce()) {
        let status = self.status.load(Ordering::Relaxed);
        work();
        self.status.store(status, Ordering::Relaxed);
    }

    /// Whether the last response reflects the server's capabilities, as opposed to overload or denied access.
    pub(super) fn was_conclusive(&self) -> bool {
        matches!(self.status.load(Ordering::Relaxed), 200..=400 | 404..=407 | 409..=428 | 501)
    }

    /// Whether the server rejected the last request as invalid.
    pub(super) fn was_rejected(&self) -> bool {
        let status = self.status.load(Ordering::Relaxed);
        status == StatusCode::BAD_REQUEST || status == StatusCode::UNPROCESSABLE_ENTITY
    }

    pub(super) async fn forward<F: Future<Output = Result<HttpResponse, HttpError>>>(
        &self,
        mut request: HttpRequest,
        send: impl FnOnce(HttpRequest) -> F,
    ) -> Result<HttpResponse, HttpError> {
        self.status.store(0, Ordering::Relaxed);
        if self.flips_bits.load(Ordering::Relaxed) && request.method() == Method::PUT {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
            let mut bytes = body.to_bytes().to_vec();
            if let Some(last) = bytes.last_mut() {
                *last ^= 1;
            }
            request = HttpRequest::from_parts(head, bytes.into());
        }
        let response = send(request).await?;
        self.status.store(response.status().as_u16(), Ordering::Relaxed);
        Ok(response)
    }
}
