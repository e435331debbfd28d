//! Rate limits of registry clients.

use admin::operation::Operation;
use admin::types::SetRateLimitResponse;
use boxed::boxed;
use domain::rate_limit::{BANDWIDTH_MAX, BANDWIDTH_MIN, BURST_MAX, PER_HOUR_MAX, Rate, RateLimit, parse_subject};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::settings::Settings;
use crate::syntax::SUBJECT;

pub(crate) fn routes() -> Vec<Route> {
    let path = "/limits/{subject}";
    vec![
        Route::get("/limits", "listRateLimits", "List rate limits", list).needs(Operation::ListRateLimits),
        Route::get(path, "getRateLimit", "Show a rate limit", get).needs(Operation::ListRateLimits),
        Route::put(path, "putRateLimit", "Create or replace a rate limit", put).needs(Operation::SetRateLimit),
        Route::delete(path, "deleteRateLimit", "Remove a rate limit", delete).needs(Operation::SetRateLimit),
    ]
}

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

fn settings(limit: RateLimit) -> Settings {
    let values = limit.options().into_iter().fold(Settings::default(), |all, (name, value)| all.with(name, value));
    values.with_flag("observe", limit.is_observed).with_flag("unlimited", limit.is_unlimited())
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

async fn begin(context: &Context, subject: &str) -> Result<Write, Error> {
    context.authorize(Operation::SetRateLimit)?;
    SUBJECT.check(subject)?;
    // The syntax of a user's name also fits a user's robot, which cannot have a rule.
    parse_subject(subject).map_err(|reason| Error::conflict(reason, "correct the subject"))?;
    context.begin(Some(Resource::RateLimit(subject.to_owned()))).await
}

async fn store(write: &Write, subject: &str, limit: Option<RateLimit>) -> Result<SetRateLimitResponse, Error> {
    let request = policy::rate_limits::request(subject, limit);
    admin::rate_limits::set(write.services(), write.origin(), request).await.map_err(|error| write.refused(error))
}

#[boxed]
pub async fn put(context: &Context, PutRateLimit { subject, limits }: PutRateLimit) -> Result<Change, Error> {
    let write = begin(context, &subject).await?;
    let limit = RateLimit::from(limits);
    let details = settings(limit).diff(find(&write, &subject).map(settings).as_ref());
    let command = settings(limit).append_to(CliCommand::new("limit set").arg(&subject));
    let name = format!("the rate limit for {subject}");
    if details.is_empty() {
        return Ok(write.kept(&name, command));
    }
    let SetRateLimitResponse { revision, warnings } = store(&write, &subject, Some(limit)).await?;
    Ok(write.stored(revision, &name, command)?.with_details(details).with_warnings(warnings))
}

#[boxed]
pub async fn delete(context: &Context, RateLimitName { subject }: RateLimitName) -> Result<Change, Error> {
    let write = begin(context, &subject).await?;
    find(&write, &subject).ok_or_else(|| unknown(&subject))?;
    let revision = store(&write, &subject, None).await?.revision;
    let command = CliCommand::new("limit remove").arg(&subject);
    write.changed(revision, format!("Remove the rate limit for {subject}"), command)
}
