//! The lifecycle of upload sessions: creation, locking, crash recovery, eviction and expiry.
//!
//! A session's `record` is the source of truth, and the in-memory state is rebuilt from it. One request at a time holds
//! a session's lock; others get `Busy`.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use domain::fair_share::Client;
use domain::{Algorithm, ReplicaId, RepositoryName};
use runtime::threads::report_responsive;

use super::empty_sessions::EmptySlot;
use super::record::SessionRecord;
use super::table::{Session, SessionGuard, SessionLimit, SessionState, Slot};
use super::uploads::Uploads;
use crate::disk::{
    BucketUnavailable, Layout, OpenFile, Reclaimable, StagingName, allocated_bytes, if_exists, is_transient,
    parse_staged, sync_directory,
};
use crate::model::{CommittedBlob, IdleUpload, OpenUpload, SessionKey, SessionStatus, TenantId, UploadError};
use crate::staging::{Progress, UploadReader, journal, window};
use crate::store::Store;

/// Idle sessions to try when looking for one to evict.
const EVICTION_CANDIDATES_MAX: usize = 64;

/// Opens a session, evicting an idle one if a limit is reached.
pub(crate) async fn create(
    uploads: &Arc<Uploads>,
    key: SessionKey,
    repository: RepositoryName,
    client: Option<Client>,
    tenant: TenantId,
) -> Result<SessionKey, UploadError> {
    let _permit = uploads.jobs.opens.acquire(tenant).await;
    if uploads.sessions.get(key).is_some() {
        return Err(UploadError::Busy { offset: 0 });
    }
    let touched_ms = uploads.now_ms();
    let record = SessionRecord::new(repository.clone(), touched_ms);
    let empty_slot = Arc::new(uploads.sessions.empty_sessions.allocate());
    let session = || {
        let state = SessionState::new(record.clone(), Some(Arc::clone(&empty_slot)));
        Session::new(key, client.clone(), tenant, Slot::Open(Box::new(state)))
    };
    if let Err(limit) = uploads.sessions.insert(session()) {
        let is_candidate = |open: &Session| match limit {
            SessionLimit::Client => open.client == client,
            SessionLimit::Repository => open.repository().as_ref() == Some(&repository),
            SessionLimit::Total => true,
        };
        // Check disk space first, so that no session is evicted for one that is then rejected.
        uploads.store.admit(0).await?;
        // If nothing can be evicted, retry once: other sessions may have ended meanwhile.
        if !replace_idle(uploads, is_candidate, session).await && uploads.sessions.insert(session()).is_err() {
            return Err(UploadError::TooMany);
        }
    }
    // Not synced, because no data is acknowledged yet. After a power failure the client sees an unknown upload. The
    // first acknowledged byte makes the session durable.
    let recorded =
        uploads.store.run(move |store| store.disk.admit(0).and_then(|()| Ok(empty_slot.write(key, &record)?)));
    if let Err(failure) = recorded.await.unwrap_or_else(|error| Err(error.into())) {
        uploads.sessions.remove(key);
        return Err(failure.into());
    }
    Ok(key)
}

/// Replaces the longest-idle matching session with a new one, however much data it holds. Returns false if none has
/// been idle long enough. The swap is atomic, so the new session cannot be rejected after the eviction.
async fn replace_idle(
    uploads: &Arc<Uploads>,
    is_candidate: impl Fn(&Session) -> bool,
    new: impl Fn() -> Session,
) -> bool {
    for key in uploads.sessions.idle_sessions(is_candidate).into_iter().take(EVICTION_CANDIDATES_MAX) {
        let Some(session) = uploads.sessions.get(key) else { continue };
        // Skip a session that is being written.
        let Ok(mut guard) = acquire_without_touch(uploads, session).await else { continue };
        let Ok(state) = guard.state() else { continue };
        // Skip a finalized session, whose Raft proposal may be pending.
        if state.record.committed.is_none() {
            let bytes = state.record.offset;
            tracing::info!(upload_id = %key, bytes, "evicted an idle upload because the session limit was reached");
            uploads.sessions.replace(key, new());
            delete(uploads, guard).await;
            return true;
        }
    }
    false
}

