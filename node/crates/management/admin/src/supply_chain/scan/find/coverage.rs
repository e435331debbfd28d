//! Says what a search could not see, because readers take an empty result to mean that they are not affected.

use health::units::{count, duration_ms, thousands};
use state::View;

use super::query::Query;
use crate::Error;
use crate::supply_chain::scan::report::database_age;
use crate::types::{FindImagesResponse, ScanCoverage, ScanDatabaseAge};

/// Completes a response that has only its items.
pub(super) fn explain(
    view: &View,
    query: &Query,
    coverage: ScanCoverage,
    response: FindImagesResponse,
) -> Result<FindImagesResponse, Error> {
    let database = database_age(&view.scan_database()?);
    let mut warnings = warnings(coverage, database, query.advisory().is_some());
    if query.usage.is_some() && !view.members_not_counting_pulls()?.is_empty() {
        warnings.push("some nodes do not count pulls, so an image that is in use may be missing".to_owned());
    }
    let summary = summary(coverage, database);
    let revision = view.revision().0;
    Ok(FindImagesResponse { revision, coverage: Some(coverage), database, summary, warnings, ..response })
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
fn warnings(coverage: ScanCoverage, database: Option<ScanDatabaseAge>, is_by_advisory: bool) -> Vec<String> {
    let outdated = if is_by_advisory { coverage.outdated } else { 0 };
    let gaps = [
        (coverage.indexing, "this node is still indexing the results of", "repeat the search"),
        (coverage.unavailable, "this node cannot read the results of", "search in a region that stores them"),
        (outdated, "a rescan with the current database is due for", "repeat the search later"),
    ];
    let gaps = gaps.into_iter().filter(|(images, ..)| *images > 0);
    let mut warnings: Vec<String> =
        gaps.map(|(images, cause, step)| format!("{cause} {}; {step}", count(images, "image"))).collect();
    if is_by_advisory && database.is_some_and(|database| database.stale) {
        warnings.push("the advisory database is stale, and may lack recent advisories".to_owned());
    }
    warnings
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
        assert_eq!([true, false].map(|is_by_advisory| warnings(coverage, database, is_by_advisory).len()), [4, 2]);
        assert_eq!(warnings(ScanCoverage::default(), None, true), Vec::<String>::new());
    }
}
