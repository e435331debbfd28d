//! `site`: lists the edge sites that follow this registry, and removes retired ones.

use clap::Subcommand;
use domain::site::parse_site_name;
use proto::admin::{ListSitesRequest, ListSitesResponse, RemoveSiteRequest, SiteStatus};

use super::listing::{self, ListOptions};
use crate::output::{Cell, Style, table, units};
use crate::{Client, CommonArgs, Failure, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// List edge sites with their lag
    #[command(after_help = "\
Examples:
  cluster-cli site list
  cluster-cli site list --behind --json

LAG is the age of the oldest change that the site's account may pull, and that the site has not applied. A site is
silent after 3 minutes without a poll.")]
    List {
        /// Only sites that have a lag, or are failing or silent
        #[arg(long)]
        behind: bool,
        /// Only sites whose name or account contains this text
        #[arg(long, value_name = "TEXT")]
        filter: Option<String>,
        #[command(flatten)]
        list: ListOptions,
    },
    /// Remove a retired site from the list. It keeps its access, and appears again if it still polls
    Remove {
        /// Site name
        #[arg(value_parser = parse_site_name)]
        name: String,
        /// The site's account. Needed if several accounts have a site of that name
        #[arg(long, value_name = "ACCOUNT")]
        account: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

pub(crate) async fn run(command: SiteCommand) -> Result<(), Failure> {
    match command {
        SiteCommand::List { behind, filter, list } => {
            let q = filter.unwrap_or_default();
            let request = |after, limit| ListSitesRequest { q: q.clone(), behind, after, limit };
            list.print(request, Client::list_sites, render).await
        }
        SiteCommand::Remove { name, account, common } => {
            let request = RemoveSiteRequest { name, account: account.unwrap_or_default() };
            let removed = common.endpoints.call(WRITE, &request, Client::remove_site).await?;
            let revision = units::thousands(removed.revision);
            common.output.print(&removed, |_| {
                format!("site {} of {} removed at revision {revision}\n", request.name, removed.account)
            })
        }
    }
}

fn render(response: &ListSitesResponse, colour: bool) -> String {
    let empty = match response.sites {
        0 => "no sites follow this registry; see docs/operating/edge-sites.md".to_owned(),
        count => format!("no site matches; the registry has {}", units::count(count, "site")),
    };
    let heading = ["SITE", "ACCOUNT", "STATE", "LAG", "PENDING", "LAST CONTACT"];
    table::render_or(&empty, &heading, response.items.iter().map(row), colour)
}

fn row(site: &SiteStatus) -> Vec<Cell> {
    let style = match site.state.as_str() {
        "idle" => Style::Good,
        "failing" | "silent" => Style::Bad,
        _ => Style::Plain,
    };
    vec![
        Cell::from(&site.name),
        Cell::from(&site.account),
        Cell::styled(&site.state, style),
        Cell::number(if site.lag_ms == 0 { "none".to_owned() } else { units::duration_ms(site.lag_ms) }),
        if site.needs_full_sync { Cell::number("full pass") } else { listing::number(site.pending_changes) },
        Cell::from(listing::time(site.last_contact_ms)),
    ]
}
