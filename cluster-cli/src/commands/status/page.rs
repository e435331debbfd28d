//! Renders the output of `cluster-cli status`.

use domain::text::escape;
use health::fault_tolerance::{FaultTolerance, durability_note};
use health::problems::{footer_lines, no_writes_reason};
use health::pushes::Pushes;
use itertools::Itertools as _;

use super::regions::{raft_role, render_regions};
use crate::cluster::{Cluster, MemberEntry, Node, PeerLink, ScrubProgress, short_cluster_id};
use crate::commands::latency::{lease, timing};
use crate::commands::members::render_member_table;
use crate::commands::remote;
use crate::output::table::{Cell, Style, render, section};
use crate::output::units::{self, DASH};

/// Renders the headline, region table and warnings. `verbose` adds the node, timeout and link tables.
pub(crate) fn render_page(cluster: &Cluster, verbose: bool, colour: bool) -> String {
    let mut page = render_headline(cluster, colour);
    page.push('\n');
    page.push_str(&render_regions(cluster, colour));
    if verbose || cluster.has_named_members() || cluster.regions.iter().any(|region| region.witness) {
        page.push_str(&format!("  {}\n", escape(&FaultTolerance::of(cluster).summary)));
        page.extend(durability_note(cluster).map(|line| format!("  {}\n", escape(&line))));
    }
    page.extend(health::rotation::summary(cluster).iter().map(|line| format!("  {}\n", escape(line))));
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
    let mut up = count_up(cluster.regions_up(), cluster.regions.len(), "region", colour);
    if cluster.has_named_members() {
        let nodes = count_up(cluster.reachable_nodes().count(), cluster.members().count(), "node", colour);
        up = format!("{up} · {nodes}");
    }
    let writes = if cluster.writes_ok {
        Pushes::of(cluster)
            .no_pushes
            .map_or_else(|| "writes ok".to_owned(), |text| Style::Bad.paint(&escape(&text), colour))
    } else {
        Style::Bad.paint(&format!("no writes: {}", no_writes_reason(cluster)), colour)
    };
    let name = short_cluster_id(&cluster.cluster);
    format!("cluster {name} · revision {} · {up} · {writes}", units::thousands(cluster.revision))
}

/// For example "2 of 3 regions up".
fn count_up(up: usize, total: usize, noun: &str, colour: bool) -> String {
    let text = format!("{up} of {} up", units::count(total as u64, noun));
    if up == total { text } else { Style::Bad.paint(&text, colour) }
}

fn render_remotes(cluster: &Cluster, colour: bool) -> String {
    let rows = cluster.remotes.iter().cloned().map(|line| {
        vec![line.kind.into(), line.name.into(), remote::state_cell(&line.state), line.url.into(), line.summary.into()]
    });
    section(&["KIND", "NAME", "STATE", "ADDRESS", "SUMMARY"], rows, colour)
}

/// One line for each build that is running, with its members if the builds differ.
fn render_versions(cluster: &Cluster) -> String {
    let describe = |node: &Node| match node.commit.as_ref().zip(node.format_level_max) {
        Some((commit, max)) if max == node.format_level => format!("commit {commit}, format level {max}"),
        Some((commit, max)) => format!("commit {commit}, format level {}, supports {max}", node.format_level),
        None => format!("commit unknown, format level {}", node.format_level),
    };
    let running = cluster.members().filter_map(|entry| Some((entry.node()?, entry.name)));
    let builds = running.map(|(node, name)| (format!("{} ({})", node.version, describe(node)), name)).into_group_map();
    let lines = builds.iter().map(|(build, names)| match builds.len() {
        1 => format!("version {build}"),
        _ => format!("version {build}: {}", names.iter().join(", ")),
    });
    lines.sorted().map(|line| format!("  {}\n", escape(&line))).join("")
}

/// Renders round-trip time and throughput between members, as measured by the receiver.
pub(crate) fn render_links(cluster: &Cluster, colour: bool) -> String {
    let row = |&PeerLink { node, round_trip_us, bytes_per_second, bytes, .. }: &PeerLink| {
        vec![
            Cell::from(cluster.member_of(node).map_or_else(|| format!("node {node}"), |member| member.name.clone())),
            Cell::number(round_trip_us.map_or(DASH.to_owned(), units::round_trip)),
            Cell::number(units::rate(bytes_per_second)),
            Cell::number(units::bytes(bytes)),
        ]
    };
    let rows = |entry: MemberEntry<'_>| entry.node().into_iter().flat_map(|node| &node.links).map(row).collect_vec();
    render_member_table(cluster, &["FETCHES FROM", "ROUND TRIP", "THROUGHPUT", "FETCHED"], rows, colour)
}

fn render_nodes(cluster: &Cluster, colour: bool) -> String {
    let has_named_members = cluster.has_named_members();
    let mut heading = vec!["NODE", "REGION"];
    heading.extend(has_named_members.then_some("MEMBER"));
    heading.extend(["PEER", "VERSION", "TERM", "APPLIED", "COMMITTED", "STATE HASH AT", "SCRUBBED", "ROLE"]);
    let mut rows = Vec::new();
    for region in &cluster.regions {
        for member in &region.nodes {
            let field_or_dash = |field: &dyn Fn(&Node) -> String| member.status.as_ref().map_or(DASH.to_owned(), field);
            let mut row = vec![Cell::number(member.node.to_string()), Cell::from(&region.name)];
            row.extend(has_named_members.then(|| Cell::from(&member.name)));
            row.extend([
                Cell::from(&member.peer_address),
                field_or_dash(&|node| node.version.clone()).into(),
                Cell::number(field_or_dash(&|node| node.term.to_string())),
                Cell::number(field_or_dash(&|node| units::thousands(node.applied))),
                Cell::number(field_or_dash(&|node| units::thousands(node.committed))),
                field_or_dash(&|node| format!("{}… {}", node.state_hash.get(..8).unwrap_or(""), node.state_hash_index))
                    .into(),
                field_or_dash(&format_scrub).into(),
                raft_role(cluster, member).into(),
            ]);
            rows.push(row);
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
