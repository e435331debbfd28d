//! The live dashboard of `dev`. If stdout is not a terminal, prints one line per role change instead.

use health::problems::no_writes_reason;

use super::login::USERNAME;
use crate::Progress;
use crate::cluster::{Cluster, MemberEntry, RegionState};
use crate::commands::status::regions::{Row, raft_role};
use crate::output::table::{Cell, Style, render};
use crate::output::units::{self, DASH};
use crate::output::{outln, write_raw};

/// A member's address and process state, for one row of the dashboard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberRow {
    pub(crate) region: &'static str,
    pub(crate) name: String,
    pub(crate) registry: String,
    pub(crate) pid: Option<u32>,
    /// Set once the node process has exited.
    pub(crate) exit_reason: Option<String>,
}

/// Addresses and paths for the example commands, which are shown once all members are ready.
pub(crate) struct Hints {
    pub(crate) first_registry: String,
    pub(crate) last_registry: String,
    /// `None` if the cluster has no accounts.
    pub(crate) password_file: Option<String>,
    /// Pushes and pulls need no login.
    pub(crate) is_open: bool,
    /// Path of the registry's TLS certificate.
    pub(crate) certificate: String,
    pub(crate) status_command: String,
    pub(crate) logs: String,
}

impl MemberRow {
    fn find<'a>(&self, cluster: &'a Cluster) -> Option<MemberEntry<'a>> {
        cluster.region(self.region)?.member(&self.name)
    }
}

fn has_named_members(lines: &[MemberRow]) -> bool {
    lines.iter().any(|line| line.name != line.region)
}

/// The text of the ROLE column: the Raft role of a ready member, otherwise its state.
fn role(line: &MemberRow, cluster: Option<&Cluster>) -> String {
    if let Some(exit_reason) = &line.exit_reason {
        return format!("down ({exit_reason})");
    }
    let Some(cluster) = cluster else { return "starting".to_owned() };
    let Some(entry) = line.find(cluster) else { return "not a member".to_owned() };
    let Some(member) = entry.member.filter(|member| member.status.is_some()) else { return "starting".to_owned() };
    match member.state {
        RegionState::Ready => raft_role(cluster, member).to_owned(),
        other => other.to_string(),
    }
}

fn render_table(lines: &[MemberRow], cluster: Option<&Cluster>, colour: bool) -> String {
    let first = if has_named_members(lines) { "MEMBER" } else { "REGION" };
    let heading = [first, "REGISTRY", "PID", "ROLE", "REVISION", "BACKLOG", "LAG"];
    let row = |line: &MemberRow| {
        let entry = cluster.and_then(|cluster| line.find(cluster));
        let node = entry.and_then(MemberEntry::node).filter(|_| line.exit_reason.is_none());
        let figures = entry.map(Row::of_member);
        let role = role(line, cluster);
        let style = match role.as_str() {
            "leader" => Style::Good,
            "voter" | "learner" => Style::Plain,
            _ if line.exit_reason.is_some() => Style::Bad,
            _ => Style::Warn,
        };
        vec![
            line.name.clone().into(),
            line.registry.clone().into(),
            line.pid.map_or(DASH.to_owned(), |pid| pid.to_string()).into(),
            Cell::styled(role, style),
            Cell::number(node.map_or(DASH.to_owned(), |node| units::thousands(node.applied))),
            figures.as_ref().map_or(DASH.to_owned(), Row::format_backlog).into(),
            figures.zip(cluster).map_or(DASH.to_owned(), |(figures, cluster)| figures.format_lag(cluster)).into(),
        ]
    };
    render(&heading, lines.iter().map(row), colour)
}

