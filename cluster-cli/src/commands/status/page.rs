//! Renders the output of `cluster-cli status`.

use domain::text::escape;
use health::problems::{footer_lines, no_writes_reason};
use itertools::Itertools as _;

use crate::cluster::{Cluster, Member, Node, PeerLink, Region, RegionState, ScrubProgress, short_cluster_id};
use crate::commands::latency::{lease, timing};
use crate::commands::remote;
use crate::output::table::{Cell, Style, render};
use crate::output::units::{self, DASH};

/// Minimum lag to display for a region that is down.
const DOWN_LAG_MS_MIN: u64 = 1000;

/// Renders the headline, region table and warnings. `verbose` adds the node, timeout and link tables.
pub(crate) fn render_page(cluster: &Cluster, verbose: bool, colour: bool) -> String {
    let mut page = render_headline(cluster, colour);
    page.push('\n');
    page.push_str(&render_regions(cluster, colour));
    page.extend(lease::summary_lines(cluster).iter().map(|line| format!("  {}\n", escape(line))));
    page.extend(health::backups::summary(cluster).map(|line| format!("  {}\n", escape(&line))));
    page.push_str(&render_versions(cluster));
    page.push_str(&render_remotes(cluster, colour));
    if verbose {
        page.push('\n');
        page.push_str(&render_nodes(cluster, colour));
        page.push('\n');
        page.push_str(&timing::render_table(cluster, colour));
        page.push('\n');
        page.push_str(&render_links(cluster, colour));
    }
    for warning in footer_lines(cluster) {
        page.push_str(&Style::Warn.paint(&format!("  {}", escape(&warning)), colour));
        page.push('\n');
    }
    page
}

fn render_headline(cluster: &Cluster, colour: bool) -> String {
    let up = cluster.regions_up();
    let total = cluster.regions.len();
    let regions = format!("{up} of {total} {} up", if total == 1 { "region" } else { "regions" });
    let regions = if up == total { regions } else { Style::Bad.paint(&regions, colour) };
    let writes = if cluster.writes_ok {
        "writes ok".to_owned()
    } else {
        Style::Bad.paint(&format!("no writes: {}", no_writes_reason(cluster)), colour)
    };
    let name = short_cluster_id(&cluster.cluster);
    format!("cluster {name} · revision {} · {regions} · {writes}", units::thousands(cluster.revision))
}

fn render_regions(cluster: &Cluster, colour: bool) -> String {
    let heading = ["REGION", "STATE", "UP", "REVISION", "LAG", "BACKLOG", "RATE", "DISK FREE"];
    let row = |region: &Region| {
        let node = region.node();
        vec![
            region.name.clone().into(),
            state_cell(region),
            node.map_or(DASH.to_owned(), |node| units::duration_ms(node.uptime_ms)).into(),
            Cell::number(node.map_or(DASH.to_owned(), |node| units::thousands(node.applied))),
            format_lag(region, cluster).into(),
            format_backlog(region).into(),
            node.map_or(DASH.to_owned(), |node| units::rate(node.fetch_bytes_per_second)).into(),
            disk_free_cell(node),
        ]
    };
    render(&heading, cluster.regions.iter().map(row), colour)
}

fn render_remotes(cluster: &Cluster, colour: bool) -> String {
    if cluster.remotes.is_empty() {
        return String::new();
    }
    let rows = cluster.remotes.iter().cloned().map(|line| {
        vec![line.kind.into(), line.name.into(), remote::state_cell(&line.state), line.url.into(), line.summary.into()]
    });
    format!("\n{}", render(&["KIND", "NAME", "STATE", "ADDRESS", "SUMMARY"], rows, colour))
}

/// One line for each build that is running, with its regions if the builds differ.
fn render_versions(cluster: &Cluster) -> String {
    let describe = |node: &Node| match node.commit.as_ref().zip(node.format_level_max) {
        Some((commit, max)) if max == node.format_level => format!("commit {commit}, format level {max}"),
        Some((commit, max)) => format!("commit {commit}, format level {}, supports {max}", node.format_level),
        None => format!("commit unknown, format level {}", node.format_level),
    };
    let running = cluster.regions.iter().filter_map(|region| Some((region.node()?, &region.name)));
    let builds = running.map(|(node, name)| (format!("{} ({})", node.version, describe(node)), name)).into_group_map();
    let lines = builds.iter().map(|(build, names)| match builds.len() {
        1 => format!("version {build}"),
        _ => format!("version {build}: {}", names.iter().join(", ")),
    });
    lines.sorted().map(|line| format!("  {}\n", escape(&line))).join("")
}

