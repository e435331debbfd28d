//! The state for a backup or an export, which must have every acknowledged write if any node can provide that.

use std::time::Duration;

use consensus::ReadConsistency;
use runtime::clock::{self, Instant};
use state::View;

use crate::local::service::Search;
use crate::{Error, Services};

/// Covers a running search, and the two rounds of the next.
const SEARCH_WAIT: Duration = Duration::from_secs(10);

/// Returns a linearizable view. Where no node is known to have a quorum it returns the local state, because a copy of
/// that may be the only way to rescue the data.
pub(crate) async fn view(services: &Services) -> Result<View, Error> {
    let metadata = &services.metadata;
    metadata.finish_catching_up().await?;
    let started = clock::now();
    let cause = match metadata.view(ReadConsistency::Linearizable, None).await {
        Ok(view) => return Ok(view),
        Err(error) => error,
    };
    // Such a node may have writes that the others have lost.
    let has_own_history = metadata.removal().is_some() || metadata.outdated().is_some_and(|it| !it.can_catch_up());
    if !has_own_history && sees_quorum(services, started).await {
        let message = format!("this node may lack acknowledged pushes that other nodes have: {cause}");
        return Err(Error::unavailable(message, "select another region with --endpoint, or retry later"));
    }
    Ok(metadata.local_view()?)
}

async fn sees_quorum(services: &Services, since: Instant) -> bool {
    let metadata = &services.metadata;
    let mut searches = services.checks.search.subscribe();
    let is_decisive = |search: &Option<Search>| search.is_some_and(|it| it.has_found || it.started >= since);
    drop(tokio::time::timeout(SEARCH_WAIT, searches.wait_for(is_decisive)).await);
    let has_found = searches.borrow().is_some_and(|search| search.has_found);
    has_found || metadata.quorum().has_quorum || metadata.is_cut_off_from_leader()
}
