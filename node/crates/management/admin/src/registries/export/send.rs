//! Sends the files of a planned export. `index.json` comes last, so that an interrupted export is not a valid layout.

use std::sync::Arc;
use std::time::Duration;

use archive::layout::{self, blob_path};
use bytes::Bytes;
use domain::limits::BULK_MESSAGE_BYTES;
use domain::{ByteRange, Digest};
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use proto::admin::{ExportFile, ExportPart};
use replication::handle::FetchError;
use state::rows;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, BufReader};
use tokio::sync::mpsc;

use super::options::Options;
use super::plan::{Plan, spool_error};
use crate::Error;
use crate::local::export_activity::Run;

/// A client that reads nothing for this long loses its slot.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// Blobs up to this size are sent before the others.
const SMALL_BLOB_BYTES: u64 = 1 << 20;
/// The blobs that are opened together, because each takes a round trip to a bucket or another region.
const GROUP_BLOBS_MAX: usize = 32;
const GROUP_BYTES_MAX: u64 = 32 << 20;

type Chunks = BoxStream<'static, Result<Bytes, FetchError>>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error("the client stopped reading")]
    Interrupted,
    #[error(transparent)]
    Failed(#[from] Error),
}

pub(super) struct Sender {
    pub(super) replication: replication::Handle,
    pub(super) options: Arc<Options>,
    pub(super) queue: mpsc::Sender<Result<ExportPart, Error>>,
    pub(super) run: Run,
}

fn summary_part(plan: &Plan) -> ExportPart {
    ExportPart { summary: Some(plan.summary.clone()), ..ExportPart::default() }
}

/// Splits `data` into messages, of which the first has `file`.
fn parts(mut file: Option<ExportFile>, mut data: Bytes) -> impl Iterator<Item = ExportPart> {
    std::iter::from_fn(move || {
        let data = data.split_to(data.len().min(BULK_MESSAGE_BYTES));
        (file.is_some() || !data.is_empty()).then(|| ExportPart { summary: None, file: file.take(), data })
    })
}

fn whole_file(path: &str, data: Bytes) -> Vec<ExportPart> {
    parts(Some(ExportFile { path: path.to_owned(), size: data.len() as u64, offset: 0 }), data).collect()
}

/// The answer to a dry run, or to a request for only the inventory.
pub(super) fn without_content(plan: &Plan, options: &Options) -> Vec<ExportPart> {
    let inventory = (!options.dry_run).then(|| whole_file(layout::INVENTORY_FILE, plan.inventory().into()));
    [vec![summary_part(plan)], inventory.unwrap_or_default(), vec![summary_part(plan)]].concat()
}

/// A blob above the limit of a group is alone in its own.
fn group_by_size<T>(blobs: Vec<T>, size_of: impl Fn(&T) -> u64) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for blob in blobs {
        let size = size_of(&blob);
        bytes += size;
        match groups.last_mut() {
            Some(group) if group.len() < GROUP_BLOBS_MAX && bytes <= GROUP_BYTES_MAX => group.push(blob),
            _ => {
                groups.push(vec![blob]);
                bytes = size;
            }
        }
    }
    groups
}

fn fetch_error(error: &FetchError, options: &Options) -> Error {
    let option = options.allow_incomplete_syntax;
    let hint = format!("check `cluster-cli status`, then repeat the export; {option} skips unreadable blobs");
    Error::unavailable(error, hint)
}

impl Sender {
    pub(super) async fn send(&self, part: Result<ExportPart, Error>) -> Result<(), Stop> {
        self.queue.send_timeout(part, STALL_TIMEOUT).await.map_err(|_| Stop::Interrupted)
    }

    async fn send_file(&self, path: &str, data: Bytes) -> Result<(), Stop> {
        for part in whole_file(path, data) {
            self.send(Ok(part)).await?;
        }
        Ok(())
    }

