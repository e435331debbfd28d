//! Keys of DNSSEC as they lie in the state: sealed with the key of the cluster, and sealed again when that is replaced.

use std::sync::Arc;
use std::time::Duration;

use consensus::{Origin, Watched};
use dns::Key;
use runtime::Tasks;
use state::command::{Command, Dns, DnsKey};
use state::view::Error;

use crate::phase::Rooms;

/// What they are sealed for.
const PLACE: &str = "dnssec";
/// Pause after a new seal was not agreed on.
const AGAIN: Duration = Duration::from_secs(5);

/// All keys, with their private parts as far as this node can open them.
pub(crate) fn open(rooms: &Rooms) -> Result<Vec<Key>, Error> {
    let open = |row: &DnsKey| {
        let secret = rooms.metadata.sealer().and_then(|sealer| sealer.open(PLACE, &row.sealed));
        Key::new(&row.public, secret.as_ref().map(|secret| secret.as_slice()))
    };
    Ok(rooms.metadata.local()?.dns_keys()?.iter().map(open).collect())
}

/// A new key with a tag of its own; none where this node has nothing to seal it with.
pub(crate) fn generate(rooms: &Rooms) -> Result<Option<DnsKey>, Error> {
    let view = rooms.metadata.local()?;
    let (Some(sealer), known) = (rooms.metadata.sealer(), view.dns_keys()?) else {
        return Ok(None);
    };
    loop {
        let (key, secret) = Key::generate();
        let (tag, public) = (key.tag().into(), key.public().to_vec());
        if known.iter().all(|other| other.tag != tag) {
            return Ok(sealer.seal(PLACE, secret.as_ref()).map(|sealed| DnsKey { tag, public, sealed }));
        }
    }
}

/// The next key that is sealed with an older key of the cluster, sealed anew.
fn outdated(rooms: &Rooms) -> Option<Dns> {
    let view = rooms.metadata.local().ok()?;
    view.dns_keys().ok()?.into_iter().find_map(|key| {
        let sealed = rooms.metadata.sealer()?.seal_anew(PLACE, &key.sealed)?;
        Some(Dns::ResealKey { before: key.sealed, sealed })
    })
}

/// Keeps the seals up to date, for nodes forget old keys of the cluster. Every node tries; the first one counts.
pub(super) async fn reseal(rooms: Arc<Rooms>, tasks: Tasks) {
    let mut changes = rooms.metadata.watch(Watched::Cluster);
    let following = async {
        loop {
            if let Some(change) = outdated(&rooms) {
                if let Err(error) = rooms.metadata.propose(Origin::system(), Command::Dns(change)).await {
                    tracing::debug!(%error, "a key of DNSSEC is sealed anew later");
                    tokio::time::sleep(AGAIN).await;
                }
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    };
    tasks.token().run_until_cancelled(following).await;
}
