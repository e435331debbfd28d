//! The vulnerabilities of a package set. The document has no timestamps and a stable order, so a rescan that finds the
//! same gives the same bytes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use domain::Severity;
use serde::{Deserialize, Serialize};

use crate::document::{self, Error, TEXT_BYTES_MAX, printable};
use crate::purl::Purl;

const KIND: &str = "findings";

/// The longest advisory id.
pub const ADVISORY_BYTES_MAX: usize = 128;

const ALIASES_MAX: usize = 16;
const TITLE_BYTES_MAX: usize = 300;

/// One advisory that affects one version of one package.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// Such as `CVE-2099-0001`.
    pub advisory: String,
    /// Equal to the name in the package set.
    pub package: String,
    pub version: String,
    pub severity: Severity,
    /// Empty if there is no fix.
    #[serde(default)]
    pub fixed_version: String,
    #[serde(default)]
    pub title: String,
    /// Empty, or an HTTPS URL.
    #[serde(default)]
    pub url: String,
    /// The package URL. Empty if the worker reported none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub purl: String,
    /// Other ids of the advisory, sorted. The database need not know all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
}

impl Finding {
    pub fn is_fixable(&self) -> bool {
        !self.fixed_version.is_empty()
    }

    /// True if an exception for `advisory`, in one package or in all, applies to this finding. `package` is a name
    /// or a package URL.
    pub fn is_covered_by(&self, advisory: &str, package: Option<&str>) -> bool {
        let is_selected = |package: &str| match Purl::parse(package) {
            Some(pattern) => Purl::parse(&self.purl).is_some_and(|own| pattern.matches(&own)),
            None => self.package == package,
        };
        self.advisory.eq_ignore_ascii_case(advisory) && package.is_none_or(is_selected)
    }

    fn sanitize(self) -> Finding {
        let is_link = self.url.starts_with("https://") && self.url.bytes().all(|byte| byte.is_ascii_graphic());
        let others = self.aliases.iter().filter(|id| !id.is_empty() && !id.eq_ignore_ascii_case(&self.advisory));
        let aliases = BTreeSet::from_iter(others.map(|id| printable(id, ADVISORY_BYTES_MAX)));
        Finding {
            aliases: aliases.into_iter().take(ALIASES_MAX).collect(),
            advisory: printable(&self.advisory, ADVISORY_BYTES_MAX),
            package: printable(&self.package, TEXT_BYTES_MAX),
            version: printable(&self.version, TEXT_BYTES_MAX),
            severity: self.severity,
            fixed_version: printable(&self.fixed_version, TEXT_BYTES_MAX),
            title: printable(&self.title, TITLE_BYTES_MAX),
            url: if is_link && self.url.len() <= TEXT_BYTES_MAX { self.url } else { String::new() },
            purl: printable(&self.purl, TEXT_BYTES_MAX),
        }
    }
}

/// Findings without duplicates or unprintable text: the most severe first, then by advisory and package.
/// Deserializing establishes that too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Finding>")]
pub struct Findings(Vec<Finding>);

impl TryFrom<Vec<Finding>> for Findings {
    type Error = Error;

    fn try_from(findings: Vec<Finding>) -> Result<Findings, Error> {
        Findings::new(findings)
    }
}

impl Findings {
    pub fn new(findings: Vec<Finding>) -> Result<Findings, Error> {
        if findings.iter().any(|finding| finding.advisory.is_empty() || finding.package.is_empty()) {
            return Err(Error::invalid(KIND, "a finding has no advisory or no package"));
        }
        let mut findings: Vec<Finding> = findings.into_iter().map(Finding::sanitize).collect();
        findings.sort_by(|a, b| (Reverse(a.severity), a).cmp(&(Reverse(b.severity), b)));
        let mut seen = BTreeSet::new();
        findings
            .retain(|next| seen.insert([&next.advisory, &next.package, &next.version, &next.purl].map(String::clone)));
        document::check_count(KIND, findings.len())?;
        let findings = Findings(findings);
        // Escaping makes text longer, and what is stored must remain readable.
        document::check_size(&document::to_json(&findings), document::BYTES_MAX)?;
        Ok(findings)
    }

    /// The blob that nodes store.
    pub fn encode(&self) -> Vec<u8> {
        document::compress(&document::to_json(self))
    }

    pub fn decode(blob: &[u8]) -> Result<Findings, Error> {
        document::parse(KIND, &document::decompress(blob)?)
    }

    pub fn as_slice(&self) -> &[Finding] {
        &self.0
    }

    pub fn iter(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter()
    }

