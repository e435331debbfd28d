//! Makes a backup complete: checks a share of the blobs that are at the destination, and sends the others.
//!
//! The blobs of the newest complete backup are trusted to be there, so only new ones cost a request. Each of those is
//! looked up before it is sent, which also resumes the work of a process that crashed.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use backup_format::layout::ListName;
use backup_format::list::{BlobList, BlobRef};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use crate::catalog::Catalog;
use crate::check::BLOBS_IN_FLIGHT;
use crate::destination::Destination;
use crate::plan::Share;
use crate::reader::Condition;
use crate::send::{SendError, Sender};
use crate::source::SourceError;
use crate::status::Status;

/// How long to wait for a blob that another member is sending, besides the time that its size takes.
const OTHER_WRITER_WAIT: Duration = Duration::from_secs(30);
/// Bytes per second.
const OTHER_WRITER_RATE_MIN: u64 = 2 * 1024 * 1024;
const OTHER_WRITER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What is known about a blob at the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Unknown,
    /// An earlier backup has it.
    Trusted,
    /// An earlier backup has it, but other blobs of that one have disappeared.
    Doubted,
    /// It needs a new copy.
    Damaged,
    Stored,
}

impl Presence {
    fn is_pending(self) -> bool {
        !matches!(self, Presence::Trusted | Presence::Stored)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Complete,
    /// The time is up.
    Unfinished,
    /// The registry no longer has one of the blobs, so only a new backup can become complete.
    Obsolete,
}

pub(crate) struct Transfer {
    pub(crate) name: ListName,
    pub(crate) list: Arc<BlobList>,
    /// For each blob of the list.
    presence: Vec<Presence>,
    interval: Duration,
    is_checked: bool,
    /// A member that is sending the same blobs, and started earlier.
    other_writer: Mutex<Option<ListName>>,
}

impl Transfer {
    /// The list must be stored already. `previous` is the writer's unfinished transfer, whose progress is kept.
    pub(crate) async fn start(
        destination: &Destination,
        name: ListName,
        list: Arc<BlobList>,
        interval: Duration,
        previous: Option<Transfer>,
    ) -> io::Result<Transfer> {
        let writer = &name.backup.series;
        let written_ms = destination.run(Destination::catalog).await?.clock_ms(writer);
        destination.wait_for_pruning(writer, written_ms).await?;
        destination.run(move |destination| Transfer::plan(destination, name, list, interval, previous)).await
    }

    fn plan(
        destination: &Destination,
        name: ListName,
        list: Arc<BlobList>,
        interval: Duration,
        previous: Option<Transfer>,
    ) -> io::Result<Transfer> {
        destination.forget_repairs();
        let catalog = destination.catalog()?;
        // Only a list whose backup still exists has protected its blobs from pruning.
        let live: HashSet<ListName> = catalog.scheduled().into_iter().filter_map(|backup| backup.list).collect();
        let mut presence = vec![Presence::Unknown; list.blobs.len()];
        let mut set = |blob: BlobRef, known: Presence| {
            if let Some(index) = list.position(&blob.digest) {
                presence[index] = known;
            }
        };
        if let Some(base) = choose_base(&catalog, &live, &name) {
            // A later repair may belong to a larger loss, of which only a crashed process or another node has learned.
            let is_intact = catalog.lists[base].completed_ms >= Some(destination.last_repair_ms()?);
            let known = if is_intact { Presence::Trusted } else { Presence::Doubted };
            // Without the base, every blob is looked up.
            destination
                .visit_list(base, &mut |blob| set(blob, known))
                .map(drop)
                .or_else(|error| Condition::from_error(error).map(drop))?;
        }
        if let Some(previous) = previous.filter(|previous| live.contains(&previous.name)) {
            for (blob, known) in previous.list.blobs.iter().zip(previous.presence) {
                match known {
                    Presence::Unknown => {}
                    Presence::Stored => set(*blob, Presence::Trusted),
                    known => set(*blob, known),
                }
            }
        }
        let other_writer = Mutex::new(earlier_writer(&catalog, &live, &name, interval).cloned());
        Ok(Transfer { name, list, presence, interval, is_checked: false, other_writer })
    }

