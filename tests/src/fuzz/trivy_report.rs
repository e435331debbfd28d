//! Trivy's report, and the metadata of its databases. The oracle reads the report as untyped JSON.

use std::collections::BTreeSet;

use scans::Findings;
use scans::document::printable;
use scans::findings::ADVISORY_BYTES_MAX;
use scans::trivy::{Report, built_ms};
use serde_json::Value;

use super::{assert_short_message, trivy_analysis};

pub fn check(bytes: &[u8]) {
    if let Err(error) = built_ms(bytes) {
        assert_short_message(&error);
    }
    let report = match Report::read(bytes) {
        Ok(report) => report,
        Err(error) => return assert_short_message(&error),
    };
    assert_eq!(Findings::decode(&report.findings.encode()).as_ref(), Ok(&report.findings));
    trivy_analysis::check(report.analysis.encode().as_bytes());

    // serde also reads a struct from an array, and skips unknown fields without validating their values.
    let Ok(json @ Value::Object(_)) = serde_json::from_slice::<Value>(bytes) else { return };
    assert_eq!(json["SchemaVersion"], 2);
    let advisories = BTreeSet::from_iter(report.findings.iter().map(|finding| finding.advisory.clone()));
    for target in items(&json["Results"]) {
        assert!(report.has_matched_os || target["Class"] != "os-pkgs");
        assert!(report.analysis.has_packages() || items(&target["Packages"]).is_empty());
        for id in items(&target["Vulnerabilities"]).iter().filter_map(|it| it["VulnerabilityID"].as_str()) {
            assert!(advisories.contains(&printable(id, ADVISORY_BYTES_MAX)), "{id} is lost");
        }
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}
