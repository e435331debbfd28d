//! Times every feature through each interface, on a small and a tenfold input, near and 150 ms away.
//!
//! ```text
//! results    the tables, and the list of gaps
//! session    runs the steps of a feature through one interface
//! testbed    the cluster, its proxies and its counters
//! content    the images that a feature starts with
//! bystander  another client, whose wait is measured
//! cli, http  run a command; call the API and the console
//! table      the features and their steps, from table.toml
//! template   fills in the table's placeholders
//! ```
//!
//! Each feature, distance and size has a new cluster. The interfaces share it, and each works under a prefix of its
//! own. A listing without a prefix therefore has up to four times the items, at both sizes.

mod bystander;
mod cli;
mod content;
mod http;
mod results;
mod session;
mod table;
mod template;
mod testbed;

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};

use self::results::{GROWTH, Outcome, Row, Sample};
use self::session::{Session, User};
use self::table::Feature;
use self::testbed::Testbed;
use crate::options::{Distance, Interface, Options};

/// Distant clusters mostly wait, so several run at a time. Each has its own processes, whose CPU time stays separate.
const DISTANT_CLUSTERS_MAX: usize = 6;

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    let features = table::select(&options.features)?;
    let mut rows = Vec::new();
    let mut failures = 0;
    for &distance in &options.distances {
        results::print_heading(distance);
        let concurrency = if distance == Distance::Far { DISTANT_CLUSTERS_MAX } else { 1 };
        let runs = features.iter().map(|feature| async move { (feature, compare(options, feature, distance).await) });
        let mut runs = stream::iter(runs).buffered(concurrency);
        while let Some((feature, compared)) = runs.next().await {
            let errors = match &compared {
                Ok(compared) => Vec::from_iter(compared.iter().filter_map(Row::failure)),
                Err(error) => vec![format!("`{}`, {distance}: {error}", feature.name)],
            };
            errors.iter().for_each(|error| eprintln!("failed: {error}"));
            failures += errors.len();
            rows.extend(compared.into_iter().flatten().inspect(Row::print));
        }
    }
    results::print_gaps(&rows);
    if failures == 0 { Ok(()) } else { Err(format!("{failures} of the steps failed, with the messages above")) }
}

/// Runs a feature at both sizes.
async fn compare(options: &Options, feature: &Feature, distance: Distance) -> Result<Vec<Row>, String> {
    let items = options.items().unwrap_or_else(|| feature.items(distance));
    let interfaces = Vec::from_iter(options.interfaces.iter().copied().filter(|interface| feature.has(*interface)));
    if interfaces.is_empty() {
        return Ok(Vec::new());
    }
    let run_with = async |items| {
        eprintln!("{}, {distance}, {items} items", feature.name);
        // The harness panics if a cluster does not start. The other features can still run.
        let running = AssertUnwindSafe(run(feature, &interfaces, distance, items, options.time_limit())).catch_unwind();
        running.await.unwrap_or_else(|_| Err("its setup panicked, with the message above".to_owned()))
    };
    let small = run_with(items).await?;
    let large = run_with(items * GROWTH).await?;
    Ok(results::rows(&feature.name, distance, items, small, large))
}

async fn run(
    feature: &Feature,
    interfaces: &[Interface],
    distance: Distance,
    items: usize,
    time_limit: Duration,
) -> Result<Vec<Sample>, String> {
    let mut testbed = Testbed::start(distance).await?;
    session::set_up(&testbed, feature, interfaces).await?;
    let users = interfaces.iter().map(|interface| User::prepare(&testbed, feature, *interface, items));
    let users = try_join_all(users).await?;
    testbed.add_delays().await;
    let mut samples = Vec::new();
    if feature.is_backed_up && !testbed.is_previous_release {
        let outcome = Outcome::Measured(testbed.take_first_backup().await?);
        samples.push(Sample { step: "restart, and back up".to_owned(), interface: Interface::Key, outcome });
    }
    let mut sessions = Vec::from_iter(users.into_iter().map(|user| Session::new(&testbed, user)));
    for step in &feature.steps {
        for session in &mut sessions {
            samples.extend(session.run(step, time_limit).await);
        }
    }
    Ok(samples)
}