    /// Starts no blob after `stop_at`. It can be called again after an error.
    pub(crate) async fn run(
        &mut self,
        sender: &Sender,
        status: &Mutex<Status>,
        stop_at: Instant,
    ) -> Result<Outcome, SendError> {
        self.report_pending(status);
        // New blobs are sent even if old ones cannot be read.
        let checked = if self.is_checked { Ok(()) } else { self.check_share(sender).await };
        self.is_checked = checked.is_ok();
        self.report_pending(status);
        let outcome = self.send_pending(sender, status, stop_at).await?;
        checked?;
        if outcome == Outcome::Complete {
            let mark = self.name.complete_mark();
            sender.destination.run(move |destination| destination.storage.mark(&mark)).await?;
        }
        Ok(outcome)
    }

    fn select(&self, is_selected: impl Fn(&BlobRef, Presence) -> bool) -> Vec<usize> {
        (0..self.presence.len()).filter(|index| is_selected(&self.list.blobs[*index], self.presence[*index])).collect()
    }

    fn report_pending(&self, status: &Mutex<Status>) {
        let pending = self.select(|_, presence| presence.is_pending());
        let bytes = pending.iter().map(|index| self.list.blobs[*index].size).sum();
        let mut status = status.lock();
        status.pending_blobs = pending.len() as u64;
        status.pending_bytes = bytes;
    }

