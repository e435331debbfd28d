//! Lists edge sites with their lag, and removes retired ones.

use boxed::boxed;
use domain::limits::PAGE_ROWS_MAX;
use domain::site::{SiteId, SiteState};
use events::SiteLag;
use itertools::Itertools as _;
use state::command::{Command, EventsChange};

use crate::runner::RiskKind;
use crate::types::{ListSitesRequest, ListSitesResponse, RemoveSiteRequest, RemoveSiteResponse, SiteStatus};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Services};

const PAGE_ROWS_DEFAULT: usize = 100;
const ACCOUNTS_SHOWN_MAX: usize = 10;

#[boxed]
pub async fn list(services: &Services, request: ListSitesRequest) -> Result<ListSitesResponse, Error> {
    let sites = services.events.sites().list().await?;
    Ok(runtime::spawn_blocking(move || page(&sites, &request, runtime::clock::wall_ms())).await?)
}

fn is_behind(site: &SiteLag, now_ms: u64) -> bool {
    site.lag_ms(now_ms) > 0 || [SiteState::Failing.name(), SiteLag::SILENT].contains(&site.state(now_ms))
}

fn page(sites: &[SiteLag], request: &ListSitesRequest, now_ms: u64) -> ListSitesResponse {
    let text = request.q.to_lowercase();
    let limit = if request.limit == 0 { PAGE_ROWS_DEFAULT } else { PAGE_ROWS_MAX.min(request.limit as usize) };
    let mut matching = sites.iter().filter(|site| {
        let id = site.site.as_str();
        id > request.after.as_str() && (!request.behind || is_behind(site, now_ms)) && id.to_lowercase().contains(&text)
    });
    let shown: Vec<&SiteLag> = matching.by_ref().take(limit).collect();
    ListSitesResponse {
        items: shown.iter().map(|site| describe(site, now_ms)).collect(),
        next: matching.next().and(shown.last()).map(|site| site.site.to_string()),
        sites: sites.len() as u64,
        sites_behind: sites.iter().filter(|site| is_behind(site, now_ms)).count() as u64,
    }
}

fn describe(site: &SiteLag, now_ms: u64) -> SiteStatus {
    SiteStatus {
        name: site.site.name().to_owned(),
        account: site.site.account().to_owned(),
        state: site.state(now_ms).to_owned(),
        lag_ms: site.lag_ms(now_ms),
        pending_changes: site.pending_changes,
        needs_full_sync: site.needs_full_sync,
        last_contact_ms: site.contact.at_ms,
        applied: site.contact.applied.map(|position| position.to_string()),
    }
}

#[boxed]
impl Mutation<RemoveSiteResponse> for RemoveSiteRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::RemoveSite)
    }

    async fn plan(&self, context: &Context) -> Result<Plan<RemoveSiteResponse>, Error> {
        let sites = context.services().events.sites().list().await?;
        let site = find(&sites, self)?;
        let now_ms = runtime::clock::wall_ms();
        let is_silent = sites.iter().any(|lag| lag.site == site && SiteLag::is_silent(&lag.contact, now_ms));
        let delays_retention =
            is_silent && context.services().registry.is_tracking_pulls() && context.view().site_use(&site)?.is_some();
        let lost = delays_retention.then(|| format!("retention stops keeping the images that {site} may still use"));
        let account = site.account().to_owned();
        let command = CliCommand::new("site remove").arg(&self.name).option("--account", &account);
        let plan = Plan::new(Action::Remove, format!("the site {} of {account}", self.name), command);
        let plan = plan.risk(RiskKind::EndsProtection, lost).proposing(Command::Events(EventsChange::RemoveSite(site)));
        Ok(plan.returning(RemoveSiteResponse { revision: 0, account }))
    }
}

fn find(sites: &[SiteLag], RemoveSiteRequest { name, account }: &RemoveSiteRequest) -> Result<SiteId, Error> {
    let is_match = |site: &&SiteId| site.name() == name && (account.is_empty() || site.account() == account);
    let found: Vec<&SiteId> = sites.iter().map(|site| &site.site).filter(is_match).collect();
    match found[..] {
        [site] => Ok(site.clone()),
        [] => {
            let owner = if account.is_empty() { String::new() } else { format!(" of the account `{account:.200}`") };
            let message = format!("there is no site `{name:.200}`{owner}");
            Err(Error::not_found(message, "run `cluster-cli site list` to check the name"))
        }
        _ => {
            let accounts = found.iter().take(ACCOUNTS_SHOWN_MAX).map(|site| site.account()).join(", ");
            let message = format!("{} accounts have a site `{name}`, such as {accounts}", found.len());
            Err(Error::invalid(message, "choose one with --account"))
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::Revision;
    use state::rows::SiteContact;

    use super::*;
    use crate::ErrorKind;

    const NOW_MS: u64 = 1_000_000;

    /// One site is up to date, one has a lag, one is failing and one is silent.
    fn sites() -> [SiteLag; 4] {
        let site = |id: &str, state, at_ms, behind_since_ms| SiteLag {
            site: SiteId::parse(id).unwrap(),
            contact: SiteContact { revision: Revision(1), at_ms, state, applied: None },
            pending_changes: 0,
            needs_full_sync: false,
            behind_since_ms,
        };
        [
            site("Ada/ship", SiteState::Idle, NOW_MS, None),
            site("Ada/shop", SiteState::Syncing, NOW_MS, Some(1)),
            site("bob/plant", SiteState::Failing, NOW_MS, None),
            site("bob/ship", SiteState::Idle, 1, None),
        ]
    }

    #[test]
    fn filters_apply_before_paging() {
        let names = |page: &ListSitesResponse| page.items.iter().map(|site| &site.name).join(" ");
        let behind = ListSitesRequest { behind: true, limit: 2, ..ListSitesRequest::default() };
        let first = page(&sites(), &behind, NOW_MS);
        assert_eq!((names(&first).as_str(), first.sites, first.sites_behind), ("shop plant", 4, 3));
        let second = page(&sites(), &ListSitesRequest { after: first.next.unwrap(), ..behind }, NOW_MS);
        assert_eq!((names(&second).as_str(), second.next), ("ship", None));
        let by_account = ListSitesRequest { q: "aDA".to_owned(), ..ListSitesRequest::default() };
        assert_eq!(names(&page(&sites(), &by_account, NOW_MS)), "ship shop");
    }

    #[test]
    fn removal_needs_the_account_only_for_a_shared_name() {
        let lookup = |name: &str, account: &str| {
            let request = RemoveSiteRequest { name: name.to_owned(), account: account.to_owned() };
            find(&sites(), &request).map(|site| site.to_string()).map_err(|error| error.kind)
        };
        assert_eq!(lookup("shop", ""), Ok("Ada/shop".to_owned()));
        assert_eq!(lookup("ship", "bob"), Ok("bob/ship".to_owned()));
        assert_eq!(lookup("ship", ""), Err(ErrorKind::InvalidArgument));
        assert_eq!(lookup("shop", "bob"), Err(ErrorKind::NotFound));
    }
}