/// All sessions, most recently used first.
pub(crate) async fn list(uploads: &Arc<Uploads>) -> Vec<OpenUpload> {
    let mut sessions = uploads.sessions.all();
    sessions.sort_by_cached_key(|session| session.idle_time());
    let mut list = Vec::new();
    for session in sessions {
        // Skip sessions that have just ended or cannot be read.
        let Ok(status) = status(uploads, session.key).await else { continue };
        let (client, idle) = (session.client.clone(), session.idle_time());
        list.push(OpenUpload { session: session.key, status, client, idle });
    }
    list
}

pub(crate) fn active(uploads: &Uploads, idle_max: std::time::Duration) -> Vec<SessionKey> {
    let sessions = uploads.sessions.all().into_iter();
    sessions
        .filter(|session| session.is_locked() || session.idle_time() < idle_max)
        .map(|session| session.key)
        .collect()
}

/// The copy ids in the records of finalized sessions. Blocks.
pub(crate) fn finalized_copy_ids(layout: &Layout) -> io::Result<BTreeSet<ReplicaId>> {
    let mut replicas = BTreeSet::new();
    for entry in fs::read_dir(layout.staging())? {
        let name = entry?.file_name();
        if let Some(StagingName::Record(key)) = name.to_str().map(parse_staged) {
            let record = read_record(layout, key)?;
            replicas.extend(record.and_then(|record| record.committed).map(|committed| committed.copy));
        }
    }
    Ok(replicas)
}

/// Locks a session, and loads its record if needed.
pub(crate) async fn acquire(uploads: &Arc<Uploads>, key: SessionKey) -> Result<SessionGuard, UploadError> {
    let session = uploads.sessions.get(key).ok_or(UploadError::Unknown)?;
    session.touch();
    let mut guard = acquire_without_touch(uploads, session).await?;
    guard.touch_on_drop = true;
    Ok(guard)
}

/// Like `acquire`, without resetting the idle time.
async fn acquire_without_touch(uploads: &Arc<Uploads>, session: Arc<Session>) -> Result<SessionGuard, UploadError> {
    let key = session.key;
    let Ok(slot) = Arc::clone(&session.slot).try_lock_owned() else {
        let offset = session.status().map_or(0, |status| status.offset);
        return Err(UploadError::Busy { offset });
    };
    let mut guard = SessionGuard { session, slot, touch_on_drop: false };
    if matches!(*guard.slot, Slot::Deleted) {
        uploads.sessions.remove(key);
        return Err(UploadError::Unknown);
    }
    if matches!(*guard.slot, Slot::Unloaded) {
        let Some(record) = uploads.store.run_io(move |store| load(store, key)).await? else {
            tracing::info!(upload_id = %key, "discarding an upload session whose record or staging file is lost");
            delete(uploads, guard).await;
            return Err(UploadError::Unknown);
        };
        let state = SessionState::new(record, None);
        guard.session.publish(&state);
        uploads.sessions.recount(key);
        *guard.slot = Slot::Open(Box::new(state));
    }
    guard.state()?;
    Ok(guard)
}

