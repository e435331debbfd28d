//! The leader's task that orders certificates.

use std::time::Duration;

use admin::Services;
use consensus::{Origin, ProposeError, WatchTopic};
use domain::Revision;
use runtime::clock::{self, Instant};
use state::command::{Command, DnsChange, ZoneSettings};
use state::rows;
use tls::CertificatePair;

use super::acme::{self, AcmeClient, RetryAfter};
use super::advice::RenewalAdvice;
use super::names::{self, Candidate, Purpose};
use super::schedule::{Schedule, renews_at};
use super::{POLL_INTERVAL, SEALING_CONTEXT, Secrets, network, read_row, save};
use crate::certificate::now;
use crate::dns::DnsServer;

/// The label of the DNS-01 challenge record under the registry's name. Source: RFC 8555 §8.4.
const CHALLENGE_LABEL: &str = "_acme-challenge";
const ORDER_TIMEOUT: Duration = Duration::from_mins(5);
/// Delay after a failure to save the row.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// Maximum length of the stored error message.
const FAILURE_CHARS_MAX: usize = 500;

/// Renews the certificate while this node is the leader.
pub(super) async fn run_renewals(services: &Services, dns_server: &DnsServer) {
    let mut changes = services.metadata.watch(WatchTopic::Cluster);
    let mut renewer = Renewer { services, dns_server, last_order: None, advice: RenewalAdvice::default() };
    while !matches!(tokio::time::timeout(POLL_INTERVAL, changes.changed()).await, Ok(Err(_))) {
        let quorum = services.metadata.quorum();
        if quorum.is_leader
            && quorum.has_quorum
            && let Some(row) = read_row(services)
            && let Err(error) = renewer.renew_if_due(row).await
        {
            tracing::debug!(%error, "failed to update the cluster certificate; will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

struct Renewer<'a> {
    services: &'a Services,
    dns_server: &'a DnsServer,
    /// When this node's last order finished.
    last_order: Option<Instant>,
    advice: RenewalAdvice,
}

impl Renewer<'_> {
    async fn renew_if_due(&mut self, mut row: rows::Certificate) -> Result<(), ProposeError> {
        let services = self.services;
        let Some(mut secrets) = Secrets::open(services, &row) else { return Ok(()) };
        let is_acme = !row.directory.is_empty();
        if services.metadata.sealer().is_some_and(|sealer| sealer.reseal(SEALING_CONTEXT, &row.sealed).is_some()) {
            // The cluster key was rotated. A holder of the old one can read the private key and the ACME account, so
            // replace both.
            (secrets.schedule.is_key_exposed, secrets.authority.account) = (is_acme, None);
            row.is_due |= secrets.schedule.should_replace_key(now());
            return save(services, Origin::system(), row, &secrets).await.map(drop);
        }
        if !is_acme {
            return Ok(());
        }
        let current = CertificatePair::parse_stored(&row.chain, &secrets.key).ok();
        let Some(names) = self.select_names(&row, &secrets.schedule, current.as_ref()) else { return Ok(()) };
        if std::mem::take(&mut secrets.schedule.awaits_delegation) {
            let row = rows::Certificate { failures: 0, failure: String::new(), ..row };
            return save(services, Origin::system(), row, &secrets).await.map(drop);
        }
        if row.failures > 0 {
            // The previous leader may just have failed, so start the backoff now.
            self.last_order.get_or_insert_with(clock::now);
        }
        // The long pauses after many failures end once their cause is gone.
        let mut states = names.iter().filter_map(|name| self.dns_server.name_state(name));
        let is_repaired = states.any(|state| state.is_repaired && Some(state.since) > self.last_order);
        let counted =
            rows::Certificate { failures: row.failures.min(if is_repaired { 1 } else { u32::MAX }), ..row.clone() };
        let since = self.last_order.map_or(Duration::MAX, |at| at.elapsed());
        if secrets.schedule.is_due(&counted, current.as_ref(), &names, since, now()) {
            return self.renew(row, secrets, &names).await;
        }
        if let Some(pair) = current.filter(|_| row.failures == 0 && !row.is_due)
            && self.advice.is_due(&secrets.authority, &row.directory, &pair, now()).await
        {
            tracing::info!("the CA advises renewing the certificate now");
            save(services, Origin::system(), rows::Certificate { is_due: true, ..row }, &secrets).await?;
        }
        Ok(())
    }

    /// The names to order. `None` while no order can succeed, and empty if the registry has no name.
    fn select_names(
        &self,
        row: &rows::Certificate,
        schedule: &Schedule,
        current: Option<&CertificatePair>,
    ) -> Option<Vec<String>> {
        let candidate = |name: String| {
            let state = self.dns_server.name_state(&name)?;
            let is_covered = current.is_some_and(|pair| pair.has_name(&name));
            Some(Candidate { name, outlook: state.outlook, age: state.since.elapsed(), is_covered })
        };
        let served = self.services.metadata.local_view().and_then(|view| view.dns_names()).ok()?;
        let candidates: Vec<Candidate> = served.into_iter().map(candidate).collect::<Option<_>>()?;
        let is_renewal = candidates.iter().any(|candidate| candidate.is_covered)
            && (row.is_due || current.is_some_and(|pair| now() >= renews_at(pair)));
        let purpose = match row.failures {
            0 if row.is_due && !schedule.awaits_delegation => Purpose::Requested,
            failures if failures % 2 == 1 && is_renewal => Purpose::Fallback,
            0 => Purpose::Scheduled,
            _ => Purpose::Retry,
        };
        Some(names::select(&candidates, purpose)).filter(|names| !names.is_empty() || candidates.is_empty())
    }

    async fn renew(
        &mut self,
        mut row: rows::Certificate,
        mut secrets: Secrets,
        names: &[String],
    ) -> Result<(), ProposeError> {
        let services = self.services;
        let deposed = async {
            while services.metadata.quorum().is_leader {
                tokio::time::sleep(POLL_INTERVAL / 10).await;
            }
        };
        let retry_after = RetryAfter::default();
        let issued = tokio::select! {
            issued = self.order(&row.directory, &mut secrets.authority, names, &retry_after) => issued,
            () = tokio::time::sleep(ORDER_TIMEOUT) => Err("the ACME order timed out after five minutes".to_owned()),
            // Stop, because the next leader needs the challenge record for its own order.
            () = deposed => return Ok(()),
        };
        self.last_order = Some(clock::now());
        match issued {
            Ok(tls::SelfSignedCertificate { certificate, key }) => {
                row =
                    rows::Certificate { chain: certificate, is_due: false, failures: 0, failure: String::new(), ..row };
                secrets.key = key;
                secrets.schedule.record_success(now());
            }
            Err(mut error) => {
                if error.contains(acme::CAA_PROBLEM) {
                    error = format!("{}: {error}", self.allow_authority(&secrets.authority, &row.directory).await);
                }
                tracing::warn!(
                    code = "certificate_issuance_failed",
                    name = names.first(),
                    error,
                    "certificate issuance failed; keeping the current certificate"
                );
                row.failure = domain::text::escape(&error).chars().take(FAILURE_CHARS_MAX).collect();
                row.failures = row.failures.saturating_add(1);
                secrets.schedule.record_failure(now(), retry_after.seconds());
            }
        }
        // Keep retrying through a lost quorum. The certificate counts against the CA's rate limit, and the next order
        // may be weeks away.
        while let Err(error) = save(services, Origin::system(), row.clone(), &secrets).await {
            if !error.is_retryable() {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        publish_challenges(services, Vec::new()).await.map(drop)
    }

    /// Orders a certificate for `names` and their per-region subdomains.
    async fn order(
        &self,
        directory: &str,
        acme: &mut AcmeClient,
        names: &[String],
        retry_after: &RetryAfter,
    ) -> Result<tls::SelfSignedCertificate, String> {
        if names.is_empty() {
            return Err("no DNS name is configured: see `cluster-cli dns set`".to_owned());
        }
        let (order, challenges) = acme.start_order(directory, names, retry_after).await?;
        if !challenges.is_empty() {
            let revision = publish_challenges(self.services, challenges).await.map_err(|error| error.to_string())?;
            network::wait_for_zone(self.services, self.dns_server, revision).await?;
        }
        let issued = order.finish().await?;
        let pair = CertificatePair::parse(&issued.certificate, &issued.key).map_err(|error| error.to_string())?;
        match names.iter().find(|name| !pair.has_name(name)) {
            Some(name) => Err(format!("the issued certificate does not cover {name}")),
            None => Ok(issued),
        }
    }

    /// Without a CAA record in the zone, the CA obeys the parent's (RFC 8659 §3). Gives the zone a record for the CA
    /// that the operator chose, unless the operator has set one. Returns what the operator should know.
    async fn allow_authority(&self, acme: &AcmeClient, directory: &str) -> String {
        let identity = acme.caa_identity(directory).await;
        let zone = self.services.metadata.local_view().and_then(|view| view.dns_zone()).ok().flatten();
        let settings = zone.map(|zone| zone.settings).unwrap_or_default();
        let name = settings.name.clone();
        if let Some(identity) = identity.as_ref().filter(|_| !name.is_empty() && settings.issuers.is_empty()) {
            let change = DnsChange::SetZone(Some(ZoneSettings { issuers: vec![identity.clone()], ..settings }));
            if self.services.metadata.propose(Origin::system(), Command::Dns(change)).await.is_ok() {
                return format!("added a CAA record for {identity}, and will retry");
            }
        }
        format!("allow the CA with `cluster-cli dns set {name} --caa {}`", identity.as_deref().unwrap_or("DOMAIN"))
    }
}

async fn publish_challenges(services: &Services, values: Vec<String>) -> Result<Revision, ProposeError> {
    let change = Command::Dns(DnsChange::SetTxt { name: CHALLENGE_LABEL.to_owned(), records: values });
    Ok(services.metadata.propose(Origin::system(), change).await?.revision)
}
