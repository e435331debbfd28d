//! Pagination of listings: the `n` and `last` parameters and the `Link` header.

use domain::Revision;
use domain::query::{Query, escape, parse_page_size};
use registry::ReadOptions;
use registry::listing::PageRequest;

use super::error::ApiError;

pub(super) fn page(query: &Query) -> Result<PageRequest, ApiError> {
    let invalid = || ApiError::unsupported("`n` must be a non-negative integer");
    query.require_single(&["n", "last", "rev", "artifactType"]).map_err(ApiError::unsupported)?;
    let rows = query.get("n").map(|text| parse_page_size(text).ok_or_else(invalid)).transpose()?;
    Ok(PageRequest { rows, last: query.get("last").map(str::to_owned) })
}

/// Makes this page at least as fresh as the previous one. The server generates `rev`, so an invalid value is ignored.
pub(super) fn with_previous_revision(query: &Query, options: ReadOptions) -> ReadOptions {
    options.after(query.get("rev").and_then(|text| text.parse().ok()).map(Revision))
}

/// The relative `Link` to the page after `last`. It repeats `n` and `artifactType` only if the client sent them.
pub(super) fn link(path: &str, query: &Query, last: &str, revision: Revision) -> String {
    let repeat = |name| query.get(name).map(|value| format!("{name}={}&", escape(value))).unwrap_or_default();
    format!("<{path}?{}{}last={}&rev={revision}>; rel=\"next\"", repeat("n"), repeat("artifactType"), escape(last))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn next_link_round_trips_parameters(
            n in proptest::option::of("\\PC{0,6}"), kind in proptest::option::of("\\PC{0,20}"), last in "\\PC{0,30}",
            revision in any::<u64>()
        ) {
            let pairs = [("n", &n), ("artifactType", &kind), ("other", &kind)];
            let pairs = pairs.iter().filter_map(|(name, value)| Some(format!("{name}={}", escape(value.as_ref()?))));
            let query = Query::parse(&pairs.collect::<Vec<_>>().join("&"));
            let text = link("/v2/a/tags/list", &query, &last, Revision(revision));
            let next = text.strip_prefix("</v2/a/tags/list?").and_then(|text| text.strip_suffix(">; rel=\"next\""));
            let next = next.unwrap_or_else(|| panic!("{text}"));
            let is_escaped = next.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%&=-._~".contains(&byte));
            prop_assert!(is_escaped, "{}", next);
            let next = Query::parse(next);
            prop_assert_eq!((next.get("n"), next.get("artifactType")), (query.get("n"), query.get("artifactType")));
            prop_assert_eq!((next.get("last"), next.get("other")), (Some(last.as_str()), None));
            let options = with_previous_revision(&next, ReadOptions::default());
            prop_assert_eq!(options.after, Some(Revision(revision)));
        }
    }

    #[test]
    fn n_is_a_number_or_an_error() {
        let rows = |text: &str| page(&Query::parse(text)).map(|page| page.rows).ok();
        assert_eq!(rows(""), Some(None));
        assert_eq!(rows("n=0"), Some(Some(0)));
        assert_eq!(rows("n=25&last=x"), Some(Some(25)));
        assert_eq!(rows("n=99999999999999999999999"), Some(Some(usize::MAX)));
        for bad in ["n=-1", "n=x", "n=", "n=1.5", "n=+1"] {
            assert_eq!(rows(bad), None, "{bad}");
        }
    }

    #[test]
    fn link_is_relative_and_keeps_parameters() {
        let query = Query::parse("n=2&last=a&artifactType=application%2Fx%2Bjson&other=1");
        let text = link("/v2/a/referrers/d", &query, "sha256:ab", Revision(7));
        assert_eq!(
            text,
            "</v2/a/referrers/d?n=2&artifactType=application%2Fx%2Bjson&last=sha256%3Aab&rev=7>; rel=\"next\""
        );
        assert_eq!(
            link("/v2/_catalog", &Query::default(), "b", Revision(1)),
            "</v2/_catalog?last=b&rev=1>; rel=\"next\""
        );
    }

    #[test]
    fn rev_parameter_sets_minimum_revision() {
        let revision = |text: &str| with_previous_revision(&Query::parse(text), ReadOptions::default()).after;
        assert_eq!(revision("rev=7"), Some(Revision(7)));
        assert_eq!(revision("rev=x"), None);
        assert_eq!(revision(""), None);
    }
}
