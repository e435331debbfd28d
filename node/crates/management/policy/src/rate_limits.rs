//! Converts rate limits to and from the messages of the admin API.

use domain::rate_limit::{Rate, RateLimit};
use proto::admin::set_rate_limit_request::Change;
use proto::admin::{RateLimit as Message, SetRateLimitRequest};

pub fn to_message(subject: &str, limit: RateLimit) -> Message {
    Message {
        subject: subject.to_owned(),
        requests_per_hour: limit.requests.map(|rate| rate.per_hour),
        burst: limit.burst,
        manifest_pushes_per_hour: limit.manifest_pushes.map(|rate| rate.per_hour),
        bytes_per_second: limit.bandwidth,
        observe: limit.is_observed,
    }
}

/// The values of a request still need [`RateLimit::check`].
pub fn from_message(message: &Message) -> RateLimit {
    RateLimit {
        requests: message.requests_per_hour.map(|per_hour| Rate { per_hour }),
        burst: message.burst,
        manifest_pushes: message.manifest_pushes_per_hour.map(|per_hour| Rate { per_hour }),
        bandwidth: message.bytes_per_second,
        is_observed: message.observe,
    }
}

/// The request that replaces a subject's rule. `None` removes it.
pub fn request(subject: &str, limit: Option<RateLimit>) -> SetRateLimitRequest {
    let change = match limit {
        Some(limit) => Change::Set(to_message(subject, limit)),
        None => Change::Remove(subject.to_owned()),
    };
    SetRateLimitRequest { change: Some(change), keep: Vec::new() }
}
