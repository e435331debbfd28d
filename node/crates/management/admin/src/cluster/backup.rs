//! Streams a metadata backup to `cluster-cli backup`.

use std::pin::Pin;

use boxed::boxed;
use bytes::Bytes;
use consensus::Origin;
use futures_util::{Stream, stream};
use state::view::Freshness;

use crate::activity::audit::record_action;
use crate::types::{BackupPart, BackupRequest};
use crate::{Error, Services, newest_state, secrets};

pub type BackupStream = Pin<Box<dyn Stream<Item = Result<BackupPart, Error>> + Send>>;

fn from_io(error: &std::io::Error) -> Error {
    Error::unavailable(format!("failed to write the state snapshot: {error}"), "select another region with --endpoint")
}

#[boxed]
pub async fn backup(services: &Services, origin: Origin, request: BackupRequest) -> Result<BackupStream, Error> {
    let BackupRequest { with_keys } = request;
    let is_newest = newest_state::view(services).await?.freshness() == Freshness::Linearizable;
    // A backup exposes all metadata, so write the audit record before sending any data.
    record_action(services, origin, "metadata.backup", if with_keys { "* with keys" } else { "*" }.to_owned()).await;
    let backup = services.metadata.back_up().await.map_err(|error| from_io(&error))?;
    // Read the keys after the state. A key is added before it seals anything, so none can be missing.
    let cluster_keys = if with_keys { cluster_keys(services)? } else { Vec::new() };
    let (revision, bytes) = (backup.revision().0, backup.bytes());
    let sealed_secrets =
        secrets::sealed(&services.metadata.local_view()?)?.into_iter().map(|secret| secret.owner).collect();
    let head = BackupPart { revision, is_newest, bytes, cluster_keys, sealed_secrets, ..BackupPart::default() };
    let parts = stream::try_unfold((backup, head), async |(mut backup, head)| match backup.next_chunk().await {
        Ok(Some(data)) => Ok(Some((BackupPart { data, ..head }, (backup, BackupPart::default())))),
        Ok(None) => Ok(None),
        Err(error) => Err(from_io(&error)),
    });
    Ok(Box::pin(parts))
}

/// The keys to include in a backup. Call it after taking the snapshot.
pub fn cluster_keys(services: &Services) -> Result<Vec<Bytes>, Error> {
    let Some(keys) = services.metadata.keys() else {
        return Err(Error::precondition("a cluster with peer.insecure has no keys", "run it without --key-file"));
    };
    if !services.metadata.sealer().is_some_and(|sealer| sealer.is_current()) {
        return Err(Error::unavailable("this node does not have the cluster's newest key yet", "retry"));
    }
    Ok(keys.export_cluster_keys().into_iter().map(Bytes::from).collect())
}
