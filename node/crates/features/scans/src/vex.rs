//! Reads the statements of an OpenVEX document that can become exceptions.

use std::collections::BTreeMap;

use domain::Digest;
use percent_encoding::percent_decode_str;
use serde::Deserialize;

use crate::document::{self, Error, TEXT_BYTES_MAX, printable};
use crate::findings::ADVISORY_BYTES_MAX;

const KIND: &str = "OpenVEX document";

/// The most combinations of advisory, product and subcomponent in one document.
pub const STATEMENTS_MAX: usize = 10_000;

const REASON_BYTES_MAX: usize = 500;

/// What a statement is about. A field that is `None` does not narrow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// The image's repository without the registry's host, or only its last component if the document has no more.
    pub repository: Option<String>,
    pub digest: Option<Digest>,
    /// Named as in findings.
    pub package: Option<String>,
}

/// A claim that an advisory does not apply to a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub advisory: String,
    pub subject: Subject,
    /// The status, with the justification and impact statement.
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vex {
    /// The latest statement about each advisory and subject, if it is `not_affected` or `fixed`.
    pub statements: Vec<Statement>,
    /// What was left out, and why.
    pub skipped: Vec<String>,
}

#[derive(Deserialize)]
struct RawDocument {
    #[serde(rename = "@context")]
    context: String,
    #[serde(default)]
    timestamp: String,
    statements: Vec<RawStatement>,
}

#[derive(Deserialize)]
struct RawStatement {
    vulnerability: Vulnerability,
    status: String,
    #[serde(default)]
    products: Vec<Product>,
    #[serde(default)]
    subcomponents: Vec<Product>,
    timestamp: Option<String>,
    justification: Option<String>,
    impact_statement: Option<String>,
}

/// Before version 0.2, vulnerabilities and products were strings.
#[derive(Deserialize)]
#[serde(untagged)]
enum Vulnerability {
    Name(String),
    Object { name: String },
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Product {
    Id(String),
    Object {
        #[serde(rename = "@id", default)]
        id: String,
        #[serde(default)]
        identifiers: BTreeMap<String, String>,
        #[serde(default)]
        subcomponents: Vec<Product>,
    },
}

impl Product {
    fn id(&self) -> &str {
        match self {
            Product::Id(id) => id,
            Product::Object { id, identifiers, .. } => identifiers.get("purl").unwrap_or(id),
        }
    }

    fn subcomponents(&self) -> &[Product] {
        match self {
            Product::Id(_) => &[],
            Product::Object { subcomponents, .. } => subcomponents,
        }
    }
}

impl RawStatement {
    fn advisory(&self) -> String {
        let (Vulnerability::Name(name) | Vulnerability::Object { name }) = &self.vulnerability;
        printable(name, ADVISORY_BYTES_MAX)
    }

    fn reason(&self) -> String {
        let parts = [Some(self.status.as_str()), self.justification.as_deref(), self.impact_statement.as_deref()];
        printable(&parts.into_iter().flatten().collect::<Vec<_>>().join(": "), REASON_BYTES_MAX)
    }

