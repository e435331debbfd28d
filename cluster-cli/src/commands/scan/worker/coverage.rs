//! Tells which of an image's packages a database does not cover. Trivy reports nothing for those, as it does for
//! packages without a vulnerability. A distribution or a package type that is not listed here is never covered.
//!
//! The tables follow `pkg/detector` in Trivy, and `pkg/vulnsrc/bucket` in trivy-db.

use itertools::Itertools as _;
use scans::Analysis;
use scans::analysis::Fields;
use scans::trivy::Report;
use serde_json::Value;

use super::sources::Sources;

const WHOLE: usize = usize::MAX;

/// Trivy's name for a family, its package manager, the start of its sources' names, and how many parts of the version
/// follow in them.
const FAMILIES: [(&str, &str, &str, usize); 20] = [
    ("alma", "rpm", "alma", 1),
    ("alpine", "apk", "alpine", 2),
    ("amazon", "rpm", "amazon linux", 1),
    ("azurelinux", "rpm", "Azure Linux", 2),
    ("cbl-mariner", "rpm", "CBL-Mariner", 2),
    ("centos", "rpm", "Red Hat", 1),
    ("chainguard", "apk", "chainguard", 0),
    ("debian", "dpkg", "debian", 1),
    ("echo", "dpkg", "echo", 0),
    ("minimos", "apk", "minimos", 0),
    ("opensuse-leap", "rpm", "openSUSE Leap", WHOLE),
    ("opensuse-tumbleweed", "rpm", "openSUSE Tumbleweed", 0),
    ("oracle", "rpm", "Oracle Linux", 1),
    ("photon", "rpm", "Photon OS", WHOLE),
    ("redhat", "rpm", "Red Hat", 1),
    ("rocky", "rpm", "rocky", 1),
    ("slem", "rpm", "SUSE Linux Enterprise Micro", WHOLE),
    ("sles", "rpm", "SUSE Linux Enterprise", WHOLE),
    ("ubuntu", "dpkg", "ubuntu", WHOLE),
    ("wolfi", "apk", "wolfi", 0),
];

/// Each ecosystem of the database, with the package types that Trivy matches against it.
const ECOSYSTEMS: [(&str, &[&str]); 16] = [
    ("bitnami", &["bitnami"]),
    ("cargo", &["cargo", "rustbinary"]),
    ("cocoapods", &["cocoapods"]),
    ("composer", &["composer", "composer-vendor"]),
    ("conan", &["conan"]),
    ("erlang", &["hex"]),
    ("go", &["gobinary", "gomod"]),
    ("julia", &["julia"]),
    ("k8s", &["kubernetes"]),
    ("maven", &["gradle", "jar", "pom", "sbt"]),
    ("npm", &["bun", "javascript", "node-pkg", "npm", "pnpm", "yarn"]),
    ("nuget", &["dotnet-core", "nuget", "packages-props"]),
    ("pip", &["pip", "pipenv", "poetry", "pylock", "python-pkg", "uv"]),
    ("pub", &["pub"]),
    ("rubygems", &["bundler", "gemspec"]),
    ("swift", &["swift"]),
];

/// Empty if the field is absent.
pub(super) fn text<'a>(fields: &'a Fields, name: &str) -> &'a str {
    fields.get(name).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn package_manager(family: &str) -> Option<&'static str> {
    FAMILIES.into_iter().find(|(known, ..)| *known == family).map(|(_, manager, ..)| manager)
}

/// Completes the sentence "the advisory database does not cover". Empty if it covers everything.
pub(super) fn uncovered(report: &Report, sources: &Sources) -> String {
    let libraries = report.analysis.libraries.keys().filter_map(|kind| {
        match ECOSYSTEMS.iter().find(|(_, kinds)| kinds.contains(&kind.as_str())) {
            Some((ecosystem, _)) if sources.has_advisories(ecosystem) => None,
            Some((ecosystem, _)) => Some(format!("{ecosystem} packages")),
            None => Some(format!("{} packages", kind.trim_end_matches("-pkg"))),
        }
    });
    uncovered_release(report, sources).into_iter().chain(libraries).unique().join(", ")
}

fn uncovered_release(report: &Report, sources: &Sources) -> Option<String> {
    let family = Some(text(&report.analysis.os, "Family")).filter(|family| !family.is_empty())?;
    let release = format!("{family} {}", text(&report.analysis.os, "Name"));
    match release_source(&report.analysis) {
        // The database keeps the old advisories of such a release, but gets no new ones.
        _ if report.is_end_of_life => Some(format!("{release} (end of life)")),
        Some(source) if report.has_matched_os => (!sources.has_advisories(&source)).then_some(source),
        _ => Some(release),
    }
}

fn is_ubuntu_pro(os: &Fields) -> bool {
    os.get("extended") == Some(&Value::Bool(true))
}

/// The analysis of an Ubuntu Pro image as one of the ordinary release. `None` for any other image.
pub(super) fn without_ubuntu_pro(analysis: &Analysis) -> Option<Analysis> {
    let mut ordinary = is_ubuntu_pro(&analysis.os).then(|| analysis.clone())?;
    ordinary.os.remove("extended");
    Some(ordinary)
}

