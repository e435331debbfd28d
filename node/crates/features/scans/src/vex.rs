//! Reads the statements of an OpenVEX document that can become exceptions.
//!
//! An exception must never cover more than `trivy --vex` hides, so a statement that none can express is skipped.

use std::collections::BTreeMap;

use domain::Digest;
use serde::Deserialize;

use crate::document::{self, Error, printable};
use crate::findings::ADVISORY_BYTES_MAX;
use crate::purl::Purl;

const KIND: &str = "OpenVEX document";

/// The most combinations of advisory, product and subcomponent in one document.
pub const STATEMENTS_MAX: usize = 10_000;

const REASON_BYTES_MAX: usize = 500;

/// What a statement is about. A field that is `None` does not narrow it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The image's repository with the registry's host, or only its last component if the document has no more.
    pub repository: Option<String>,
    pub digest: Option<Digest>,
    /// A package URL.
    pub package: Option<String>,
}

/// A claim about whether an advisory applies to a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub advisory: String,
    pub subject: Subject,
    /// The status, with the justification and impact statement.
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vex {
    /// Those that are `not_affected` or `fixed`, unless another one overrides them.
    pub statements: Vec<Statement>,
    /// Those that are `affected` or `under_investigation`.
    pub affected: Vec<Statement>,
    /// What was left out, and why.
    pub skipped: Vec<String>,
}

#[derive(Deserialize)]
struct RawDocument {
    #[serde(rename = "@context")]
    context: String,
    timestamp: Option<String>,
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
    Object {
        name: String,
        #[serde(rename = "@id")]
        id: Option<String>,
        aliases: Option<Vec<String>>,
    },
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
    /// Never empty.
    fn ids(&self) -> Vec<&str> {
        match self {
            Product::Id(id) => vec![id.as_str()],
            Product::Object { id, identifiers, .. } => match identifiers.get("purl") {
                Some(purl) if id.starts_with("pkg:") && id != purl => vec![id.as_str(), purl.as_str()],
                purl => vec![purl.unwrap_or(id).as_str()],
            },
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
    fn name(&self) -> &str {
        let (Vulnerability::Name(name) | Vulnerability::Object { name, .. }) = &self.vulnerability;
        name
    }

    fn advisories(&self) -> Vec<String> {
        let mut names = vec![self.name()];
        if let Vulnerability::Object { id, aliases, .. } = &self.vulnerability {
            names.extend(aliases.iter().flatten().chain(id).map(String::as_str).filter(|id| !id.contains('/')));
        }
        names.into_iter().map(|name| printable(name, ADVISORY_BYTES_MAX)).collect()
    }

    fn is_affected(&self) -> bool {
        matches!(self.status.as_str(), "affected" | "under_investigation")
    }

    fn reason(&self) -> String {
        let parts = [Some(self.status.as_str()), self.justification.as_deref(), self.impact_statement.as_deref()];
        printable(&parts.into_iter().flatten().collect::<Vec<_>>().join(": "), REASON_BYTES_MAX)
    }

    /// The ids of each product and subcomponent. A statement without a product gives one empty id.
    fn targets(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let targets = self.products.iter().flat_map(move |product| {
            // Trivy ignores the statement's own list, so that list may only make an exception narrower.
            let has_own_list = product.subcomponents().is_empty() && !self.is_affected();
            let parts = if has_own_list { self.subcomponents.as_slice() } else { product.subcomponents() };
            product.ids().into_iter().flat_map(move |id| {
                let with_parts = parts.iter().flat_map(Product::ids).map(move |part| (id, Some(part)));
                with_parts.chain(parts.is_empty().then_some((id, None)))
            })
        });
        targets.chain(self.products.is_empty().then_some(("", None)))
    }
}

/// What a statement says about one product and subcomponent.
struct Assertion<'a> {
    statement: &'a RawStatement,
    at_ms: u64,
    reason: String,
    product_id: &'a str,
    product: Option<Purl>,
    part_id: Option<&'a str>,
    part: Option<Purl>,
}

impl Assertion<'_> {
    /// Trivy orders statements by the vulnerability's name before their time, which matters with aliases.
    fn overrides(&self, other: &Assertion<'_>) -> bool {
        self.statement.is_affected()
            && self.product.as_ref().zip(other.product.as_ref()).is_some_and(|(own, other)| own.overlaps(other))
            && self.part.as_ref().zip(other.part.as_ref()).is_none_or(|(own, other)| own.overlaps(other))
            && (self.at_ms >= other.at_ms || self.statement.name() > other.statement.name())
    }

    /// Fails with the reason why no exception can express it.
    fn subject(&self) -> Result<Subject, &'static str> {
        let product = self.product.as_ref().ok_or("the statement needs a product with a package URL")?;
        match (product.ecosystem.as_str(), self.part_id) {
            (_, Some(_)) if self.part.is_none() => Err("a subcomponent has no package URL"),
            ("oci", part) => Ok(Subject { package: part.map(str::to_owned), ..image_subject(product)? }),
            ("docker", _) => Err("name the image with pkg:oci"),
            (_, None) => Ok(Subject { package: Some(self.product_id.to_owned()), ..Subject::default() }),
            (_, Some(_)) => Err("other packages may use the same subcomponent; name the image as the product"),
        }
    }
}

