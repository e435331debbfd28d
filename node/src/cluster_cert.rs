//! The cluster-managed TLS certificate. It is one row of the replicated state, which every region serves and the leader
//! renews through ACME.
//!
//! Every change is a compare-and-swap on that row, so a deposed leader's order cannot overwrite an operator's newer
//! change.

mod acme;
mod advice;
mod names;
mod network;
mod renewal;
mod schedule;

use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use consensus::{Origin, ProposeError, WatchTopic};
use domain::Revision;
use runtime::{TaskKind, Tasks};
use serde::{Deserialize, Serialize};
use state::command::Command;
use state::rows;
use tls::CertificatePair;

pub(crate) use self::acme::AcmeClient;
use self::renewal::run_renewals;
use self::schedule::Schedule;
pub(crate) use self::schedule::renews_at;
use crate::certificate::Certificate;
use crate::dns::DnsServer;

const SEALING_CONTEXT: &str = admin::secrets::CERTIFICATE_CONTEXT;
/// Time, leadership and available keys change without a state notification, so they are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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

/// True if the certificate comes from an ACME server.
pub(crate) fn is_ordered(services: &Services) -> bool {
    read_row(services).is_some_and(|row| !row.directory.is_empty())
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
