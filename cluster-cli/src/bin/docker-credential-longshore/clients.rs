//! Edits `credHelpers` in the configuration files of docker, podman and Helm. All other values keep their exact text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::address::host_of;
use crate::failure::{Failure, Result};
use crate::files::{self, Mode, env_path, in_config_home, in_home};

/// Clients prepend `docker-credential-`.
const HELPER: &str = "longshore";

/// The files to configure. podman and Helm fall back to Docker's file, so theirs matter only if they exist or a
/// variable names them.
pub(crate) fn find_files() -> BTreeSet<PathBuf> {
    let docker = env_path("DOCKER_CONFIG").or_else(|| in_home(".docker"));
    let mut found = BTreeSet::from_iter(docker.map(|directory| directory.join("config.json")));
    let podman_runtime = env_path("XDG_RUNTIME_DIR").map_or_else(
        || format!("/run/containers/{}/auth.json", rustix::process::getuid().as_raw()).into(),
        |directory| directory.join("containers/auth.json"),
    );
    let podman = [Some(podman_runtime), in_config_home("containers/auth.json")];
    let helm = [env_path("HELM_CONFIG_HOME").or_else(|| in_config_home("helm")), in_home("Library/Preferences/helm")];
    let helm = helm.map(|directory| Some(directory?.join("registry/config.json")));
    for (variable, defaults) in [("REGISTRY_AUTH_FILE", podman), ("HELM_REGISTRY_CONFIG", helm)] {
        match env_path(variable) {
            Some(path) => found.extend([path]),
            None => found.extend(defaults.into_iter().flatten().filter(|path| path.exists())),
        }
    }
    found
}

#[derive(Default, Serialize)]
struct ClientConfig {
    #[serde(flatten)]
    others: BTreeMap<String, Box<RawValue>>,
    #[serde(rename = "credHelpers", skip_serializing_if = "BTreeMap::is_empty")]
    helpers: BTreeMap<String, String>,
}

impl ClientConfig {
    fn read(path: &Path) -> Result<ClientConfig> {
        ClientConfig::parse(&files::read(path)?).map_err(|_| {
            let problem = format!("{} was not changed, because it is not a valid JSON configuration", path.display());
            Failure::new(problem, "repair the file")
        })
    }

    fn parse(text: &str) -> serde_json::Result<ClientConfig> {
        if text.trim().is_empty() {
            return Ok(ClientConfig::default());
        }
        let mut others: BTreeMap<String, Box<RawValue>> = serde_json::from_str(text)?;
        let helpers = others.remove("credHelpers").map_or(Ok(None), |raw| serde_json::from_str(raw.get()))?;
        Ok(ClientConfig { others, helpers: helpers.unwrap_or_default() })
    }

    /// With a `credsStore`, Docker still lists the host in `auths`.
    fn has_password(&self, host: &str) -> bool {
        let auths = self.others.get("auths").and_then(|raw| serde_json::from_str(raw.get()).ok());
        auths.is_some_and(|auths: BTreeMap<String, &RawValue>| auths.keys().any(|key| host_of(key) == host))
    }

    /// Only the host that the user named may hide a saved password, which stays in the file.
    fn add(&mut self, host: &str, is_named: bool) -> std::result::Result<(), String> {
        match self.helpers.get(host) {
            Some(helper) if helper == HELPER => {}
            Some(helper) => return Err(format!("the credential helper `{helper}`")),
            None if !is_named && self.has_password(host) => return Err("a saved login".to_owned()),
            None => self.helpers.extend([(host.to_owned(), HELPER.to_owned())]),
        }
        Ok(())
    }
}

/// Adds entries for `hosts`, of which the user named the first, and removes this helper's entries for `obsolete`.
/// Returns false if an existing entry for the first host is in the way.
pub(crate) fn configure(path: &Path, hosts: &[&str], obsolete: &[&str]) -> Result<bool> {
    let mut config = ClientConfig::read(path)?;
    let before = config.helpers.clone();
    config.helpers.retain(|host, helper| helper != HELPER || !obsolete.contains(&host.as_str()));
    let mut is_configured = true;
    for (index, host) in hosts.iter().enumerate() {
        if let Err(existing) = config.add(host, index == 0) {
            let problem = format!("{} already has {existing} for {host}, which stays in use", path.display());
            Failure::new(problem, format!(r#"to switch, set "{host}": "{HELPER}" in its "credHelpers""#)).warn();
            is_configured &= index > 0;
        }
    }
    if config.helpers != before {
        files::write_json(path, &config, Mode::Unchanged)?;
    }
    Ok(is_configured)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use serde_json::{Value, json};

    use super::*;

    fn edit(text: &str, hosts: &[&str], obsolete: &[&str]) -> (Option<bool>, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        (configure(file.path(), hosts, obsolete).ok(), fs::read_to_string(&file).unwrap())
    }

    fn helpers(text: &str) -> Value {
        serde_json::from_str::<Value>(text).unwrap()["credHelpers"].take()
    }

    #[test]
    fn other_settings_keep_their_text() {
        let value = r#"{"z": 123456789012345678901234567890, "a": 1.10}"#;
        let (_, text) = edit(&format!(r#"{{"plugins": {value}, "credHelpers": null}}"#), &["a"], &[]);
        assert!(text.contains(value), "{text}");
        assert_eq!(helpers(&text), json!({"a": HELPER}));
    }

    #[test]
    fn other_helpers_are_neither_replaced_nor_removed() {
        let before = r#"{"credHelpers": {"a": "pass", "b": "pass"}}"#;
        assert_eq!(edit(before, &["a"], &["b"]), (Some(false), before.to_owned()));
    }

    #[test]
    fn only_the_named_host_hides_a_saved_password() {
        let (_, text) = edit(r#"{"auths": {"a": {"auth": "eDp5"}, "https://b/v1/": {}}}"#, &["a", "b", "c"], &[]);
        assert_eq!(helpers(&text), json!({"a": HELPER, "c": HELPER}));
        assert!(text.contains("eDp5"));
    }

    #[test]
    fn invalid_file_is_left_alone() {
        for before in ["{", "[]", r#"{"credHelpers": []}"#] {
            assert_eq!(edit(before, &["a"], &[]), (None, before.to_owned()));
        }
    }

    #[test]
    fn symbolic_link_and_permissions_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let (link, target) = (directory.path().join("link"), directory.path().join("target"));
        fs::write(&target, "").unwrap();
        fs::set_permissions(&target, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("target", &link).unwrap();
        configure(&link, &["a"], &[]).unwrap();
        assert_eq!(helpers(&fs::read_to_string(&target).unwrap()), json!({"a": HELPER}));
        assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o640);
    }
}
