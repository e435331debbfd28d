//! Admits an authorized registry request: first under its client's rate limit, and then to a pool. In between, a new
//! upload waits for its turn.

use std::sync::Arc;
use std::time::Duration;

use domain::fair_share;
use domain::path::Resource;
use http::request::Parts;
use http::{Method, StatusCode};
use registry::overtime::ClientTimeout;
use runtime::Tasks;
use runtime::clock::Instant;
use state::access::AccessControl;

use super::deadline::{ResponseTimer, client_timeout};
use super::error::{ApiError, HttpResult, Overload};
use super::fair_share::Holder;
use super::limits::Limits;
use super::pools::{Pool, Priority, PushPermit, RequestPermit, overloaded};
use super::rate_limit::ClientLimiter;
use super::repeat;
use super::scheduler::Flow;

/// The longest wait of a new upload whose client can neither be redirected nor is known to time out.
const UPLOAD_WAIT_MAX: Duration = Duration::from_mins(15);

/// Who made a request, and when.
pub(super) struct Applicant<'a> {
    pub(super) client: &'a auth::Client,
    pub(super) address: fair_share::Client,
    pub(super) permissions: &'a AccessControl,
    pub(super) start: Instant,
    pub(super) response_max: Duration,
}

pub(super) struct Admission {
    pub(super) permit: Arc<RequestPermit>,
    /// The client's token buckets, if it has a rate limit.
    pub(super) rate_limit: Option<ClientLimiter>,
    pub(super) push: Option<PushPermit>,
}

/// Waits for the request's permits. Returns `None` if a new upload must wait longer than one request can.
pub(super) async fn admit(
    limits: &Limits,
    tasks: &Tasks,
    Applicant { client, address, permissions, start, response_max }: Applicant<'_>,
    parts: &Parts,
    timer: &ResponseTimer,
    resource: &Resource,
) -> Result<Option<Admission>, ApiError> {
    let holder = Holder::new(client, permissions, address);
    if let (Resource::Blob(_) | Resource::Uploads | Resource::Upload(_), Some(flow)) =
        (resource, parts.extensions.get::<Arc<Flow>>())
    {
        flow.set_tenant(&holder.tenant());
    }
    let limiter = limits.rates().for_client(permissions, client.name(), || holder.tenant());
    if let Some(limiter) = &limiter {
        let delay = limiter.charge(&parts.method, resource, limits.settings().queue_time_max)?;
        if !delay.is_zero() {
            limits.pools().delay(&holder, delay).await?;
        }
    }
    let uploads = &limits.pools().uploads;
    let enter = |is_reserved| Some(uploads.enter(holder.tenant(), timer.budget.clone(), is_reserved));
    let push = match (resource, &parts.method) {
        (Resource::Uploads, _) => {
            let _queued = limits.pools().try_acquire(Pool::Queue, holder.clone()).ok_or_else(overloaded)?;
            let can_repeat = !timer.has_body() && repeat::is_possible(parts);
            let has_deadline = can_repeat || client_timeout(&parts.headers) == ClientTimeout::Short;
            let priority = if repeat::count(parts) > 0 { Priority::Continued } else { Priority::New };
            // At the start of a burst, a request may have waited behind thousands of handshakes before it got here.
            let wait_max = if can_repeat && priority == Priority::New { response_max / 2 } else { response_max };
            let deadline = start + if has_deadline { wait_max } else { UPLOAD_WAIT_MAX };
            match tokio::time::timeout_at(deadline, uploads.admit(holder.tenant(), priority, tasks)).await {
                Ok(Some(permit)) if !timer.has_body() => Some(permit),
                Ok(Some(_permit)) => enter(false),
                Err(_) if can_repeat => return Ok(None),
                Ok(None) | Err(_) => return Err(overloaded()),
            }
        }
        (Resource::Upload(_), &Method::PATCH | &Method::PUT | &Method::DELETE) => enter(true),
        (Resource::Manifest(_), &Method::PUT) => enter(false),
        _ => None,
    };
    let permit =
        limits.pools().acquire(&parts.method, holder, priority(&parts.method, resource), start.elapsed()).await?;
    Ok(Some(Admission { permit, rate_limit: limiter, push }))
}

/// Keeps the place of an upload that continues. Redirects a manifest whose layers are still replicating, if its client
/// would soon run out of retries.
pub(super) fn finish_push(push: Option<PushPermit>, parts: &Parts, result: HttpResult) -> HttpResult {
    let Some(push) = push else { return result };
    match &result {
        Ok(response) if response.status() == StatusCode::ACCEPTED => push.reserve_next(),
        Err(ApiError { overload: Some(Overload::Replication), .. })
            if client_timeout(&parts.headers) == ClientTimeout::Short =>
        {
            return repeat::redirect(parts).map_or(result, Ok);
        }
        _ => {}
    }
    result
}

/// A pull begins with a tag, and a push with a new upload.
fn priority(method: &Method, resource: &Resource) -> Priority {
    match resource {
        Resource::Blob(_) | Resource::Upload(_) => Priority::Continued,
        // Only a digest contains a colon.
        Resource::Manifest(reference) if method == Method::PUT || reference.contains(':') => Priority::Continued,
        _ => Priority::New,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_after_the_start_of_a_pull_or_a_push_have_priority() {
        let digest = format!("sha256:{}", "0".repeat(64));
        for (method, resource, expected) in [
            (Method::GET, Resource::Manifest("v1".to_owned()), Priority::New),
            (Method::GET, Resource::Manifest(digest.clone()), Priority::Continued),
            (Method::GET, Resource::Blob(digest), Priority::Continued),
            (Method::POST, Resource::Uploads, Priority::New),
            (Method::PATCH, Resource::Upload("id".to_owned()), Priority::Continued),
            (Method::PUT, Resource::Manifest("v1".to_owned()), Priority::Continued),
            (Method::GET, Resource::Tags, Priority::New),
        ] {
            assert_eq!(priority(&method, &resource), expected, "{method} {resource:?}");
        }
    }
}
