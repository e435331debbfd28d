//! `backup`: downloads a metadata snapshot, verifies its checksum and writes it to a file.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use proto::admin::{BackupPart, BackupRequest};
use serde::Serialize;
use tls::ClusterKey;
use tonic::Streaming;

use crate::client::CallOptions;
use crate::options::read_text;
use crate::output::{errln, outln, print_json, units};
use crate::{Client, CommonArgs, Endpoints, Failure};

/// The snapshot ends with a BLAKE3 hash of all preceding bytes.
const TRAILER_BYTES: usize = 32;
/// The deadline is long because the node writes a snapshot before it starts streaming.
const START_BACKUP: CallOptions = CallOptions { deadline: Duration::from_secs(10 * 60), is_write: false };
/// Maximum wait for the next part of the stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_HINT: &str = "run the command again; no file was written";

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli backup /backup/longshore-$(date +%F)
  longshore-node restore /backup/longshore-2026-12-01 --region paris --config node.toml    restore the cluster

A backup contains no blobs. After a restore, each member's blobs become available again when its node rejoins.")]
pub(crate) struct Backup {
    /// Output file. It must not exist yet
    file: PathBuf,
    /// Include the cluster's keys, encrypted with the first line of this file (`openssl rand -hex 32`). Without them, a
    /// restore loses the secrets of webhooks, upstreams, imports, mirrors and SSO, and the DNSSEC and TLS keys
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Serialize)]
struct BackupSummary {
    file: PathBuf,
    revision: u64,
    /// True if the backup is known to contain every write acknowledged before it started.
    is_newest: bool,
    bytes: u64,
    has_keys: bool,
    /// What a restore without the keys loses the secret of.
    sealed_secrets: Vec<String>,
}

pub(crate) async fn backup(Backup { file, key_file, common }: Backup) -> Result<(), Failure> {
    let key = key_file.as_deref().map(read_key).transpose()?;
    if file.exists() {
        let message = format!("{} already exists", file.display());
        return Err(Failure::usage(message, "choose a different file name"));
    }
    let temp_file = PathBuf::from(format!("{}.part", file.display()));
    let summary = download(&common.endpoints, &file, &temp_file, key.as_ref()).await.inspect_err(|_| {
        // A partial backup cannot be restored.
        drop(std::fs::remove_file(&temp_file));
    })?;
    if common.output.json {
        return print_json(&summary);
    }
    let BackupSummary { file, revision, is_newest, bytes, has_keys, sealed_secrets } = summary;
    outln!("backup written to {} at revision {} ({})", file.display(), units::thousands(revision), units::bytes(bytes));
    if has_keys {
        outln!("the backup includes the cluster's keys, encrypted; store the key file separately");
    } else {
        outln!("the backup has no keys (see --key-file): a restore loses operators' logins and all stored secrets");
        sealed_secrets.iter().for_each(|owner| outln!("  - {}", domain::text::escape(owner)));
    }
    if !is_newest {
        errln!("warning: the node has no quorum, so the backup may be missing recent writes");
    }
    Ok(())
}

fn read_key(file: &Path) -> Result<ClusterKey, Failure> {
    let hint = "generate a key with `openssl rand -hex 32`";
    ClusterKey::for_backup(&read_text(file)?)
        .map_err(|reason| Failure::usage(format!("{}: {reason}", file.display()), hint))
}

async fn download(
    endpoints: &Endpoints,
    file: &Path,
    temp_file: &Path,
    key: Option<&ClusterKey>,
) -> Result<BackupSummary, Failure> {
    let write_error = |error: io::Error| Failure::io("write", temp_file, &error, "choose a different path");
    // Remove any file left by an interrupted run, so that the new file gets mode 0600.
    drop(std::fs::remove_file(temp_file));
    let mut out = File::options().write(true).create_new(true).mode(0o600).open(temp_file).map_err(write_error)?;
    let mut parts = endpoints.call(START_BACKUP, &BackupRequest { with_keys: key.is_some() }, Client::backup).await?;
    let mut cluster_keys = Vec::new();
    let mut summary: Option<BackupSummary> = None;
    let (mut hasher, mut bytes, mut tail) = (blake3::Hasher::new(), 0, Vec::new());
    while let Some(chunk) = next_part(&mut parts).await? {
        summary.get_or_insert_with(|| BackupSummary {
            file: file.to_owned(),
            revision: chunk.revision,
            is_newest: chunk.is_newest,
            bytes: chunk.bytes,
            has_keys: key.is_some(),
            sealed_secrets: chunk.sealed_secrets.clone(),
        });
        cluster_keys.extend(chunk.cluster_keys);
        out.write_all(&chunk.data).map_err(write_error)?;
        bytes += chunk.data.len() as u64;
        // Hold back the last bytes from the hasher, because they may be the trailer.
        tail.extend_from_slice(&chunk.data);
        let payload_len = tail.len().saturating_sub(TRAILER_BYTES);
        hasher.update(&tail[..payload_len]);
        tail.drain(..payload_len);
    }
    let verified = summary.filter(|summary| summary.bytes == bytes && *hasher.finalize().as_bytes() == tail[..]);
    let Some(mut summary) = verified else {
        return Err(Failure::unavailable("the downloaded backup is incomplete or corrupt", RETRY_HINT));
    };
    if let Some(key) = key {
        let section = key.seal_backup_section(&cluster_keys).filter(|_| !cluster_keys.is_empty());
        let section =
            section.ok_or_else(|| Failure::failed("the node did not send the cluster's keys", "omit --key-file"))?;
        out.write_all(&section).map_err(write_error)?;
        summary.bytes += section.len() as u64;
    }
    out.sync_all().and_then(|()| std::fs::rename(temp_file, file)).map_err(write_error)?;
    Ok(summary)
}

/// Returns `None` at the end of the stream.
async fn next_part(parts: &mut Streaming<BackupPart>) -> Result<Option<BackupPart>, Failure> {
    let interrupted = |reason: &str| Failure::unavailable(format!("the backup was interrupted: {reason}"), RETRY_HINT);
    match tokio::time::timeout(IDLE_TIMEOUT, parts.message()).await {
        Ok(part) => part.map_err(|status| interrupted(status.message())),
        Err(_) => Err(interrupted("timed out waiting for data from the node")),
    }
}
