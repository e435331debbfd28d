//! The server side of anti-entropy: serves sketches of this store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blobs::sketch::{Cell, Sketch};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::Semaphore;
use tonic::Status;

use super::{ServeState, unavailable};

/// Enough to decode about 47,000 differences.
pub(crate) const CELLS_MAX: usize = 65_536;
/// Idle sessions expire after this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Beyond this limit, the least recently used session is evicted.
const SESSIONS_MAX: usize = 8;

/// A snapshot of the sketch from the start of a comparison.
struct Session {
    sketch: Arc<Sketch>,
    last_used: Instant,
}

#[derive(Default)]
pub(crate) struct SketchSessions {
    sessions: Mutex<BTreeMap<u64, Session>>,
}

/// The cells of a session's sketch, starting at index `from`.
pub(crate) struct Cells {
    pub(crate) session: u64,
    pub(crate) from: usize,
    pub(crate) cells: Vec<Cell>,
    /// The size of the entire set.
    pub(crate) elements: u64,
}

impl SketchSessions {
    fn insert(&self, session: u64, sketch: Sketch) -> Arc<Sketch> {
        let sketch = Arc::new(sketch);
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, session| session.last_used.elapsed() < IDLE_MAX);
        while sessions.len() >= SESSIONS_MAX {
            let oldest = sessions.iter().min_by_key(|(_, session)| session.last_used).map(|(id, _)| *id);
            sessions.remove(&oldest.unwrap_or_default());
        }
        sessions.insert(session, Session { sketch: sketch.clone(), last_used: clock::now() });
        sketch
    }

    fn get(&self, session: u64) -> Option<Arc<Sketch>> {
        let mut sessions = self.sessions.lock();
        let session = sessions.get_mut(&session)?;
        session.last_used = clock::now();
        Some(session.sketch.clone())
    }
}

/// Building a larger sketch scans the entire inventory, so only one is built at a time.
static FULL_SCAN: Semaphore = Semaphore::const_new(1);

/// Returns cells `from..to`. Session 0 starts a new comparison. If a new sketch is needed, the response starts at cell
/// 0 regardless of `from`.
pub(super) async fn cells(shared: &ServeState, session: u64, from: usize, to: usize) -> Result<Cells, Status> {
    if to > CELLS_MAX || from > to {
        return Err(Status::invalid_argument(format!("invalid cell range {from}..{to}; the limit is {CELLS_MAX}")));
    }
    if let Some(sketch) = shared.sketches.get(session).filter(|sketch| sketch.cells().len() >= to) {
        return Ok(slice_cells(&sketch, session, from, to));
    }
    let session = runtime::random::below(u64::MAX) + 1;
    let current =
        shared.context.blobs.sketch().ok_or_else(|| unavailable("the peer's inventory is still being built"))?;
    let sketch = if current.cells().len() >= to {
        current
    } else {
        let _permit = FULL_SCAN.acquire().await.map_err(unavailable)?;
        let cells = to.next_power_of_two();
        shared.context.blobs.wide_sketch(cells).await.map_err(unavailable)?
    };
    let sketch = shared.sketches.insert(session, sketch);
    Ok(slice_cells(&sketch, session, 0, to))
}

fn slice_cells(sketch: &Sketch, session: u64, from: usize, to: usize) -> Cells {
    // Every element is in the first cell.
    let elements = sketch.cells().first().map_or(0, |first| u64::try_from(first.count).unwrap_or(0));
    Cells { session, from, cells: sketch.cells()[from..to].to_vec(), elements }
}
