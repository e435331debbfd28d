//! The operator's private configuration directory. It holds one private key for all clusters, and each known cluster's
//! CA certificate, node keys and endpoints. It also holds the logins of registry accounts.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use domain::KeyId;
use domain::token::OidcLoginToken;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};
use tls::{Key, PeerClient, PeerCredentials, PeerTrust, TrustAnchor, VerifiedServer};

use crate::failure::{Failure, describe_io_error};

const KEY_FILE: &str = "key.pem";
const CLUSTERS_DIRECTORY: &str = "clusters";
/// Each cluster has a file with its CA certificate, and a file with its node key ids, one per line.
const CA_EXTENSION: &str = "der";
const NODES_EXTENSION: &str = "nodes";
/// Extension of the file with the operator's OIDC login settings for a cluster.
const OIDC_LOGIN_EXTENSION: &str = "login";
/// Extension of the file with a cluster's peer addresses, one per line.
const ENDPOINTS_EXTENSION: &str = "endpoints";
/// Extension of the file with node keys whose removal no majority confirmed, and for how long they stay trusted.
const FORMER_NODES_EXTENSION: &str = "former";
const FORMER_NODES_TTL: Duration = Duration::from_hours(30 * 24);
/// The file with the id of the cluster that commands go to by default.
const CURRENT_CLUSTER_FILE: &str = "current";
/// The file with the URL of a registry. While it exists, commands go there instead.
const CURRENT_REGISTRY_FILE: &str = "current-registry";
const REGISTRIES_DIRECTORY: &str = "registries";

/// How an account logs in to one registry. It can hold a secret, so it does not implement `Debug`.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct AccountLogin {
    pub(crate) ca_pem: String,
    pub(crate) source: SecretSource,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SecretSource {
    Anonymous,
    /// What `docker login` or `podman login` has saved, if anything.
    #[default]
    Docker,
    /// The login of `docker-credential-longshore`.
    SingleSignOn,
    Saved {
        username: String,
        secret: String,
    },
    /// A shell command that prints the secret.
    Command {
        username: String,
        command: String,
    },
}

