//! The cluster-managed TLS certificate. It is one row of the replicated state, which every region serves and the leader
//! renews through ACME.
//!
//! Every change is a compare-and-swap on that row, so a deposed leader's order cannot overwrite an operator's newer
//! change.

mod acme;
mod network;
mod schedule;

use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use consensus::{Origin, ProposeError, WatchTopic};
use domain::Revision;
use runtime::clock::{self, Instant};
use runtime::{TaskKind, Tasks};
use serde::{Deserialize, Serialize};
use state::command::{Command, DnsChange};
use state::rows;
use tls::CertificatePair;

pub(crate) use self::acme::AcmeClient;
use self::acme::RetryAfter;
use self::schedule::Schedule;
pub(crate) use self::schedule::renews_at;
use crate::certificate::{Certificate, now};
use crate::dns::DnsServer;

const SEALING_CONTEXT: &str = admin::secrets::CERTIFICATE_CONTEXT;
/// The label of the DNS-01 challenge record under the registry's name. Source: RFC 8555 §8.4.
const CHALLENGE_LABEL: &str = "_acme-challenge";
/// Time, leadership and available keys change without a state notification, so they are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ORDER_TIMEOUT: Duration = Duration::from_mins(5);
/// Delay after a failure to save the row.
const RETRY_DELAY: Duration = Duration::from_secs(15);
const DELEGATION_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The machine's resolver may not see the public DNS, so an order is tried after this time anyway.
const DELEGATION_WAIT_MAX: Duration = Duration::from_mins(15);
/// Maximum length of the stored error message.
const FAILURE_CHARS_MAX: usize = 500;

/// The encrypted part of the row. Stored as JSON, so the field names are permanent.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Secrets {
    /// Private key of the chain (PEM).
    pub(crate) key: String,
    pub(crate) authority: AcmeClient,
    #[serde(default)]
    pub(crate) schedule: Schedule,
}

impl Secrets {
    /// Returns `None` if this node lacks the cluster key that sealed the row.
    pub(crate) fn open(services: &Services, row: &rows::Certificate) -> Option<Secrets> {
        serde_json::from_slice(&services.metadata.sealer()?.open(SEALING_CONTEXT, &row.sealed)?).ok()
    }
}

/// The row's chain and private key, if it has them and this node can decrypt the key.
pub(crate) fn pair(services: &Services, row: &rows::Certificate) -> Option<CertificatePair> {
    CertificatePair::parse_stored(&row.chain, &Secrets::open(services, row)?.key).ok()
}

/// Seals `secrets` and replaces the row, provided that it is still at revision `row.changed`.
pub(crate) async fn save(
    services: &Services,
    origin: Origin,
    row: rows::Certificate,
    secrets: &Secrets,
) -> Result<Revision, ProposeError> {
    let seal = || services.metadata.sealer()?.seal(SEALING_CONTEXT, &serde_json::to_vec(secrets).ok()?);
    let detail =
        "this node has no cluster key to encrypt the private key with; clusters without mTLS have none".to_owned();
    let row = rows::Certificate { sealed: seal().ok_or(ProposeError::Unavailable { detail })?, ..row };
    Ok(services.metadata.propose(origin, Command::SetCertificate(Box::new(row))).await?.revision)
}

/// A status warning if renewal is failing. Only the leader reports it.
pub(crate) fn renewal_warning(services: &Services) -> Option<String> {
    let row = read_row(services).filter(|row| row.failures > 0 && services.metadata.quorum().is_leader)?;
    Some(format!("renewal of the cluster certificate is failing: {}", row.failure))
}

/// Says what the first certificate is waiting for.
pub(crate) fn delegation_problem(services: &Services) -> Option<String> {
    let text = "no TLS certificate yet: waiting for the parent zone to get the records of `cluster-cli dns delegation`";
    Secrets::open(services, &read_row(services)?)?.schedule.awaits_delegation.then(|| text.to_owned())
}

fn read_row(services: &Services) -> Option<rows::Certificate> {
    services.metadata.local_view().ok()?.certificate().ok()?
}

/// Starts the background task once the node is a member. `served` is the certificate of this node's registry listener.
pub(crate) fn start(services: &Arc<Services>, dns_server: &DnsServer, served: Option<&Certificate>, tasks: &Tasks) {
    let (services, dns_server, token) = (Arc::clone(services), dns_server.clone(), tasks.token());
    let served = served.filter(|served| served.is_cluster_managed()).cloned();
    tasks.spawn(TaskKind::Worker, "cluster certificate", async move {
        let work = async { tokio::join!(install_updates(&services, served), run_renewals(&services, &dns_server)) };
        token.run_until_cancelled(work).await;
    });
}

