//! What clients read: the local copy, else what passed through before, else a flight from behind, else verified groups
//! straight from a holder.
//!
//! A reader holds at most one group. A slow one reads the staging file long after the flight has landed. Whatever it began
//! with, it breaks off only when neither another region nor a copy that lies here by now has the rest.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{ByteStream, ReadError, Stored};
use bytes::Bytes;
use domain::{ByteRange, CopyId, Digest};
use futures_util::{StreamExt, stream};
use state::rows;

use super::Serve;
use super::direct::Direct;
use crate::fetch::flight::{End, Flight, Follower};
use crate::fetch::transfer;
use crate::model::config::{FAR_AHEAD_BYTES, GROUP, UNSETTLED_MAX};
use crate::model::error::FetchError;
use crate::model::facts::stored;

/// How long a client waits for the cache, or for a free flight, before its bytes are passed through without staging.
const SLOT_WAIT: Duration = Duration::from_millis(500);

/// Copies here of one blob that a reader looks at when nobody else gives it.
const COPIES_TRIED: usize = 8;

/// Bytes of a blob, from wherever they are. Errors before the first byte are returned, later ones end the stream.
pub(crate) async fn read(
    serve: &Arc<Serve>,
    digest: Digest,
    blob: rows::Blob,
    range: ByteRange,
) -> Result<ByteStream<FetchError>, FetchError> {
    if range.start >= range.end {
        return Ok(stream::empty().boxed());
    }
    let (facts, bad) = serve.health.facts(&digest)?;
    // What has landed and could not be reported yet is read where it lies.
    let Some(copy) = facts.copy_here.or_else(|| serve.fetcher.landed(&digest)) else {
        if let Some(beside) = facts.here(digest) {
            match serve.ports.blobs.read_for_client(beside, range).await {
                Ok(bytes) => {
                    let reader = Reader::new(serve.clone(), digest, blob, range);
                    return Ok(reader.going_on_from(Mode::Here(beside, bytes)));
                }
                // Other regions have it, and the one that keeps that copy finds out when it is asked.
                Err(failure) => drop(serve.health.heal(beside, failure)),
            }
        }
        // What is to be held here comes by a flight, which takes it from there.
        let passed = match facts.is_wanted() {
            false => passed_before(serve, digest, &blob, range).await,
            true => None,
        };
        let reader = Reader::new(serve.clone(), digest, blob, range);
        return match passed {
            Some(bytes) => {
                serve.fetcher.counters.passed.fetch_add(1, Ordering::Relaxed);
                Ok(reader.going_on_from(Mode::Passed(bytes)))
            }
            None => reader.begin(bad).await,
        };
    };
    let mut here = stored(digest, copy, &blob);
    if serve.health.is_suspect(copy)
        && let Ok(bytes) = Reader::new(serve.clone(), digest, blob.clone(), range).pass_through().await
    {
        return Ok(bytes);
    }
    let mut opened = serve.ports.blobs.read_for_client(here, range).await;
    if let Err(failure) = &opened
        && let Some(newer) = serve.health.newer(here, failure)
    {
        here = newer;
        opened = serve.ports.blobs.read_for_client(here, range).await;
    }
    match opened {
        Ok(bytes) => Ok(Reader::new(serve.clone(), digest, blob, range).going_on_from(Mode::Here(here, bytes))),
        Err(failure) => {
            // Only who knows what becomes of the copy knows whether a new one is to be kept.
            drop(serve.health.heal(here, failure.clone()).await);
            instead(serve, here, blob, range, &failure).await
        }
    }
}

/// What passed through to a client before. A disk that does not answer soon is passed by: others have the bytes too.
async fn passed_before(
    serve: &Serve,
    digest: Digest,
    blob: &rows::Blob,
    range: ByteRange,
) -> Option<ByteStream<ReadError>> {
    let opening = serve.ports.blobs.read_passing(digest, blob.size, blob.root, range);
    tokio::time::timeout(SLOT_WAIT, opening).await.ok().flatten()
}

