//! Enforces the rate limits that operators set per identity. Each tenant has its own token buckets on each node.
//!
//! An excess request is delayed, and only refused if its turn is too far away. Blob bytes are paced, never refused.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::path::Resource;
use domain::rate_limit::{Rate, RateLimit};
use futures_util::{Stream, StreamExt as _, stream};
use http::{Method, header};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::access::AccessControl;

use super::error::{ApiError, Overload};
use super::fair_share::Tenant;

/// Docker, containerd, podman and crane all tolerate this delay.
const DELAY_MAX: Duration = Duration::from_secs(10);
/// How many requests of one tenant may be delayed at once.
const DELAYED_MAX: u32 = 1000;
const BANDWIDTH_BURST: Duration = Duration::from_secs(1);
/// Larger pieces are split, so that a client with a low limit still sees steady progress.
const PIECES_PER_SECOND_MIN: u64 = 4;
/// Further tenants share one set of buckets per limit. Denying them would let a flood of addresses lock out everyone.
const TENANTS_MAX: usize = 100_000;
/// How often tenants with full buckets are forgotten.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// How often a tenant that exceeds its limit is logged.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// What a token bucket counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Charge {
    Request,
    ManifestPush,
    Download,
    Upload,
}

impl Charge {
    /// `None` for the requests that only continue a pull or a push, so that a limit does not interrupt one.
    fn of(method: &Method, resource: &Resource) -> Option<Charge> {
        match (resource, method) {
            (Resource::Manifest(_), &Method::PUT) => Some(Charge::ManifestPush),
            (Resource::Manifest(_), &Method::GET | &Method::HEAD)
            | (Resource::Catalog | Resource::Tags | Resource::Referrers(_) | Resource::Uploads, _) => {
                Some(Charge::Request)
            }
            _ => None,
        }
    }
}

/// A token bucket, represented by the time at which it is full again (the generic cell rate algorithm).
#[derive(Clone, Copy, Debug)]
struct Bucket {
    full_at: Instant,
}

impl Bucket {
    /// Takes tokens that need `cost` to accrue from a bucket that needs `burst` to fill, and returns the wait for them.
    /// If that exceeds `delay_max`, takes nothing and returns it as the error.
    fn take(
        &mut self,
        now: Instant,
        cost: Duration,
        burst: Duration,
        delay_max: Duration,
    ) -> Result<Duration, Duration> {
        let full_at = self.full_at.max(now) + cost;
        let delay = (full_at - now).saturating_sub(burst);
        if delay > delay_max {
            return Err(delay);
        }
        self.full_at = full_at;
        Ok(delay)
    }
}

type Counts = Arc<Mutex<BTreeMap<(String, &'static str), u64>>>;

/// The buckets of all tenants.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    tenants: Mutex<Tenants>,
    counts: Counts,
}

#[derive(Debug, Default)]
struct Tenants {
    /// By tenant, and by whether the limit is only observed.
    buckets: HashMap<(Tenant, bool), Arc<TenantLimiter>>,
    /// By subject, for the tenants beyond [`TENANTS_MAX`].
    overflow: HashMap<String, Arc<TenantLimiter>>,
    last_sweep: Option<Instant>,
}

/// One tenant's buckets under one limit. A changed limit gets new ones.
#[derive(Debug)]
struct TenantLimiter {
    tenant: Tenant,
    subject: String,
    limit: RateLimit,
    /// In the order of [`Charge`].
    buckets: Mutex<[Bucket; 4]>,
    last_logged: Mutex<Option<Instant>>,
    counts: Counts,
}

/// The buckets of a client. Observing a rule lifts no other, so it can have both.
#[derive(Clone, Debug)]
pub(super) struct ClientLimiter {
    observed: Option<Arc<TenantLimiter>>,
    enforced: Option<Arc<TenantLimiter>>,
}

impl ClientLimiter {
    /// See [`TenantLimiter::charge`].
    pub(super) fn charge(
        &self,
        method: &Method,
        resource: &Resource,
        queue_time_max: Duration,
    ) -> Result<Duration, ApiError> {
        let limiters = self.observed.iter().chain(&self.enforced);
        limiters.map(|limiter| limiter.charge(method, resource, queue_time_max)).sum()
    }