/// Trivy matches an Ubuntu Pro image against `NAME-ESM` if it does not know the release, or if standard support has
/// ended. It finds nothing if that source is absent, and does not say which source it used.
pub(super) fn choose_ubuntu_report(pro: Report, ordinary: Report, sources: &Sources) -> Report {
    let has_own_source = release_source(&pro.analysis).is_some_and(|source| sources.has_advisories(&source));
    if ordinary.is_end_of_life && has_own_source { pro } else { ordinary }
}

/// The source in which Trivy looks up the system packages.
fn release_source(Analysis { os, repository, .. }: &Analysis) -> Option<String> {
    let (family, _, name, parts) = FAMILIES.into_iter().find(|(family, ..)| *family == text(os, "Family"))?;
    let version = match (family, text(repository, "Release")) {
        ("alpine", release) if !release.is_empty() => release,
        // As in `2 (Karoo)`.
        ("amazon", _) => text(os, "Name").split(' ').next()?,
        _ => text(os, "Name"),
    };
    let suffix = if is_ubuntu_pro(os) { "-ESM" } else { "" };
    Some(format!("{name} {}{suffix}", version.split('.').take(parts).join(".")).trim_end().to_owned())
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::sources::tests::sources;
    use super::*;

    /// An image with one system package, or a scratch image if `family` is empty.
    pub(in super::super) fn report(family: &str, version: &str) -> Report {
        let mut report = Report::default();
        if !family.is_empty() {
            report.has_matched_os = true;
            report.analysis.os.insert("Family".to_owned(), family.into());
            report.analysis.os.insert("Name".to_owned(), version.into());
            report.analysis.os_packages.push(Fields::new());
        }
        report
    }

    #[test]
    fn release_needs_its_own_advisories() {
        let sources = sources(&[("alpine 3.20", 1), ("amazon linux 2", 1), ("debian 12", 1), ("wolfi", 1)]);
        for (family, version, missing) in [
            ("alpine", "3.20.3", ""),
            ("amazon", "2 (Karoo)", ""),
            ("debian", "12.5", ""),
            ("wolfi", "20230201", ""),
            ("alpine", "3.2.0", "alpine 3.2"),
            ("bottlerocket", "1.19", "bottlerocket 1.19"),
            ("chainguard", "20230201", "chainguard"),
            ("debian", "forky/sid", "debian forky/sid"),
            ("redhat", "9.4", "Red Hat 9"),
        ] {
            assert_eq!(uncovered(&report(family, version), &sources), missing);
        }
    }

    #[test]
    fn old_advisories_do_not_cover_a_release_after_its_end_of_life() {
        let ended = Report { is_end_of_life: true, ..report("alpine", "3.10.9") };
        assert_eq!(uncovered(&ended, &sources(&[("alpine 3.10", 1)])), "alpine 3.10.9 (end of life)");
    }

    #[test]
    fn repository_and_extended_support_select_another_source() {
        let sources = sources(&[("alpine 3.20", 1), ("ubuntu 20.04", 1)]);
        let mut edge = report("alpine", "3.20.3");
        edge.analysis.repository.insert("Release".to_owned(), "edge".into());
        assert_eq!(uncovered(&edge, &sources), "alpine edge");
        let mut pro = report("ubuntu", "20.04");
        pro.analysis.os.insert("extended".to_owned(), true.into());
        assert_eq!(uncovered(&pro, &sources), "ubuntu 20.04-ESM");
    }

    #[test]
    fn every_ecosystem_needs_advisories() {
        let sources = sources(&[("conda::test", 1), ("go::test", 1)]);
        for (kind, missing) in [("gobinary", ""), ("python-pkg", "pip packages"), ("conda-pkg", "conda packages")] {
            let mut scratch = report("", "");
            scratch.analysis.libraries.insert(kind.to_owned(), vec![Fields::new()]);
            assert_eq!(uncovered(&scratch, &sources), missing);
        }
    }

    #[test]
    fn ubuntu_pro_uses_its_own_advisories_only_after_standard_support() {
        for (has_ended, source, uses_esm, missing) in [
            (false, "ubuntu 26.04", false, ""),
            (false, "ubuntu 26.04-ESM", false, "ubuntu 26.04"),
            (true, "ubuntu 26.04", false, "ubuntu 26.04 (end of life)"),
            (true, "ubuntu 26.04-ESM", true, ""),
        ] {
            let sources = sources(&[(source, 1)]);
            let mut pro = report("ubuntu", "26.04");
            assert_eq!(without_ubuntu_pro(&pro.analysis), None);
            pro.analysis.os.insert("extended".to_owned(), true.into());
            let analysis = without_ubuntu_pro(&pro.analysis).unwrap();
            let ordinary = Report { analysis, is_end_of_life: has_ended, ..pro.clone() };
            let chosen = choose_ubuntu_report(pro.clone(), ordinary, &sources);
            assert_eq!((chosen == pro, uncovered(&chosen, &sources).as_str()), (uses_esm, missing));
        }
    }
}
