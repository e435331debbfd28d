//! Rate limits of registry clients.

use boxed::boxed;
use domain::rate_limit::{BANDWIDTH_MAX, BANDWIDTH_MIN, BURST_MAX, PER_HOUR_MAX, Rate, RateLimit};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;

use crate::syntax::SUBJECT;
use crate::{Change, Context, Error, Listing, Operation, Page};

/// Each account gets these limits on each node. What is null is unlimited.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Limits {
    /// Manifest reads, listings and upload starts.
    #[schemars(range(min = 1, max = PER_HOUR_MAX))]
    requests_per_hour: Option<u64>,
    /// How many of those an idle client may send without waiting. The default follows from the rate.
    #[schemars(range(min = 1, max = BURST_MAX))]
    burst: Option<u32>,
    #[schemars(range(min = 1, max = PER_HOUR_MAX))]
    manifest_pushes_per_hour: Option<u64>,
    /// Blob bytes, for each direction.
    #[schemars(range(min = BANDWIDTH_MIN, max = BANDWIDTH_MAX))]
    bytes_per_second: Option<u64>,
    /// Count and log, but never delay or refuse.
    #[serde(default)]
    observe: bool,
}

impl From<RateLimit> for Limits {
    fn from(limit: RateLimit) -> Limits {
        Limits {
            requests_per_hour: limit.requests.map(|rate| rate.per_hour),
            burst: limit.burst,
            manifest_pushes_per_hour: limit.manifest_pushes.map(|rate| rate.per_hour),
            bytes_per_second: limit.bandwidth,
            observe: limit.is_observed,
        }
    }
}

impl From<Limits> for RateLimit {
    fn from(limits: Limits) -> RateLimit {
        RateLimit {
            requests: limits.requests_per_hour.map(|per_hour| Rate { per_hour }),
            burst: limits.burst,
            manifest_pushes: limits.manifest_pushes_per_hour.map(|per_hour| Rate { per_hour }),
            bandwidth: limits.bytes_per_second,
            is_observed: limits.observe,
        }
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RateLimitRule {
    /// A user, a robot without a user, `@GROUP`, `anonymous`, or `*` for the default.
    pub subject: String,
    #[serde(flatten)]
    pub limits: Limits,
    pub etag: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct RateLimitName {
    #[schemars(pattern(SUBJECT.pattern))]
    pub subject: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutRateLimit {
    #[schemars(pattern(SUBJECT.pattern))]
    pub subject: String,
    #[serde(flatten)]
    pub limits: Limits,
}

fn find(context: &Context, subject: &str) -> Option<RateLimit> {
    context.viewer().access().rate_limits.get(subject).copied()
}

fn unknown(subject: &str) -> Error {
    Error::not_found(format!("there is no rate limit for `{subject:.200}`"), "list the limits to check the subject")
}

fn describe(context: &Context, subject: &str, limit: RateLimit) -> Result<RateLimitRule, Error> {
    let etag = context.etag(&Resource::RateLimit(subject.to_owned()))?;
    Ok(RateLimitRule { subject: subject.to_owned(), limits: limit.into(), etag })
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<RateLimitRule>, Error> {
    context.authorize(Operation::ListRateLimits)?;
    let scan = move |context: &Context| {
        let page = input.page(&context.viewer().access().rate_limits, |(subject, _)| String::clone(subject));
        page.try_map(|(subject, limit)| describe(context, subject, *limit))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, RateLimitName { subject }: RateLimitName) -> Result<RateLimitRule, Error> {
    context.authorize(Operation::ListRateLimits)?;
    describe(context, &subject, find(context, &subject).ok_or_else(|| unknown(&subject))?)
}

#[boxed]
pub async fn put(context: &Context, PutRateLimit { subject, limits }: PutRateLimit) -> Result<Change, Error> {
    SUBJECT.check(&subject)?;
    Ok(context.run(&policy::rate_limits::request(&subject, Some(limits.into()))).await?.map(drop))
}

#[boxed]
pub async fn delete(context: &Context, RateLimitName { subject }: RateLimitName) -> Result<Change, Error> {
    SUBJECT.check(&subject)?;
    Ok(context.run(&policy::rate_limits::request(&subject, None)).await?.map(drop))
}