    /// Whether blob bytes must pass through this node, so that they can be paced.
    pub(super) fn limits_bandwidth(&self) -> bool {
        self.enforced.as_ref().is_some_and(|limiter| limiter.limit.bandwidth.is_some())
    }

    /// See [`TenantLimiter::pace`].
    pub(super) fn pace<E>(
        self,
        direction: Charge,
        pieces: impl Stream<Item = Result<Bytes, E>>,
    ) -> impl Stream<Item = Result<Bytes, E>> {
        pace_by(self.enforced, direction, pace_by(self.observed, direction, pieces))
    }
}

fn pace_by<E>(
    limiter: Option<Arc<TenantLimiter>>,
    direction: Charge,
    pieces: impl Stream<Item = Result<Bytes, E>>,
) -> impl Stream<Item = Result<Bytes, E>> {
    match limiter {
        Some(limiter) => limiter.pace(direction, pieces).left_stream(),
        None => pieces.right_stream(),
    }
}

impl RateLimiter {
    /// The buckets of the client `name`. `None` if no rule applies to it.
    pub(super) fn for_client(
        &self,
        permissions: &AccessControl,
        name: Option<&str>,
        tenant: impl Fn() -> Tenant,
    ) -> Option<ClientLimiter> {
        let open = |(subject, limit): (&str, RateLimit)| self.for_tenant(tenant(), subject, limit);
        let first = open(permissions.rate_limit(name)?);
        Some(if first.limit.is_observed {
            ClientLimiter { observed: Some(first), enforced: permissions.enforced_rate_limit(name).map(open) }
        } else {
            ClientLimiter { observed: None, enforced: Some(first) }
        })
    }

    /// The buckets of `tenant`, to which the limit of `subject` applies.
    fn for_tenant(&self, tenant: Tenant, subject: &str, limit: RateLimit) -> Arc<TenantLimiter> {
        let now = clock::now();
        let create = || {
            Arc::new(TenantLimiter {
                tenant: tenant.clone(),
                subject: subject.to_owned(),
                limit,
                buckets: Mutex::new([Bucket { full_at: now }; 4]),
                last_logged: Mutex::default(),
                counts: self.counts.clone(),
            })
        };
        let mut tenants = self.tenants.lock();
        tenants.sweep(now);
        let key = (tenant.clone(), limit.is_observed);
        let limiter = if tenants.buckets.len() < TENANTS_MAX || tenants.buckets.contains_key(&key) {
            tenants.buckets.entry(key).or_insert_with(create)
        } else {
            tenants.overflow.entry(subject.to_owned()).or_insert_with(create)
        };
        if limiter.limit != limit || limiter.subject != subject {
            *limiter = create();
        }
        limiter.clone()
    }

    /// See [`super::Limits::rate_limited`].
    pub(super) fn counts(&self) -> Vec<(String, &'static str, u64)> {
        self.counts.lock().iter().map(|((subject, outcome), count)| (subject.clone(), *outcome, *count)).collect()
    }
}

impl Tenants {
    fn sweep(&mut self, now: Instant) {
        if self.last_sweep.is_some_and(|last| now < last + SWEEP_INTERVAL) {
            return;
        }
        self.last_sweep = Some(now);
        let is_in_use = |limiter: &Arc<TenantLimiter>| {
            Arc::strong_count(limiter) > 1 || limiter.buckets.lock().iter().any(|bucket| bucket.full_at > now)
        };
        self.buckets.retain(|_, limiter| is_in_use(limiter));
        self.overflow.retain(|_, limiter| is_in_use(limiter));
    }
}

