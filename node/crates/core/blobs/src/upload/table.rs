//! The in-memory table of upload sessions, with their locks and admission limits.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, io};

use domain::fair_share::{Client, FairSharePool};
use domain::limits::UPLOAD_ABANDONED_MS;
use domain::{Algorithm, RepositoryName};
use parking_lot::Mutex;
use runtime::clock::Instant;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard};

use super::empty_sessions::{EmptySessions, EmptySlot};
use super::record::SessionRecord;
use crate::disk::{Layout, StagingName, parse_staged, sync_directory};
use crate::model::{IdleUpload, SessionKey, SessionStatus, TenantId, UploadError};
use crate::staging::{Progress, Window, journal};

/// The data behind a session's lock.
pub(super) enum Slot {
    /// Found in `staging/` at startup. The record has not been read yet.
    Unloaded,
    Open(Box<SessionState>),
    /// Deleted while a request was waiting for the lock.
    Deleted,
}

/// The state of an open session.
pub(super) struct SessionState {
    pub(super) record: SessionRecord,
    /// Covers exactly the bytes up to the record's offset. The next request restores it after a restart or a failure.
    pub(super) progress: Option<Progress>,
    /// A record write failed, so the file may hold the old or the new record. The staged data must not be truncated
    /// until the record is rewritten.
    pub(super) is_record_uncertain: bool,

    /// Set while the session has no record file: it is empty, or its whole blob arrived in the final request.
    pub(super) empty_slot: Option<Arc<EmptySlot>>,
    /// The session may have files in `staging/`.
    pub(super) has_files: bool,
}

pub(super) struct Session {
    pub(super) key: SessionKey,
    pub(super) slot: Arc<AsyncMutex<Slot>>,
    /// The client that opened the session. Unknown after a restart.
    pub(super) client: Option<Client>,
    pub(super) tenant: TenantId,
    /// See [`crate::Handle::announce_upload_size`].
    pub(super) announced_bytes: AtomicU64,
    /// The algorithm that the client has announced for its digest.
    pub(super) algorithm: Mutex<Algorithm>,
    pub(super) window: Arc<Window>,
    /// The session was found at startup, and no request has written to it since.
    pub(super) is_from_earlier_run: AtomicBool,
    /// Valid while `is_from_earlier_run` is set.
    pub(super) at_startup: OnceLock<Box<IdleUpload>>,
    /// A copy of the record that can be read without the session lock.
    status: Mutex<Option<SessionStatus>>,
    /// The time of the last request, or of startup if there has been none since.
    last_used: Mutex<Instant>,
}

/// The limit that rejected a new session. It determines which sessions may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionLimit {
    /// The client's fair share.
    Client,
    /// The repository's fair share.
    Repository,
    /// The node's total.
    Total,
}

impl Session {
    pub(super) fn new(key: SessionKey, client: Option<Client>, tenant: TenantId, slot: Slot) -> Self {
        let status = match &slot {
            Slot::Open(state) => Some(state.status()),
            Slot::Unloaded | Slot::Deleted => None,
        };
        let is_from_earlier_run = AtomicBool::new(status.is_none());
        let last_used = Mutex::new(runtime::clock::now());
        let (slot, status) = (Arc::new(AsyncMutex::new(slot)), Mutex::new(status));
        Session {
            key,
            client,
            tenant,
            announced_bytes: AtomicU64::new(0),
            algorithm: Mutex::new(Algorithm::Sha256),
            window: Arc::default(),
            at_startup: OnceLock::new(),
            is_from_earlier_run,
            slot,
            status,
            last_used,
        }
    }

    pub(super) fn touch(&self) {
        *self.last_used.lock() = runtime::clock::now();
    }

    pub(super) fn idle_time(&self) -> Duration {
        runtime::clock::now().saturating_duration_since(*self.last_used.lock())
    }

    /// Whether a request holds or awaits the lock. Each such request owns a reference to the slot.
    pub(super) fn is_locked(&self) -> bool {
        Arc::strong_count(&self.slot) > 1
    }

    fn as_idle(&self) -> Option<IdleUpload> {
        if self.is_locked() {
            return None;
        }
        let last_used = *self.last_used.lock();
        if let Some(found) = self.at_startup.get().filter(|_| self.is_from_earlier_run.load(Ordering::Relaxed)) {
            return Some(IdleUpload { last_used, ..IdleUpload::clone(found) });
        }
        let SessionStatus { repository, offset: bytes @ 1.., committed: None } = self.status()? else { return None };
        let disk_bytes = bytes.saturating_sub(self.window.start());
        Some(IdleUpload { session: self.key, repository, bytes, disk_bytes, last_used })
    }