    async fn check_share(&mut self, sender: &Sender) -> io::Result<()> {
        let destination = &sender.destination;
        let share = Share::new(&self.list, self.name.backup.sequence, self.interval);
        let noted = &destination.run(Destination::noted_damage).await?;
        let selected = self.select(|blob, presence| match presence {
            Presence::Stored | Presence::Damaged => false,
            _ => noted.contains(&blob.digest) || (presence != Presence::Unknown && share.contains(&blob.digest)),
        });
        // A share can be empty, and must still notice that the blobs have been deleted.
        let mut has_lost_blobs = match self.presence.iter().position(|presence| *presence == Presence::Trusted) {
            Some(index) => {
                let blob = self.list.blobs[index];
                !destination.run(move |destination| destination.has_blob(&blob)).await?
            }
            None => false,
        };
        let blobs = &self.list.blobs;
        let check = |index: usize| async move {
            (index, check_blob(sender, blobs[index], noted.contains(&blobs[index].digest)).await)
        };
        let mut checks = stream::iter(selected).map(check).buffer_unordered(BLOBS_IN_FLIGHT);
        let mut result = Ok(());
        while let Some((index, condition)) = checks.next().await {
            match condition {
                Ok(Condition::Intact) => self.presence[index] = Presence::Stored,
                Ok(condition) => {
                    self.presence[index] = Presence::Damaged;
                    has_lost_blobs |= condition == Condition::Missing;
                }
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        for presence in self.presence.iter_mut().filter(|presence| has_lost_blobs && **presence == Presence::Trusted) {
            *presence = Presence::Doubted;
        }
        result
    }

    /// Continues after a blob that is unavailable or does not fit, and returns the first error.
    async fn send_pending(
        &mut self,
        sender: &Sender,
        status: &Mutex<Status>,
        stop_at: Instant,
    ) -> Result<Outcome, SendError> {
        let is_failing = &AtomicBool::new(false);
        let this = &*self;
        let store = |index: usize| async move {
            let should_start = !is_failing.load(Ordering::Relaxed) && clock::now() < stop_at;
            (index, if should_start { Some(this.store(sender, status, index).await) } else { None })
        };
        let pending = self.select(|_, presence| presence.is_pending());
        let mut stores = stream::iter(pending).map(store).buffer_unordered(BLOBS_IN_FLIGHT);
        let mut stored = Vec::new();
        let mut outcome = Outcome::Complete;
        let mut first_error = None;
        while let Some((index, result)) = stores.next().await {
            match result {
                Some(Ok(())) => stored.push(index),
                Some(Err(SendError::Source(SourceError::Gone))) => outcome = Outcome::Obsolete,
                Some(Err(error)) => {
                    if matches!(&error, SendError::Destination(error) if error.kind() != io::ErrorKind::StorageFull) {
                        is_failing.store(true, Ordering::Relaxed);
                    }
                    first_error.get_or_insert(error);
                }
                None if outcome == Outcome::Complete => outcome = Outcome::Unfinished,
                None => {}
            }
        }
        drop(stores);
        for index in stored {
            self.presence[index] = Presence::Stored;
        }
        first_error.map_or(Ok(outcome), Err)
    }

    async fn store(&self, sender: &Sender, status: &Mutex<Status>, index: usize) -> Result<(), SendError> {
        let destination = &sender.destination;
        let blob = self.list.blobs[index];
        let presence = self.presence[index];
        let condition = match presence {
            Presence::Damaged => Condition::Damaged,
            _ => self.look_up(destination, blob).await?,
        };
        let is_repair =
            condition == Condition::Damaged || (condition, presence) == (Condition::Missing, Presence::Doubted);
        if is_repair {
            let copy =
                destination.run(move |destination| destination.newest_copy(&blob.digest)).await?.saturating_add(1);
            sender.send(blob, copy).await?;
            let record = destination.run(move |destination| {
                destination.record_repair(blob.digest, copy);
                destination.remove_note(&blob.digest, copy);
                Ok(())
            });
            record.await?;
            let digest = blob.digest;
            tracing::warn!(code = "backup_blob_repaired", %digest, "damaged or missing blob was backed up again");
        } else if condition == Condition::Missing {
            sender.send(blob, 0).await?;
        }
        let mut status = status.lock();
        status.pending_blobs = status.pending_blobs.saturating_sub(1);
        status.pending_bytes = status.pending_bytes.saturating_sub(blob.size);
        status.sent_bytes += if condition == Condition::Intact { 0 } else { blob.size };
        status.repaired_blobs += u64::from(is_repair);
        Ok(())
    }

    /// Waits for a missing blob as long as the other writer seems to be at work.
    async fn look_up(&self, destination: &Destination, blob: BlobRef) -> io::Result<Condition> {
        let wait = OTHER_WRITER_WAIT.min(self.interval) + Duration::from_secs(blob.size / OTHER_WRITER_RATE_MIN);
        let deadline = clock::now() + wait;
        loop {
            let mark = self.other_writer.lock().as_ref().map(ListName::complete_mark);
            let probe = destination.run(move |destination| {
                let is_writing = mark.map(|mark| destination.storage.size_of(&mark)).transpose()? == Some(None);
                Ok((is_writing, destination.probe_blob(&blob)?))
            });
            let (is_writing, condition) = probe.await?;
            if !is_writing || clock::now() >= deadline {
                *self.other_writer.lock() = None;
                return Ok(condition);
            }
            if condition != Condition::Missing {
                return Ok(condition);
            }
            tokio::time::sleep(OTHER_WRITER_POLL_INTERVAL).await;
        }
    }
}

/// Keeps the blob's note up to date, so that a restart forgets no damage.
async fn check_blob(sender: &Sender, blob: BlobRef, is_noted: bool) -> io::Result<Condition> {
    let Sender { destination, source, throttle } = sender;
    let condition = destination.verify_blob(blob, throttle, &|| source.is_serving_clients()).await?;
    if is_noted == (condition == Condition::Intact) {
        let update = destination.run(move |destination| {
            if !is_noted {
                return destination.note_damage(&blob.digest);
            }
            destination.remove_note(&blob.digest, destination.newest_copy(&blob.digest)?.saturating_add(1));
            Ok(())
        });
        drop(update.await);
    }
    Ok(condition)
}

/// The cluster's newest complete backup, preferably of the same writer.
fn choose_base<'a>(catalog: &Catalog, live: &'a HashSet<ListName>, own: &ListName) -> Option<&'a ListName> {
    let writer = &own.backup.series;
    let complete =
        live.iter().filter(|list| list.backup.series.cluster == writer.cluster && catalog.lists[*list].is_complete());
    complete.max_by_key(|list| (list.backup.series == *writer, catalog.lists[*list].written_ms, list.backup.sequence))
}

/// The unfinished backup that another member of the cluster has started last before this one, within an interval.
fn earlier_writer<'a>(
    catalog: &Catalog,
    live: &'a HashSet<ListName>,
    own: &ListName,
    interval: Duration,
) -> Option<&'a ListName> {
    let order = |list: &ListName| Some((catalog.lists.get(list)?.written_ms?, list.to_string()));
    let own_order = order(own)?;
    let writer = &own.backup.series;
    let is_at_work = |list: &&ListName| {
        let series = &list.backup.series;
        let is_peer = (series.cluster, series.incarnation) == (writer.cluster, writer.incarnation) && series != writer;
        let is_superseded =
            live.iter().any(|it| it.backup.series == *series && it.backup.sequence > list.backup.sequence);
        is_peer && !catalog.lists[*list].is_complete() && !is_superseded
    };
    let is_recent =
        |other: &(u64, String)| *other < own_order && Duration::from_millis(own_order.0 - other.0) < interval;
    live.iter()
        .filter(|list| order(list).is_some_and(|it| is_recent(&it)))
        .filter(is_at_work)
        .max_by_key(|it| order(it))
}