    /// One subject per product and subcomponent, or the id that is not understood.
    fn subjects(&self) -> Vec<Result<Subject, &str>> {
        if self.products.is_empty() {
            return vec![Ok(Subject::default())];
        }
        let mut subjects = Vec::new();
        for product in &self.products {
            let subject = parse_purl(product.id()).ok_or(product.id());
            let parts: Vec<&Product> = product.subcomponents().iter().chain(&self.subcomponents).collect();
            if parts.is_empty() {
                subjects.push(subject.clone());
            }
            for part in parts {
                let package = parse_purl(part.id()).and_then(|part| part.package).ok_or(part.id());
                subjects.push(subject.clone().and_then(|subject| Ok(Subject { package: Some(package?), ..subject })));
            }
            if subjects.len() > STATEMENTS_MAX {
                break;
            }
        }
        subjects
    }
}

/// Reads `pkg:TYPE/NAMESPACE/NAME@VERSION?QUALIFIERS#SUBPATH` as an image or a package.
fn parse_purl(purl: &str) -> Option<Subject> {
    let decode = |text: &str| printable(&percent_decode_str(text).decode_utf8_lossy(), TEXT_BYTES_MAX);
    let purl = purl.strip_prefix("pkg:")?.split('#').next()?;
    let (path, qualifiers) = purl.split_once('?').unwrap_or((purl, ""));
    let (kind, path) = path.split_once('/')?;
    let (name, version) = path.rsplit_once('@').filter(|(name, _)| !name.is_empty()).unwrap_or((path, ""));
    let name = decode(name);
    let package = match kind {
        "oci" | "docker" => {
            let url = qualifiers.split('&').find_map(|pair| pair.strip_prefix("repository_url=")).map(decode);
            let path = url.as_deref().and_then(|url| url.split_once('/')).map(|(_host, path)| path.to_owned());
            let digest = if version.is_empty() { None } else { Some(Digest::parse(&decode(version)).ok()?) };
            return Some(Subject { repository: Some(path.unwrap_or(name)), digest, package: None });
        }
        // The namespace is the distribution.
        "apk" | "deb" | "rpm" => name.rsplit('/').next()?.to_owned(),
        "maven" => name.replace('/', ":"),
        _ => name,
    };
    Some(Subject { package: Some(package), ..Subject::default() })
}

impl Vex {
    pub fn parse(json: &[u8]) -> Result<Vex, Error> {
        let mut raw: RawDocument = document::parse(KIND, json)?;
        if !raw.context.starts_with("https://openvex.dev/ns") {
            return Err(Error::invalid(KIND, "@context is not that of OpenVEX"));
        }
        let issued = raw.timestamp;
        raw.statements.sort_by_cached_key(|next| crate::time::parse_ms(next.timestamp.as_ref().unwrap_or(&issued)));
        let mut vex = Vex::default();
        let mut latest = BTreeMap::new();
        for statement in &raw.statements {
            let advisory = statement.advisory();
            for subject in statement.subjects() {
                match subject {
                    Ok(subject) => {
                        latest.insert((advisory.clone(), subject), statement);
                    }
                    Err(id) => vex.skipped.push(format!(
                        "{advisory}: `{}` is not the package URL of an image or a package",
                        printable(id, REASON_BYTES_MAX)
                    )),
                }
            }
            if latest.len() + vex.skipped.len() > STATEMENTS_MAX {
                return Err(Error::invalid(KIND, format!("it has more than {STATEMENTS_MAX} statements; split it")));
            }
        }
        for ((advisory, subject), statement) in latest {
            match statement.status.as_str() {
                "not_affected" | "fixed" => {
                    vex.statements.push(Statement { advisory, subject, reason: statement.reason() });
                }
                "affected" | "under_investigation" => {
                    vex.skipped.push(format!("{advisory}: the status is {}", statement.status));
                }
                other => return Err(Error::invalid(KIND, format!("{advisory} has the unknown status `{other}`"))),
            }
        }
        Ok(vex)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(statements: Value) -> Result<Vex, Error> {
        let context = "https://openvex.dev/ns/v0.2.0";
        let vex = json!({"@context": context, "timestamp": "2026-01-02T00:00:00Z", "statements": statements});
        Vex::parse(&document::to_json(&vex))
    }

    #[test]
    fn products_and_subcomponents_narrow_a_statement() {
        let digest = domain::Algorithm::Sha256.digest(b"image");
        let image = format!("pkg:oci/api@sha256%3A{}?repository_url=registry.test%2Fteam%2Fapi", digest.hex());
        let vex = parse(json!([{
            "vulnerability": {"name": "CVE-2099-1"}, "status": "not_affected", "justification": "component_not_present",
            "products": [{"@id": image, "subcomponents": [{"@id": "pkg:apk/alpine/libdemo@1.0-r0"}]}],
        }]));
        let package = Some("libdemo".to_owned());
        let subject = Subject { repository: Some("team/api".to_owned()), digest: Some(digest), package };
        let reason = "not_affected: component_not_present".to_owned();
        assert_eq!(vex.unwrap().statements, [Statement { advisory: "CVE-2099-1".to_owned(), subject, reason }]);
    }

    #[test]
    fn packages_are_named_as_in_findings() {
        for (purl, name) in [
            ("pkg:npm/%40team/ui@1.0.0", "@team/ui"),
            ("pkg:npm/@team/ui", "@team/ui"),
            ("pkg:maven/org.demo/lib@1?type=jar", "org.demo:lib"),
            ("pkg:golang/demo.test/lib@v1#sub", "demo.test/lib"),
        ] {
            assert_eq!(parse_purl(purl).unwrap().package.as_deref(), Some(name));
        }
    }

    #[test]
    fn later_statement_replaces_an_earlier_one_and_unknown_products_widen_nothing() {
        let vex = parse(json!([
            {"vulnerability": "CVE-2099-1", "status": "affected", "products": ["pkg:npm/a"]},
            {"vulnerability": "CVE-2099-1", "status": "fixed", "products": ["pkg:npm/a"],
             "timestamp": "2026-01-01T00:00:00Z"},
            {"vulnerability": "CVE-2099-2", "status": "fixed", "products": ["https://products.test/a"]},
        ]))
        .unwrap();
        assert!(vex.statements.is_empty());
        assert_eq!(vex.skipped.len(), 2);
    }

    #[test]
    fn other_documents_and_unknown_statuses_are_refused() {
        assert!(Vex::parse(br#"{"@context": "https://other.test", "statements": []}"#).is_err());
        assert!(parse(json!([{"vulnerability": "CVE-2099-1", "status": "ignored"}])).is_err());
    }
}