/// Renders the example commands.
pub(crate) fn render_hints(hints: &Hints) -> String {
    let Hints { first_registry: first, last_registry: last, password_file, certificate, status_command, logs, is_open } =
        hints;
    let console_login =
        password_file.as_ref().map(|file| format!("\n            log in as {USERNAME}, with the password in {file}"));
    let password_file = password_file.as_ref().filter(|_| !is_open);
    let mut text = String::new();
    if let Some(file) = password_file {
        text.push_str("Log in first:\n");
        for registry in if first == last { vec![first] } else { vec![first, last] } {
            text.push_str(&format!("  docker login {registry} -u {USERNAME} --password-stdin < {file}\n"));
        }
    }
    text.push_str(&format!(
        "Push to one region, pull from another:\n  docker pull alpine\n  \
         docker tag alpine {first}/alpine && docker push {first}/alpine\n  docker pull {last}/alpine\n"
    ));
    let user = password_file.map(|file| format!(" -u \"{USERNAME}:$(cat {file})\"")).unwrap_or_default();
    text.push_str(&format!("  curl --cacert {certificate}{user} https://{last}/v2/_catalog\n"));
    // Each port serves both schemes. Plain HTTP avoids the browser's warning about a self-signed certificate.
    let scheme = if first.ends_with(":443") { "https" } else { "http" };
    text.push_str(&format!("Console:    {scheme}://{first}/console{}\n", console_login.unwrap_or_default()));
    text.push_str(&format!("Status:     {status_command}\nLogs:       {logs}\n"));
    text
}

fn failover_hint(pid: u32) -> String {
    format!("Failover:   kill -9 {pid}      then push again\n")
}

fn render_dashboard(lines: &[MemberRow], cluster: Option<&Cluster>, colour: bool) -> String {
    let mut text = format!("\n{}\n", render_table(lines, cluster, colour));
    let down = lines.iter().any(|line| line.exit_reason.is_some());
    if down {
        let noun = if has_named_members(lines) { "members" } else { "regions" };
        text.push_str(&format!("Press Enter to restart the {noun} that are down.\n"));
    }
    if let Some(cluster) = cluster.filter(|cluster| !cluster.writes_ok) {
        let reason = no_writes_reason(cluster);
        text.push_str(&format!("Writes are unavailable: {reason}. Pulls still work.\n"));
    }
    let is_leader = |line: &&MemberRow| role(line, cluster) == "leader";
    text.extend(lines.iter().find(is_leader).and_then(|line| line.pid).map(failover_hint));
    text
}

/// Draws the dashboard on stdout.
pub(crate) struct Screen {
    view: Progress,
    hints_printed: bool,
    /// The role last printed for each member. Used only when stdout is not a terminal.
    last_roles: Vec<String>,
}

impl Screen {
    pub(crate) fn new() -> Self {
        Screen { view: Progress::stdout(), hints_printed: false, last_roles: Vec::new() }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.view.is_visible()
    }

    /// Prints a line that the next redraw does not erase.
    pub(crate) fn print_line(&mut self, line: &str) {
        self.view.clear();
        outln!("{line}");
    }

    /// Moves the cursor back up after the newline that the terminal echoes when the user presses Enter.
    pub(crate) fn record_enter(&mut self) {
        if self.is_terminal() {
            write_raw("\x1b[A");
        }
    }

    /// Redraws the dashboard in place. Without a terminal, prints only the role changes.
    pub(crate) fn draw(&mut self, hints: &Hints, lines: &[MemberRow], cluster: Option<&Cluster>) {
        if !self.is_terminal() {
            return self.print_role_changes(lines, cluster);
        }
        // Keep the commands out of the live view, whose lines are joined when they are copied from a terminal.
        if !std::mem::replace(&mut self.hints_printed, true) {
            outln!("\n{}", render_hints(hints).trim_end());
        }
        let page = render_dashboard(lines, cluster, crate::output::should_use_colour());
        self.view.show(&page);
    }

