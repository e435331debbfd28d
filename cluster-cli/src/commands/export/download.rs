//! Receives the files of an export, and reconnects after an interruption.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use archive::destination::Destination;
use archive::layout::{BASE_FILE, DOCUMENT_BYTES_MAX, INDEX_FILE, INVENTORY_FILE, VERSION_FILE, parse_blob_path};
use domain::Digest;
use itertools::Itertools as _;
use proto::admin::{ExportFile, ExportPart, ExportRequest, ExportSummary};
use tokio::time::Instant;
use tonic::Streaming;

use crate::client::{CallOptions, failure_from_status};
use crate::output::{errln, units};
use crate::{Client, Endpoints, Exit, Failure, Progress};

/// The node scans the prefix before it answers.
const START: CallOptions = CallOptions { deadline: Duration::from_mins(15), is_write: false };
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
/// Consecutive attempts that get no further than an earlier one.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);
const DIGESTS_PER_MESSAGE: usize = 10_000;
const RESUME_HINT: &str = "run the same command again to resume";

pub(super) struct Download {
    pub(super) endpoints: Endpoints,
    pub(super) request: ExportRequest,
    pub(super) base: BTreeSet<Digest>,
    pub(super) path: PathBuf,
}

#[derive(Default)]
pub(super) struct Received {
    pub(super) summary: ExportSummary,
    /// The files outside `blobs/`.
    pub(super) documents: Vec<(&'static str, Vec<u8>)>,
}

impl Received {
    pub(super) fn document(&self, name: &str) -> Result<&[u8], Failure> {
        let found = self.documents.iter().find(|(path, _)| *path == name);
        found.map(|(_, content)| content.as_slice()).ok_or_else(|| protocol_failure(&format!("it lacks {name}")))
    }
}

pub(super) fn protocol_failure(reason: &str) -> Failure {
    let hint = "use a cluster-cli of the same version as the node";
    Failure::failed(format!("the node sent an invalid export: {reason}"), hint)
}

impl Download {
    pub(super) async fn run(&self, mut destination: Option<&mut Destination>) -> Result<Received, Failure> {
        let mut attempts = 0;
        // The complete files, and the bytes of the next one.
        let mut furthest = (0, 0);
        loop {
            let parts = self.endpoints.call(START, &self.requests(destination.as_deref()), Client::export).await;
            let mut parts = parts.map_err(|mut failure| {
                failure.details.extend((attempts > 0).then(|| format!("the export is unfinished; {RESUME_HINT}")));
                failure
            })?;
            let result = self.receive(&mut parts, destination.as_deref_mut()).await;
            drop(parts);
            let files = destination.as_ref().map_or(0, |destination| destination.received().len());
            let bytes = destination.as_deref().and_then(Destination::partial).map_or(0, |(_, bytes)| bytes);
            attempts = if (files, bytes) > furthest { 1 } else { attempts + 1 };
            furthest = furthest.max((files, bytes));
            match result {
                Err(failure) if failure.exit == Exit::Unavailable && attempts < ATTEMPTS_MAX => {
                    errln!("{}; resuming", failure.message);
                    tokio::time::sleep(RETRY_DELAY * attempts).await;
                }
                result => return result,
            }
        }
    }

    fn requests(&self, destination: Option<&Destination>) -> Vec<ExportRequest> {
        let mut requests = vec![self.request.clone()];
        if let Some((digest, bytes)) = destination.and_then(Destination::partial) {
            (requests[0].partial_digest, requests[0].partial_bytes) = (digest.to_string(), bytes);
        }
        for page in &self.base.iter().map(Digest::to_string).chunks(DIGESTS_PER_MESSAGE) {
            requests.push(ExportRequest { base: page.collect(), ..ExportRequest::default() });
        }
        let received = destination.into_iter().flat_map(Destination::received);
        for page in &received.map(Digest::to_string).chunks(DIGESTS_PER_MESSAGE) {
            requests.push(ExportRequest { received: page.collect(), ..ExportRequest::default() });
        }
        requests
    }

