//! Package URLs, `pkg:TYPE/NAMESPACE/NAME@VERSION?QUALIFIERS#SUBPATH`, compared as `trivy --vex` compares them.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::document::TEXT_BYTES_MAX;

/// As a pattern, it stands for any value of the version and qualifiers that it omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purl {
    /// The type, such as `npm`.
    pub ecosystem: String,
    /// The namespace and the name.
    pub path: String,
    pub version: String,
    pub qualifiers: BTreeMap<String, String>,
}

impl Purl {
    pub fn parse(text: &str) -> Option<Purl> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let text = text.strip_prefix("pkg:").filter(|_| text.len() <= TEXT_BYTES_MAX)?.split('#').next()?;
        let (text, query) = text.split_once('?').unwrap_or((text, ""));
        let (ecosystem, text) = text.trim_start_matches('/').split_once('/')?;
        let (path, version) = text.rsplit_once('@').filter(|(path, _)| !path.is_empty()).unwrap_or((text, ""));
        // An escaped slash is part of a name, and does not end the namespace.
        let path = Vec::from_iter(path.split('/').map(|part| decode(part).replace('/', "%2F"))).join("/");
        let ecosystem = ecosystem.to_ascii_lowercase();
        let path = match ecosystem.as_str() {
            "pypi" => path.to_lowercase().replace('_', "-"),
            "apk" | "bitnami" | "composer" | "deb" | "golang" => path.to_lowercase(),
            _ => path,
        };
        let pairs = query.split('&').filter_map(|pair| pair.split_once('=')).filter(|(_, value)| !value.is_empty());
        let mut qualifiers = BTreeMap::new();
        for (key, value) in pairs {
            if qualifiers.insert(key.to_ascii_lowercase(), decode(value)).is_some() {
                return None;
            }
        }
        Some(Purl { ecosystem, path, version: decode(version), qualifiers })
    }

    /// True if this pattern selects `package`.
    pub fn matches(&self, package: &Purl) -> bool {
        self.ecosystem == package.ecosystem
            && self.path == package.path
            && (self.version.is_empty() || self.version == package.version)
            && self.qualifiers.iter().all(|(key, value)| package.qualifiers.get(key) == Some(value))
    }

    /// True if both patterns may select the same package.
    pub fn overlaps(&self, other: &Purl) -> bool {
        self.ecosystem == other.ecosystem
            && self.path.eq_ignore_ascii_case(&other.path)
            && (self.version.is_empty() || other.version.is_empty() || self.version == other.version)
            && self.qualifiers.iter().all(|(key, value)| other.qualifiers.get(key).is_none_or(|other| other == value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_only_what_it_names() {
        let deb = "pkg:deb/debian/demo@1.0%2Bb1?arch=amd64&distro=debian-12";
        for (pattern, package, expected) in [
            ("pkg:deb/debian/demo", deb, true),
            ("pkg:deb/debian/demo@1.0+b1?arch=amd64#docs", deb, true),
            ("pkg:deb/debian/demo@1.0", deb, false),
            ("pkg:deb/ubuntu/demo", deb, false),
            ("pkg:deb/debian/demo?arch=arm64", deb, false),
            ("pkg:deb/debian/demo?epoch=1", deb, false),
            ("pkg:npm/@team/ui", "pkg:npm/%40team/ui@1", true),
            ("pkg:npm/%40team%2Fui", "pkg:npm/%40team/ui@1", false),
            ("pkg:pypi/Demo_Lib", "pkg:pypi/demo-lib@1", true),
            ("pkg:pypi/demo", "pkg:npm/demo@1", false),
        ] {
            assert_eq!(Purl::parse(pattern).unwrap().matches(&Purl::parse(package).unwrap()), expected, "{pattern}");
        }
    }
}