    fn print_role_changes(&mut self, lines: &[MemberRow], cluster: Option<&Cluster>) {
        let roles: Vec<String> = lines.iter().map(|line| role(line, cluster)).collect();
        for (position, (line, role)) in lines.iter().zip(&roles).enumerate() {
            if self.last_roles.get(position) != Some(role) {
                let pid = line.pid.map_or(String::new(), |pid| format!(" pid {pid}"));
                outln!("{} {role} · registry {}{pid}", line.name, line.registry);
            }
        }
        self.last_roles = roles;
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::{cluster, cluster_with_siblings};

    fn lines() -> Vec<MemberRow> {
        let line = |id: u32, region: &'static str| MemberRow {
            region,
            name: region.to_owned(),
            registry: format!("127.0.0.1:500{id}"),
            pid: Some(41_206 + id),
            exit_reason: None,
        };
        vec![line(1, "paris"), line(2, "virginia"), line(3, "tokyo")]
    }

    fn hints() -> Hints {
        Hints {
            first_registry: "127.0.0.1:5001".to_owned(),
            last_registry: "127.0.0.1:5003".to_owned(),
            password_file: Some("longshore-dev/login".to_owned()),
            is_open: false,
            certificate: "longshore-dev/registry.crt".to_owned(),
            status_command: "cluster-cli status --watch".to_owned(),
            logs: "longshore-dev/*/node.log".to_owned(),
        }
    }

    #[test]
    fn dashboard_shows_regions_and_example_commands() {
        let mut cluster = cluster();
        cluster.regions[1].backlog_blobs = 2;
        cluster.regions[1].backlog_bytes = 61_400_000;
        cluster.regions[1].lag_ms = 800;
        let expected = "
  REGION    REGISTRY        PID    ROLE    REVISION  BACKLOG      LAG
  paris     127.0.0.1:5001  41207  leader   128,417  –            –
  virginia  127.0.0.1:5002  41208  voter    128,417  2 · 61.4 MB  0.8 s
  tokyo     127.0.0.1:5003  41209  voter    128,417  –            –

Failover:   kill -9 41207      then push again
Log in first:
  docker login 127.0.0.1:5001 -u dev --password-stdin < longshore-dev/login
  docker login 127.0.0.1:5003 -u dev --password-stdin < longshore-dev/login
Push to one region, pull from another:
  docker pull alpine
  docker tag alpine 127.0.0.1:5001/alpine && docker push 127.0.0.1:5001/alpine
  docker pull 127.0.0.1:5003/alpine
  curl --cacert longshore-dev/registry.crt -u \"dev:$(cat longshore-dev/login)\" https://127.0.0.1:5003/v2/_catalog
Console:    http://127.0.0.1:5001/console
            log in as dev, with the password in longshore-dev/login
Status:     cluster-cli status --watch
Logs:       longshore-dev/*/node.log
";
        assert_eq!(render_dashboard(&lines(), Some(&cluster), false) + &render_hints(&hints()), expected);
    }

    #[test]
    fn console_url_uses_https_on_port_443() {
        let text = render_hints(&Hints { first_registry: "127.0.0.1:443".to_owned(), ..hints() });
        assert!(text.contains("https://127.0.0.1:443/console"), "{text}");
    }

    #[test]
    fn killed_region_shows_as_down_with_restart_hint() {
        let mut lines = lines();
        lines[0].pid = None;
        lines[0].exit_reason = Some("killed".to_owned());
        let page = render_dashboard(&lines, Some(&cluster()), false);
        assert!(page.contains("  paris     127.0.0.1:5001  –      down (killed)         –  –        –\n"), "{page}");
        assert!(page.contains("\nPress Enter to restart the regions that are down.\n"), "{page}");
        assert!(!page.contains("kill -9"), "the failover hint needs a running leader");
    }

    #[test]
    fn each_sibling_has_its_own_role() {
        let cluster = cluster_with_siblings();
        let roles = ["paris-1", "paris-2"].map(|name| {
            let line = MemberRow { name: name.to_owned(), ..lines().remove(0) };
            role(&line, Some(&cluster))
        });
        assert_eq!(roles, ["leader", "learner"]);
    }
}