/// Installs each new certificate from the replicated state in the registry listener.
async fn install_updates(services: &Services, served: Option<Certificate>) {
    let Some(served) = served else { return };
    let (mut changes, mut installed) = (services.metadata.watch(WatchTopic::Cluster), String::new());
    loop {
        if let Some(row) = read_row(services).filter(|row| row.chain != installed)
            && pair(services, &row).is_some_and(|pair| served.install(pair).is_ok())
        {
            tracing::info!(revision = row.changed.0, "installed a new cluster certificate");
            installed = row.chain;
        }
        if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// Renews the certificate while this node is the leader.
async fn run_renewals(services: &Services, dns_server: &DnsServer) {
    let (mut changes, mut last_order) = (services.metadata.watch(WatchTopic::Cluster), None);
    while !matches!(tokio::time::timeout(POLL_INTERVAL, changes.changed()).await, Ok(Err(_))) {
        let quorum = services.metadata.quorum();
        if quorum.is_leader
            && quorum.has_quorum
            && let Some(row) = read_row(services)
            && let Err(error) = renew_if_due(services, dns_server, row, &mut last_order).await
        {
            tracing::debug!(%error, "failed to update the cluster certificate; will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn renew_if_due(
    services: &Services,
    dns_server: &DnsServer,
    mut row: rows::Certificate,
    last_order: &mut Option<Instant>,
) -> Result<(), ProposeError> {
    let Some(mut secrets) = Secrets::open(services, &row) else { return Ok(()) };
    let is_acme = !row.directory.is_empty();
    if services.metadata.sealer().is_some_and(|sealer| sealer.reseal(SEALING_CONTEXT, &row.sealed).is_some()) {
        // The cluster key was rotated. A holder of the old one can read the private key and the ACME account, so
        // replace both.
        (secrets.schedule.is_key_exposed, secrets.authority.account) = (is_acme, None);
        row.is_due |= secrets.schedule.should_replace_key(now());
        return save(services, Origin::system(), row, &secrets).await.map(drop);
    }
    let zone = services.metadata.local_view().and_then(|view| view.dns_zone()).ok().flatten();
    let name = zone.map(|zone| zone.settings.name.to_ascii_lowercase()).unwrap_or_default();
    if secrets.schedule.awaits_delegation {
        // A failed order counts against the CA's rate limit, and delays the next one.
        if !dns_server.seems_undelegated(&name).await {
            secrets.schedule.awaits_delegation = false;
            let row = rows::Certificate { failures: 0, failure: String::new(), ..row };
            return save(services, Origin::system(), row, &secrets).await.map(drop);
        }
        tokio::time::sleep(DELEGATION_POLL_INTERVAL).await;
        if last_order.get_or_insert_with(clock::now).elapsed() < DELEGATION_WAIT_MAX {
            return Ok(());
        }
    }
    if row.failures > 0 {
        // The previous leader may just have failed, so start the backoff now.
        last_order.get_or_insert_with(clock::now);
    }
    let since = last_order.map_or(Duration::MAX, |at| at.elapsed());
    let current = || CertificatePair::parse_stored(&row.chain, &secrets.key).ok();
    if !is_acme || !secrets.schedule.is_due(&row, current().as_ref(), &name, since, now()) {
        return Ok(());
    }
    let deposed = async {
        while services.metadata.quorum().is_leader {
            tokio::time::sleep(POLL_INTERVAL / 10).await;
        }
    };
    let retry_after = RetryAfter::default();
    let order = order_certificate(services, dns_server, &row.directory, &mut secrets.authority, &name, &retry_after);
    let issued = tokio::select! {
        issued = order => issued,
        () = tokio::time::sleep(ORDER_TIMEOUT) => Err("the ACME order timed out after five minutes".to_owned()),
        // Stop, because the next leader needs the challenge record for its own order.
        () = deposed => return Ok(()),
    };
    *last_order = Some(clock::now());
    match issued {
        Ok(tls::SelfSignedCertificate { certificate, key }) => {
            row = rows::Certificate { chain: certificate, is_due: false, failures: 0, failure: String::new(), ..row };
            secrets.key = key;
            secrets.schedule.record_success(now());
        }
        Err(error) => {
            tracing::warn!(
                code = "certificate_issuance_failed",
                name,
                error,
                "certificate issuance failed; keeping the current certificate"
            );
            row.failure = domain::text::escape(&error).chars().take(FAILURE_CHARS_MAX).collect();
            row.failures = row.failures.saturating_add(1);
            secrets.schedule.record_failure(now(), retry_after.seconds());
        }
    }
    // Keep retrying through a lost quorum. The certificate counts against the CA's rate limit, and the next order may
    // be weeks away.
    while let Err(error) = save(services, Origin::system(), row.clone(), &secrets).await {
        if !error.is_retryable() {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    publish_challenges(services, Vec::new()).await.map(drop)
}

async fn publish_challenges(services: &Services, values: Vec<String>) -> Result<Revision, ProposeError> {
    let change = Command::Dns(DnsChange::SetTxt { name: CHALLENGE_LABEL.to_owned(), records: values });
    Ok(services.metadata.propose(Origin::system(), change).await?.revision)
}

/// Orders a certificate for `name` and its per-region subdomains.
async fn order_certificate(
    services: &Services,
    dns_server: &DnsServer,
    directory: &str,
    acme: &mut AcmeClient,
    name: &str,
    retry_after: &RetryAfter,
) -> Result<tls::SelfSignedCertificate, String> {
    if name.is_empty() {
        return Err("no DNS name is configured: see `cluster-cli dns set`".to_owned());
    }
    let (order, challenges) = acme.start_order(directory, name, retry_after).await?;
    if !challenges.is_empty() {
        let revision = publish_challenges(services, challenges).await.map_err(|error| error.to_string())?;
        network::wait_for_zone(services, dns_server, revision).await?;
    }
    let issued = order.finish().await?;
    let pair = CertificatePair::parse(&issued.certificate, &issued.key).map_err(|error| error.to_string())?;
    if pair.has_name(name) { Ok(issued) } else { Err(format!("the issued certificate does not cover {name}")) }
}
