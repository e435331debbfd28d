//! `wait`: blocks until an image is replicated, a region is ready, or a replication backlog is empty.

use std::ops::ControlFlow;
use std::time::Duration;

use clap::Args;
use domain::RegionName;
use health::problems::{PUSHES_BLOCKED, availability_problems};
use itertools::Itertools as _;
use proto::admin::ImageStatusResponse;
use tokio::time::Instant;

use crate::client::Endpoints;
use crate::cluster::{Cluster, RegionState};
use crate::commands::image::{Image, image, image_replication, image_state};
use crate::failure::{Exit, Failure};
use crate::output::{outln, units};
use crate::value_parsers::{duration_ms, region_name};

/// The polling interval starts here and grows with the elapsed time.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The value of `wait --for`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Condition {
    /// The image is fully replicated to the given region or, if `None`, to all regions in its placement.
    Complete(Image, Option<RegionName>),
    /// The region is in full service.
    Ready(RegionName),
    /// The replication backlog is empty in the given region or, if `None`, in all regions.
    Synced(Option<RegionName>),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli wait --for complete=team/api:v1.4@tokyo      until the image is fully replicated to tokyo
  cluster-cli wait --for complete=team/api:v1.4            until it is in every region of its placement
  cluster-cli wait --for ready=tokyo --timeout 2h          until tokyo is in full service
  cluster-cli wait --for synced                            until no region has a replication backlog