    /// None until the record is loaded.
    pub(super) fn repository(&self) -> Option<RepositoryName> {
        self.status().map(|status| status.repository)
    }

    pub(super) fn status(&self) -> Option<SessionStatus> {
        self.status.lock().clone()
    }

    pub(super) fn publish(&self, state: &SessionState) {
        *self.status.lock() = Some(state.status());
    }
}

impl SessionState {
    pub(super) fn new(record: SessionRecord, empty_slot: Option<Arc<EmptySlot>>) -> Self {
        let has_files = empty_slot.is_none();
        SessionState { record, progress: None, is_record_uncertain: false, empty_slot, has_files }
    }

    pub(super) fn status(&self) -> SessionStatus {
        let SessionRecord { offset, repository, committed, .. } = &self.record;
        SessionStatus { repository: repository.clone(), offset: *offset, committed: *committed }
    }
}

/// A session whose lock is held.
pub(super) struct SessionGuard {
    pub(super) session: Arc<Session>,
    pub(super) slot: OwnedMutexGuard<Slot>,
    /// Whether dropping the guard resets the session's idle time.
    pub(super) touch_on_drop: bool,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if self.touch_on_drop {
            self.session.touch();
        }
    }
}

impl SessionGuard {
    /// Updates the status that is visible without the lock.
    pub(super) fn publish(&self) {
        if let Slot::Open(state) = &*self.slot {
            self.session.publish(state);
        }
    }

    pub(super) fn state(&mut self) -> Result<&mut SessionState, UploadError> {
        match &mut *self.slot {
            Slot::Open(state) => Ok(state),
            Slot::Unloaded | Slot::Deleted => Err(UploadError::Unknown),
        }
    }
}

/// The sessions, and how many of them each client and each repository has.
struct Table {
    /// Each session with the repository under which it is counted.
    sessions: HashMap<SessionKey, (Arc<Session>, Option<RepositoryName>)>,
    clients: FairSharePool<Option<Client>>,
    repositories: FairSharePool<Option<RepositoryName>>,
}

impl Table {
    fn new() -> Self {
        Table { sessions: HashMap::new(), clients: FairSharePool::new(0), repositories: FairSharePool::new(0) }
    }

    fn insert(&mut self, session: Arc<Session>) {
        self.remove(session.key);
        let repository = session.repository();
        self.clients.acquire(&session.client);
        self.repositories.acquire(&repository);
        self.sessions.insert(session.key, (session, repository));
    }

    fn remove(&mut self, key: SessionKey) -> Option<Arc<Session>> {
        let (session, repository) = self.sessions.remove(&key)?;
        self.clients.release(&session.client);
        self.repositories.release(&repository);
        Some(session)
    }

    fn exceeded_limit(&mut self, session: &Session, open_max: usize) -> Option<SessionLimit> {
        let Table { clients, repositories, .. } = self;
        clients.set_capacity(open_max);
        repositories.set_capacity(open_max);
        let repository = session.repository();
        if clients.can_acquire(&session.client) && repositories.can_acquire(&repository) {
            return None;
        }
        Some(match (clients.has_fair_share(&session.client), repositories.has_fair_share(&repository)) {
            (true, _) => SessionLimit::Client,
            (false, true) => SessionLimit::Repository,
            (false, false) => SessionLimit::Total,
        })
    }
}

/// All sessions of a store.
pub(crate) struct Sessions {
    table: Mutex<Table>,
    pub(super) empty_sessions: EmptySessions,
    /// Wakes one waiter, the oldest, for each session that ends.
    pub(crate) ended: Notify,
    pub(crate) open_max: AtomicUsize,
    /// How long a session must be idle before it can be evicted.
    idle_min: Duration,
}

