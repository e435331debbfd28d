//! The scan queue and the advisory database. Every node reports the same, and all are 0 while nothing is scanned.

use admin::supply_chain::scan::{database, status};
use state::rows::ScanStatus;
use state::view::{self, View};

use super::{Value, labelled};
use crate::telemetry::names::{self, Metric};

pub(super) fn samples(view: &View) -> Result<[(Metric, Value); 6], view::Error> {
    let queue = view.scan_queue()?;
    let counts = view.scan_counts()?;
    let database = database::describe(view)?.unwrap_or_default();
    Ok([
        (names::SCAN_QUEUE, labelled("kind", [("image", queue.catalogs), ("rescan", queue.matches)])),
        (names::SCAN_QUEUE_AGE, (status::queue_age_ms(view)? / 1_000).into()),
        (names::SCAN_IMAGES, labelled("status", ScanStatus::ALL.into_iter().zip(counts.statuses))),
        (names::SCAN_DATABASE_AGE, (database.age_ms.unwrap_or(0) / 1_000).into()),
        (names::SCAN_DATABASE_STALE, database.stale.into()),
        (names::SCAN_DATABASE_REJECTED, (!database.rejection.is_empty()).into()),
    ])
}
