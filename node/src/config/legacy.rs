//! Keeps the configuration files of earlier releases working.

use std::path::Path;

use super::keys::Config;
use super::reader::{Diagnostic, Reader};

/// Copies the values of deprecated keys to their replacements, and returns a warning for each such key.
pub(super) fn apply_deprecated(config: &mut Config, reader: &Reader) -> Vec<Diagnostic> {
    let mut warnings = Vec::new();
    if let Some(requests) = config.http.requests_max {
        config.http.pulls_max = config.http.pulls_max.or(Some(requests));
        config.http.pushes_max = config.http.pushes_max.or(Some(requests));
        let problem = "is deprecated; it now limits pulls and pushes separately";
        let remedy = "set http.pulls_max and http.pushes_max instead";
        warnings.push(reader.diagnostic("http.requests_max", problem, remedy));
    }
    if let Some(grace) = config.gc.grace {
        let problem = "is deprecated; it applies only while the cluster's grace period is the default";
        let seconds = grace.as_ms().div_ceil(1000).max(1);
        let remedy = format!("run `cluster-cli policy set / --gc-grace {seconds}s`, then remove the key");
        warnings.push(reader.diagnostic("gc.grace", problem, &remedy));
    }
    warnings
}

/// True if `data` belongs to a member of a cluster without certificates, as every node of the first release is.
pub(super) fn is_member_without_certificates(data: &Path) -> bool {
    data.join("identity").is_file() && data.join("keys").try_exists().is_ok_and(|exists| !exists)
}
