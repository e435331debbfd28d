//! Metrics of upstreams, imports and mirrors. Upstream activity is this node's, and the rest is replicated.

use admin::Services;
use admin::registries::remotes::report::upstream_warning;
use admin::types::{ImportStatus, MirrorStatus, UpstreamStatus};
use state::view::{Error, View};

use super::{Value, labelled};
use crate::telemetry::names::{self, Metric};

/// A metric, and how to read it. `None` leaves the series out.
type Column<T> = (Metric, fn(&T) -> Option<u64>);

const UPSTREAMS: &[Column<UpstreamStatus>] = &[
    (names::UPSTREAM_HITS, |upstream| Some(upstream.activity.as_ref()?.hits)),
    (names::UPSTREAM_MISSES, |upstream| Some(upstream.activity.as_ref()?.misses)),
    (names::UPSTREAM_STALE, |upstream| Some(upstream.activity.as_ref()?.stale)),
    (names::UPSTREAM_NOT_STORED, |upstream| Some(upstream.activity.as_ref()?.not_stored)),
    (names::UPSTREAM_REQUESTS, |upstream| Some(upstream.activity.as_ref()?.requests)),
    (names::UPSTREAM_ERRORS, |upstream| Some(upstream.activity.as_ref()?.errors)),
    (names::UPSTREAM_DOWNLOADED, |upstream| Some(upstream.activity.as_ref()?.downloaded_bytes)),
    (names::UPSTREAM_RATE_LIMIT, |upstream| upstream.activity.as_ref()?.rate_limit_remaining),
    (names::UPSTREAM_CACHED, |upstream| Some(upstream.cached_bytes)),
    (names::UPSTREAM_FAILING, |upstream| Some(upstream_warning(upstream, runtime::clock::wall_ms()).is_some().into())),
];

const IMPORTS: &[Column<ImportStatus>] = &[
    (names::IMPORT_IMAGES, |import| Some(import.progress?.images_total)),
    (names::IMPORT_DONE, |import| Some(import.progress?.images_done)),
    (names::IMPORT_FAILED, |import| Some(import.progress?.images_failed)),
    (names::IMPORT_BYTES, |import| Some(import.progress?.bytes_copied)),
    (names::IMPORT_LAST_PASS, |import| Some(import.last_pass_ms / 1000)),
    (names::IMPORT_FAILING, |import| Some((import.state == "failing").into())),
];

const MIRRORS: &[Column<MirrorStatus>] = &[
    (names::MIRROR_PENDING, |mirror| Some(mirror.pending_events)),
    (names::MIRROR_LAG, |mirror| Some(mirror.lag_seconds)),
    (names::MIRROR_MANIFESTS, |mirror| Some(mirror.manifests_pushed)),
    (names::MIRROR_BYTES, |mirror| Some(mirror.bytes_pushed)),
    (names::MIRROR_FAILED, |mirror| Some(mirror.failed_images.len() as u64)),
    (names::MIRROR_FAILING, |mirror| Some((mirror.state == "failing").into())),
    (names::MIRROR_PAUSED, |mirror| Some((mirror.state == "paused").into())),
];

pub(super) fn samples(services: &Services, view: &View) -> Result<Vec<(Metric, Value)>, Error> {
    let mut imports = services.imports.statuses(view, None)?;
    imports.retain(|import| import.state != "finished");
    let mut list = read("upstream", UPSTREAMS, &services.cache.statuses(view, None)?, |upstream| &upstream.name);
    list.extend(read("import", IMPORTS, &imports, |import| &import.name));
    list.extend(read("mirror", MIRRORS, &services.mirrors.statuses(view, None)?, |mirror| &mirror.name));
    let exports = services.exports.activity();
    let results = [("completed", exports.completed), ("failed", exports.failed), ("interrupted", exports.interrupted)];
    list.extend([(names::EXPORTS, labelled("result", results)), (names::EXPORT_BYTES, exports.sent_bytes.into())]);
    Ok(list)
}

fn read<T>(label: &'static str, columns: &[Column<T>], rows: &[T], name: fn(&T) -> &str) -> Vec<(Metric, Value)> {
    let series = |(metric, value): &Column<T>| {
        (*metric, labelled(label, rows.iter().filter_map(|row| Some((name(row), value(row)?)))))
    };
    columns.iter().map(series).collect()
}
