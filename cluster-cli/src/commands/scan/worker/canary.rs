//! Builds an analysis that a database must find vulnerable. Its packages come from the database's own advisories, so
//! the check also suits a private database.

use scans::Analysis;
use scans::analysis::Fields;
use serde_json::Value;

/// Their buckets are named `FAMILY VERSION`.
const DISTRIBUTIONS: [&str; 3] = ["alpine", "debian", "ubuntu"];
/// Language ecosystems and Trivy's types for their packages. Their buckets are named `ECOSYSTEM::SOURCE`.
const ECOSYSTEMS: [(&str, &str); 3] = [("npm", "node-pkg"), ("pip", "python-pkg"), ("go", "gobinary")];
/// The most packages of the operating system, and of each language.
const SAMPLES_MAX: usize = 50;

#[derive(Default)]
pub(super) struct Canary {
    /// Empty if the database has none of the sources above.
    pub(super) analysis: Analysis,
    pub(super) advisories: u64,
}

fn fields(pairs: &[(&str, &str)]) -> Fields {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value))).collect()
}

impl Canary {
    /// Takes one value of the database. Advisories are JSON objects in the buckets of a source and a package.
    pub(super) fn observe(&mut self, buckets: &[String], value: &[u8]) {
        let [source, package] = buckets else { return };
        if !value.starts_with(b"{") {
            return;
        }
        self.advisories += 1;
        if let Some((ecosystem, _)) = source.split_once("::") {
            self.sample_library(ecosystem, package, value);
        } else if let Some((family, version)) = source.split_once(' ') {
            self.sample_os_package(family, version, package);
        }
    }

    fn sample_os_package(&mut self, family: &str, version: &str, name: &str) {
        if self.analysis.os_packages.len() >= SAMPLES_MAX || !DISTRIBUTIONS.contains(&family) {
            return;
        }
        let os = fields(&[("Family", family), ("Name", version)]);
        if self.analysis.os.is_empty() || self.analysis.os == os {
            self.analysis.os = os;
            // Every fix has a higher version.
            let package = fields(&[("Name", name), ("Version", "0"), ("SrcName", name), ("SrcVersion", "0")]);
            self.analysis.os_packages.push(package);
        }
    }

    fn sample_library(&mut self, ecosystem: &str, name: &str, advisory: &[u8]) {
        let Some((_, kind)) = ECOSYSTEMS.into_iter().find(|(known, _)| *known == ecosystem) else { return };
        if self.analysis.libraries.get(kind).is_some_and(|packages| packages.len() >= SAMPLES_MAX) {
            return;
        }
        let advisory: Value = serde_json::from_slice(advisory).unwrap_or_default();
        // A range such as `>=1.2.0, <2.0.0` starts with its lowest version. Others include the very first one.
        let range = advisory["VulnerableVersions"][0].as_str().unwrap_or_default();
        let lowest = range.trim_start_matches(['>', '=', ' ']).split([',', ' ']).next().unwrap_or_default();
        if lowest.starts_with(|char: char| char.is_ascii_digit()) {
            if !range.starts_with('>') || range.starts_with(">=") {
                self.add(kind, name, lowest);
            }
        } else {
            self.add(kind, name, "0.0.1");
        }
    }

    fn add(&mut self, kind: &str, name: &str, version: &str) {
        let packages = self.analysis.libraries.entry(kind.to_owned()).or_default();
        packages.push(fields(&[("Name", name), ("Version", version)]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_come_from_one_distribution_and_from_vulnerable_ranges() {
        let mut canary = Canary::default();
        canary.observe(&["vulnerability".to_owned()], b"{}");
        assert_eq!(canary.advisories, 0);
        for (source, package, advisory) in [
            ("Red Hat", "unknown-source", "{}"),
            ("alpine 3.20", "demo", r#"{"FixedVersion": "1.1-r0"}"#),
            ("debian 12", "other-distribution", "{}"),
            ("npm::test", "below", r#"{"VulnerableVersions": ["<2.0.0"]}"#),
            ("npm::test", "open-bound", r#"{"VulnerableVersions": [">1.0.0, <2.0.0"]}"#),
            ("pip::test", "between", r#"{"VulnerableVersions": [">= 1.2, < 2.0"]}"#),
        ] {
            canary.observe(&[source.to_owned(), package.to_owned()], advisory.as_bytes());
        }
        let packages = canary.analysis.os_packages.iter().chain(canary.analysis.libraries.values().flatten());
        let samples: Vec<String> =
            packages.map(|package| format!("{} {}", package["Name"], package["Version"]).replace('"', "")).collect();
        assert_eq!(samples, ["demo 0", "below 0.0.1", "between 1.2"]);
        assert_eq!(canary.advisories, 6);
    }
}
