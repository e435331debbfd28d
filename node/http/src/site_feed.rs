//! `GET /v2/_events?site=NAME`: the long poll of an edge site (docs/reference/observability.md#edge-site-polls).

use std::time::Duration;

use auth::{Client, Credentials};
use consensus::ReadConsistency;
use domain::path::Resource;
use domain::query::Query;
use domain::site::{SiteId, SiteState, parse_site_name};
use events::{FeedStart, Page, Scope, Unlisted};
use http::request::Parts;
use runtime::clock::{self, Instant};
use serde_json::{Value, json};

use super::error::ApiError;
use super::{HttpState, access, request_source};

/// The account of all sites if the registry requires no login. It is a reserved name.
const OPEN_ACCOUNT: &str = "anonymous";

/// How often a waiting poll looks for new rules.
const RULES_INTERVAL: Duration = Duration::from_secs(1);

/// `None` for a site that has not logged in, although the registry requires that.
pub(super) fn identify(parts: &Parts, query: &Query, client: &Client) -> Result<Option<SiteId>, ApiError> {
    // A token covers only the repositories that existed when it was requested, and clients hand tokens to others.
    let address = request_source::client(&parts.extensions);
    if client.name().is_some() && matches!(access::caller(parts, &address).credentials, Credentials::Bearer(_)) {
        return Err(ApiError::unsupported("a site cannot poll with a bearer token; use Basic authentication"));
    }
    let name = parse_site_name(query.get("site").unwrap_or_default()).map_err(ApiError::unsupported)?;
    let account = if client.is_unrestricted() { Some(OPEN_ACCOUNT) } else { client.name() };
    Ok(account.and_then(|account| SiteId::new(account, &name)))
}

/// Changes when a site should send [its report](super::site_uses), whose reply has the blocks and the next time.
fn rules(shared: &HttpState) -> Result<String, ApiError> {
    let blocks = shared.registry.metadata().blocks_revision()?;
    Ok(format!("{blocks}-{}", shared.registry.site_interval_ms()))
}

/// Records the site's report, and waits for changes. Returns the page, and the `site` object of the response.
pub(super) async fn poll(
    shared: &HttpState,
    parts: &Parts,
    query: &Query,
    client: &Client,
    consistency: ReadConsistency,
    deadline: Instant,
) -> Result<(Page, Value), ApiError> {
    let site = identify(parts, query, client)?;
    let state = query.get("state").map_or(Ok(SiteState::Idle), str::parse).map_err(ApiError::unsupported)?;
    let registration = match site {
        Some(site) => shared.sites.report(site, state, query.get("applied")),
        None => Err(Unlisted::Anonymous),
    };
    // The cursor of another cluster is not an error, because no operator may be there to reset the site.
    let after = query.get("after").filter(|id| shared.sites.is_cursor(id));
    let start = after.map_or(FeedStart::Now, |id| FeedStart::After(id.to_owned()));
    let poll = Poll { shared, parts, epoch: after.and(query.get("epoch")), rules: query.get("rules"), deadline };
    let (page, epoch) = poll.wait_for_changes(poll.scope_of(client)?, start, consistency).await?;
    let needs_full_sync = poll.is_new_epoch(&epoch) || page.notices.iter().any(|notice| notice.fact().is_none());
    if page.notices.is_empty() && !needs_full_sync && shared.registry.time_without_quorum().is_some() {
        return Err(ApiError::unavailable("this node has no quorum and may lack events; retry, or use another region"));
    }
    let mut site = json!({ "epoch": epoch, "full_sync": needs_full_sync, "registered": registration.is_ok() });
    site["rules"] = rules(shared)?.into();
    if let Err(reason) = registration {
        site["reason"] = reason.to_string().into();
    }
    Ok((page, site))
}

struct Poll<'a> {
    shared: &'a HttpState,
    parts: &'a Parts,
    /// The epoch that the site last saw.
    epoch: Option<&'a str>,
    /// The [`rules`] that it last saw. Its first poll has none.
    rules: Option<&'a str>,
    deadline: Instant,
}

impl Poll<'_> {
    fn is_new_epoch(&self, epoch: &str) -> bool {
        self.epoch != Some(epoch)
    }

    fn has_new_rules(&self) -> bool {
        self.rules.is_some_and(|seen| rules(self.shared).is_ok_and(|current| current != seen))
    }

    async fn await_new_rules(&self) {
        while !self.has_new_rules() {
            tokio::time::sleep(RULES_INTERVAL).await;
        }
    }

    fn scope_of(&self, client: &Client) -> Result<Scope, ApiError> {
        let address = request_source::grant_address(&self.parts.extensions);
        Ok(Scope::new(self.shared.authorizer.listable_prefixes(client, address)?))
    }

    /// Fails if the credentials are no longer valid.
    async fn current_scope(&self) -> Result<Scope, ApiError> {
        let address = request_source::client(&self.parts.extensions);
        let (client, _) = access::authorize(self.shared, self.parts, &address, &Resource::Catalog, None).await?;
        self.scope_of(&client)
    }

    /// Returns the first page with events for the site, and the current epoch. The page may be empty if the epoch has
    /// changed, at the deadline, and on shutdown.
    async fn wait_for_changes(
        &self,
        mut scope: Scope,
        mut start: FeedStart,
        mut consistency: ReadConsistency,
    ) -> Result<(Page, String), ApiError> {
        let HttpState { sites, tasks, .. } = self.shared;
        loop {
            let watch = sites.watch(&scope);
            let mut page = sites.page(&start, consistency).await.map_err(ApiError::unavailable)?;
            // After the read, so that the page shows nothing that was pushed after a revocation.
            scope = self.current_scope().await?;
            page.notices.retain(|notice| notice.fact().is_none_or(|event| scope.includes(event)));
            page.notices.retain(|notice| notice.restricted_to().is_none_or(|parent| scope.covers(parent)));
            let epoch = sites.epoch(&scope).map_err(ApiError::unavailable)?;
            let is_over = clock::now() >= self.deadline || tasks.token().is_cancelled();
            if is_over || !page.notices.is_empty() || self.is_new_epoch(&epoch) || self.has_new_rules() {
                return Ok((page, epoch));
            }
            start = if page.has_more || *watch.scope() != scope {
                FeedStart::After(page.next)
            } else {
                tokio::select! {
                    () = tasks.cancelled() => {}
                    () = tokio::time::sleep_until(self.deadline) => {}
                    () = watch.woken() => {}
                    () = self.await_new_rules() => {}
                }
                sites.skip_unwatched(&page, &watch)
            };
            consistency = ReadConsistency::Local;
        }
    }
}