/// The copy here failed before its first byte.
async fn instead(
    serve: &Arc<Serve>,
    stored: Stored,
    blob: rows::Blob,
    range: ByteRange,
    failure: &ReadError,
) -> Result<ByteStream<FetchError>, FetchError> {
    let digest = stored.digest;
    let local = |error: &ReadError| FetchError::Local { digest, detail: error.to_string() };
    let mut reader = Reader::new(serve.clone(), digest, blob.clone(), range);
    reader.failed_here.push((stored.copy, failure.clone()));
    // Given up just now; its loss may even be reported already.
    if serve.health.facts(&digest).is_ok_and(|(facts, _)| facts.copy_here.is_none()) {
        return reader.begin(Some(stored.copy)).await;
    }
    match failure {
        // It stays: nothing is staged, the bytes pass through from elsewhere.
        ReadError::Damaged { .. } | ReadError::Missing => reader.pass_through().await,
        // The bytes may be good.
        ReadError::Storage { .. } | ReadError::Unreadable { .. } => {
            reader.pass_through().await.map_err(|_| local(failure))
        }
        ReadError::NoGroups => match reader.pass_through().await {
            Ok(bytes) => Ok(bytes),
            Err(_) => {
                serve.health.rebuilt(stored).await;
                let bytes = serve.ports.blobs.read_for_client(stored, range).await.map_err(|error| local(&error))?;
                Ok(Reader::new(serve.clone(), digest, blob, range).going_on_from(Mode::Here(stored, bytes)))
            }
        },
    }
}

/// Where a reader takes its next bytes from.
enum Mode {
    Here(Stored, ByteStream<ReadError>),
    /// A blob that this region does not hold, and that passed through before.
    Passed(ByteStream<ReadError>),
    Behind(Follower),
    Direct(Box<Direct>),
}

struct Reader {
    serve: Arc<Serve>,
    digest: Digest,
    blob: rows::Blob,
    cursor: u64,
    end: u64,
    /// Some bytes were delivered.
    begun: bool,
    mode: Mode,
    /// The cache was its last resort, once.
    has_asked_cache: bool,
    /// Copies here that it does not go on with, and why.
    failed_here: Vec<(CopyId, ReadError)>,
}

impl Reader {
    fn new(serve: Arc<Serve>, digest: Digest, blob: rows::Blob, range: ByteRange) -> Self {
        let mode = Mode::Direct(Box::default());
        let ByteRange { start: cursor, end } = range;
        let (begun, has_asked_cache, failed_here) = (false, false, Vec::new());
        Reader { serve, digest, blob, cursor, end, begun, mode, has_asked_cache, failed_here }
    }

    /// Joins or starts a flight, and waits for the first bytes. `bad` is the copy here that a new flight replaces.
    async fn begin(mut self, bad: Option<CopyId>) -> Result<ByteStream<FetchError>, FetchError> {
        if let Some(follower) = self.board(bad).await {
            self.mode = Mode::Behind(follower);
        }
        self.stream().await
    }

    /// Reads without a flight.
    async fn pass_through(self) -> Result<ByteStream<FetchError>, FetchError> {
        self.stream().await
    }

    /// Reads an opened copy here. Where that fails the same answer goes on from another region, and the client sees nothing.
    fn going_on_from(mut self, opened: Mode) -> ByteStream<FetchError> {
        self.mode = opened;
        self.begun = true;
        self.rest()
    }

    async fn stream(mut self) -> Result<ByteStream<FetchError>, FetchError> {
        let first = self.next_piece().await?;
        Ok(stream::once(async move { Ok(first) }).chain(self.rest()).boxed())
    }

    fn rest(self) -> ByteStream<FetchError> {
        let rest = stream::unfold(Some(self), |state| async move {
            let mut reader = state?;
            if reader.cursor >= reader.end {
                return None;
            }
            match reader.next_piece().await {
                Ok(piece) => Some((Ok(piece), Some(reader))),
                Err(error) => Some((Err(reader.told(error)), None)),
            }
        });
        rest.boxed()
    }

    /// Who had a copy here and could not read it is told why.
    fn told(&self, error: FetchError) -> FetchError {
        match self.failed_here.last() {
            Some((_, failure)) => FetchError::Local { digest: self.digest, detail: format!("{failure}; {error}") },
            None => error,
        }
    }

    /// A place behind the flight of this blob; none when the range lies far ahead, too many flights are in the air, or too
    /// many have landed that cannot be settled.
    async fn board(&mut self, bad: Option<CopyId>) -> Option<Follower> {
        self.serve.fetcher.urge(&[self.digest]);
        if let Some(flight) = self.serve.fetcher.flights.get(&self.digest) {
            return Some(flight.follow());
        }
        // Without a quorum what lands cannot be settled: there is an end to what is kept in the hope of one.
        if self.cursor > FAR_AHEAD_BYTES || self.serve.fetcher.flights.unsettled() >= UNSETTLED_MAX {
            return None;
        }
        let slots = self.serve.fetcher.flight_slots.clone();
        let permit = tokio::time::timeout(SLOT_WAIT, slots.acquire_owned()).await.ok()?.ok()?;
        let flight = Flight::new(self.digest, self.blob.clone(), bad);
        flight.hurry();
        match self.serve.fetcher.flights.depart(flight.clone()) {
            Some(departed) => {
                let follower = flight.follow();
                transfer::launch(&self.serve.fetcher, departed, permit);
                Some(follower)
            }
            None => self.serve.fetcher.flights.get(&self.digest).map(|flight| flight.follow()),
        }
    }

