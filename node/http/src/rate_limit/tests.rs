//! Tests of the token buckets.

use super::*;

fn per_second(requests: u64, burst: u32) -> RateLimit {
    RateLimit { requests: Some(Rate { per_hour: requests * 3600 }), burst: Some(burst), ..RateLimit::default() }
}

fn account(name: &str) -> Tenant {
    Tenant::Account(name.into())
}

/// The delay of a listing in milliseconds, or `None` if it is refused.
fn delay_ms(rates: &RateLimiter, name: &str, limit: RateLimit) -> Option<u128> {
    let charged = rates.for_tenant(account(name), "@ci", limit).charge(&Method::GET, &Resource::Tags, Duration::MAX);
    charged.ok().map(|delay| delay.as_millis())
}

#[tokio::test(start_paused = true)]
async fn excess_requests_are_delayed_and_then_refused() {
    let rates = RateLimiter::default();
    let delays: Vec<_> = (0..14).map(|_| delay_ms(&rates, "ada", per_second(1, 2))).collect();
    assert_eq!(delays[..4], [Some(0), Some(0), Some(1000), Some(2000)]);
    assert_eq!(delays[11..], [Some(10_000), None, None]);
    assert_eq!(delay_ms(&rates, "bob", per_second(1, 2)), Some(0), "each account has its own bucket");
    assert_eq!(rates.counts(), [("@ci".to_owned(), "delayed", 10), ("@ci".to_owned(), "refused", 2)]);
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(delay_ms(&rates, "ada", per_second(1, 2)), Some(0), "refused requests are not charged");
}

#[tokio::test(start_paused = true)]
async fn delayed_requests_of_an_account_are_bounded() {
    let rates = RateLimiter::default();
    assert_eq!((0..5000).filter_map(|_| delay_ms(&rates, "ada", per_second(1000, 1))).count(), 1001);
}

#[tokio::test(start_paused = true)]
async fn changed_limit_applies_at_once() {
    let rates = RateLimiter::default();
    assert_eq!((0..20).filter_map(|_| delay_ms(&rates, "ada", per_second(1, 1))).count(), 11);
    assert_eq!(delay_ms(&rates, "ada", per_second(2, 1)), Some(0));
}

#[tokio::test(start_paused = true)]
async fn observed_limit_only_counts() {
    let rates = RateLimiter::default();
    let limit = RateLimit { is_observed: true, ..per_second(1, 1) };
    assert!((0..20).all(|_| delay_ms(&rates, "ada", limit) == Some(0)));
    assert_eq!(rates.counts(), [("@ci".to_owned(), "observed", 19)]);
}

#[tokio::test(start_paused = true)]
async fn request_limit_does_not_interrupt_a_push_or_a_blob_pull() {
    let limiter = RateLimiter::default().for_tenant(account("ada"), "ada", per_second(1, 1));
    let text = String::new;
    for (method, resource) in [
        (Method::GET, Resource::Blob(text())),
        (Method::PATCH, Resource::Upload(text())),
        (Method::PUT, Resource::Manifest(text())),
    ] {
        assert!((0..20).all(|_| matches!(limiter.charge(&method, &resource, Duration::MAX), Ok(Duration::ZERO))));
    }
}

#[tokio::test(start_paused = true)]
async fn transfers_of_an_account_share_its_bandwidth() {
    let limit = RateLimit { bandwidth: Some(1000), ..RateLimit::default() };
    let limiter = RateLimiter::default().for_tenant(account("ada"), "ada", limit);
    let transfer = |direction| {
        let pieces = stream::repeat(Ok::<_, ()>(Bytes::from(vec![0; 500]))).take(6);
        limiter.clone().pace(direction, pieces).count()
    };
    let start = clock::now();
    let pieces = tokio::join!(transfer(Charge::Download), transfer(Charge::Download), transfer(Charge::Upload));
    assert_eq!(pieces, (12, 12, 12), "each piece takes at most a quarter of a second");
    assert_eq!(start.elapsed().as_secs(), 5, "6,000 bytes, of which the first 1,000 are the burst");
}

#[tokio::test(start_paused = true)]
async fn tenants_beyond_the_bound_share_a_bucket_until_others_are_forgotten() {
    let rates = RateLimiter::default();
    for number in 0..TENANTS_MAX {
        rates.for_tenant(account(&number.to_string()), "@ci", per_second(1, 1));
    }
    let delays = || ["ada", "bob"].map(|name| delay_ms(&rates, name, per_second(1, 1)));
    assert_eq!(delays(), [Some(0), Some(1000)]);
    tokio::time::sleep(SWEEP_INTERVAL).await;
    assert_eq!(delays(), [Some(0), Some(0)]);
}