    pub(super) async fn send_layout(&self, mut plan: Plan) -> Result<(), Stop> {
        self.send(Ok(summary_part(&plan))).await?;
        self.send_file(layout::VERSION_FILE, layout::VERSION.into()).await?;
        let (mut partial, mut small, mut large) = (Vec::new(), Vec::new(), Vec::new());
        for (digest, row) in &plan.blobs {
            match row.size {
                _ if self.options.received.contains(digest) => {}
                size if self.options.offset(digest, size) > 0 => partial.push(*digest),
                ..=SMALL_BLOB_BYTES => small.push(*digest),
                _ => large.push(*digest),
            }
        }
        self.send_blobs(&mut plan, &partial).await?;
        self.send_manifests(&mut plan).await?;
        let groups = group_by_size([small, large].concat(), |digest| plan.blobs[digest].size);
        for group in groups {
            self.send_blobs(&mut plan, &group).await?;
        }
        let summary = summary_part(&plan);
        let rendering = runtime::spawn_blocking(move || {
            [
                (layout::INVENTORY_FILE, plan.inventory()),
                (layout::BASE_FILE, archive::inventory::render_base(plan.omitted.into_iter())),
                (layout::INDEX_FILE, plan.index.finish()),
            ]
        });
        for (path, text) in rendering.await.map_err(Error::from)? {
            if !text.is_empty() {
                self.send_file(path, text.into()).await?;
            }
        }
        self.run.complete();
        self.send(Ok(summary)).await
    }

    async fn send_manifests(&self, plan: &mut Plan) -> Result<(), Stop> {
        let Some(spool) = plan.spool.take() else { return Ok(()) };
        let mut spool = BufReader::with_capacity(BULK_MESSAGE_BYTES, tokio::fs::File::from_std(spool));
        spool.rewind().await.map_err(|error| spool_error(&error))?;
        for digest in std::mem::take(&mut plan.spooled) {
            let mut body = vec![0; plan.manifests[&digest] as usize];
            spool.read_exact(&mut body).await.map_err(|error| spool_error(&error))?;
            self.run.advance(body.len() as u64);
            self.send_file(&blob_path(&digest), body.into()).await?;
        }
        Ok(())
    }

    async fn send_blobs(&self, plan: &mut Plan, digests: &[Digest]) -> Result<(), Stop> {
        let opening: Vec<_> = digests.iter().map(|digest| self.open(*digest, &plan.blobs[digest])).collect();
        for (digest, opened) in digests.iter().zip(join_all(opening).await) {
            let size = plan.blobs[digest].size;
            let mut chunks = match opened {
                Ok(chunks) => chunks,
                Err(error) if self.options.allow_incomplete && !matches!(error, FetchError::Busy { .. }) => {
                    plan.blobs.remove(digest);
                    plan.summary.blobs -= 1;
                    plan.summary.bytes -= size;
                    plan.report_missing(error.to_string());
                    continue;
                }
                Err(error) => return Err(fetch_error(&error, &self.options).into()),
            };
            let offset = self.options.offset(digest, size);
            let mut file = Some(ExportFile { path: blob_path(digest), size, offset });
            while let Some(chunk) = chunks.try_next().await.map_err(|error| fetch_error(&error, &self.options))? {
                self.run.advance(chunk.len() as u64);
                for part in parts(file.take(), chunk) {
                    self.send(Ok(part)).await?;
                }
            }
        }
        Ok(())
    }

    /// Reads the first chunk, which may be empty, because a blob can only be skipped before its header is sent.
    async fn open(&self, digest: Digest, row: &rows::Blob) -> Result<Chunks, FetchError> {
        let range = ByteRange { start: self.options.offset(&digest, row.size), end: row.size };
        let mut rest = match range.bytes() {
            0 => stream::empty().boxed(),
            _ => self.replication.read_for_job(digest, row.clone(), range).await?.fuse().boxed(),
        };
        let first = rest.try_next().await?.unwrap_or_default();
        Ok(stream::iter([Ok(first)]).chain(rest).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_are_opened_together_up_to_a_count_and_a_size() {
        let sizes = [vec![1; 40], vec![GROUP_BYTES_MAX + 1], vec![GROUP_BYTES_MAX / 2; 3]].concat();
        let groups = group_by_size(sizes, |size| *size);
        assert_eq!(Vec::from_iter(groups.iter().map(Vec::len)), [32, 8, 1, 2, 1]);
    }
}