pub(crate) fn env_path(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// The configuration directory, readable only by its owner.
#[derive(Clone, Debug)]
pub(crate) struct ConfigDirectory(PathBuf);

impl ConfigDirectory {
    /// Uses `$LONGSHORE_HOME`, `$XDG_CONFIG_HOME/longshore` or `~/.config/longshore`, in that order.
    pub(crate) fn find() -> Result<ConfigDirectory, Failure> {
        let found = env_path("LONGSHORE_HOME")
            .or_else(|| env_path("XDG_CONFIG_HOME").map(|folder| folder.join("longshore")))
            .or_else(|| env_path("HOME").map(|folder| folder.join(".config/longshore")));
        let hint = "set LONGSHORE_HOME to a private directory";
        found
            .map(ConfigDirectory)
            .ok_or_else(|| Failure::failed("cannot find a home directory for the operator key", hint))
    }

    pub(crate) fn load_or_create_key(&self) -> Result<Key, Failure> {
        let file = self.0.join(KEY_FILE);
        match fs::read_to_string(&file) {
            Ok(text) => Key::from_pem(&text).map_err(|error| {
                let hint = "move the file away to generate a new key, then log in again";
                Failure::failed(format!("{} does not contain a valid private key: {error}", file.display()), hint)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = Key::generate();
                self.write_atomically(&file, key.to_pem().as_bytes())?;
                // Reread the file, because a concurrent process may have written its own key.
                fs::read_to_string(&file).ok().and_then(|text| Key::from_pem(&text).ok()).map_or(Ok(key), Ok)
            }
            Err(error) => Err(file_error(&file, &error)),
        }
    }

    /// Saves a cluster's trust anchors: its CA certificate and its node keys. The node keys remain valid across a CA
    /// rotation.
    pub(crate) fn save_trust_anchors(&self, cluster: &str, ca: &[u8], keys: &[KeyId]) -> Result<(), Failure> {
        let keys: String = keys.iter().map(|key| format!("{key}\n")).collect();
        for (kind, bytes) in [(NODES_EXTENSION, keys.as_bytes()), (CA_EXTENSION, ca)] {
            let file = self.cluster_file(cluster, kind);
            if fs::read(&file).ok().as_deref() != Some(bytes) {
                self.write_atomically(&file, bytes)?;
            }
        }
        Ok(())
    }

    /// Saves the operator's OIDC login settings for a cluster, readable only by the owner.
    pub(crate) fn save_oidc_login(&self, cluster: &str, login: &OidcLoginToken) -> Result<(), Failure> {
        self.write_atomically(&self.cluster_file(cluster, OIDC_LOGIN_EXTENSION), login.reveal().as_bytes())
    }

    pub(crate) fn load_oidc_login(&self, cluster: &str) -> Option<OidcLoginToken> {
        OidcLoginToken::parse(&fs::read_to_string(self.cluster_file(cluster, OIDC_LOGIN_EXTENSION)).ok()?)
    }

    /// The saved keys of a cluster's current nodes.
    pub(crate) fn load_node_keys(&self, cluster: &str) -> Vec<KeyId> {
        read_node_keys(&self.cluster_file(cluster, NODES_EXTENSION))
    }

    fn cluster_file(&self, cluster: &str, kind: &str) -> PathBuf {
        self.0.join(CLUSTERS_DIRECTORY).join(cluster).with_extension(kind)
    }

    pub(crate) fn load_ca(&self, cluster: &str) -> Option<TrustAnchor> {
        TrustAnchor::from_der(&fs::read(self.cluster_file(cluster, CA_EXTENSION)).ok()?).ok()
    }

    /// Keeps trusting node keys for a limited time.
    pub(crate) fn save_former_node_keys(&self, cluster: &str, keys: &[KeyId]) -> Result<(), Failure> {
        let file = self.cluster_file(cluster, FORMER_NODES_EXTENSION);
        let lines: String = read_node_keys(&file).iter().chain(keys).map(|key| format!("{key}\n")).collect();
        self.write_atomically(&file, lines.as_bytes())
    }

    pub(crate) fn load_endpoints(&self, cluster: &str) -> Vec<String> {
        let text = fs::read_to_string(self.cluster_file(cluster, ENDPOINTS_EXTENSION)).unwrap_or_default();
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Replaces the endpoints of a cluster, preserving order and dropping duplicates.
    pub(crate) fn save_endpoints(&self, cluster: &str, endpoints: &[&str]) -> Result<(), Failure> {
        let lines: String = endpoints.iter().unique().map(|endpoint| format!("{endpoint}\n")).collect();
        self.write_atomically(&self.cluster_file(cluster, ENDPOINTS_EXTENSION), lines.as_bytes())
    }

    /// Sets the default cluster for commands. `None` selects the default ports of `dev`.
    pub(crate) fn select_cluster(&self, cluster: Option<&str>) -> Result<(), Failure> {
        remove_file(&self.0.join(CURRENT_REGISTRY_FILE))?;
        self.write_atomically(&self.0.join(CURRENT_CLUSTER_FILE), cluster.unwrap_or_default().as_bytes())
    }

    fn login_file(&self, url: &str) -> PathBuf {
        self.0.join(REGISTRIES_DIRECTORY).join(format!("{}.json", url.replace('/', "")))
    }

    pub(crate) fn load_login(&self, url: &str) -> Option<AccountLogin> {
        serde_json::from_slice(&fs::read(self.login_file(url)).ok()?).ok()
    }

    /// Also makes the registry the default of later commands.
    pub(crate) fn save_login(&self, url: &str, login: &AccountLogin) -> Result<(), Failure> {
        self.write_atomically(&self.login_file(url), serde_json::json!(login).to_string().as_bytes())?;
        self.write_atomically(&self.0.join(CURRENT_REGISTRY_FILE), url.as_bytes())
    }

    pub(crate) fn remove_login(&self, url: &str) -> Result<(), Failure> {
        if self.current_registry().as_deref() == Some(url) {
            remove_file(&self.0.join(CURRENT_REGISTRY_FILE))?;
        }
        remove_file(&self.login_file(url))
    }

    pub(crate) fn current_registry(&self) -> Option<String> {
        fs::read_to_string(self.0.join(CURRENT_REGISTRY_FILE)).ok()
    }

    /// The endpoints of the selected cluster; empty if there is none.
    pub(crate) fn current_endpoints(&self) -> Vec<String> {
        if let Some(url) = self.current_registry() {
            return vec![url];
        }
        let cluster = fs::read_to_string(self.0.join(CURRENT_CLUSTER_FILE)).unwrap_or_default();
        if cluster.trim().is_empty() { Vec::new() } else { self.load_endpoints(cluster.trim()) }
    }

    /// Finds the cluster that an authenticated peer belongs to, by its CA or node key.
    pub(crate) fn find_cluster(&self, peer: &VerifiedServer) -> Option<String> {
        let matches_peer = |file: &Path| match file.extension()?.to_str()? {
            CA_EXTENSION => Some(peer.ca == Some(TrustAnchor::from_der(&fs::read(file).ok()?).ok()?.key_id())),
            _ => Some(read_node_keys(file).contains(&peer.node)),
        };
        let found = self.cluster_files().find(|file| matches_peer(file) == Some(true))?;
        Some(found.file_stem()?.to_str()?.to_owned())
    }

    pub(crate) fn has_clusters(&self) -> bool {
        self.cluster_files().next().is_some()
    }

    fn cluster_files(&self) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(self.0.join(CLUSTERS_DIRECTORY)).into_iter().flatten().flatten().map(|file| file.path())
    }

    /// The trusted node keys of all known clusters.
    fn trusted_node_keys(&self) -> Vec<KeyId> {
        self.cluster_files().flat_map(|file| read_node_keys(&file)).collect()
    }

    /// The CA certificates of all known clusters.
    fn trusted_cas(&self) -> Vec<TrustAnchor> {
        let files = self.cluster_files().filter(|file| file.extension() == Some(CA_EXTENSION.as_ref()));
        files.filter_map(|file| TrustAnchor::from_der(&fs::read(file).ok()?).ok()).collect()
    }

    /// Builds a TLS client that presents the operator key and trusts only members of known clusters.
    pub(crate) fn client(&self) -> Result<PeerClient, Failure> {
        self.client_trusting(PeerTrust::Members(self.trusted_cas(), self.trusted_node_keys()))
    }

    pub(crate) fn client_trusting(&self, trust: PeerTrust) -> Result<PeerClient, Failure> {
        let hint = format!("move {} away to generate a new key, then log in again", self.0.join(KEY_FILE).display());
        PeerClient::new(&PeerCredentials::from_key(&self.load_or_create_key()?), trust)
            .map_err(|error| Failure::failed(format!("cannot use the operator key: {error}"), hint))
    }

    fn write_atomically(&self, file: &Path, bytes: &[u8]) -> Result<(), Failure> {
        let folder = file.parent().unwrap_or(&self.0);
        let write = || {
            fs::create_dir_all(folder)?;
            fs::set_permissions(&self.0, Permissions::from_mode(0o700))?;
            atomic_file::write(file, bytes)
        };
        write().map_err(|error: io::Error| file_error(file, &error))
    }
}

/// The trusted node keys in a file; empty for a file of another kind.
fn read_node_keys(file: &Path) -> Vec<KeyId> {
    let age = || fs::metadata(file).and_then(|file| file.modified()).ok()?.elapsed().ok();
    let is_trusted = match file.extension().and_then(|kind| kind.to_str()) {
        Some(NODES_EXTENSION) => true,
        Some(FORMER_NODES_EXTENSION) => age().is_none_or(|age| age < FORMER_NODES_TTL),
        _ => false,
    };
    let text = if is_trusted { fs::read_to_string(file).unwrap_or_default() } else { String::new() };
    text.lines().filter_map(KeyId::from_hex).collect()
}

fn remove_file(file: &Path) -> Result<(), Failure> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(file, &error)),
        _ => Ok(()),
    }
}

