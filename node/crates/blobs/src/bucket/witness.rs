//! What stands between a trial and its server: it sees the answers as they came, and damages what is sent when it is told to.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse};

/// Sees requests after they were signed.
#[derive(Debug, Default)]
pub(super) struct Witness {
    flips: AtomicBool,
    /// Of the last answer; 0 where none came.
    status: AtomicU16,
}

impl Witness {
    /// Does something while a bit of each object and part is flipped on its way to the server.
    pub(super) fn flipping<T>(&self, work: impl FnOnce() -> T) -> T {
        self.flips.store(true, Ordering::Relaxed);
        let done = work();
        self.flips.store(false, Ordering::Relaxed);
        done
    }

    /// Does something whose answers say nothing of what is tried.
    pub(super) fn overlooking(&self, work: impl FnOnce()) {
        let status = self.status.load(Ordering::Relaxed);
        work();
        self.status.store(status, Ordering::Relaxed);
    }

    /// Whether the last answer says what the server does, and not only that it is busy or lets nobody in.
    pub(super) fn was_answered(&self) -> bool {
        matches!(self.status.load(Ordering::Relaxed), 200..=400 | 404..=407 | 409..=428 | 501)
    }

    /// Whether it says that something was wrong with the request itself.
    pub(super) fn was_rejected(&self) -> bool {
        let status = self.status.load(Ordering::Relaxed);
        status == StatusCode::BAD_REQUEST || status == StatusCode::UNPROCESSABLE_ENTITY
    }

    pub(super) async fn pass_on<F: Future<Output = Result<HttpResponse, HttpError>>>(
        &self,
        mut request: HttpRequest,
        ask: impl FnOnce(HttpRequest) -> F,
    ) -> Result<HttpResponse, HttpError> {
        self.status.store(0, Ordering::Relaxed);
        if self.flips.load(Ordering::Relaxed) && request.method() == Method::PUT {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
            let mut bytes = body.to_bytes().to_vec();
            if let Some(last) = bytes.last_mut() {
                *last ^= 1;
            }
            request = HttpRequest::from_parts(head, bytes.into());
        }
        let answer = ask(request).await?;
        self.status.store(answer.status().as_u16(), Ordering::Relaxed);
        Ok(answer)
    }
}