fn image_subject(Purl { path, version, qualifiers, .. }: &Purl) -> Result<Subject, &'static str> {
    let url = qualifiers.get("repository_url");
    if qualifiers.len() > usize::from(url.is_some()) {
        return Err("an image may only have the qualifier repository_url; name a platform or a tag by its digest");
    }
    if path.contains('/') || url.is_some_and(|url| !url.ends_with(&format!("/{path}"))) {
        return Err("the image's name must be the last component of its repository");
    }
    let digest = (!version.is_empty()).then(|| Digest::parse(version)).transpose();
    let digest = digest.map_err(|_| "the image's version must be a digest")?;
    Ok(Subject { repository: Some(printable(url.unwrap_or(path), REASON_BYTES_MAX)), digest, package: None })
}

impl RawDocument {
    /// By advisory.
    fn assertions(&self) -> Result<BTreeMap<String, Vec<Assertion<'_>>>, Error> {
        let mut assertions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut count = 0;
        for statement in &self.statements {
            let invalid = |problem: &str| Error::invalid(KIND, format!("{} has {problem}", statement.name()));
            if !statement.is_affected() && !matches!(statement.status.as_str(), "not_affected" | "fixed") {
                return Err(invalid(&format!("the unknown status `{}`", statement.status)));
            }
            // Go writes a missing time as the year 1.
            let time = statement.timestamp.iter().chain(&self.timestamp).find(|time| !time.starts_with("0001-"));
            let at_ms = time.map_or(Some(0), |time| domain::calendar::parse_rfc3339(time));
            let at_ms = at_ms.ok_or_else(|| invalid("a timestamp that is not in RFC 3339 format"))?;
            let reason = statement.reason();
            for advisory in statement.advisories() {
                let of_advisory = assertions.entry(advisory).or_default();
                for (product_id, part_id) in statement.targets() {
                    count += 1;
                    if count > STATEMENTS_MAX {
                        let problem = format!("it has more than {STATEMENTS_MAX} statements; split it");
                        return Err(Error::invalid(KIND, problem));
                    }
                    let product = Purl::parse(product_id);
                    let part = part_id.and_then(Purl::parse);
                    let reason = reason.clone();
                    of_advisory.push(Assertion { statement, at_ms, reason, product_id, product, part_id, part });
                }
            }
        }
        Ok(assertions)
    }
}

impl Vex {
    pub fn parse(json: &[u8]) -> Result<Vex, Error> {
        let raw: RawDocument = document::parse(KIND, json)?;
        if !raw.context.starts_with("https://openvex.dev/ns") {
            return Err(Error::invalid(KIND, "@context is not that of OpenVEX"));
        }
        let mut vex = Vex::default();
        for (advisory, mut assertions) in raw.assertions()? {
            assertions.sort_by_key(|assertion| assertion.at_ms);
            for next in &assertions {
                let statement =
                    |subject| Statement { advisory: advisory.clone(), subject, reason: next.reason.clone() };
                let problem = match next.subject() {
                    subject if next.statement.is_affected() => {
                        vex.affected.extend(subject.ok().map(statement));
                        format!("the status is {}", next.statement.status)
                    }
                    Err(problem) => problem.to_owned(),
                    Ok(_) if assertions.iter().any(|other| other.overrides(next)) => {
                        "another statement overrides all or part of it".to_owned()
                    }
                    Ok(subject) => {
                        vex.statements.push(statement(subject));
                        continue;
                    }
                };
                let skipped = format!("{advisory} in `{:.200}`: {problem}", next.product_id);
                vex.skipped.push(printable(&skipped, document::TEXT_BYTES_MAX));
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
        let package = Some("pkg:apk/alpine/libdemo@1.0-r0".to_owned());
        let subject = Subject { repository: Some("registry.test/team/api".to_owned()), digest: Some(digest), package };
        let reason = "not_affected: component_not_present".to_owned();
        assert_eq!(vex.unwrap().statements, [Statement { advisory: "CVE-2099-1".to_owned(), subject, reason }]);
    }

    #[test]
    fn statement_that_no_exception_can_express_is_skipped() {
        for products in [
            json!([]),
            json!(["https://products.test/a"]),
            json!(["pkg:docker/api"]),
            json!(["pkg:oci/team/api"]),
            json!(["pkg:oci/api@v1"]),
            json!(["pkg:oci/api?arch=arm64"]),
            json!(["pkg:oci/web?repository_url=registry.test/team/api"]),
            json!([{"@id": "pkg:oci/api", "subcomponents": ["a"]}]),
            json!([{"@id": "pkg:npm/other", "subcomponents": ["pkg:npm/a"]}]),
        ] {
            let vex = parse(json!([{"vulnerability": "CVE-2099-1", "status": "fixed", "products": products}])).unwrap();
            assert!(vex.statements.is_empty() && vex.skipped.len() == 1, "{products}");
        }
    }

    #[test]
    fn overlapping_statement_overrides_unless_it_is_earlier() {
        for (affected, day, expected) in [("a@1", 1, 1), ("a@1", 2, 0), ("a", 3, 0), ("a?x=y", 3, 0), ("a@2", 3, 1)] {
            let vex = parse(json!([
                {"vulnerability": "CVE-2099-1", "status": "affected", "products": [format!("pkg:npm/{affected}")],
                 "timestamp": format!("2026-01-0{day}T00:00:00Z")},
                {"vulnerability": "CVE-2099-1", "status": "fixed", "products": ["pkg:npm/a@1"]},
            ]));
            assert_eq!(vex.unwrap().statements.len(), expected, "{affected} {day}");
        }
    }

    #[test]
    fn other_documents_and_unknown_statuses_are_refused() {
        assert!(Vex::parse(br#"{"@context": "https://other.test", "statements": []}"#).is_err());
        assert!(parse(json!([{"vulnerability": "CVE-2099-1", "status": "ignored"}])).is_err());
    }
}