An image that cannot be pulled is not complete, and a region with lost blobs is not synced.
Exits with code 3 on timeout.")]
pub(crate) struct Wait {
    /// Condition to wait for: complete=REPOSITORY:TAG[@REGION], ready=REGION or synced[=REGION]
    #[arg(long = "for", value_name = "CONDITION", value_parser = condition)]
    condition: Condition,
    /// Maximum time to wait
    #[arg(long, value_name = "DURATION", default_value = "10min", value_parser = duration_ms)]
    timeout: u64,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// Parses `complete=team/api:v1@tokyo`, `ready=tokyo` or `synced`.
fn condition(text: &str) -> Result<Condition, String> {
    let (kind, rest) = text.split_once('=').map_or((text, None), |(kind, rest)| (kind, Some(rest)));
    match (kind, rest) {
        ("complete", Some(rest)) => match rest.rsplit_once('@') {
            // The part after `@` is a region or a digest. Only a digest contains a colon.
            Some((name, region)) if !region.contains(':') => {
                Ok(Condition::Complete(image(name)?, Some(region_name(region)?)))
            }
            _ => image(rest).map(|image| Condition::Complete(image, None)),
        },
        ("ready", Some(region)) => region_name(region).map(Condition::Ready),
        ("synced", region) => Ok(Condition::Synced(region.map(region_name).transpose()?)),
        _ => Err("expected complete=REPOSITORY:TAG[@REGION], ready=REGION or synced[=REGION]".to_owned()),
    }
}

pub(crate) async fn wait(Wait { condition, timeout, endpoints }: Wait) -> Result<(), Failure> {
    let endpoints = endpoints.quiet();
    let started = Instant::now();
    let deadline = started + Duration::from_millis(timeout);
    loop {
        let reason = match check_condition(&endpoints, &condition).await {
            Ok(ControlFlow::Break(message)) => {
                outln!("{message}");
                return Ok(());
            }
            Ok(ControlFlow::Continue(reason)) => reason,
            // Keep waiting during an outage. Other errors are permanent.
            Err(failure) if failure.exit == Exit::Unavailable => failure.message,
            Err(failure) => return Err(failure),
        };
        let delay = (started.elapsed() / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
        if Instant::now() + delay > deadline {
            let message = format!("timed out after {}: {reason}", units::duration_ms(timeout));
            return Err(Failure::unavailable(message, "increase --timeout, or check `cluster-cli status`"));
        }
        tokio::time::sleep(delay).await;
    }
}

fn success_message(condition: &Condition) -> String {
    match condition {
        Condition::Complete(image, Some(region)) => format!("{image} is fully replicated to {region}"),
        Condition::Complete(image, None) => format!("{image} is fully replicated to every region in its placement"),
        Condition::Ready(region) => format!("{region} is ready"),
        Condition::Synced(Some(region)) => format!("{region} is in sync"),
        Condition::Synced(None) => "all regions are in sync".to_owned(),
    }
}

/// Breaks with the message of success, or continues with the reason why the condition is not met yet.
async fn check_condition(endpoints: &Endpoints, condition: &Condition) -> Result<ControlFlow<String, String>, Failure> {
    let unmet = match condition {
        Condition::Complete(image, region) => {
            let status = image_replication(endpoints, image).await?;
            let unmet = check_complete(&status, region.as_ref().map(|region| region.as_str()))?;
            if let (None, Some(reason)) = (&unmet, image_state(&status).reason()) {
                return Ok(ControlFlow::Break(format!("only the stored parts of {image} are replicated: {reason}")));
            }
            unmet
        }
        Condition::Ready(region) => check_ready(&endpoints.cluster().await?, region.as_str())?,
        Condition::Synced(region) => {
            check_synced(&endpoints.cluster().await?, region.as_ref().map(|region| region.as_str()))?
        }
    };
    Ok(unmet.map_or_else(|| ControlFlow::Break(success_message(condition)), ControlFlow::Continue))
}

fn unknown_region_error(region: &str) -> Failure {
    Failure::usage(format!("region {region} not found"), "run `cluster-cli regions` to list the regions")
}

fn check_complete(image: &ImageStatusResponse, region: Option<&str>) -> Result<Option<String>, Failure> {
    let selected = image.regions.iter().filter(|status| region.map_or(status.keeps, |region| region == status.region));
    let mut selected = selected.peekable();
    if selected.peek().is_none() {
        let hint = "set a placement with `cluster-cli policy set PREFIX --placement REGION`";
        let unplaced = || Failure::usage("the image's placement contains no active region", hint);
        return Err(region.map_or_else(unplaced, unknown_region_error));
    }
    let state = image_state(image);
    if let Some(reason) = state.reason().filter(|_| state.is_broken()) {
        return Ok(Some(format!("the image cannot be pulled: {reason}")));
    }
    let lagging = selected.find(|status| status.complete_ms.is_none());
    Ok(lagging.map(|status| {
        let held = units::bytes(status.held_bytes);
        format!("{} has {held} of {}", status.region, units::bytes(image.bytes))
    }))
}

fn check_ready(cluster: &Cluster, region: &str) -> Result<Option<String>, Failure> {
    let status = cluster.region(region).ok_or_else(|| unknown_region_error(region))?;
    if status.node().is_none() {
        return Ok(Some(format!("{region} is down")));
    }
    Ok((status.state != RegionState::Ready).then(|| format!("{region} is {}", status.state.as_str())))
}

fn check_synced(cluster: &Cluster, region: Option<&str>) -> Result<Option<String>, Failure> {
    if let Some(region) = region
        && cluster.region(region).is_none()
    {
        return Err(unknown_region_error(region));
    }
    let selected = cluster.regions.iter().filter(|status| region.is_none_or(|region| region == status.name));
    let has_unreadable = cluster.availability.as_ref().is_some_and(|all| all.unreadable_blobs > 0);
    if has_unreadable && region.is_none() || selected.clone().any(|status| status.lost_blobs > 0) {
        let problems = availability_problems(cluster).into_iter().filter(|problem| problem.code != PUSHES_BLOCKED);
        return Ok(Some(problems.map(|problem| problem.message).join("; ")));
    }
    // These replicas are in no backlog, because the metadata still lists them.
    for node in selected.clone().filter_map(|status| status.node()) {
        let is_damage = |code: &str| code == "repair_paused" || has_unreadable && code == "no_intact_replica";
        if let Some(damage) = node.problems.iter().find(|found| is_damage(&found.code)) {
            return Ok(Some(format!("{}: {}", node.region, damage.message)));
        }
    }
    if cluster.is_checking_images() {
        return Ok(Some("the search for lost blobs has not finished".to_owned()));
    }
    let lagging = selected.max_by_key(|status| status.backlog_blobs).filter(|status| status.backlog_blobs > 0);
    Ok(lagging.map(|status| {
        let blobs = units::count(status.backlog_blobs, "blob");
        format!("{} has {blobs} ({}) to fetch", status.name, units::bytes(status.backlog_bytes))
    }))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn unmet_condition_names_lagging_region() {
        let mut cluster = cluster();
        for region in &mut cluster.regions {
            region.backlog_blobs = 0;
        }
        assert_eq!(check_synced(&cluster, None), Ok(None));
        (cluster.regions[2].backlog_blobs, cluster.regions[2].backlog_bytes) = (3, 4_000);
        let expected = "tokyo has 3 blobs (4.00 kB) to fetch";
        assert_eq!(check_synced(&cluster, None), Ok(Some(expected.to_owned())));
        assert_eq!(check_synced(&cluster, Some("paris")), Ok(None));
        assert_eq!(check_synced(&cluster, Some("oslo")).unwrap_err().exit, Exit::Usage);
        cluster.regions[0].state = RegionState::Backfilling;
        assert_eq!(check_ready(&cluster, "paris"), Ok(Some("paris is backfilling".to_owned())));
    }

    #[test]
    fn unreachable_region_is_reported_as_down() {
        let mut cluster = cluster();
        cluster.regions[2].nodes[0].status = None;
        assert_eq!(check_ready(&cluster, "tokyo"), Ok(Some("tokyo is down".to_owned())));
    }
}