    /// The number of findings of each severity, indexed by `Severity as usize`.
    pub fn counts(&self) -> [u32; 5] {
        let mut counts = [0; 5];
        for finding in &self.0 {
            counts[finding.severity as usize] += 1;
        }
        counts
    }

    /// The first finding of each advisory that `previous` lacks or rates lower, the most severe first.
    pub fn added_since(&self, previous: &Findings) -> Vec<&Finding> {
        let known = BTreeSet::from_iter(previous.iter().map(|finding| (finding.advisory.as_str(), finding.severity)));
        let mut seen = BTreeSet::new();
        let mut added = Vec::new();
        for finding in self.iter() {
            let advisory = finding.advisory.as_str();
            let mut as_severe = known.range((advisory, finding.severity)..=(advisory, Severity::Critical));
            if seen.insert(advisory) && as_severe.next().is_none() {
                added.push(finding);
            }
        }
        added
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn finding(advisory: &str, package: &str, severity: Severity) -> Finding {
        let fields = json!({"advisory": advisory, "package": package, "version": "1", "severity": severity});
        serde_json::from_value(fields).expect("a finding")
    }

    #[test]
    fn order_and_duplicates_do_not_change_the_blob() {
        let low = finding("CVE-2099-1", "a", Severity::Low);
        let critical = finding("CVE-2099-2", "b", Severity::Critical);
        let findings = Findings::new(vec![low.clone(), critical.clone(), low.clone()]).unwrap();
        assert_eq!(findings.as_slice(), [critical.clone(), low.clone()]);
        assert_eq!(findings.counts(), [0, 1, 0, 0, 1]);
        assert_eq!(findings.encode(), Findings::new(vec![critical, low]).unwrap().encode());
        assert_eq!(Findings::decode(&findings.encode()), Ok(findings));
    }

    #[test]
    fn submitted_text_is_escaped_and_only_https_links_remain() {
        let submitted = json!([{
            "advisory": "CVE-2099-1\u{1b}[2J", "package": "a\nb", "version": "1", "severity": "high",
            "title": "é".repeat(1000), "url": "javascript:alert(1)",
        }]);
        let findings: Findings = serde_json::from_value(submitted).unwrap();
        let finding = &findings.as_slice()[0];
        assert_eq!(finding.advisory, r"CVE-2099-1\u{1b}[2J");
        assert_eq!(finding.package, r"a\nb");
        assert_eq!(finding.title.len(), TITLE_BYTES_MAX);
        assert_eq!(finding.url, "");
    }

    #[test]
    fn finding_without_an_advisory_is_refused() {
        assert!(Findings::new(vec![finding("", "a", Severity::Low)]).is_err());
    }

    #[test]
    fn each_new_advisory_is_reported_once() {
        let known = finding("CVE-2099-1", "a", Severity::Low);
        let added = finding("CVE-2099-2", "a", Severity::High);
        let previous = Findings::new(vec![known.clone()]).unwrap();
        let current = Findings::new(vec![known, added.clone(), finding("CVE-2099-2", "b", Severity::High)]).unwrap();
        assert_eq!(current.added_since(&previous), [&added]);
    }

    #[test]
    fn package_url_covers_no_namesake_in_another_or_an_unknown_ecosystem() {
        let with = |purl: &str| Finding { purl: purl.to_owned(), ..finding("CVE-2099-1", "a", Severity::Low) };
        let findings = Findings::new(["", "pkg:npm/a@1", "pkg:pypi/a@1"].map(with).into()).unwrap();
        let covered = findings.iter().map(|finding| finding.is_covered_by("CVE-2099-1", Some("pkg:npm/a")));
        assert_eq!(Vec::from_iter(covered), [false, true, false]);
    }

    #[test]
    fn exception_covers_its_advisory_in_one_package_or_in_all() {
        let finding = finding("CVE-2099-1", "a", Severity::Low);
        assert!(finding.is_covered_by("cve-2099-1", None) && finding.is_covered_by("CVE-2099-1", Some("a")));
        assert!(!finding.is_covered_by("CVE-2099-10", None) && !finding.is_covered_by("CVE-2099-1", Some("b")));
    }

    #[test]
    fn raised_severity_counts_as_added() {
        let rated = |severity| Findings::new(vec![finding("CVE-2099-1", "a", severity)]).unwrap();
        assert_eq!(rated(Severity::Critical).added_since(&rated(Severity::Unknown)).len(), 1);
        assert!(rated(Severity::Low).added_since(&rated(Severity::High)).is_empty());
    }
}