/// See [`crate::Handle::announce_upload_size`].
pub(crate) fn announce_size(uploads: &Uploads, key: SessionKey, bytes: u64) {
    if let Some(session) = uploads.sessions.get(key) {
        session.touch();
        session.announced_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// See [`crate::Handle::announce_upload_algorithm`].
pub(crate) fn announce_algorithm(uploads: &Uploads, key: SessionKey, algorithm: Algorithm) {
    if let Some(session) = uploads.sessions.get(key) {
        *session.algorithm.lock() = algorithm;
    }
}

/// See [`crate::Handle::read_upload`].
pub(crate) async fn read(uploads: &Uploads, key: SessionKey) -> io::Result<Option<UploadReader>> {
    let Some(session) = uploads.sessions.get(key) else { return Ok(None) };
    let store = Arc::clone(&uploads.store);
    let opened = uploads.store.run_io(move |_| {
        let Some(file) = if_exists(File::open(store.layout.upload(key)))? else { return Ok(None) };
        if store.bucket.is_some() && session.is_from_earlier_run.load(Ordering::Relaxed) {
            session.window.find_start(&file, file.metadata()?.len())?;
        }
        let algorithm = *session.algorithm.lock();
        Ok(Some(UploadReader { store, file: Arc::new(file.into()), window: Arc::clone(&session.window), algorithm }))
    });
    opened.await
}

/// See [`crate::Handle::upload_tenant`].
pub(crate) fn tenant(uploads: &Uploads, key: SessionKey) -> TenantId {
    uploads.sessions.get(key).map(|session| session.tenant).unwrap_or_default()
}

/// Works even while another request holds the session's lock.
pub(crate) async fn status(uploads: &Arc<Uploads>, key: SessionKey) -> Result<SessionStatus, UploadError> {
    let session = uploads.sessions.get(key).ok_or(UploadError::Unknown)?;
    if let Some(status) = session.status() {
        return Ok(status);
    }
    // A status query does not reset the idle time.
    match acquire_without_touch(uploads, session.clone()).await {
        Ok(mut guard) => Ok(guard.state()?.status()),
        // Another request has just read the record.
        Err(UploadError::Busy { .. }) => session.status().ok_or(UploadError::Busy { offset: 0 }),
        Err(error) => Err(error),
    }
}

/// See [`crate::Handle::measure_uploads`]. It takes no session's lock, which would fail the request of a client.
pub(crate) async fn measure(uploads: &Uploads) {
    for session in uploads.sessions.all().into_iter().filter(|session| session.status().is_none()) {
        let measured = uploads.store.run_io(move |store| {
            let key = session.key;
            if let Some(SessionRecord { repository, offset, committed: None, .. }) = read_record(&store.layout, key)? {
                let disk_bytes = allocated_bytes(&fs::metadata(store.layout.upload(key))?);
                let bytes = offset.max(disk_bytes);
                let last_used = runtime::clock::now();
                session
                    .at_startup
                    .get_or_init(|| Box::new(IdleUpload { session: key, repository, bytes, disk_bytes, last_used }));
            }
            Ok(())
        });
        if let Err(error) = measured.await {
            tracing::debug!(%error, "failed to measure an upload of an earlier run");
        }
    }
}

fn read_record(layout: &Layout, key: SessionKey) -> io::Result<Option<SessionRecord>> {
    if_exists(File::open(layout.record(key)))?.map_or(Ok(None), |file| SessionRecord::read(&file))
}

/// Reads a record and repairs the session's files to match it. `None` if that is impossible. Blocks.
fn load(store: &Store, key: SessionKey) -> io::Result<Option<SessionRecord>> {
    let layout = &store.layout;
    let Some(record) = read_record(layout, key)? else { return Ok(None) };
    if let Some(committed) = record.committed {
        return Ok(ensure_committed(store, key, &committed)?.then_some(record));
    }
    let Some(file) = open_staged(layout, key, record.offset)? else { return Ok(None) };
    // Unacknowledged data may be garbage, except up to a checkpoint.
    let path = layout.upload(key);
    let checkpoint = journal::read(&path, file.metadata()?.len())?.offset;
    journal::truncate(&path, &file, checkpoint.max(record.offset))?;
    Ok(Some(record))
}

/// `None` if the staging file is missing, or shorter than `offset`. Blocks.
fn open_staged(layout: &Layout, key: SessionKey, offset: u64) -> io::Result<Option<File>> {
    let opened = OpenOptions::new().read(true).write(true).open(layout.upload(key));
    let Some(staged) = if_exists(opened)? else { return Ok(None) };
    Ok((staged.metadata()?.len() >= offset).then_some(staged))
}

/// See [`crate::Handle::recover_upload`].
pub(crate) async fn recover(uploads: &Arc<Uploads>, key: SessionKey) -> Result<(), UploadError> {
    let session = uploads.sessions.get(key).ok_or(UploadError::Unknown)?;
    if !session.is_from_earlier_run.load(Ordering::Relaxed) {
        return Ok(());
    }
    let mut guard = acquire_without_touch(uploads, session).await?;
    let is_untouched = guard.session.is_from_earlier_run.swap(false, Ordering::Relaxed);
    let state = guard.state()?;
    let offset = uploads.store.run_io(move |store| journal::read(&store.layout.upload(key), u64::MAX)).await?.offset;
    if is_untouched && offset > state.record.offset {
        let record = SessionRecord { offset, ..state.record.next(uploads.now_ms()) };
        update_record(uploads, key, state, record).await?;
        guard.publish();
    }
    Ok(())
}

/// Opens a session's staging file at its recorded offset, or creates it for the first data, and takes its progress.
/// `None` if the data is lost. With `size`, first checks that the upload can reach it.
pub(super) async fn reopen(
    uploads: &Uploads,
    guard: &mut SessionGuard,
    size: Option<u64>,
) -> Result<Option<(OpenFile, Progress)>, UploadError> {
    let session = Arc::clone(&guard.session);
    let key = session.key;
    let _permit = uploads.jobs.opens.acquire(session.tenant).await;
    let state = guard.state()?;
    if state.is_record_uncertain {
        let next = state.record.next(uploads.now_ms());
        update_record(uploads, key, state, next).await?;
    }
    state.has_files = true;
    let offset = state.record.offset;
    let is_new = state.empty_slot.is_some();
    let progress = state.progress.take().filter(|_| offset > 0);
    let algorithm = *session.algorithm.lock();
    session.is_from_earlier_run.store(false, Ordering::Relaxed);
    let opened = uploads.store.run(move |store| {
        let path = store.layout.upload(key);
        let admit = || size.map_or(Ok(()), |size| window::admit(store, offset, size));
        let file = if is_new {
            admit()?;
            Some(create_staged(&store.layout, key)?)
        } else {
            open_staged(&store.layout, key, offset)?
        };
        let Some(file) = file else { return Ok(None) };
        let progress = match progress {
            Some(progress) if file.metadata()?.len() == offset => Some(progress),
            outdated => {
                drop(outdated);
                Progress::restore(store, &path, &file, offset, algorithm, Arc::clone(&session.window))?
            }
        };
        if !is_new {
            // The restore may have freed space.
            admit()?;
        }
        Ok::<_, UploadError>(progress.map(|progress| (file.into(), progress)))
    });
    opened.await?
}

/// Discards any unacknowledged data of an earlier request. Blocks.
fn create_staged(layout: &Layout, key: SessionKey) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(true).open(layout.upload(key))
}

/// Moves an empty session from its slot to a record file, without syncing. After an error it keeps the slot. Blocks.
fn create_record(layout: &Layout, key: SessionKey, record: &SessionRecord, empty_slot: &EmptySlot) -> io::Result<()> {
    let created = record.create(&File::create(layout.record(key))?).and_then(|()| empty_slot.clear());
    if created.is_err() {
        if_exists(fs::remove_file(layout.record(key)))?;
    }
    created
}

/// Updates a session's record on disk, then in memory. After a transient error, the session keeps its previous state.
pub(super) async fn update_record(
    uploads: &Uploads,
    key: SessionKey,
    state: &mut SessionState,
    next: SessionRecord,
) -> io::Result<()> {
    let writing = next.clone();
    // Set before the write, in case it fails or this future is cancelled.
    state.is_record_uncertain = true;
    if let Some(empty_slot) = state.empty_slot.clone() {
        let first = state.record.clone();
        uploads.store.run_io(move |store| create_record(&store.layout, key, &first, &empty_slot)).await?;
        state.empty_slot = None;
    }
    uploads.store.run_io(move |store| write_record(&store.layout, key, &writing)).await?;
    state.record = next;
    state.is_record_uncertain = false;
    Ok(())
}

/// Deletes a session after an I/O error, unless the error is transient.
pub(super) async fn handle_io_error(uploads: &Arc<Uploads>, guard: SessionGuard, error: io::Error) -> UploadError {
    if is_transient(&error) {
        tracing::warn!(
            code = "upload_waiting_for_resources",
            upload_id = %guard.session.key,
            %error,
            "upload hit a temporary resource error; the session is kept for a retry"
        );
    } else {
        tracing::error!(
            code = "upload_write_failed",
            upload_id = %guard.session.key,
            %error,
            "upload aborted because its files could not be written"
        );
        delete(uploads, guard).await;
    }
    error.into()
}

/// Writes the next record durably. The first update also syncs the staging directory. Blocks.
fn write_record(layout: &Layout, key: SessionKey, next: &SessionRecord) -> io::Result<()> {
    next.write(&OpenOptions::new().write(true).open(layout.record(key))?)?;
    if next.sequence == 1 { sync_directory(&layout.staging()) } else { Ok(()) }
}

/// Completes a commit that a crash may have interrupted. Returns false if the data is lost. Blocks.
pub(crate) fn ensure_committed(store: &Store, key: SessionKey, committed: &CommittedBlob) -> io::Result<bool> {
    let CommittedBlob { digest, size, copy, .. } = *committed;
    let staged = store.layout.upload(key);
    match store.backend.length(&digest, copy, Some(size))? {
        Some(length) if length != size => return Ok(false),
        Some(_) if store.backend.matches_staged(&staged, committed)? => store.backend.sync_prefix(&digest)?,
        _ => match restore_finalized(store, key, committed)? {
            Some(progress) => match progress.commit(store, &staged, committed) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(false),
                other => other?,
            },
            // The data only counts as lost if the store itself is present.
            _ if store.backend.identity()? == Some(store.identity) => return Ok(false),
            _ => {
                return Err(io::Error::other(BucketUnavailable(
                    "the blob store's STORE marker is missing or names another store".to_owned(),
                )));
            }
        },
    }
    store.inventory.insert(digest, copy, size);
    Ok(true)
}

