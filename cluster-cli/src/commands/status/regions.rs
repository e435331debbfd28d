//! The main table of `status`: a row for each region, followed by its members if they have names of their own.

use crate::cluster::{Cluster, Member, MemberEntry, Node, Region, RegionState};
use crate::output::table::{Cell, Style, render};
use crate::output::units::{self, DASH};

/// Minimum lag to display for a region or member that is down.
const DOWN_LAG_MS_MIN: u64 = 1000;

/// What the tables show of both a region and a member.
pub(crate) struct Row<'a> {
    /// For a region, its most up-to-date node. `None` if no node is reachable.
    node: Option<&'a Node>,
    state: RegionState,
    witness: bool,
    cordoned: bool,
    paused: bool,
    lag_ms: u64,
    backlog_blobs: u64,
    backlog_bytes: u64,
}

impl<'a> Row<'a> {
    pub(crate) fn of_region(region: &'a Region) -> Self {
        let &Region { state, witness, cordoned, paused, lag_ms, backlog_blobs, backlog_bytes, .. } = region;
        let node = region.members().filter_map(MemberEntry::node).max_by_key(|node| node.applied);
        Row { node, state, witness, cordoned, paused, lag_ms, backlog_blobs, backlog_bytes }
    }

    pub(crate) fn of_member(entry: MemberEntry<'a>) -> Self {
        let region = Row::of_region(entry.region);
        match entry.member {
            _ if !entry.region.has_named_members() => region,
            Some(&Member { state, cordoned, paused, lag_ms, backlog_blobs, backlog_bytes, .. }) => {
                Row { node: entry.node(), state, cordoned, paused, lag_ms, backlog_blobs, backlog_bytes, ..region }
            }
            None => Row { node: None, lag_ms: 0, backlog_blobs: 0, backlog_bytes: 0, ..region },
        }
    }

    /// The STATE column. Shows `down` if no node is reachable.
    pub(crate) fn state_cell(&self) -> Cell {
        let flags = [(self.witness, ", witness"), (self.cordoned, ", cordoned")];
        let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        if self.node.is_none() {
            return Cell::styled(format!("down{flags}"), Style::Bad);
        }
        let flags = if self.paused { format!("{flags}, paused") } else { flags };
        if self.node.is_some_and(|node| node.problems.iter().any(|problem| problem.code == "state_outdated")) {
            return Cell::styled(format!("outdated{flags}"), Style::Bad);
        }
        let is_in_service = self.state == RegionState::Ready && !self.cordoned && !self.paused;
        Cell::styled(format!("{}{flags}", self.state), if is_in_service { Style::Good } else { Style::Warn })
    }

    /// The LAG column: the age of the oldest blob in the backlog, or else the number of unapplied revisions.
    pub(crate) fn format_lag(&self, cluster: &Cluster) -> String {
        let newest = cluster.reachable_nodes().map(|node| node.committed).max().unwrap_or(0);
        let behind = self.node.map_or(0, |node| newest.saturating_sub(node.applied));
        // While it is down, the age of a blob pushed a moment ago is not a meaningful lag.
        let should_show = self.node.is_some() || self.lag_ms >= DOWN_LAG_MS_MIN;
        if self.lag_ms > 0 && should_show {
            units::duration_ms(self.lag_ms)
        } else if behind > 0 {
            units::count(behind, "revision")
        } else {
            DASH.to_owned()
        }
    }

    /// The BACKLOG column: the count and size of the blobs that are yet to be fetched.
    pub(crate) fn format_backlog(&self) -> String {
        if self.backlog_blobs == 0 {
            return DASH.to_owned();
        }
        format!("{} · {}", units::thousands(self.backlog_blobs), units::bytes(self.backlog_bytes))
    }

    /// The cells from STATE to BACKLOG.
    fn cells(&self, up: Cell, cluster: &Cluster) -> [Cell; 5] {
        let revision = Cell::number(self.node.map_or(DASH.to_owned(), |node| units::thousands(node.applied)));
        [self.state_cell(), up, revision, self.format_lag(cluster).into(), self.format_backlog().into()]
    }
}

pub(super) fn render_regions(cluster: &Cluster, colour: bool) -> String {
    let has_roles = cluster.has_named_members();
    let has_zones = cluster.members().filter_map(|entry| entry.member).any(|member| member.zone.is_some());
    let mut heading = vec!["REGION", "STATE", "UP", "REVISION", "LAG", "BACKLOG", "RATE", "DISK FREE"];
    heading.extend(has_roles.then_some("ROLE"));
    heading.extend(has_zones.then_some("ZONE"));
    let mut rows = Vec::new();
    for region in &cluster.regions {
        let has_member_rows = region.has_named_members();
        if has_member_rows {
            rows.push(summary_row(region, cluster));
        }
        for entry in region.members() {
            let mut row = member_row(entry, if has_member_rows { "  " } else { "" }, cluster);
            let role = entry.member.map_or(DASH, |member| raft_role(cluster, member));
            let zone = entry.member.and_then(|member| member.zone.as_deref()).unwrap_or(DASH);
            row.extend(has_roles.then(|| Cell::from(role)));
            row.extend(has_zones.then(|| Cell::from(zone)));
            rows.push(row);
        }
    }
    render(&heading, rows, colour)
}

fn summary_row(region: &Region, cluster: &Cluster) -> Vec<Cell> {
    let is_complete = region.members().all(|entry| entry.node().is_some());
    let up = Cell::styled(region.describe_nodes(), if is_complete { Style::Plain } else { Style::Warn });
    let mut row = vec![Cell::from(&region.name)];
    row.extend(Row::of_region(region).cells(up, cluster));
    row
}

fn member_row(entry: MemberEntry<'_>, indent: &str, cluster: &Cluster) -> Vec<Cell> {
    let node = entry.node();
    let uptime = node.map_or(DASH.to_owned(), |node| units::duration_ms(node.uptime_ms));
    let rate = node.map_or(DASH.to_owned(), |node| units::rate(node.fetch_bytes_per_second));
    let mut row = vec![Cell::from(format!("{indent}{}", entry.name))];
    row.extend(Row::of_member(entry).cells(uptime.into(), cluster));
    row.extend([Cell::from(rate), disk_free_cell(node)]);
    row
}

fn disk_free_cell(node: Option<&Node>) -> Cell {
    let Some(node) = node.filter(|node| node.disk_total_bytes > 0) else { return DASH.into() };
    let text = units::percent(node.disk_free_bytes, node.disk_total_bytes);
    let full = node.disk_free_bytes <= node.disk_reserve_bytes;
    Cell::styled(text, if full { Style::Bad } else { Style::Plain })
}

pub(crate) fn raft_role(cluster: &Cluster, member: &Member) -> &'static str {
    if cluster.leader == Some(member.node) {
        "leader"
    } else if member.votes {
        "voter"
    } else {
        "learner"
    }
}
