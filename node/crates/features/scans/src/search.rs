//! Matches packages against a name and version, written as the users of each ecosystem write them.

use crate::package_set::Package;
use crate::purl::Purl;

/// Their versions are `EPOCH:UPSTREAM-REVISION`, and the namespace of their package URLs is the distribution.
const SYSTEM_ECOSYSTEMS: [&str; 4] = ["apk", "bitnami", "deb", "rpm"];
/// What distributions append to an upstream version. Any other `~` starts a prerelease.
const SYSTEM_SUFFIXES: [&str; 7] = ["-", "+", ".dfsg", "~dfsg", ".ds", "~ds", "p"];
/// As in `5.2.0.RELEASE`, `31.1-jre` and `9.4.51.v20230217`.
const MAVEN_SUFFIXES: [&str; 6] = ["release", "final", "ga", "jre", "android", "v"];

/// One of the names under which a package is found.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PackageAlias {
    name: String,
    ecosystem: String,
    /// Empty unless `name` is that of the source package.
    source_version: String,
}

impl PackageAlias {
    pub fn all_of(package: &Package) -> Vec<PackageAlias> {
        let ecosystem = Purl::parse(&package.purl).map(|purl| purl.ecosystem).unwrap_or_default();
        let name = package.name.as_str();
        let mut names = vec![name];
        names.extend(match ecosystem.as_str() {
            "golang" if name == "stdlib" => Some("go"),
            "golang" => name.trim_end_matches(|last: char| last.is_ascii_digit()).strip_suffix("/v"),
            "swift" => name.rsplit('/').next(),
            "cocoapods" => name.split('/').next(),
            _ => name.rsplit(':').next(),
        });
        names.extend(package.source());
        names.dedup();
        let source_version = package.properties.iter().find(|(key, _)| key == "SrcVersion").map(|(_, value)| value);
        let alias = |name: &str| PackageAlias {
            name: normalize(name),
            ecosystem: ecosystem.clone(),
            source_version: source_version.filter(|_| package.source() == Some(name)).cloned().unwrap_or_default(),
        };
        names.into_iter().map(alias).collect()
    }

    /// Equal to the term of every query that can match it.
    pub fn term(&self) -> String {
        fold(&self.name)
    }

    pub fn bytes(&self) -> usize {
        size_of::<PackageAlias>() + self.name.len() + self.ecosystem.len() + self.source_version.len()
    }
}

/// An empty version or ecosystem matches any.
#[derive(Debug)]
pub struct PackageQuery {
    name: String,
    version: String,
    ecosystem: String,
}

impl PackageQuery {
    /// `None` for a range or a wildcard, which would find nothing and look like an answer.
    pub fn parse(text: &str) -> Option<PackageQuery> {
        if let Some(Purl { ecosystem, path, version, .. }) = Purl::parse(text) {
            let unqualified = path.rsplit('/').next().filter(|_| SYSTEM_ECOSYSTEMS.contains(&ecosystem.as_str()));
            return Some(PackageQuery { name: normalize(unqualified.unwrap_or(&path)), version, ecosystem });
        }
        let is_version = |text: &str| text.trim_start_matches('v').starts_with(|first: char| first.is_ascii_digit());
        // The name of an npm package can start with `@`, and that of a Maven package has a colon.
        let (name, version) = (text.rsplit_once(['@', '=']).filter(|(name, _)| !name.is_empty()))
            .or_else(|| text.rsplit_once(' ').filter(|(_, version)| is_version(version)))
            .or_else(|| text.rsplit_once(':').filter(|(_, version)| is_version(version) && version.contains('.')))
            .unwrap_or((text, ""));
        let is_range = text.contains(['<', '>', '*'])
            || name.contains(['~', '!', '^'])
            || version.starts_with(['^', '~'])
            || version.ends_with(".x");
        let name = normalize(name.trim_end_matches(['=', ' ']));
        (!is_range).then(|| PackageQuery { name, version: version.trim().to_owned(), ecosystem: String::new() })
    }

    pub fn term(&self) -> String {
        fold(&self.name)
    }

    /// `alias` has the term of this query.
    pub fn matches(&self, alias: &PackageAlias, version: &str) -> bool {
        let ecosystem = alias.ecosystem.as_str();
        let is_wanted = |version: &str| {
            let [wanted, version] = [self.version.as_str(), version].map(str::to_ascii_lowercase);
            if SYSTEM_ECOSYSTEMS.contains(&ecosystem) {
                is_system_version(&wanted.replace('_', ""), &version.replace('_', ""))
            } else {
                is_library_version(ecosystem, &wanted, &version)
            }
        };
        let versions = [version, alias.source_version.as_str()];
        (self.ecosystem.is_empty() || self.ecosystem == ecosystem)
            && (self.name == alias.name || matches!(ecosystem, "pypi" | "cargo" | "conda"))
            && (self.version.is_empty() || versions.into_iter().filter(|it| !it.is_empty()).any(is_wanted))
    }
}

fn normalize(name: &str) -> String {
    name.to_ascii_lowercase().replace(':', "/")
}

/// Makes all separators equal, as PEP 503 does.
fn fold(name: &str) -> String {
    Vec::from_iter(name.split(['-', '_', '.']).filter(|part| !part.is_empty())).join("-")
}

