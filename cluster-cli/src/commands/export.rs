//! `export`: writes the images under a prefix to an OCI layout on this machine.

mod download;
mod inventory;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use archive::destination::{Destination, OpenError};
use archive::layout::{BASE_FILE, INDEX_FILE, INVENTORY_FILE};
use clap::Args;
use domain::Digest;
use proto::admin::{ExportRequest, ExportSummary};
use serde::Serialize;

use self::download::{Download, Received};
use self::inventory::Bases;
use super::listing;
use crate::output::{errln, outln, print_json, shell_word, units};
use crate::{CommonArgs, Failure, Progress};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli export team --output /mnt/transfer/team
  cluster-cli export / --output full.tar
  cluster-cli export / --output delta.tar --since full.tar

To resume an interrupted export, run the same command again. To load an export, use `cluster-cli import start`.")]
pub(crate) struct Export {
    /// Repository or prefix to export. Use / for all repositories
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: String,
    /// A new or empty directory, or a new file whose name ends in .tar
    #[arg(long = "output", value_name = "DIR|FILE.tar", value_parser = local_path)]
    #[arg(required_unless_present = "dry_run")]
    to: Option<PathBuf>,
    /// Omit the blobs that the other site has: an inventory file, or an earlier export, which is verified. May be
    /// repeated
    #[arg(long, value_name = "INVENTORY")]
    since: Vec<PathBuf>,
    /// Export what exists of images that lack a blob or a platform, and skip unreadable blobs
    #[arg(long)]
    allow_incomplete: bool,
    /// Write only the list of digests to the file in --output, for --since at the other site
    #[arg(long, conflicts_with_all = ["since", "dry_run"])]
    inventory_only: bool,
    /// Show the size of the export, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Report<'a> {
    prefix: &'a str,
    to: Option<&'a Path>,
    dry_run: bool,
    /// The omitted blobs that were not read from an earlier export.
    unchecked_blobs: u64,
    #[serde(flatten)]
    summary: &'a ExportSummary,
}

fn local_path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() || text == "-" || text.contains("://") {
        return Err("use a directory or a .tar file on this machine".to_owned());
    }
    if [".gz", ".tgz", ".zst", ".xz", ".bz2", ".zip"].iter().any(|suffix| text.ends_with(suffix)) {
        return Err("exports are not compressed, because layers already are; use a name that ends in .tar".to_owned());
    }
    Ok(text.into())
}

pub(crate) async fn export(options: Export) -> Result<(), Failure> {
    let Export { prefix, to, since, allow_incomplete, inventory_only, dry_run, common } = options;
    let CommonArgs { endpoints, output } = common;
    let request =
        ExportRequest { prefix: prefix.clone(), allow_incomplete, dry_run, inventory_only, ..ExportRequest::default() };
    let endpoints = if dry_run || inventory_only { endpoints } else { endpoints.inside_placement(&prefix).await };
    let bases = Bases::read(&since)?;
    let download = Download { endpoints, request, base: bases.usable(), path: to.unwrap_or_default() };
    let to = (!dry_run).then_some(download.path.as_path());
    let received = if dry_run || inventory_only { download.run(None).await? } else { write_layout(&download).await? };
    if inventory_only {
        inventory::write(&download.path, received.document(INVENTORY_FILE)?)?;
    }
    let summary = &received.summary;
    warn(summary, prefix.is_empty());
    let unchecked_blobs = count_unchecked(&received, &bases);
    if output.json {
        return print_json(&Report { prefix: &prefix, to, dry_run, unchecked_blobs, summary });
    }
    let action = match to {
        None => "dry run: nothing was written; the export would be".to_owned(),
        Some(to) if inventory_only => format!("inventory written to {}", to.display()),
        Some(to) if unchecked_blobs > 0 => format!("export written to {}", to.display()),
        Some(to) => format!("export verified and written to {}", to.display()),
    };
    outln!("{action} at revision {}", units::thousands(summary.revision));
    print_counts(summary);
    if unchecked_blobs > 0 {
        let blobs = units::count(unchecked_blobs, "omitted blob");
        outln!("not checked: {blobs}, which --since only lists; to check them, also pass the exports that have them");
    }
    Ok(())
}

