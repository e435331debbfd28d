//! Follows the CA's advice to renew early, which is how it announces a revocation (RFC 9773).

use std::time::Duration;

use runtime::clock::{self, Instant};
use tls::CertificatePair;

use super::acme::{AcmeClient, RenewalWindow};

const POLL_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Also for a CA that has no advice. Source: RFC 9773 §4.3.3.
const POLL_INTERVAL_MAX: Duration = Duration::from_hours(6);
const FAILURE_DELAY: Duration = Duration::from_mins(10);
/// With a wrong clock, every new certificate would look due.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_hours(24);

#[derive(Default)]
pub(super) struct RenewalAdvice {
    /// The certificate that was last asked about, and when to ask again.
    asked: Option<(CertificatePair, Instant)>,
    /// In Unix seconds.
    renew_at: Option<i64>,
    last_followed: Option<Instant>,
}

impl RenewalAdvice {
    /// Asks the CA if it is time to. Returns true once for each piece of advice that has become due.
    pub(super) async fn is_due(
        &mut self,
        acme: &AcmeClient,
        directory: &str,
        pair: &CertificatePair,
        now: i64,
    ) -> bool {
        if self.asked.as_ref().is_none_or(|(asked, next)| asked != pair || clock::now() >= *next) {
            let window = acme.renewal_window(directory, pair).await;
            let delay = match &window {
                Ok(window) => window.and_then(|window| window.retry_after).unwrap_or(POLL_INTERVAL_MAX),
                Err(error) => {
                    tracing::debug!(%error, "failed to get the CA's renewal advice; will retry");
                    FAILURE_DELAY
                }
            };
            self.asked = Some((pair.clone(), clock::now() + delay.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)));
            self.renew_at = window.ok().flatten().map(random_time);
        }
        let may_follow = self.last_followed.is_none_or(|at| at.elapsed() >= RENEWAL_INTERVAL_MIN);
        let is_due = self.renew_at.take_if(|at| may_follow && now >= *at).is_some();
        if is_due {
            self.last_followed = Some(clock::now());
        }
        is_due
    }
}

/// Spreads the renewals of all the CA's clients over the window.
fn random_time(RenewalWindow { start, end, .. }: RenewalWindow) -> i64 {
    start + i64::from(u32::from_le_bytes(runtime::random::bytes())) % (end - start).max(1)
}
