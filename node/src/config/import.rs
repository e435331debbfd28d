//! Checks the `import` keys, and derives the permitted buckets from them.

use blobs::BucketConfig;

use super::keys::{Config, Import};
use super::reader::{Diagnostic, Reader};

impl Import {
    pub(crate) fn bucket_configs(&self) -> Vec<BucketConfig> {
        let config = |url: &String| {
            Some(BucketConfig {
                section: "import",
                url: url.clone(),
                endpoint: Some(self.bucket_endpoint.clone()?.0),
                credentials: Some(self.bucket_credentials.clone()?),
                region: self.bucket_region.clone(),
                ca_file: self.bucket_ca_file.clone(),
                profile: self.bucket_profile.clone(),
                virtual_hosted: self.bucket_virtual_hosted,
                ..BucketConfig::default()
            })
        };
        self.buckets.0.iter().filter_map(config).collect()
    }
}

/// An import never borrows the node's own identity at the object store.
pub(super) fn rules(Config { import, .. }: &Config, reader: &Reader) -> Vec<Diagnostic> {
    let keys = [
        ("import.bucket_endpoint", import.bucket_endpoint.is_none(), "set it to the object store's URL"),
        ("import.bucket_credentials", import.bucket_credentials.is_none(), "set it to a file with read-only keys"),
    ];
    let missing = keys.into_iter().filter(|(_, is_unset, _)| *is_unset && !import.buckets.0.is_empty());
    missing.map(|(key, _, remedy)| reader.diagnostic("import.buckets", format!("needs {key}"), remedy)).collect()
}

/// For `config check`. A running node reports these problems when an import starts.
pub(super) fn check_files(config: &Config, reader: &Reader) -> Option<Diagnostic> {
    let reason = config.import.bucket_configs().iter().find_map(|bucket| bucket.check().err())?;
    let remedy = "correct the import.bucket keys or the files they refer to";
    Some(reader.diagnostic("import.buckets", reason, remedy))
}
