//! The package search. The input has four lines: a query, and the URL, name and version of a package.

use scans::Package;
use scans::purl::Purl;
use scans::search::{PackageAlias, PackageQuery};

pub fn check(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.split('\n');
    let [query, purl, name, version] = [(); 4].map(|()| lines.next().unwrap_or_default().to_owned());
    let package = Package { name, version, purl, ..Package::default() };
    let found = search(&query, &package);
    if Purl::parse(&query).is_none() && query.contains(['<', '>', '*']) {
        assert_eq!(found, None, "a range must be refused");
    }
    let upper = Package { version: package.version.to_ascii_uppercase(), ..package.clone() };
    assert_eq!(search(&query, &upper), found, "the case of a version is ignored");

    let Package { name, version, .. } = &package;
    if is_plain(name, "-_./") {
        assert_eq!(search(name, &package), Some(true), "a package is found by its name");
        if is_plain(version, "-_.+~:") && !version.ends_with(".x") {
            for separator in ["@", "=", "=="] {
                assert_eq!(search(&format!("{name}{separator}{version}"), &package), Some(true), "{separator}");
            }
        }
    }
}

/// `None` if the query is refused.
fn search(query: &str, package: &Package) -> Option<bool> {
    let query = PackageQuery::parse(query)?;
    let aliases = PackageAlias::all_of(package);
    Some(aliases.iter().any(|alias| alias.term() == query.term() && query.matches(alias, &package.version)))
}

fn is_plain(text: &str, punctuation: &str) -> bool {
    text.starts_with(char::is_alphanumeric)
        && text.chars().all(|char| char.is_alphanumeric() || punctuation.contains(char))
}
