//! What matching needs to know about an image: its operating system and packages, in a canonical form. Layers, paths
//! and times are left out, so images with the same packages have the same package set, and are matched only once.

use serde::{Deserialize, Serialize};

use crate::document::{self, Error, TEXT_BYTES_MAX, printable};

const KIND: &str = "package set";

const PROPERTY_PREFIX: &str = "aquasecurity:trivy:";

/// The properties that say where a package was found. A package set leaves them out.
const LOCATION_PROPERTIES: [&str; 4] = ["FilePath", "LayerDiffID", "LayerDigest", "PkgID"];

/// Trivy's family for the packages of an image that has no release files.
const UNKNOWN_FAMILY: &str = "none";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageSet {
    pub os: Option<OperatingSystem>,
    /// Sorted, without duplicates.
    pub packages: Vec<Package>,
    /// An encoded [`crate::Analysis`], which only workers read. A stored set may have none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub analysis: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatingSystem {
    /// Such as `alpine`.
    pub family: String,
    pub version: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Package {
    /// As in findings: `libssl3`, `@scope/name`, or `group:artifact` for Maven.
    pub name: String,
    pub version: String,
    /// The package URL.
    pub purl: String,
    /// Trivy's properties without their prefix, sorted. A name may repeat.
    pub properties: Vec<(String, String)>,
}

impl Package {
    /// The source package that this one was built from, such as `openssl` for `libssl3`.
    pub fn source(&self) -> Option<&str> {
        self.property("SrcName")
    }

    fn property(&self, name: &str) -> Option<&str> {
        self.properties.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

#[derive(Deserialize)]
struct Sbom {
    #[serde(rename = "bomFormat")]
    format: String,
    components: Option<Vec<Component>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Component {
    #[serde(rename = "type")]
    kind: String,
    group: String,
    name: String,
    version: String,
    purl: String,
    properties: Vec<Property>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Property {
    name: String,
    value: String,
}

impl Component {
    fn to_package(&self) -> Package {
        let text = |value: &str| printable(value, TEXT_BYTES_MAX);
        let name = match self.group.as_str() {
            "" => text(&self.name),
            group if self.purl.starts_with("pkg:maven/") => text(&format!("{group}:{}", self.name)),
            group => text(&format!("{group}/{}", self.name)),
        };
        let mut properties = Vec::new();
        for property in &self.properties {
            let key = property.name.strip_prefix(PROPERTY_PREFIX).filter(|key| !LOCATION_PROPERTIES.contains(key));
            properties.extend(key.map(|key| (text(key), text(&property.value))));
        }
        properties.sort();
        Package { name, version: text(&self.version), purl: text(&self.purl), properties }
    }
}

impl PackageSet {
    /// Reduces an uncompressed CycloneDX document that Trivy wrote.
    pub fn from_sbom(json: &[u8], analysis: String) -> Result<PackageSet, Error> {
        let sbom: Sbom = document::parse("SBOM", json)?;
        if sbom.format != "CycloneDX" {
            return Err(Error::invalid("SBOM", "the format is not CycloneDX"));
        }
        let components = sbom.components.unwrap_or_default();
        document::check_count("SBOM", components.len())?;
        let os = components.iter().find(|component| component.kind == "operating-system").map(|os| OperatingSystem {
            family: printable(&os.name, TEXT_BYTES_MAX),
            version: printable(&os.version, TEXT_BYTES_MAX),
        });
        // System packages lack a URL without a release file. Trivy matches them if a repository names the release.
        let has_release = os.as_ref().is_some_and(|os| os.family != UNKNOWN_FAMILY);
        let matchable = components
            .iter()
            .filter(|component| !component.purl.is_empty() || (has_release && component.kind == "library"));
        let mut packages: Vec<Package> = matchable.map(Component::to_package).collect();
        packages.sort();
        packages.dedup();
        let set = PackageSet { os, packages, analysis };
        // Escaping makes text longer, and what is stored must remain readable.
        document::check_size(&document::to_json(&set), document::BYTES_MAX)?;
        Ok(set)
    }

    /// The blob that nodes store. Its digest identifies the package set.
    pub fn encode(&self) -> Vec<u8> {
        document::compress(&document::to_json(self))
    }

    pub fn decode(blob: &[u8]) -> Result<PackageSet, Error> {
        document::parse(KIND, &document::decompress(blob)?)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn library(name: &str, purl: &str, properties: &[(&str, &str)]) -> Value {
        let property = |(key, value): &(&str, &str)| json!({"name": format!("{PROPERTY_PREFIX}{key}"), "value": value});
        let properties: Vec<Value> = properties.iter().map(property).collect();
        json!({"type": "library", "name": name, "version": "1", "purl": purl, "properties": properties})
    }

    fn os(family: &str, version: &str) -> Value {
        json!({"type": "operating-system", "name": family, "version": version})
    }

    fn set(components: &[Value]) -> PackageSet {
        let sbom = json!({"bomFormat": "CycloneDX", "components": components});
        PackageSet::from_sbom(&document::to_json(&sbom), String::new()).expect("a valid SBOM")
    }

    fn apk(property: (&str, &str)) -> Value {
        library("libdemo", "pkg:apk/alpine/libdemo@1", &[("PkgType", "alpine"), property])
    }

    #[test]
    fn locations_and_order_do_not_change_the_set() {
        let npm = |path| library("demo-js", "pkg:npm/demo-js@1", &[("FilePath", path)]);
        let first = set(&[os("alpine", "3.20"), apk(("LayerDigest", "a")), npm("app")]);
        let second = set(&[npm("srv"), npm("opt"), apk(("LayerDigest", "b")), os("alpine", "3.20")]);
        assert_eq!(first.encode(), second.encode());
        assert_eq!(PackageSet::decode(&first.encode()), Ok(second));
    }

    #[test]
    fn everything_that_matching_uses_changes_the_set() {
        let base = set(&[os("alpine", "3.20"), apk(("SrcName", "demo"))]);
        assert_eq!(base.packages[0].source(), Some("demo"));
        assert_ne!(base, set(&[os("alpine", "3.21"), apk(("SrcName", "demo"))]));
        assert_ne!(base, set(&[os("alpine", "3.20"), apk(("SrcName", "other"))]));
        assert_ne!(set(&[apk(("FutureField", "a"))]), set(&[apk(("FutureField", "b"))]));
        assert_ne!(base.encode(), PackageSet { analysis: "{}".to_owned(), ..base.clone() }.encode());
    }

    #[test]
    fn names_include_their_group() {
        let scoped = json!({"group": "@team", "name": "ui", "purl": "pkg:npm/%40team/ui@1"});
        let maven = json!({"group": "org.demo", "name": "lib", "purl": "pkg:maven/org.demo/lib@1"});
        let names: Vec<String> = set(&[scoped, maven]).packages.into_iter().map(|package| package.name).collect();
        assert_eq!(names, ["@team/ui", "org.demo:lib"]);
    }

    #[test]
    fn system_package_without_a_url_needs_a_known_release() {
        assert!(set(&[os("none", ""), library("libdemo", "", &[])]).packages.is_empty());
        assert_eq!(set(&[os("alpine", "3.20"), library("libdemo", "", &[])]).packages.len(), 1);
    }

    #[test]
    fn other_formats_are_refused() {
        for json in ["", "[]", r#"{"spdxVersion": "SPDX-2.3"}"#, r#"{"bomFormat": "other"}"#] {
            assert!(PackageSet::from_sbom(json.as_bytes(), String::new()).is_err(), "{json}");
        }
    }
}
