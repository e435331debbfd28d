//! Serves edge sites, which follow the event feed with long polls and report their progress with each.
//!
//! Sites are untrusted, and there may be thousands. A poll therefore costs no Raft entry of its own, and nothing while
//! it waits.

mod lag;
mod reports;
mod scope;
mod uses;
mod waiters;

use std::sync::Arc;

use boxed::boxed;
use consensus::{ReadConsistency, ReadError};
use domain::event::{Kind, Kinds};
use domain::site::{SiteId, SiteState};
use runtime::{Tasks, clock};
use state::rows::SiteContact;
use state::view;

use self::lag::LagTracker;
pub use self::lag::SiteLag;
use self::reports::Reporter;
pub use self::reports::Unlisted;
pub use self::scope::Scope;
pub use self::uses::ExchangeError;
use self::waiters::Waiters;
pub use self::waiters::Watch;
use crate::feed::{Feed, FeedError, FeedStart, Page, parse_event_id, resume_position};

/// A site misses changes while one of these kinds is not recorded.
const ESSENTIAL_KINDS: &[Kind] = &[Kind::ManifestPushed, Kind::ManifestDeleted, Kind::TagMoved, Kind::TagDeleted];

/// Cheap to clone.
#[derive(Clone)]
pub struct Sites {
    reads: consensus::Reads,
    /// Has its own read permit, so that other readers of the feed do not delay sites.
    feed: Feed,
    waiters: Arc<Waiters>,
    reporter: Arc<Reporter>,
    lag: Arc<LagTracker>,
}

impl Sites {
    /// Starts the background task that wakes polls, reports them and measures the lag.
    pub fn start(metadata: consensus::Handle, tasks: &Tasks) -> Sites {
        let reads = metadata.reads.clone();
        let log = reads.local_view().and_then(|view| view.event_log());
        let sites = Sites {
            feed: Feed::new(reads.clone()),
            waiters: Arc::new(Waiters::new(log.map(|log| log.newest).unwrap_or_default())),
            reporter: Arc::new(Reporter::new(metadata)),
            lag: Arc::default(),
            reads,
        };
        let worker = sites.clone();
        let token = tasks.token();
        tasks.supervise("edge sites", move || {
            let sites = worker.clone();
            let token = token.clone();
            async move {
                tokio::select! {
                    biased;
                    () = token.cancelled() => {}
                    _ = sites.reads.wait_for_removal() => {}
                    () = sites.waiters.follow_events(&sites.reads) => {}
                    () = sites.waiters.follow_permissions(&sites.reads) => {}
                    () = sites.reporter.run() => {}
                    () = sites.lag.run(&sites.reads) => {}
                }
            }
        });
        sites
    }

    /// False for a malformed id, and for one from another cluster.
    pub fn is_cursor(&self, id: &str) -> bool {
        parse_event_id(self.feed.cluster(), id).is_some()
    }

    /// Reads one page of all events. Filter it with a [`Scope`] that is at least as new.
    #[boxed]
    pub async fn page(&self, start: &FeedStart, consistency: ReadConsistency) -> Result<Page, FeedError> {
        self.feed.page(start, consistency).await
    }

    /// Starts to watch for events in `scope`. Call it before reading the page after which the poll will wait.
    pub fn watch(&self, scope: &Scope) -> Watch {
        self.waiters.watch(scope)
    }

    /// Where to continue after `page`, without the events that were outside the scope of `watch`.
    pub fn skip_unwatched(&self, page: &Page, watch: &Watch) -> FeedStart {
        self.feed.skip(page, watch.skip_from(page.end))
    }

    /// A fingerprint that changes when the feed alone cannot keep a site complete: with its scope, with a recovery, and
    /// with the recorded kinds. It is the same on every node.
    pub fn epoch(&self, scope: &Scope) -> Result<String, view::Error> {
        let view = self.reads.local_view()?;
        let incarnation = view.meta()?.map_or(0, |meta| meta.incarnation);
        let kinds = view.event_log()?.recorded_kinds().0 & Kinds::from_slice(ESSENTIAL_KINDS).0;
        let mut hasher = blake3::Hasher::new();
        hasher.update(&incarnation.to_be_bytes()).update(&kinds.to_be_bytes());
        for prefix in scope.prefixes() {
            hasher.update(prefix.as_bytes()).update(&[0]);
        }
        Ok(hasher.finalize().to_hex()[..16].to_owned())
    }

    /// Notes a poll, which all nodes learn of with this node's next batch. An `applied` id of another cluster counts as
    /// no progress.
    pub fn report(&self, site: SiteId, state: SiteState, applied: Option<&str>) -> Result<(), Unlisted> {
        let view = self.reads.local_view()?;
        let recoveries = view.event_log()?.recoveries;
        let applied = applied.and_then(|id| parse_event_id(self.feed.cluster(), id));
        let applied = applied.map(|(incarnation, position)| resume_position(incarnation, position, &recoveries));
        self.reporter.record(site, SiteContact { revision: view.revision(), at_ms: clock::wall_ms(), state, applied })
    }

    /// Reports the remaining polls before shutdown. Takes at most two seconds.
    #[boxed]
    pub async fn flush(&self) {
        self.reporter.finish().await;
    }

    /// All sites according to the local state, sorted by id.
    #[boxed]
    pub async fn list(&self) -> Result<Arc<[SiteLag]>, ReadError> {
        Ok(self.lag.refresh(&self.reads).await?)
    }

    /// Like [`Sites::list`], but never waits, and may be some seconds old.
    pub fn latest(&self) -> Arc<[SiteLag]> {
        self.lag.latest()
    }
}
