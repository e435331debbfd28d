//! Selects the entries of an index by platform.

use domain::Digest;
use serde::Deserialize;

const PART_BYTES_MAX: usize = 32;

/// `OS/ARCHITECTURE[/VARIANT]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Platform {
    pub(crate) fn parse(text: &str) -> Option<Platform> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_valid = |part: &str| (1..=PART_BYTES_MAX).contains(&part.len()) && part.bytes().all(is_allowed);
        let mut parts = text.splitn(3, '/').map(str::to_ascii_lowercase);
        let platform = Platform { os: parts.next()?, architecture: parts.next()?, variant: parts.next() };
        text.splitn(3, '/').all(is_valid).then_some(platform)
    }

    /// Without a variant, all variants match. Indexes often omit the baseline variant.
    pub(crate) fn matches(&self, offered: &Platform) -> bool {
        let baseline = match offered.architecture.as_str() {
            "arm64" => "v8",
            "arm" => "v7",
            _ => "v1",
        };
        (&self.os, &self.architecture) == (&offered.os, &offered.architecture)
            && self.variant.as_deref().is_none_or(|variant| variant == offered.variant.as_deref().unwrap_or(baseline))
    }

    /// Safe to print, although it may come from an upstream.
    pub(crate) fn name(&self) -> String {
        let variant = self.variant.as_ref().map(|variant| format!("/{variant:.32}")).unwrap_or_default();
        domain::text::escape(&format!("{:.32}/{:.32}{variant}", self.os, self.architecture)).into_owned()
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    digest: String,
    pub(crate) platform: Option<Platform>,
    annotations: Option<Annotations>,
}

#[derive(Debug, Deserialize)]
struct Annotations {
    #[serde(rename = "vnd.docker.reference.digest")]
    subject: Option<String>,
}

impl Entry {
    pub(crate) fn digest(&self) -> Option<Digest> {
        Digest::parse(&self.digest).ok()
    }

    /// For an attestation of BuildKit, the platform's image that it describes.
    pub(crate) fn subject(&self) -> Option<Digest> {
        Digest::parse(self.annotations.as_ref()?.subject.as_deref()?).ok()
    }
}

/// Empty for a manifest that is not an index.
pub(crate) fn entries(body: &[u8]) -> serde_json::Result<Vec<Entry>> {
    #[derive(Deserialize)]
    struct Index {
        manifests: Option<Vec<Entry>>,
    }
    Ok(serde_json::from_slice::<Index>(body)?.manifests.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn variant_is_optional_on_both_sides() {
        let matches = |wanted, offered| Platform::parse(wanted).unwrap().matches(&Platform::parse(offered).unwrap());
        assert!(matches("linux/arm64", "linux/arm64/v8") && matches("linux/arm64/v8", "linux/arm64"));
        assert!(!matches("linux/arm/v6", "linux/arm/v7") && !matches("windows/amd64", "linux/amd64"));
    }

    proptest! {
        #[test]
        fn accepted_platforms_print_as_given(text in "[ab/ é]{0,8}") {
            if let Some(platform) = Platform::parse(&text) {
                prop_assert!(platform.matches(&platform) && !text.contains([' ', 'é']));
                prop_assert_eq!(platform.name(), text);
            }
        }
    }
}
