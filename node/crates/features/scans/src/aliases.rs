//! The other ids of an advisory, such as the GHSA id of a CVE.

/// The databases whose links end in the id of an advisory.
const PREFIXES: [&str; 5] = ["GHSA-", "GO-", "PYSEC-", "RUSTSEC-", "CVE-"];

/// Scanners prefer this kind of id, so a search for it finds an advisory whatever other ids that has.
pub fn is_cve(id: &str) -> bool {
    let is_number = |text: &str| text.len() >= 4 && text.bytes().all(|byte| byte.is_ascii_digit());
    let parts = Vec::from_iter(id.split('-'));
    matches!(parts[..], [kind, year, number] if kind.eq_ignore_ascii_case("CVE") && is_number(year) && is_number(number))
}

/// The ids in the links of `advisory`. The links of a CVE also name related CVEs, which are no aliases.
pub(crate) fn in_links<'a>(advisory: &'a str, links: &'a [String]) -> impl Iterator<Item = String> {
    let ids = links.iter().filter_map(|link| link.split(['?', '#']).next()?.trim_end_matches('/').rsplit('/').next());
    ids.map(|id| id.trim_end_matches(".html").trim_end_matches(".yaml"))
        .filter(|id| PREFIXES.iter().any(|prefix| id.starts_with(prefix)))
        .filter(move |id| !(is_cve(advisory) && id.starts_with("CVE-")))
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_cve_id_counts() {
        assert!(is_cve("CVE-2099-0001") && is_cve("cve-2099-123456"));
        assert!(
            !["CVE-2099", "CVE-2099-1", "CVE-2099-0001x", "GHSA-2345-6789-cfgh", "log4shell"].into_iter().any(is_cve)
        );
    }

    #[test]
    fn links_name_aliases_but_no_related_cve() {
        let links = [
            "https://advisories.test/GHSA-2345-6789-cfgh#fix",
            "https://advisories.test/RUSTSEC-2099-0001.html",
            "https://advisories.test/CVE-2099-0002",
            "https://advisories.test/commit/0123abc",
        ]
        .map(str::to_owned);
        assert_eq!(Vec::from_iter(in_links("CVE-2099-0001", &links)), ["GHSA-2345-6789-cfgh", "RUSTSEC-2099-0001"]);
        assert_eq!(in_links("GHSA-jjjj-jjjj-jjjj", &links).last().as_deref(), Some("CVE-2099-0002"));
    }
}
