//! Measures how the size of a registry affects pushes, restarts, listings and everything that scans the metadata.

pub(crate) mod fill;
mod kept;
mod restarts;
mod scans;
mod table;
mod writes;

use std::path::Path;
use std::time::Duration;

use tests::client::Client;
use tests::cluster::{self, Cluster};

use self::fill::Shape;
use self::table::Table;
use self::writes::Writer;
use crate::load;
use crate::options::{Options, Part};

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Continues after a measurement that fails, and then fails the run.
pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    let shape = Shape { images: options.images(), per_repository: options.images_per_repository };
    let has = |part| options.parts.contains(&part);
    let settings = cluster::Options { meshed: true, round_trip: ROUND_TRIP, ..load::default_cluster() };
    let mut cluster = Cluster::uninitialized(2, settings).await;
    let mut table = Table::start(&shape.describe());
    prepare(&mut cluster, shape, options.keep.as_deref(), &mut table).await?;
    let writer = Writer::default();
    restarts::measure(&mut cluster, shape, &writer, &mut table).await?;
    let login = scans::create_operator(&cluster.regions[0]).await?;
    if has(Part::Console) {
        scans::console(&cluster.regions[0], &login, &writer, &mut table).await;
    }
    let has_joined = (has(Part::Join) || has(Part::Leave)) && scans::join(&mut cluster, &writer, &mut table).await;
    if has(Part::Verify) {
        scans::verify(&cluster.regions[0], has_joined, &writer, &mut table).await;
    }
    let has_left = has(Part::Leave) && has_joined && scans::leave(&mut cluster, &writer, &mut table).await;
    // This part is last, because it deletes images.
    if has(Part::Retention) {
        scans::retention(&cluster.regions[usize::from(has_left)], &login, shape, &writer, &mut table).await;
    }
    table.finish()
}

/// Gives the first region a filled data directory, and leaves it stopped.
async fn prepare(cluster: &mut Cluster, shape: Shape, keep: Option<&Path>, table: &mut Table) -> Result<(), String> {
    let data = cluster.regions[0].data();
    let kept = keep.map(|directory| directory.join(format!("{}-by-{}", shape.images, shape.per_repository)));
    let reused = kept.as_deref().filter(|kept| kept.is_dir());
    if let Some(kept) = reused {
        kept::copy(kept, &data)?;
    }
    cluster.restart(0);
    if reused.is_some() {
        restarts::await_first_pull(cluster, shape).await?;
    }
    cluster.init(0).await;
    cluster.await_ready().await;
    if reused.is_none() {
        let [first, last] = fill::registry(&Client::new(cluster.regions[0].registry()), shape).await?;
        table.add("Pushes per second, in the first and the last tenth", Ok(format!("{first:.0}; {last:.0}")));
        table.add("Resident memory after the pushes", Ok(restarts::memory(&cluster.regions[0])));
    }
    cluster.stop(0).await;
    table.add("Metadata on disk", restarts::metadata_size(&data, shape));
    match kept.as_deref().filter(|_| reused.is_none()) {
        Some(kept) => kept::copy(&data, kept),
        None => Ok(()),
    }
}
