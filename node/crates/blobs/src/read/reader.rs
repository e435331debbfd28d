//! Reads for clients and peers, who may take nothing for as long as their door lets them.
//!
//! What lies ready for all of them together is bounded. While there is room a reader has whole groups, one with its
//! client and one read ahead; without room it goes on in slices, each cut from a group that is read and checked for it,
//! so that readers that stand still make others slower and never stop them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::limits::GROUP_BYTES;
use domain::{Blake3Root, ByteRange, Digest};
use futures_util::{StreamExt, stream};
use runtime::Threads;
use runtime::threads::Running;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::copy::{OpenCopy, part_of};
use crate::hash::group_range;
use crate::memory::{Buffers, counted};
use crate::model::{ByteStream, ReadError, Stored};
use crate::store::Store;

/// What a reader without room has with its client. Unit: bytes.
const SLICE_BYTES: u64 = 64 * 1024;
/// Groups that readers without room have in memory at once to cut their slices from.
const CUTS: usize = 8;

/// Memory of all reads of one kind.
#[derive(Debug)]
pub(crate) struct Budget {
    /// Unit: bytes.
    free: Arc<Semaphore>,
    bytes: usize,
    cuts: Arc<Semaphore>,
    /// What it is spent on: a block is what leaves in one piece.
    buffers: Arc<Buffers>,
    /// What is read of a bucket stays on the disk.
    keeps: bool,
}

impl Budget {
    pub(crate) fn new(bytes: usize, buffers: Arc<Buffers>) -> Self {
        let bytes = bytes.min(Semaphore::MAX_PERMITS);
        Budget {
            free: Arc::new(Semaphore::new(bytes)),
            bytes,
            cuts: Arc::new(Semaphore::new(CUTS)),
            buffers,
            keeps: false,
        }
    }

    pub(crate) fn keeping(self, keeps: bool) -> Self {
        Budget { keeps, ..self }
    }

    fn take(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).ok()?;
        self.free.clone().try_acquire_many_owned(bytes).ok()
    }

    /// Room for so many bytes; none when too many clients stand still with theirs.
    pub(crate) fn room(&self, bytes: u64) -> Option<Room> {
        self.take(bytes).map(Room)
    }

    /// Hands on what `read` gets of a group of so many bytes that is read elsewhere; without room only a slice of it, in
    /// memory of its own, for a view would keep the group.
    pub(crate) async fn hand_on(
        &self,
        group_bytes: u64,
        read: impl Future<Output = Result<Bytes, ReadError>>,
    ) -> Result<Bytes, ReadError> {
        if let Some(room) = self.room(group_bytes) {
            return Ok(room.hold(read.await?));
        }
        let turn = self.cuts.acquire().await;
        let _turn = turn.map_err(|error| ReadError::Storage { detail: error.to_string() })?;
        let whole = read.await?;
        let length = usize::try_from(SLICE_BYTES).unwrap_or(usize::MAX).min(whole.len());
        Ok(Bytes::copy_from_slice(&whole[..length]))
    }

    /// Whether there is enough for bytes that nobody asked for yet.
    fn is_ample(&self) -> bool {
        self.free.available_permits() > self.bytes / 2
    }
}

/// A part of the memory of reads, given back when dropped.
#[derive(Debug)]
pub struct Room(OwnedSemaphorePermit);

impl Room {
    /// Keeps the room until the last slice of these bytes has gone.
    pub fn hold(self, bytes: Bytes) -> Bytes {
        counted(bytes, self.0)
    }
}

/// What a group has of a range, in pieces.
type Pieces = Result<Vec<Bytes>, ReadError>;

struct Reader {
    threads: Threads,
    budget: Arc<Budget>,
    copy: Arc<OpenCopy>,
    /// What was not read yet.
    wanted: Range<u64>,
    /// What was read and not handed out yet.
    ready: VecDeque<Bytes>,
    /// Stretches of whole groups that are being read, the next one first.
    ahead: VecDeque<Running<Pieces>>,
    /// Where they end.
    begun: u64,
}

/// See [`crate::Handle::read`].
pub(crate) async fn read(
    store: &Arc<Store>,
    budget: &Arc<Budget>,
    stored: Stored,
    range: ByteRange,
) -> Result<ByteStream<ReadError>, ReadError> {
    let wanted = range.start..range.end.min(stored.size);
    let group = group_range(stored.size, wanted.start / GROUP_BYTES as u64);
    let share = if wanted.is_empty() { None } else { budget.take(group.end - group.start) };
    if let Some(whole) =
        share.is_some().then(|| store.hot.get(stored.copy, wanted.start / GROUP_BYTES as u64)).flatten()
        && wanted.end <= group.end
    {
        let part = part_of(&whole, &group, &wanted, share);
        return Ok(stream::iter([Ok(part)]).boxed());
    }
    let (buffers, keeps) = (Arc::clone(&budget.buffers), budget.keeps);
    // In one step, for each costs a small blob more than its bytes do.
    let opened = store.work(move |store| {
        let copy = OpenCopy::open(store, buffers, stored, keeps)?;
        let first = share.map_or(Ok(Vec::new()), |share| copy.pieces(&wanted, Some(share)))?;
        Ok::<_, ReadError>((copy, first))
    });
    let (copy, first) = opened.await??;
    stream(store, budget, copy, range, first).await
}