/// The STATE column. Shows `down` if none of the region's nodes is reachable.
pub(crate) fn state_cell(region: &Region) -> Cell {
    let flags = match (region.witness, region.cordoned) {
        (false, false) => "",
        (false, true) => ", cordoned",
        (true, false) => ", witness",
        (true, true) => ", witness, cordoned",
    };
    if region.node().is_none() {
        return Cell::styled(format!("down{flags}"), Style::Bad);
    }
    let flags = if region.paused { format!("{flags}, paused") } else { flags.to_owned() };
    let style = match region.state {
        RegionState::Ready if region.cordoned || region.paused => Style::Warn,
        RegionState::Ready => Style::Good,
        RegionState::Joining | RegionState::Backfilling | RegionState::Leaving | RegionState::Unknown => Style::Warn,
    };
    Cell::styled(format!("{}{flags}", region.state.as_str()), style)
}

/// The LAG column: the age of the oldest blob in the backlog, or else the number of unapplied revisions.
pub(crate) fn format_lag(region: &Region, cluster: &Cluster) -> String {
    let newest = cluster.regions.iter().filter_map(Region::node).map(|node| node.committed).max().unwrap_or(0);
    let behind = region.node().map_or(0, |node| newest.saturating_sub(node.applied));
    // For a region that is down, the age of a blob pushed a moment ago is not a meaningful lag.
    let should_show = region.node().is_some() || region.lag_ms >= DOWN_LAG_MS_MIN;
    if region.lag_ms > 0 && should_show {
        units::duration_ms(region.lag_ms)
    } else if behind > 0 {
        units::count(behind, "revision")
    } else {
        DASH.to_owned()
    }
}

/// The BACKLOG column: the count and size of the blobs that the region has yet to fetch.
pub(crate) fn format_backlog(region: &Region) -> String {
    if region.backlog_blobs == 0 {
        return DASH.to_owned();
    }
    format!("{} · {}", units::thousands(region.backlog_blobs), units::bytes(region.backlog_bytes))
}

/// Renders round-trip time and throughput between regions, as measured by the receiver.
pub(crate) fn render_links(cluster: &Cluster, colour: bool) -> String {
    let name = |node: u64| cluster.region_of(node).map_or_else(|| format!("node {node}"), |region| region.name.clone());
    let mut rows = Vec::new();
    for region in &cluster.regions {
        for PeerLink { node, round_trip_us, bytes_per_second, bytes } in
            region.node().iter().flat_map(|node| &node.links)
        {
            let round_trip = round_trip_us.map_or(DASH.to_owned(), units::round_trip);
            rows.push(vec![
                region.name.clone().into(),
                name(*node).into(),
                Cell::number(round_trip),
                Cell::number(units::rate(*bytes_per_second)),
                Cell::number(units::bytes(*bytes)),
            ]);
        }
    }
    render(&["REGION", "FETCHES FROM", "ROUND TRIP", "THROUGHPUT", "FETCHED"], rows, colour)
}

fn disk_free_cell(node: Option<&Node>) -> Cell {
    let Some(node) = node.filter(|node| node.disk_total_bytes > 0) else { return DASH.into() };
    let text = units::percent(node.disk_free_bytes, node.disk_total_bytes);
    let full = node.disk_free_bytes <= node.disk_reserve_bytes;
    Cell::styled(text, if full { Style::Bad } else { Style::Plain })
}

fn render_nodes(cluster: &Cluster, colour: bool) -> String {
    let heading =
        ["NODE", "REGION", "PEER", "VERSION", "TERM", "APPLIED", "COMMITTED", "STATE HASH AT", "SCRUBBED", "ROLE"];
    let mut rows = Vec::new();
    for region in &cluster.regions {
        for member in &region.nodes {
            let field_or_dash = |field: &dyn Fn(&Node) -> String| member.status.as_ref().map_or(DASH.to_owned(), field);
            rows.push(vec![
                Cell::number(member.node.to_string()),
                region.name.clone().into(),
                member.peer_address.clone().into(),
                field_or_dash(&|node| node.version.clone()).into(),
                Cell::number(field_or_dash(&|node| node.term.to_string())),
                Cell::number(field_or_dash(&|node| units::thousands(node.applied))),
                Cell::number(field_or_dash(&|node| units::thousands(node.committed))),
                field_or_dash(&|node| format!("{}… {}", node.state_hash.get(..8).unwrap_or(""), node.state_hash_index))
                    .into(),
                field_or_dash(&format_scrub).into(),
                raft_role(cluster, member).into(),
            ]);
        }
    }
    render(&heading, rows, colour)
}

/// The SCRUBBED column: progress of the current scrub, or the time since the last one finished.
fn format_scrub(node: &Node) -> String {
    let ScrubProgress { permille, finished_ago_ms, .. } = &node.scrub;
    match (permille, finished_ago_ms) {
        (Some(permille), _) => format!("{} %", permille / 10),
        (None, Some(ago_ms)) => format!("{} ago", units::duration_ms(*ago_ms)),
        (None, None) => DASH.to_owned(),
    }
}

fn raft_role(cluster: &Cluster, member: &Member) -> &'static str {
    if cluster.leader == Some(member.node) {
        "leader"
    } else if member.votes {
        "voter"
    } else {
        "learner"
    }
}