/// `None` unless the staged data is that of the record. Blocks.
fn restore_finalized(store: &Store, key: SessionKey, committed: &CommittedBlob) -> io::Result<Option<Progress>> {
    let CommittedBlob { digest, size, root, .. } = *committed;
    let Some(file) = open_staged(&store.layout, key, size)? else { return Ok(None) };
    let progress =
        Progress::restore(store, &store.layout.upload(key), &file, size, digest.algorithm(), Arc::default())?;
    Ok(progress.filter(|progress| progress.chunks.finish().0 == root))
}

/// Deletes a session. The record goes first, so that a crash leaves only a staging file, which the next start removes.
pub(crate) async fn delete(uploads: &Arc<Uploads>, mut guard: SessionGuard) {
    abort_upload_ahead(&mut guard.slot);
    let key = guard.session.key;
    // Do this before any await, in case the caller is cancelled.
    uploads.sessions.remove(key);
    if let Slot::Open(state) = std::mem::replace(&mut *guard.slot, Slot::Deleted) {
        let SessionState { empty_slot, has_files, .. } = *state;
        if let Some(empty_slot) = empty_slot {
            // No need to wait: a session that a crash revives is empty, and expires by itself.
            drop(uploads.store.threads.start(move || empty_slot.clear()));
        }
        if !has_files {
            return;
        }
    }
    let removed = uploads.store.run_io(move |store| remove_files(&store.layout, key));
    if let Err(error) = removed.await {
        tracing::warn!(
            code = "upload_staging_removal_failed",
            upload_id = %key,
            %error,
            "failed to remove an upload's staging files"
        );
    }
}