/// See [`crate::Handle::read_passing`].
pub(crate) async fn read_passing(
    store: &Arc<Store>,
    budget: &Arc<Budget>,
    (digest, size, root): (Digest, u64, Blake3Root),
    range: ByteRange,
) -> Option<ByteStream<ReadError>> {
    let copy = OpenCopy::passing(store, Arc::clone(&budget.buffers), digest, size, root).await?;
    stream(store, budget, copy, range, Vec::new()).await.ok()
}

async fn stream(
    store: &Store,
    budget: &Arc<Budget>,
    copy: OpenCopy,
    range: ByteRange,
    first: Vec<Bytes>,
) -> Result<ByteStream<ReadError>, ReadError> {
    let copy = Arc::new(copy);
    let wanted = range.start..range.end.min(copy.size());
    if wanted.is_empty() {
        return Ok(stream::empty().boxed());
    }
    let (threads, budget, begun) = (store.threads.clone(), Arc::clone(budget), wanted.start);
    let mut reader = Reader { threads, budget, copy, wanted, ready: VecDeque::new(), ahead: VecDeque::new(), begun };
    if first.is_empty() {
        reader.load().await?;
    } else {
        reader.take(first);
    }
    // Nothing follows damage: the body must break off, not go on behind a hole.
    let pieces = stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        match reader.next().await? {
            Ok(piece) => Some((Ok(piece), Some(reader))),
            Err(error) => Some((Err(error), None)),
        }
    });
    Ok(pieces.boxed())
}

impl Reader {
    async fn next(&mut self) -> Option<Result<Bytes, ReadError>> {
        if self.ready.is_empty()
            && !self.wanted.is_empty()
            && let Err(error) = self.load().await
        {
            return Some(Err(error));
        }
        self.ready.pop_front().map(Ok)
    }

    /// Makes the next group ready, or a slice of it, and begins to read ahead.
    async fn load(&mut self) -> Result<(), ReadError> {
        if self.ahead.is_empty()
            && let Some(whole) = self.copy.in_memory(self.wanted.start)
            && let Some(share) = self.budget.take(whole.len() as u64)
        {
            self.take(vec![part_of(&whole, &self.copy.group_at(self.wanted.start), &self.wanted, Some(share))]);
            return Ok(());
        }
        let reading = match self.ahead.pop_front() {
            Some(reading) => reading,
            None => self.begin().await?,
        };
        let pieces = reading.await.map_err(|error| ReadError::Storage { detail: error.to_string() })??;
        self.take(pieces);
        Ok(())
    }

    /// Has what was read ready for whoever asks, and begins to read what follows.
    fn take(&mut self, pieces: Vec<Bytes>) {
        self.ready = pieces.into();
        self.wanted.start += self.ready.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.begun = self.begun.max(self.wanted.start);
        while self.ahead.len() < self.copy.ahead() && self.begun < self.wanted.end && self.budget.is_ample() {
            if self.ahead.is_empty() && self.copy.in_memory(self.begun).is_some() {
                // No thread is needed for that.
                break;
            }
            let stretch = self.copy.stretch(&(self.begun..self.wanted.end));
            let Some(share) = self.budget.take(stretch.end - stretch.start) else { break };
            let (copy, wanted) = (Arc::clone(&self.copy), self.begun..self.wanted.end);
            self.ahead.push_back(self.threads.start(move || copy.pieces_ahead(&wanted, share)));
            self.begun = stretch.end;
        }
    }

    /// Begins to read what comes next, as much as there is room for.
    async fn begin(&self) -> Result<Running<Pieces>, ReadError> {
        if let Some(share) = self.budget.take(self.group_bytes(self.wanted.start)) {
            return Ok(self.whole(self.wanted.start, share));
        }
        let turn = self.budget.cuts.clone().acquire_owned().await;
        let turn = turn.map_err(|error| ReadError::Storage { detail: error.to_string() })?;
        let (copy, wanted) = (Arc::clone(&self.copy), self.wanted.clone());
        Ok(self.threads.start(move || {
            let _turn = turn;
            let slice = wanted.start..wanted.end.min(wanted.start + SLICE_BYTES);
            // A copy of its own: a view of the group's blocks would keep them.
            Ok(vec![Bytes::from(copy.pieces(&slice, None)?.concat())])
        }))
    }

    /// Begins to read what is wanted of the group at an offset.
    fn whole(&self, from: u64, share: OwnedSemaphorePermit) -> Running<Pieces> {
        let (copy, wanted) = (Arc::clone(&self.copy), from..self.wanted.end);
        self.threads.start(move || copy.pieces(&wanted, Some(share)))
    }

    fn group_bytes(&self, at: u64) -> u64 {
        let group = self.copy.group_at(at);
        group.end - group.start
    }
}
