//! Says what a search could not see, because readers take an empty result to mean that they are not affected.

use health::units::{count, duration_ms, thousands};
use state::View;

use super::query::Query;
use crate::Error;
use crate::supply_chain::scan::report::database_age;
use crate::types::{FindImagesResponse, ScanCoverage, ScanDatabaseAge};

/// Without a reporter, no image would seem to be deployed.
pub(super) fn require_reporter(view: &View, query: &Query) -> Result<(), Error> {
    if query.is_deployed && view.reporters()?.is_empty() {
        let hint = "search all images instead, or first run `cluster-cli deployed report` for each cluster";
        return Err(Error::precondition(
            "cannot tell which images are deployed, because no cluster reports them",
            hint,
        ));
    }
    Ok(())
}

/// The results know only some aliases of each CVE, so the absence of another kind of id proves nothing.
pub(super) fn require_known_id(query: &Query, coverage: ScanCoverage, has_term: bool) -> Result<(), Error> {
    let is_unknown = query.advisory().is_some_and(|id| !scans::aliases::is_cve(id)) && !has_term;
    if is_unknown && coverage.searched > 0 && coverage.indexing == 0 {
        let message = "cannot tell whether an image is affected: no scan result has this id, but one may have the same \
                       advisory under its CVE id";
        return Err(Error::precondition(message, "search for the advisory's CVE id, or for its package"));
    }
    Ok(())
}

/// Completes a response that has only its items.
pub(super) fn explain(
    view: &View,
    query: &Query,
    coverage: ScanCoverage,
    response: FindImagesResponse,
) -> Result<FindImagesResponse, Error> {
    let database = database_age(&view.scan_database()?);
    let mut warnings = warnings(coverage, query.advisory().is_some());
    let is_unmatched = query.advisory().is_some() && response.total == 0;
    if is_unmatched && database.is_some_and(|database| database.stale) {
        warnings.push("the advisory database is stale, and may lack this advisory".to_owned());
    }
    if query.usage.is_some() && !view.members_not_counting_pulls()?.is_empty() {
        warnings.push("some nodes do not count pulls, so an image that is in use may be missing".to_owned());
    }
    let summary = summary(coverage, database);
    let revision = view.revision().0;
    let partial = !warnings.is_empty();
    Ok(FindImagesResponse { revision, coverage: Some(coverage), database, summary, warnings, partial, ..response })
}

fn summary(coverage: ScanCoverage, database: Option<ScanDatabaseAge>) -> String {
    let searched = count(coverage.searched, "image");
    let unscanned = thousands(coverage.unscanned);
    let unavailable = thousands(coverage.unavailable + coverage.indexing);
    let database = match database {
        Some(database) => format!("The advisory database is {} old.", duration_ms(database.age_ms)),
        None => "No advisory database is active.".to_owned(),
    };
    format!("Searched {searched}; {unscanned} not fully scanned, {unavailable} unavailable here. {database}")
}

/// A list of packages does not depend on the database.
fn warnings(coverage: ScanCoverage, is_by_advisory: bool) -> Vec<String> {
    let outdated = if is_by_advisory { coverage.outdated } else { 0 };
    let gaps = [
        (coverage.indexing, "this node is still indexing the results of", "repeat the search"),
        (coverage.unavailable, "this node cannot read the results of", "search in a region that stores them"),
        (outdated, "a rescan with the current database is due for", "repeat the search later"),
        (coverage.unscanned, "there is no complete scan of", "see `cluster-cli scan status`, or search one prefix"),
    ];
    let gaps = gaps.into_iter().filter(|(images, ..)| *images > 0);
    gaps.map(|(images, cause, step)| format!("{cause} {}; {step}", count(images, "image"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_gap_is_stated() {
        let coverage = ScanCoverage { searched: 1000, unscanned: 2, unavailable: 3, indexing: 4, outdated: 5 };
        let database = Some(ScanDatabaseAge { built_at_ms: 1, age_ms: 7_200_000, stale: true });
        let expected =
            "Searched 1,000 images; 2 not fully scanned, 7 unavailable here. The advisory database is 2 h old.";
        assert_eq!(summary(coverage, database), expected);
        assert_eq!([true, false].map(|is_by_advisory| warnings(coverage, is_by_advisory).len()), [4, 3]);
        assert_eq!(warnings(ScanCoverage::default(), true), Vec::<String>::new());
    }
}