fn is_system_version(wanted: &str, installed: &str) -> bool {
    let (epoch, installed) = installed.split_once(':').unwrap_or(("0", installed));
    let (wanted_epoch, wanted) = wanted.split_once(':').unwrap_or((epoch, wanted));
    // Debian's 5.6.1+really5.4.5 contains 5.4.5.
    let actual = installed.split_once("really").filter(|_| !wanted.contains("really"));
    let installed = actual.map_or(installed, |(_, actual)| actual.trim_start_matches(['.', '-', '+']));
    let Some(rest) = installed.trim_start_matches('v').strip_prefix(wanted.trim_start_matches('v')) else {
        return false;
    };
    let is_revision_suffix = wanted.contains('-') && !rest.starts_with(|next: char| next.is_ascii_digit());
    let is_upstream_suffix = SYSTEM_SUFFIXES.iter().any(|suffix| rest.starts_with(suffix)) && !rest.starts_with("pre");
    epoch == wanted_epoch && (rest.is_empty() || is_revision_suffix || is_upstream_suffix)
}

fn is_library_version(ecosystem: &str, wanted: &str, installed: &str) -> bool {
    let without_build = installed.split('+').next().filter(|_| !wanted.contains('+'));
    let (release, suffix) = split_release(without_build.unwrap_or(installed));
    let (wanted_release, wanted_suffix) = split_release(wanted);
    let word = suffix.trim_end_matches(|last: char| last.is_ascii_digit());
    let is_optional =
        (ecosystem == "maven" && MAVEN_SUFFIXES.contains(&word)) || (ecosystem == "pypi" && word == "post");
    release == wanted_release && (suffix == wanted_suffix || (wanted_suffix.is_empty() && is_optional))
}

/// The leading numbers without insignificant zeros, and the rest without separators.
fn split_release(version: &str) -> (String, String) {
    let version = version.trim_start_matches("go").trim_start_matches('v');
    let end = version.find(|next: char| !next.is_ascii_digit() && next != '.').unwrap_or(version.len());
    let numbers = Vec::from_iter(version[..end].split('.').map(|number| number.trim_start_matches('0')));
    (numbers.join(".").trim_end_matches('.').to_owned(), version[end..].replace(['-', '_', '.'], ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_found(package: &Package, query: &str) -> bool {
        let query = PackageQuery::parse(query).expect("the query is no range");
        let aliases = PackageAlias::all_of(package);
        aliases.iter().any(|alias| alias.term() == query.term() && query.matches(alias, &package.version))
    }

    fn package(ecosystem: &str, name: &str, version: &str) -> Package {
        let purl = format!("pkg:{ecosystem}/demo");
        Package { name: name.to_owned(), version: version.to_owned(), purl, ..Package::default() }
    }

    #[test]
    fn package_is_found_as_its_users_write_it() {
        for (ecosystem, name, version, hits, misses) in [
            ("deb", "xz", "5.6.0-0.2", "xz@5.6.0,xz=5.6.0-0.2,xz 5.6.0,pkg:deb/debian/xz", "xz@5.6,pkg:npm/xz"),
            ("deb", "xz", "5.6.1+really5.4.5-1", "xz@5.4.5,xz@5.6.1+really5.4.5-1", "xz@5.6.1"),
            ("deb", "z", "1:1.2.13.dfsg-1ubuntu2", "z@1.2.13,z@1:1.2.13.dfsg-1", "z@1.2.1,z@2:1.2.13"),
            ("deb", "z", "1.0~rc1-1", "z@1.0~rc1", "z@1.0"),
            ("rpm", "ssl", "3.0.7-27.el9", "ssl@3.0.7,ssl@0:3.0.7-27", "ssl@3.0.7-2"),
            ("apk", "ssh", "9.7_p1-r4", "ssh@9.7,ssh@9.7p1,ssh@9.7_p1-r4", "ssh@9.7p2"),
            ("pypi", "A_b.c", "2.1.0+cpu", "a-b-c==2.1,a.b_c == 2.01.0+cpu", "abc,a-b-c==2.10,a-b-c==2.1+gpu"),
            ("cargo", "a_b", "0.1.0", "a-b@0.1.0", "a-b@1.0"),
            ("npm", "@t/a.b", "1.0.0-rc.1", "@t/a.b,@t/a.b@v1.0.0-rc.1,pkg:npm/%40t/a.b", "@t/a-b,@t/a.b@1.0.0"),
            ("golang", "a.test/b/v2", "v2.1.0", "a.test/b@2.1.0,a.test/b/v2@v2.1.0", "a.test/b/v3"),
            ("golang", "stdlib", "v1.22.1", "go@1.22.1,stdlib@go1.22.1", "go@1.22"),
            ("maven", "o.a:b", "4.1.Final", "b@4.1,o.a:b,o.a:b:4.1.Final,pkg:maven/o.a/b@4.1", "o.c:b,b@4"),
            ("composer", "a/b", "v5.4.0", "a/b:5.4.0", "a/b:5.4.1"),
        ] {
            let package = package(ecosystem, name, version);
            hits.split(',').for_each(|query| assert!(is_found(&package, query), "{query}"));
            misses.split(',').for_each(|query| assert!(!is_found(&package, query), "{query}"));
        }
    }

    #[test]
    fn source_package_has_its_own_version() {
        let mut package = package("deb", "dmsetup", "2:1.02.185-2");
        package.properties = vec![("SrcName".into(), "lvm2".into()), ("SrcVersion".into(), "2.03.16".into())];
        assert!(is_found(&package, "lvm2@2.03.16") && !is_found(&package, "dmsetup@2.03.16"));
    }

    #[test]
    fn ranges_are_refused() {
        for query in ["a>=1", "a<2", "a~=1.0", "a!=1", "a@^1.0", "a@1.*", "a@1.x", "a/b:^1.0"] {
            assert!(PackageQuery::parse(query).is_none(), "{query}");
        }
    }
}
