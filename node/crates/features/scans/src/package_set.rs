//! What matching needs to know about an image: its operating system and packages, in a canonical form. Layers, paths
//! and times are left out, so images with the same packages have the same package set, and are matched only once.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::document::{self, Error, TEXT_BYTES_MAX, printable};

const KIND: &str = "package set";

const PROPERTY_PREFIX: &str = "aquasecurity:trivy:";

/// The properties that say where a package was found. All others are kept, because matching may use them.
const LOCATION_PROPERTIES: [&str; 4] = ["FilePath", "LayerDiffID", "LayerDigest", "PkgID"];

/// Trivy's family for the packages of an image that has no release files.
const UNKNOWN_FAMILY: &str = "none";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageSet {
    pub os: Option<OperatingSystem>,
    /// Sorted, without duplicates.
    pub packages: Vec<Package>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatingSystem {
    /// Such as `alpine`.
    pub family: String,
    pub version: String,
}

impl OperatingSystem {
    /// Alpine's development branch has the next release's number, and its advisories are filed under "edge".
    pub fn advisory_version(&self) -> &str {
        if self.family == "alpine" && self.version.contains("_alpha") { "edge" } else { self.version.as_str() }
    }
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
    pub fn from_sbom(json: &[u8]) -> Result<PackageSet, Error> {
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
        // Trivy cannot match a component without a package URL.
        let matchable = components.iter().filter(|component| !component.purl.is_empty());
        let mut packages: Vec<Package> = matchable.map(Component::to_package).collect();
        packages.sort();
        packages.dedup();
        let set = PackageSet { os, packages };
        // Escaping makes text longer, and what is stored must remain readable.
        if document::to_json(&set).len() > document::BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(set)
    }

    /// The blob that nodes store. Its digest identifies the package set.
    pub fn encode(&self) -> Vec<u8> {
        document::compress(&document::to_json(self))
    }

    pub fn decode(blob: &[u8]) -> Result<PackageSet, Error> {
        document::parse(KIND, &document::decompress(blob)?)
    }

    /// Why the packages of the operating system are missing from this set, if they are.
    pub fn missing_os_packages(&self) -> Option<String> {
        let os = self.os.as_ref()?;
        if os.family == UNKNOWN_FAMILY {
            return Some("the image has system packages, but no release file such as /etc/os-release".to_owned());
        }
        let has_packages = self.packages.iter().any(|package| self.is_os_package(package));
        (!has_packages).then(|| format!("the image is based on {}, but has no package database", os.family))
    }

    fn is_os_package(&self, package: &Package) -> bool {
        self.os.as_ref().is_some_and(|os| package.property("PkgType") == Some(os.family.as_str()))
    }

    /// A CycloneDX document for `trivy sbom`.
    pub fn to_sbom(&self) -> Vec<u8> {
        let mut components = Vec::new();
        let mut os_packages = Vec::new();
        for (index, package) in self.packages.iter().enumerate() {
            let property = |(key, value): &(String, String)| -> Value {
                json!({"name": format!("{PROPERTY_PREFIX}{key}"), "value": value})
            };
            let properties: Vec<Value> = package.properties.iter().map(property).collect();
            components.push(json!({
                "bom-ref": index.to_string(), "type": "library", "name": package.name, "version": package.version,
                "purl": package.purl, "properties": properties,
            }));
            if self.is_os_package(package) {
                os_packages.push(index.to_string());
            }
        }
        let mut dependencies = Vec::new();
        if let Some(os) = &self.os {
            let version = os.advisory_version();
            components
                .push(json!({"bom-ref": "os", "type": "operating-system", "name": os.family, "version": version}));
            dependencies.push(json!({"ref": "os", "dependsOn": os_packages}));
        }
        document::to_json(&json!({
            "bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1,
            "components": components, "dependencies": dependencies,
        }))
    }
}

#[cfg(test)]
mod tests {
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
        PackageSet::from_sbom(&document::to_json(&sbom)).expect("a valid SBOM")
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
        assert_eq!(PackageSet::from_sbom(&base.to_sbom()), Ok(base));
    }

    #[test]
    fn names_include_their_group() {
        let scoped = json!({"group": "@team", "name": "ui", "purl": "pkg:npm/%40team/ui@1"});
        let maven = json!({"group": "org.demo", "name": "lib", "purl": "pkg:maven/org.demo/lib@1"});
        let names: Vec<String> = set(&[scoped, maven]).packages.into_iter().map(|package| package.name).collect();
        assert_eq!(names, ["@team/ui", "org.demo:lib"]);
    }

    #[test]
    fn system_without_release_files_or_package_database_is_noticed() {
        let npm = library("demo-js", "pkg:npm/demo-js@1", &[]);
        assert!(set(&[os("none", ""), library("libdemo", "", &[]), npm.clone()]).missing_os_packages().is_some());
        assert!(set(&[os("alpine", "3.20"), npm.clone()]).missing_os_packages().is_some());
        assert_eq!(set(&[os("alpine", "3.20"), apk(("SrcName", "demo"))]).missing_os_packages(), None);
        assert_eq!(set(&[npm]).missing_os_packages(), None);
    }

    #[test]
    fn other_formats_are_refused() {
        for json in ["", "[]", r#"{"spdxVersion": "SPDX-2.3"}"#, r#"{"bomFormat": "other"}"#] {
            assert!(PackageSet::from_sbom(json.as_bytes()).is_err(), "{json}");
        }
    }
}