/// Discards the parts that a session has uploaded to the bucket ahead of its commit.
fn abort_upload_ahead(slot: &mut Slot) {
    if let Slot::Open(state) = slot
        && let Some(progress) = state.progress.take()
    {
        progress.abort();
    }
}

fn remove_files(layout: &Layout, key: SessionKey) -> io::Result<()> {
    if_exists(fs::remove_file(layout.record(key)))?;
    journal::remove_with_data(&layout.upload(key))
}

/// Idle uploads are reclaimed last, because their clients may resume them.
impl Reclaimable for Uploads {
    fn name(&self) -> &'static str {
        "uploads"
    }

    fn bytes(&self) -> io::Result<u64> {
        let mut bytes = 0;
        for key in self.sessions.abandoned_sessions() {
            bytes +=
                if_exists(fs::metadata(self.store.layout.upload(key)))?.map_or(0, |staged| allocated_bytes(&staged));
        }
        Ok(bytes)
    }

    fn reclaim(&self, bytes: u64) -> io::Result<u64> {
        let mut freed = 0;
        for key in self.sessions.abandoned_sessions() {
            if freed >= bytes {
                break;
            }
            let session = self.sessions.get(key);
            // Skip a session that is being written.
            let Some(Ok(mut slot)) = session.map(|session| Arc::clone(&session.slot).try_lock_owned()) else {
                continue;
            };
            // Without a staging file the session may be committed, with its Raft proposal pending.
            let Some(staged) = if_exists(fs::metadata(self.store.layout.upload(key)))? else { continue };
            abort_upload_ahead(&mut slot);
            *slot = Slot::Deleted;
            self.sessions.remove(key);
            remove_files(&self.store.layout, key)?;
            report_responsive();
            tracing::warn!(
                code = "idle_upload_evicted",
                upload_id = %key,
                bytes = allocated_bytes(&staged),
                "evicted an idle upload because the disk is full"
            );
            freed += allocated_bytes(&staged);
        }
        Ok(freed)
    }
}