fn count_unchecked(received: &Received, bases: &Bases) -> u64 {
    let omitted = String::from_utf8_lossy(received.document(BASE_FILE).unwrap_or_default());
    let omitted = archive::inventory::parse_base(&omitted).unwrap_or_default();
    omitted.keys().filter(|digest| !bases.is_verified(digest)).count() as u64
}

async fn write_layout(download: &Download) -> Result<Received, Failure> {
    let mut destination = open(&download.path, &download.request.prefix)?;
    let received = match download.run(Some(&mut destination)).await {
        Ok(received) => received,
        Err(failure) => {
            destination.abandon();
            return Err(failure);
        }
    };
    let needed = check_complete(&received, &download.base, destination.received())?;
    let progress = Progress::stderr();
    progress.show("syncing the export to disk");
    destination.finish(&needed, &received.documents).map_err(|error| download.write_failure(&error))?;
    Ok(received)
}

fn open(path: &Path, prefix: &str) -> Result<Destination, Failure> {
    let progress = Progress::stderr();
    let show = |bytes| progress.show(&format!("verifying the interrupted export: {}", units::bytes(bytes)));
    Destination::open(path, prefix, &show).map_err(|error| {
        let hint = match &error {
            OpenError::Io(error) => return Failure::io("write", path, error, "choose another path with --output"),
            OpenError::Finished => {
                let earlier = shell_word(&path.to_string_lossy());
                format!("choose a new path with --output; to export only new blobs, add --since={earlier}")
            }
            OpenError::Locked => "wait for that export, or choose a new path with --output".to_owned(),
            OpenError::Occupied(_) | OpenError::OtherPrefix => "choose a new path with --output".to_owned(),
        };
        Failure::usage(format!("cannot export to {}: {error}", path.display()), hint)
    })
}

/// Returns the digests that the images need, once each is either verified or in the base.
fn check_complete(
    received: &Received,
    base: &BTreeSet<Digest>,
    verified: &BTreeSet<Digest>,
) -> Result<BTreeSet<Digest>, Failure> {
    received.document(INDEX_FILE)?;
    let needed = archive::inventory::parse(&String::from_utf8_lossy(received.document(INVENTORY_FILE)?));
    let needed = needed.map_err(|error| download::protocol_failure(&error.to_string()))?;
    match needed.iter().find(|digest| !verified.contains(digest) && !base.contains(digest)) {
        Some(digest) => Err(download::protocol_failure(&format!("it lacks {digest}"))),
        None => Ok(needed),
    }
}

fn warn(summary: &ExportSummary, is_backup: bool) {
    if !summary.is_newest {
        errln!("warning: the node has no quorum, so the export may be missing recent writes");
    }
    if summary.missing > 0 {
        errln!("warning: images are incomplete (missing blobs or manifests: {})", units::thousands(summary.missing));
        summary.missing_details.iter().for_each(|detail| errln!("  {}", domain::text::escape(detail)));
    }
    if summary.blocked > 0 {
        let layers = if is_backup { "; the layers are kept for a restore" } else { "" };
        errln!("warning: left out {}{layers}", units::count(summary.blocked, "blocked manifest"));
        summary.blocked_details.iter().for_each(|detail| errln!("  {}", domain::text::escape(detail)));
    }
}

fn print_counts(summary: &ExportSummary) {
    let repositories = if summary.repositories == 1 { "repository" } else { "repositories" };
    let counts = [(summary.tags, "tag"), (summary.manifests, "manifest"), (summary.blobs, "blob")];
    let counts = counts.map(|(number, noun)| units::count(number, noun)).join(", ");
    outln!("{} {repositories}, {counts}, {}", units::thousands(summary.repositories), units::bytes(summary.bytes));
    if summary.resumed_bytes > 0 {
        outln!("resumed after {}", units::bytes(summary.resumed_bytes));
    }
    if summary.omitted_blobs > 0 {
        let (blobs, bytes) = (units::count(summary.omitted_blobs, "blob"), units::bytes(summary.omitted_bytes));
        outln!("omitted {blobs} ({bytes}), which the importing cluster must already have; keep any earlier export");
    }
}
