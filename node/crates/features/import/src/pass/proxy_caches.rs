//! Leaves out the projects that a registry only caches. Their tag lists are those of the upstream, so copying one would
//! pull every tag through the source.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::Mutex;

use super::{Mode, Pass, next_page};
use crate::failure::{Failure, RetryBudget};
use crate::source::Listing;

/// For each page: the wait for a rate limit, and the time for all attempts.
const WAIT_MAX: Duration = Duration::from_secs(10);
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Other registries have no project API, so its failure there is not worth a warning.
const HARBOR_REALM_PATH: &str = "/service/token";
const NAMED_MAX: usize = 5;
const UNKNOWN: &str = "the source did not say which projects are proxy caches, so name any with --exclude";

pub(super) fn project(repository: &str) -> &str {
    repository.split('/').next().unwrap_or_default()
}

pub(super) fn describe(projects: &BTreeSet<String>, mode: Mode) -> String {
    let mut names = projects.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    if projects.len() > NAMED_MAX {
        names += &format!(" and {} more", projects.len() - NAMED_MAX);
    }
    if mode == Mode::Verify {
        return format!("the proxy cache projects, which the import skips: {names}");
    }
    format!(
        "skipped the proxy cache projects, because copying one pulls every tag of its upstream: {names}; replace each \
         with `cluster-cli upstream create NAME --url URL --prefix PROJECT`"
    )
}

impl Pass {
    /// Removes the repositories of proxy caches from a catalog, and returns their projects.
    pub(super) async fn skip_proxy_caches(&self, catalog: &mut Vec<String>) -> BTreeSet<String> {
        let caches = self.find_proxy_caches().await;
        let mut skipped = BTreeSet::new();
        catalog.retain(|name| {
            let is_skipped = caches.contains(project(name)) && self.job.row.names.selects(name);
            skipped.extend(is_skipped.then(|| project(name).to_owned()));
            !is_skipped
        });
        let mut tally = self.tally.lock();
        if !skipped.is_empty() {
            tally.note(&describe(&skipped, self.mode));
        }
        tally.proxy_caches.clone_from(&skipped);
        skipped
    }

    /// If the source does not answer, the caches of the last pass are still skipped.
    async fn find_proxy_caches(&self) -> BTreeSet<String> {
        let listing = Mutex::new(self.source.proxy_caches());
        let mut caches = BTreeSet::new();
        let failure = loop {
            match tokio::time::timeout(PAGE_TIMEOUT, self.read_projects(&listing)).await {
                Ok(Ok(Some(page))) => caches.extend(page),
                Ok(Ok(None)) => return caches,
                Ok(Err(failure)) => break failure,
                Err(_) => break Failure::Transient("the request timed out".to_owned()),
            }
        };
        if !failure.is_permanent() || self.job.row.remote.realm.ends_with(HARBOR_REALM_PATH) {
            caches.extend(self.job.progress.proxy_caches.iter().cloned());
            if self.mode != Mode::Verify {
                self.tally.lock().note_once(UNKNOWN, &failure.to_string());
            }
        }
        caches
    }

    async fn read_projects(&self, listing: &Mutex<Listing<'_>>) -> Result<Option<Vec<String>>, Failure> {
        let mut budget = RetryBudget::new(Duration::ZERO);
        loop {
            let failure = match self.request_within(WAIT_MAX, &|| Box::pin(next_page(listing))).await {
                Ok(page) => return Ok(page),
                Err(failure) => failure,
            };
            let Some(delay) = budget.next_delay(&failure) else { return Err(failure) };
            tokio::time::sleep(delay).await;
        }
    }
}