/// Deletes sessions that made no progress for `expiry_ms`, except those being written.
pub(crate) async fn expire(uploads: &Arc<Uploads>, now_ms: u64, expiry_ms: u64) -> usize {
    uploads.clock_ms.fetch_max(now_ms, Ordering::Relaxed);
    let mut ended = 0;
    for session in uploads.sessions.all() {
        let Ok(mut guard) = acquire_without_touch(uploads, session).await else { continue };
        let Ok(state) = guard.state() else { continue };
        // The session was opened before the cluster time was known, so its age starts now.
        if state.record.touched_ms == 0 {
            state.record.touched_ms = now_ms;
        }
        if now_ms.saturating_sub(state.record.touched_ms) > expiry_ms {
            delete(uploads, guard).await;
            ended += 1;
        }
    }
    ended
}

/// Waits for the session's lock, then deletes the session.
pub(crate) async fn finish(uploads: &Arc<Uploads>, key: SessionKey) {
    let Some(session) = uploads.sessions.get(key) else { return };
    let slot = Arc::clone(&session.slot).lock_owned().await;
    delete(uploads, SessionGuard { session, slot, touch_on_drop: false }).await;
}

/// See [`crate::Handle::mark_upload_moved`].
pub(crate) async fn mark_moved(uploads: &Arc<Uploads>, key: SessionKey) -> Result<(), UploadError> {
    let marked = uploads.store.run_io(move |store| {
        File::create(store.layout.moved(key))?;
        sync_directory(&store.layout.staging())
    });
    marked.await?;
    cancel(uploads, key).await.map(drop)
}

/// See [`crate::Handle::cancel_upload`].
pub(crate) async fn cancel(uploads: &Arc<Uploads>, key: SessionKey) -> Result<bool, UploadError> {
    match acquire(uploads, key).await {
        Ok(guard) => {
            delete(uploads, guard).await;
            Ok(true)
        }
        Err(UploadError::Unknown) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
