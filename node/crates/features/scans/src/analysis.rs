//! Trivy's analysis of an image, with its layers merged. It is the whole input of matching, so a rescan needs no layer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::document::{self, Error};

/// One of Trivy's objects. Unknown fields are kept, because matching may use them.
pub type Fields = serde_json::Map<String, Value>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Analysis {
    pub os: Fields,
    /// The package repository. For Alpine, its release selects the advisories.
    pub repository: Fields,
    pub os_packages: Vec<Fields>,
    /// By Trivy's type, such as `node-pkg`.
    pub libraries: BTreeMap<String, Vec<Fields>>,
    /// The digest of the database that identified the Java archives. Empty if they were skipped for lack of one, and
    /// `None` if the image has none.
    pub java_database: Option<String>,
}

impl Analysis {
    pub fn encode(&self) -> String {
        json!(self).to_string()
    }

    pub fn decode(text: &str) -> Result<Analysis, Error> {
        document::parse("analysis", text.as_bytes())
    }

    pub fn has_packages(&self) -> bool {
        !self.os_packages.is_empty() || !self.libraries.is_empty()
    }

    /// The analysis as a single layer in Trivy's cache: the members of a JSON object, without the braces.
    pub fn to_cache_members(&self) -> String {
        let file = |packages: &[Fields]| {
            let mut packages = packages.to_vec();
            for package in &mut packages {
                // Without a layer, Trivy searches all packages for each one.
                package.insert("Layer".to_owned(), json!({"Size": 1}));
            }
            json!({"FilePath": "packages", "Packages": packages})
        };
        let mut applications = Vec::new();
        for (kind, packages) in &self.libraries {
            let mut application = file(packages);
            application["Type"] = json!(kind);
            applications.push(application);
        }
        let repository = (!self.repository.is_empty()).then_some(&self.repository);
        let layer = json!({
            "OS": self.os, "Repository": repository,
            "PackageInfos": [file(&self.os_packages)], "Applications": applications,
        });
        let text = layer.to_string();
        text[1..text.len() - 1].to_owned()
    }
}
