//! Admits an authorized registry request: first under its client's rate limit, and then to a pool.

use std::sync::Arc;

use domain::fair_share;
use domain::path::Resource;
use http::Method;
use http::request::Parts;
use runtime::clock::Instant;
use state::access::AccessControl;

use super::error::ApiError;
use super::fair_share::Holder;
use super::limits::Limits;
use super::pools::{Priority, RequestPermit};
use super::rate_limit::TenantLimiter;
use super::scheduler::Flow;

/// Who made a request, and when.
pub(super) struct Applicant<'a> {
    pub(super) client: &'a auth::Client,
    pub(super) address: fair_share::Client,
    pub(super) permissions: &'a AccessControl,
    pub(super) start: Instant,
}

/// Waits for a permit. Also returns the client's token buckets, if it has a rate limit.
pub(super) async fn admit(
    limits: &Limits,
    Applicant { client, address, permissions, start }: Applicant<'_>,
    parts: &Parts,
    resource: &Resource,
) -> Result<(Arc<RequestPermit>, Option<Arc<TenantLimiter>>), ApiError> {
    let holder = Holder::new(client, permissions, address);
    if let (Resource::Blob(_) | Resource::Uploads | Resource::Upload(_), Some(flow)) =
        (resource, parts.extensions.get::<Arc<Flow>>())
    {
        flow.set_tenant(&holder.tenant());
    }
    let rule = permissions.rate_limit(client.name());
    let limiter = rule.map(|(subject, limit)| limits.rates().for_tenant(holder.tenant(), subject, limit));
    if let Some(limiter) = &limiter {
        let delay = limiter.charge(&parts.method, resource, limits.settings().queue_time_max)?;
        if !delay.is_zero() {
            limits.pools().delay(&holder, delay).await?;
        }
    }
    let permit =
        limits.pools().acquire(&parts.method, holder, priority(&parts.method, resource), start.elapsed()).await?;
    Ok((permit, limiter))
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