fn file_error(file: &Path, error: &io::Error) -> Failure {
    let hint = "fix the directory, or set LONGSHORE_HOME to another one";
    Failure::failed(format!("{}: {}", file.display(), describe_io_error(error)), hint)
}

#[cfg(test)]
mod tests {
    use domain::ClusterId;
    use tls::ClusterCa;

    use super::*;

    #[test]
    fn former_node_keys_expire() {
        let folder = tempfile::tempdir().unwrap();
        let (home, key) = (ConfigDirectory(folder.path().to_owned()), Key::generate().id());
        home.save_former_node_keys("0707", &[key]).unwrap();
        assert_eq!((home.trusted_node_keys(), home.load_node_keys("0707")), (vec![key], vec![]));
        fs::File::open(home.cluster_file("0707", FORMER_NODES_EXTENSION))
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
        assert_eq!(home.trusted_node_keys(), []);
    }

    #[test]
    fn key_is_created_once_with_private_permissions() {
        let folder = tempfile::tempdir().unwrap();
        let home = ConfigDirectory(folder.path().join("longshore"));
        let key = home.load_or_create_key().unwrap();
        assert_eq!(home.load_or_create_key().unwrap().id(), key.id());
        let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(home.0.clone()), mode(home.0.join(KEY_FILE))), (0o700, 0o600));
        assert!(home.trusted_cas().is_empty());
        let ca = ClusterCa::generate(ClusterId([7; 16]));
        home.save_trust_anchors("0707", ca.anchor().der(), &[key.id()]).unwrap();
        assert_eq!(home.trusted_node_keys(), [key.id()]);
        let other = Key::generate().id();
        let find_cluster = |node, ca| home.find_cluster(&VerifiedServer { node, ca });
        assert_eq!(find_cluster(key.id(), None).as_deref(), Some("0707"));
        assert_eq!(find_cluster(other, Some(ca.anchor().key_id())).as_deref(), Some("0707"));
        assert_eq!((find_cluster(other, None), find_cluster(other, Some(other))), (None, None));
        assert_eq!(home.trusted_cas()[0].key_id(), ca.anchor().key_id());
        fs::write(home.0.join(KEY_FILE), "no key").unwrap();
        assert!(home.load_or_create_key().unwrap_err().to_string().contains("move the file away"));
    }
}