impl TenantLimiter {
    /// Charges a request, and returns how long it must wait. `queue_time_max` can only shorten the longest wait.
    fn charge(&self, method: &Method, resource: &Resource, queue_time_max: Duration) -> Result<Duration, ApiError> {
        let (charge, rate, burst, noun) = match (Charge::of(method, resource), self.limit) {
            (Some(charge @ Charge::Request), RateLimit { requests: Some(rate), .. }) => {
                (charge, rate, self.limit.request_burst(), "requests")
            }
            (Some(charge @ Charge::ManifestPush), RateLimit { manifest_pushes: Some(rate), .. }) => {
                (charge, rate, self.limit.manifest_push_burst(), "manifest pushes")
            }
            _ => return Ok(Duration::ZERO),
        };
        let cost = interval(rate);
        let delay_max = DELAY_MAX.min(queue_time_max).min(cost * DELAYED_MAX);
        let taken = self.buckets.lock()[charge as usize].take(clock::now(), cost, cost * burst, delay_max);
        match taken {
            Ok(Duration::ZERO) => return Ok(Duration::ZERO),
            _ if self.limit.is_observed => {
                self.record("observed");
                return Ok(Duration::ZERO);
            }
            Ok(_) => self.record("delayed"),
            Err(_) => self.record("refused"),
        }
        taken.map_err(|delay| {
            let message = format!("rate limit of `{}` exceeded: {rate} {noun}; retry later", self.subject);
            let retry_after = delay.as_secs() + 1;
            ApiError::too_many(Overload::RateLimit, message).with_header(header::RETRY_AFTER, &retry_after.to_string())
        })
    }

    /// Delays each piece of a blob until the bandwidth limit allows it.
    fn pace<E>(
        self: Arc<Self>,
        direction: Charge,
        pieces: impl Stream<Item = Result<Bytes, E>>,
    ) -> impl Stream<Item = Result<Bytes, E>> {
        let mut is_recorded = false;
        let piece_bytes_max = self.limit.bandwidth.map_or(u64::MAX, |rate| (rate / PIECES_PER_SECOND_MIN).max(1));
        let piece_bytes_max = usize::try_from(piece_bytes_max).unwrap_or(usize::MAX);
        pieces.flat_map(move |piece| stream::iter(split(piece, piece_bytes_max))).then(move |piece| {
            let delay = self.charge_bytes(direction, piece.as_ref().map_or(0, Bytes::len));
            if !delay.is_zero() && !std::mem::replace(&mut is_recorded, true) {
                self.record(if self.limit.is_observed { "observed" } else { "delayed" });
            }
            let should_wait = !delay.is_zero() && !self.limit.is_observed;
            async move {
                if should_wait {
                    tokio::time::sleep(delay).await;
                }
                piece
            }
        })
    }

    fn charge_bytes(&self, direction: Charge, bytes: usize) -> Duration {
        let Some(bytes_per_second) = self.limit.bandwidth else { return Duration::ZERO };
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / bytes_per_second.max(1);
        // Nothing holds back an observed transfer, so its debt would grow without bound.
        let delay_max = if self.limit.is_observed { DELAY_MAX } else { Duration::MAX };
        let bucket = &mut self.buckets.lock()[direction as usize];
        let (Ok(delay) | Err(delay)) =
            bucket.take(clock::now(), Duration::from_nanos(nanos), BANDWIDTH_BURST, delay_max);
        delay
    }

    fn record(&self, outcome: &'static str) {
        *self.counts.lock().entry((self.subject.clone(), outcome)).or_default() += 1;
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
            *last_logged = Some(clock::now());
            let client = match &self.tenant {
                Tenant::Account(name) => name,
                Tenant::Address(address) => address.as_str(),
            };
            tracing::info!(limit = self.subject, client, outcome, "client exceeded its rate limit");
        }
    }
}

fn split<E>(piece: Result<Bytes, E>, bytes_max: usize) -> impl Iterator<Item = Result<Bytes, E>> {
    let mut rest = Some(piece);
    std::iter::from_fn(move || match &mut rest {
        Some(Ok(bytes)) if bytes.len() > bytes_max => Some(Ok(bytes.split_to(bytes_max))),
        _ => rest.take(),
    })
}

/// The time in which one token accrues.
fn interval(rate: Rate) -> Duration {
    Duration::from_nanos(3_600_000_000_000 / rate.per_hour.max(1))
}

#[cfg(test)]
mod tests;