impl Sessions {
    /// Finds a store's sessions by file name, and deletes orphaned staging files. Blocks.
    pub(super) fn load(layout: &Layout, open_max: usize, idle_min: Duration) -> io::Result<Self> {
        let mut uploads = Vec::new();
        let mut table = Table::new();
        for entry in fs::read_dir(layout.staging())? {
            let name = entry?.file_name();
            match name.to_str().map(parse_staged) {
                Some(StagingName::Upload(key)) => uploads.push(key),
                Some(StagingName::Record(key)) => {
                    table.insert(Arc::new(Session::new(key, None, TenantId::default(), Slot::Unloaded)))
                }
                Some(StagingName::Temporary | StagingName::Replica) => fs::remove_file(layout.staging().join(name))?,
                Some(_) | None => {}
            }
        }
        for key in uploads {
            if !table.sessions.contains_key(&key) {
                fs::remove_file(layout.upload(key))?;
            }
        }
        journal::remove_orphans(layout)?;
        let (empty_sessions, recovered) = EmptySessions::open(&layout.empty_sessions());
        for (key, record, empty_slot) in recovered {
            if table.sessions.contains_key(&key) {
                // The process stopped between creating the session's record and clearing its slot.
                empty_slot.clear()?;
                continue;
            }
            let state = SessionState::new(record, Some(Arc::new(empty_slot)));
            table.insert(Arc::new(Session::new(key, None, TenantId::default(), Slot::Open(Box::new(state)))));
        }
        // The previous process may have stopped between a session's first record and the directory sync.
        sync_directory(&layout.staging())?;
        let (table, open_max) = (Mutex::new(table), AtomicUsize::new(open_max));
        Ok(Sessions { table, empty_sessions, ended: Notify::new(), open_max, idle_min })
    }

    pub(crate) fn open_count(&self) -> usize {
        self.table.lock().sessions.len()
    }

    pub(super) fn get(&self, key: SessionKey) -> Option<Arc<Session>> {
        self.table.lock().sessions.get(&key).map(|(session, _)| Arc::clone(session))
    }

    pub(super) fn all(&self) -> Vec<Arc<Session>> {
        self.table.lock().sessions.values().map(|(session, _)| Arc::clone(session)).collect()
    }

    /// Adds a session, or returns the limit that it exceeds. The last slots are reserved for clients and repositories
    /// below their fair share.
    pub(super) fn insert(&self, session: Session) -> Result<(), SessionLimit> {
        let mut table = self.table.lock();
        if let Some(limit) = table.exceeded_limit(&session, self.open_max.load(Ordering::Relaxed)) {
            return Err(limit);
        }
        table.insert(Arc::new(session));
        Ok(())
    }

    pub(super) fn remove(&self, key: SessionKey) {
        if self.table.lock().remove(key).is_some() {
            self.ended.notify_one();
        }
    }

    /// Atomically swaps an evicted session for a new one, without checking limits.
    pub(super) fn replace(&self, ended: SessionKey, session: Session) {
        let mut table = self.table.lock();
        table.remove(ended);
        table.insert(Arc::new(session));
    }

    /// Counts a session under its repository, once its record has been loaded.
    pub(super) fn recount(&self, key: SessionKey) {
        let mut table = self.table.lock();
        if let Some(session) = table.remove(key) {
            table.insert(session);
        }
    }

    /// See [`crate::Handle::idle_uploads`].
    pub(crate) fn idle_uploads(&self) -> Vec<IdleUpload> {
        let mut idle: Vec<_> =
            self.table.lock().sessions.values().filter_map(|(session, _)| session.as_idle()).collect();
        idle.sort_unstable_by_key(|upload| upload.last_used);
        idle
    }

    /// The sessions that a full disk evicts, longest idle first.
    pub(super) fn abandoned_sessions(&self) -> Vec<SessionKey> {
        self.idle_for(self.idle_min.min(Duration::from_millis(UPLOAD_ABANDONED_MS)), |session| !session.is_locked())
    }

    /// The matching sessions that have been idle long enough to be evicted, longest idle first.
    pub(super) fn idle_sessions(&self, filter: impl Fn(&Session) -> bool) -> Vec<SessionKey> {
        self.idle_for(self.idle_min, filter)
    }

    fn idle_for(&self, idle_min: Duration, filter: impl Fn(&Session) -> bool) -> Vec<SessionKey> {
        let now = runtime::clock::now();
        let mut idle = Vec::new();
        for (session, _) in self.table.lock().sessions.values() {
            let last_used = *session.last_used.lock();
            if now.saturating_duration_since(last_used) >= idle_min && filter(session) {
                idle.push((last_used, session.key));
            }
        }
        idle.sort_unstable();
        idle.into_iter().map(|(_, key)| key).collect()
    }
}
