//! DNSSEC keys in the replicated state. They are sealed with the cluster key, and resealed when that key is rotated.

use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use consensus::{Origin, WatchTopic};
use dns::DnssecKey;
use state::command::{Command, DnsChange, DnsKey};
use state::view::Error;

const SEALING_CONTEXT: &str = admin::secrets::DNSSEC_CONTEXT;
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns all keys, with the private keys that this node can decrypt.
pub(crate) fn open(services: &Services) -> Result<Vec<DnssecKey>, Error> {
    let open = |row: &DnsKey| {
        let secret = services.metadata.sealer().and_then(|sealer| sealer.open(SEALING_CONTEXT, &row.sealed));
        DnssecKey::new(&row.public, secret.as_ref().map(|secret| secret.as_slice()))
    };
    Ok(services.metadata.local_view()?.dns_keys()?.iter().map(open).collect())
}

/// Generates a key with an unused tag. Returns `None` if this node has no cluster key to seal it with.
pub(crate) fn generate(services: &Services) -> Result<Option<DnsKey>, Error> {
    let view = services.metadata.local_view()?;
    let (Some(sealer), existing) = (services.metadata.sealer(), view.dns_keys()?) else { return Ok(None) };
    loop {
        let (key, secret) = DnssecKey::generate();
        let (tag, public) = (key.tag().into(), key.public().to_vec());
        if existing.iter().all(|other| other.tag != tag) {
            return Ok(sealer.seal(SEALING_CONTEXT, secret.as_ref()).map(|sealed| DnsKey { tag, public, sealed }));
        }
    }
}

/// The command that reseals the next key still sealed with an old cluster key.
fn next_reseal(services: &Services) -> Option<DnsChange> {
    let view = services.metadata.local_view().ok()?;
    view.dns_keys().ok()?.into_iter().find_map(|key| {
        let sealed = services.metadata.sealer()?.reseal(SEALING_CONTEXT, &key.sealed)?;
        Some(DnsChange::ResealKey { before: key.sealed, sealed })
    })
}

/// Reseals keys after a rotation, because nodes discard old cluster keys. Every node tries, and the first proposal
/// wins.
pub(super) async fn reseal(services: Arc<Services>) {
    let mut changes = services.metadata.watch(WatchTopic::Cluster);
    loop {
        if let Some(change) = next_reseal(&services) {
            if let Err(error) = services.metadata.propose(Origin::system(), Command::Dns(change)).await {
                tracing::debug!(%error, "failed to reseal a DNSSEC key; will retry");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}