    /// The rest from a copy that lies here, whatever the rows say of it: nobody else gives it. It may have come since, or its
    /// report may not be settled. Its bytes are checked like any others.
    async fn come_here(&mut self) -> Option<Mode> {
        let before = Some((self.digest, CopyId([0; 16])));
        let blobs = &self.serve.ports.blobs;
        let found =
            if blobs.inventory_is_near() { blobs.inventory(before, COPIES_TRIED).await.ok()? } else { Vec::new() };
        for (digest, copy, _) in found {
            if digest != self.digest || self.failed_here.iter().any(|(failed, _)| *failed == copy) {
                continue;
            }
            let here = stored(digest, copy, &self.blob);
            let rest = ByteRange { start: self.cursor, end: self.end };
            match self.serve.ports.blobs.read_for_client(here, rest).await {
                Ok(bytes) => return Some(Mode::Here(here, bytes)),
                Err(failure) => self.failed_here.push((copy, failure)),
            }
        }
        if std::mem::replace(&mut self.has_asked_cache, true) {
            return None;
        }
        // Also what is on its way to a copy: nobody may be there to bring it.
        let rest = ByteRange { start: self.cursor, end: self.end };
        passed_before(&self.serve, self.digest, &self.blob, rest).await.map(Mode::Passed)
    }

    /// The next bytes at the cursor, which lies before the end.
    async fn next_piece(&mut self) -> Result<Bytes, FetchError> {
        let piece = loop {
            match self.ask().await {
                Ok(Some(piece)) => break piece,
                Ok(None) => {}
                Err(error) => self.mode = self.come_here().await.ok_or(error)?,
            }
        };
        self.cursor += piece.len() as u64;
        self.begun = true;
        Ok(piece)
    }

    /// The next bytes from where it takes them now; none when that is another place from now on.
    async fn ask(&mut self) -> Result<Option<Bytes>, FetchError> {
        match &mut self.mode {
            Mode::Here(stored, bytes) => match bytes.next().await {
                Some(Ok(piece)) => return Ok(Some(piece)),
                failed => {
                    let detail = || ReadError::Damaged { detail: "the copy ended early".to_owned() };
                    let failure = failed.and_then(Result::err).unwrap_or_else(detail);
                    drop(self.serve.health.heal(*stored, failure.clone()));
                    self.failed_here.push((stored.copy, failure));
                }
            },
            // Where it does not go on the rest comes from a holder.
            Mode::Passed(bytes) => match tokio::time::timeout(self.serve.fetcher.patience(), bytes.next()).await {
                Ok(Some(Ok(piece))) => return Ok(Some(piece)),
                Ok(_) => drop(self.serve.ports.blobs.forget_passing(self.digest).await),
                Err(_) => {}
            },
            Mode::Behind(follower) => {
                if let Some(piece) = behind(&self.serve, follower, self.cursor, self.end).await? {
                    return Ok(Some(piece));
                }
            }
            Mode::Direct(direct) => {
                let piece = direct.next(&self.serve, self.digest, &self.blob, self.cursor, self.end).await;
                return piece.map(Some);
            }
        }
        self.mode = Mode::Direct(Box::new(Direct::going_on(self.begun)));
        Ok(None)
    }
}

/// The next bytes from behind a flight; none when they must come from elsewhere.
async fn behind(serve: &Serve, follower: &mut Follower, cursor: u64, end: u64) -> Result<Option<Bytes>, FetchError> {
    loop {
        let state = follower.state.borrow_and_update().clone();
        if let Some(reader) = &state.reader
            && state.written > cursor
        {
            let group_end = (cursor / GROUP + 1) * GROUP;
            // Whole groups, for the staging file is read and checked by them.
            let piece_end = group_end.min(state.written).min(end);
            // A staging file that cannot be read is passed by.
            let range = ByteRange { start: cursor, end: piece_end };
            return Ok(serve.ports.blobs.read_staged(reader, range).await.ok());
        }
        match state.end {
            Some(End::Failed(FetchError::Local { .. })) | Some(End::Complete) => return Ok(None),
            Some(End::Failed(error)) => return Err(error),
            None if cursor > state.written.saturating_add(FAR_AHEAD_BYTES) => return Ok(None),
            None => {}
        }
        // A flight that stands still leaves its clients to other holders.
        if !matches!(tokio::time::timeout(serve.fetcher.patience(), follower.state.changed()).await, Ok(Ok(()))) {
            return Ok(None);
        }
    }
}
