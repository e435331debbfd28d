//! Reads Trivy's JSON report, and the metadata of its databases.

use std::io::{BufReader, Read};

use domain::Severity;
use serde::Deserialize;

use crate::aliases;
use crate::analysis::{Analysis, Fields};
use crate::document::{self, Error};
use crate::findings::{Finding, Findings};

const KIND: &str = "Trivy report";

/// The fields of a package that matching ignores. They are large, or differ between images with the same packages.
const DISCARDED_FIELDS: [&str; 6] = ["DependsOn", "Digest", "InstalledFiles", "Layer", "Licenses", "Locations"];

/// The result of `trivy image --format json --list-all-pkgs`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub findings: Findings,
    /// False if Trivy skipped the system packages, as it does for a distribution that it does not support.
    pub has_matched_os: bool,
    pub is_end_of_life: bool,
    /// The worker adds `repository` and `java_database`, which Trivy does not report.
    pub analysis: Analysis,
    /// The digests of the uncompressed layers, lowest first.
    pub diff_ids: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawReport {
    schema_version: u32,
    #[serde(default)]
    metadata: ImageMetadata,
    results: Option<Vec<Target>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ImageMetadata {
    #[serde(rename = "OS")]
    os: Fields,
    #[serde(rename = "DiffIDs")]
    diff_ids: Vec<String>,
}

/// Is reduced while the report is read, so that the lists of files are never in memory together.
#[derive(Deserialize)]
#[serde(from = "Fields")]
struct ListedPackage(Fields);

impl From<Fields> for ListedPackage {
    fn from(mut fields: Fields) -> ListedPackage {
        fields.retain(|name, _| !DISCARDED_FIELDS.contains(&name.as_str()));
        if let Some(identifier) = fields.get_mut("Identifier").and_then(serde_json::Value::as_object_mut) {
            identifier.retain(|name, _| name == "PURL");
        }
        ListedPackage(fields)
    }
}

#[derive(Default, Deserialize)]
struct Identifier {
    #[serde(default, rename = "PURL")]
    purl: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Target {
    class: String,
    #[serde(rename = "Type")]
    kind: String,
    packages: Vec<ListedPackage>,
    vulnerabilities: Option<Vec<Vulnerability>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Vulnerability {
    #[serde(rename = "VulnerabilityID")]
    id: String,
    #[serde(rename = "VendorIDs")]
    vendor_ids: Option<Vec<String>>,
    references: Option<Vec<String>>,
    pkg_name: String,
    pkg_identifier: Identifier,
    installed_version: String,
    fixed_version: String,
    severity: String,
    title: String,
    #[serde(rename = "PrimaryURL")]
    url: String,
}

impl Vulnerability {
    fn aliases(&self) -> Vec<String> {
        let linked = aliases::in_links(&self.id, self.references.as_deref().unwrap_or_default());
        self.vendor_ids.iter().flatten().cloned().chain(linked).collect()
    }
}

impl Report {
    /// The size limits apply to what is kept, so the caller bounds the input.
    pub fn read(json: impl Read) -> Result<Report, Error> {
        let report: RawReport =
            serde_json::from_reader(BufReader::new(json)).map_err(|error| Error::invalid(KIND, error))?;
        // Another schema could have its findings elsewhere, and would look clean.
        if report.schema_version != 2 {
            return Err(Error::invalid(KIND, format!("schema {} is not supported", report.schema_version)));
        }
        let ImageMetadata { mut os, diff_ids } = report.metadata;
        let is_end_of_life = os.remove("EOSL").and_then(|value| value.as_bool()).unwrap_or_default();
        let mut targets = report.results.unwrap_or_default();
        let analysis = take_analysis(os, &mut targets);
        let has_matched_os = targets.iter().any(|target| target.class == "os-pkgs");
        let vulnerabilities = targets.into_iter().flat_map(|target| target.vulnerabilities.unwrap_or_default());
        let findings = vulnerabilities.map(|vulnerability| Finding {
            aliases: vulnerability.aliases(),
            advisory: vulnerability.id,
            package: vulnerability.pkg_name,
            version: vulnerability.installed_version,
            severity: Severity::parse(&vulnerability.severity).unwrap_or(Severity::Unknown),
            fixed_version: vulnerability.fixed_version,
            title: vulnerability.title,
            url: vulnerability.url,
            purl: vulnerability.pkg_identifier.purl,
        });
        Ok(Report { findings: Findings::new(findings.collect())?, has_matched_os, is_end_of_life, analysis, diff_ids })
    }
}

/// Moves the packages into a canonical order, without duplicates.
fn take_analysis(os: Fields, targets: &mut [Target]) -> Analysis {
    let mut analysis = Analysis { os, ..Analysis::default() };
    for target in targets {
        for ListedPackage(mut package) in std::mem::take(&mut target.packages) {
            if target.class == "os-pkgs" {
                // Trivy drops a system package that has the id and the path of another, so the path stays.
                analysis.os_packages.push(package);
            } else {
                package.remove("FilePath");
                analysis.libraries.entry(target.kind.clone()).or_default().push(package);
            }
        }
    }
    for packages in analysis.libraries.values_mut().chain([&mut analysis.os_packages]) {
        packages.sort_by_cached_key(document::to_json);
        packages.dedup();
    }
    analysis
}

/// When a database was built, in milliseconds since the Unix epoch, from its `metadata.json`.
pub fn built_ms(metadata: &[u8]) -> Result<u64, Error> {
    #[derive(Deserialize)]
    struct Metadata {
        #[serde(rename = "UpdatedAt")]
        updated_at: String,
    }
    let metadata: Metadata = document::parse("metadata.json", metadata)?;
    domain::calendar::parse_rfc3339(&metadata.updated_at)
        .ok_or_else(|| Error::invalid("metadata.json", "UpdatedAt is not an RFC 3339 time after 1970"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn report_becomes_findings() {
        let json = br#"{"SchemaVersion": 2, "CreatedAt": "2026-01-01T00:00:00Z", "Results": [
            {"Class": "os-pkgs"},
            {"Class": "lang-pkgs", "Vulnerabilities": [
                {"VulnerabilityID": "CVE-2099-1", "PkgName": "a", "InstalledVersion": "1"},
                {"VulnerabilityID": "CVE-2099-2", "PkgName": "b", "InstalledVersion": "1", "FixedVersion": "2",
                 "VendorIDs": ["GHSA-2345-6789-cfgh"], "References": ["https://advisories.test/GO-2099-0001"],
                 "Severity": "HIGH", "PrimaryURL": "https://advisories.test/2"}]}]}"#;
        let report = Report::read(json.as_slice()).unwrap();
        assert!(report.has_matched_os);
        assert_eq!(report.findings.counts(), [1, 0, 0, 1, 0]);
        let high = &report.findings.as_slice()[0];
        assert!(high.is_fixable() && high.is_covered_by("CVE-2099-2", Some("b")));
        assert_eq!(high.url, "https://advisories.test/2");
        assert_eq!(high.aliases, ["GHSA-2345-6789-cfgh", "GO-2099-0001"]);
    }

    #[test]
    fn analysis_ignores_locations_and_order_but_keeps_unknown_fields() {
        let analysis = |packages: &[Value]| {
            let report = json!({"SchemaVersion": 2, "Results": [{"Type": "jar", "Packages": packages}]});
            Report::read(report.to_string().as_bytes()).unwrap().analysis
        };
        let package = |name: &str, place: &str| -> Value {
            json!({"Name": name, "FilePath": place, "Layer": {"DiffID": place}, "Identifier": {"UID": place}})
        };
        let first = analysis(&[package("a", "app"), package("b", "app")]);
        assert_eq!(first, analysis(&[package("b", "srv"), package("a", "opt"), package("b", "opt")]));
        assert_eq!(Analysis::decode(&first.encode()), Ok(first));
        assert!(analysis(&[json!({"Future": 1})]).to_cache_members().contains(r#""Future":1"#));
    }

    #[test]
    fn unknown_output_is_not_clean() {
        assert!(!Report::read(br#"{"SchemaVersion": 2}"#.as_slice()).unwrap().has_matched_os);
        for json in ["", "{}", r#"{"SchemaVersion": 3}"#] {
            assert!(Report::read(json.as_bytes()).is_err(), "{json}");
        }
    }
}
