//! Reads Trivy's JSON report, and the metadata of its databases.

use domain::Severity;
use serde::Deserialize;

use crate::document::{self, Error};
use crate::findings::{Finding, Findings};

/// The result of `trivy sbom --format json`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub findings: Findings,
    /// False if Trivy skipped the system packages, as it does for a distribution that it does not support.
    pub has_matched_os: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawReport {
    schema_version: u32,
    results: Option<Vec<Target>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Target {
    class: String,
    vulnerabilities: Option<Vec<Vulnerability>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Vulnerability {
    #[serde(rename = "VulnerabilityID")]
    id: String,
    pkg_name: String,
    installed_version: String,
    fixed_version: String,
    severity: String,
    title: String,
    #[serde(rename = "PrimaryURL")]
    url: String,
}

impl Report {
    pub fn parse(json: &[u8]) -> Result<Report, Error> {
        let report: RawReport = document::parse("Trivy report", json)?;
        // Another schema could have its findings elsewhere, and would look clean.
        if report.schema_version != 2 {
            return Err(Error::invalid("Trivy report", format!("schema {} is not supported", report.schema_version)));
        }
        let targets = report.results.unwrap_or_default();
        let has_matched_os = targets.iter().any(|target| target.class == "os-pkgs");
        let vulnerabilities = targets.into_iter().flat_map(|target| target.vulnerabilities.unwrap_or_default());
        let findings = vulnerabilities.map(|vulnerability| Finding {
            advisory: vulnerability.id,
            package: vulnerability.pkg_name,
            version: vulnerability.installed_version,
            severity: Severity::parse(&vulnerability.severity).unwrap_or(Severity::Unknown),
            fixed_version: vulnerability.fixed_version,
            title: vulnerability.title,
            url: vulnerability.url,
        });
        Ok(Report { findings: Findings::new(findings.collect())?, has_matched_os })
    }
}

/// When a database was built, in milliseconds since the Unix epoch, from its `metadata.json`.
pub fn built_ms(metadata: &[u8]) -> Result<u64, Error> {
    #[derive(Deserialize)]
    struct Metadata {
        #[serde(rename = "UpdatedAt")]
        updated_at: String,
    }
    let metadata: Metadata = document::parse("metadata.json", metadata)?;
    crate::time::parse_ms(&metadata.updated_at)
        .ok_or_else(|| Error::invalid("metadata.json", "UpdatedAt is not an RFC 3339 time after 1970"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_becomes_findings() {
        let json = br#"{"SchemaVersion": 2, "CreatedAt": "2026-01-01T00:00:00Z", "Results": [
            {"Class": "os-pkgs"},
            {"Class": "lang-pkgs", "Vulnerabilities": [
                {"VulnerabilityID": "CVE-2099-1", "PkgName": "a", "InstalledVersion": "1"},
                {"VulnerabilityID": "CVE-2099-2", "PkgName": "b", "InstalledVersion": "1", "FixedVersion": "2",
                 "Severity": "HIGH", "PrimaryURL": "https://advisories.test/2"}]}]}"#;
        let report = Report::parse(json).unwrap();
        assert!(report.has_matched_os);
        assert_eq!(report.findings.counts(), [1, 0, 0, 1, 0]);
        let high = &report.findings.as_slice()[0];
        assert!(high.is_fixable() && high.is_covered_by("CVE-2099-2", Some("b")));
        assert_eq!(high.url, "https://advisories.test/2");
    }

    #[test]
    fn unknown_output_is_not_clean() {
        assert!(!Report::parse(br#"{"SchemaVersion": 2}"#).unwrap().has_matched_os);
        for json in ["", "{}", r#"{"SchemaVersion": 3}"#] {
            assert!(Report::parse(json.as_bytes()).is_err(), "{json}");
        }
    }
}