    async fn receive(
        &self,
        parts: &mut Streaming<ExportPart>,
        mut destination: Option<&mut Destination>,
    ) -> Result<Received, Failure> {
        let plan = next_part(parts).await?.summary.ok_or_else(|| protocol_failure("it has no plan"))?;
        let (mut meter, mut received) = (Meter::new(plan), Received::default());
        loop {
            let ExportPart { summary, file, data } = next_part(parts).await?;
            if let Some(summary) = summary {
                return Ok(Received { summary, ..received });
            }
            let file = file.ok_or_else(|| protocol_failure("it has data outside a file"))?;
            if let Some((digest, destination)) = parse_blob_path(&file.path).zip(destination.as_deref_mut()) {
                destination.begin(digest, file.size, file.offset).map_err(|error| self.write_failure(&error))?;
                let mut write = |data: &[u8]| {
                    meter.advance(data.len() as u64);
                    destination.write(data).map_err(|error| self.write_failure(&error))
                };
                read_file(parts, &file, data, &mut write).await?;
                destination.commit().map_err(|error| self.write_failure(&error))?;
                continue;
            }
            // The node never chooses a path on this machine.
            let name =
                [VERSION_FILE, INVENTORY_FILE, BASE_FILE, INDEX_FILE].into_iter().find(|name| *name == file.path);
            let name = name.filter(|name| file.size <= DOCUMENT_BYTES_MAX && received.document(name).is_err());
            let name = name.ok_or_else(|| protocol_failure(&format!("`{:.100}` is unexpected", file.path)))?;
            let mut content = Vec::new();
            let mut write = |data: &[u8]| {
                content.extend_from_slice(data);
                Ok(())
            };
            read_file(parts, &file, data, &mut write).await?;
            received.documents.push((name, content));
        }
    }

    pub(super) fn write_failure(&self, error: &io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::InvalidData => Failure::unavailable(error.to_string(), RESUME_HINT),
            _ => Failure::io("write", &self.path, error, &format!("fix the cause, then {RESUME_HINT}")),
        }
    }
}

async fn read_file(
    parts: &mut Streaming<ExportPart>,
    file: &ExportFile,
    mut data: bytes::Bytes,
    write: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut remaining = file.size.saturating_sub(file.offset);
    loop {
        remaining = remaining.checked_sub(data.len() as u64).ok_or_else(|| protocol_failure("a file is too long"))?;
        write(&data)?;
        if remaining == 0 {
            return Ok(());
        }
        data = next_part(parts).await?.data;
    }
}

async fn next_part(parts: &mut Streaming<ExportPart>) -> Result<ExportPart, Failure> {
    let reason = match tokio::time::timeout(IDLE_TIMEOUT, parts.message()).await {
        Ok(Ok(Some(part))) => return Ok(part),
        Ok(Err(status)) if status.metadata().get_bin(proto::admin::HINT_KEY).is_some() => {
            return Err(failure_from_status(&status));
        }
        Ok(_) => "the connection to the node closed",
        Err(_) => "the node sent nothing for 2 minutes",
    };
    Err(Failure::unavailable(format!("the export was interrupted: {reason}"), RESUME_HINT))
}

/// Shows a bar on a terminal, and otherwise a line every 10 s.
struct Meter {
    progress: Progress,
    plan: ExportSummary,
    bytes: u64,
    started: Instant,
    shown: Instant,
}

impl Meter {
    fn new(plan: ExportSummary) -> Meter {
        Meter { progress: Progress::stderr(), plan, bytes: 0, started: Instant::now(), shown: Instant::now() }
    }

    fn advance(&mut self, bytes: u64) {
        self.bytes += bytes;
        let is_terminal = self.progress.is_visible();
        if self.bytes == 0 || self.shown.elapsed() < Duration::from_millis(if is_terminal { 100 } else { 10_000 }) {
            return;
        }
        self.shown = Instant::now();
        let (done, total) = (self.plan.resumed_bytes + self.bytes, self.plan.bytes);
        let rate = self.bytes as f64 / self.started.elapsed().as_secs_f64();
        let left = units::duration_ms((total.saturating_sub(done) as f64 / rate * 1000.0) as u64);
        let text = format!("{} of {}, {}, {left} left", units::bytes(done), units::bytes(total), units::rate(rate));
        if is_terminal { self.progress.show_with_bar(&text, done, total) } else { errln!("exporting: {text}") }
    }
}
