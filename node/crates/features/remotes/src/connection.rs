//! Connections to other registries: turns an operator's settings into a sealed row, and a row into a client.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ProposeError, ReadConsistency, ReadError};
use parking_lot::Mutex;
use proto::admin::{RemoteConnection, RemoteSummary};
use state::rows::{Egress, Remote};
use upstream::{Client, Endpoint, Error, ErrorKind, NodeSettings, Secrets};

/// Shorter than the deadline of an operator's command.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// More than the number of rows. The rest are clients of removed rows and of dry runs.
const CLIENTS_MAX: usize = 512;
const TEXT_BYTES_MAX: usize = 512;
const PASSWORD_BYTES_MAX: usize = 16 * 1024;
const CA_BUNDLE_BYTES_MAX: usize = 64 * 1024;
const RULES_MAX: usize = 64;

/// A failed operation on an upstream, an import or a mirror. Only [`ProposeError::Unknown`] may have had an effect.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    /// `hint` may be empty.
    #[error("{message}")]
    Invalid { message: String, hint: String },
    #[error("{0}")]
    NotFound(String),
    #[error("import `{0}` not found; `cluster-cli import list` shows the existing ones")]
    UnknownImport(String),
    #[error("{0}")]
    Conflict(String),
    #[error(transparent)]
    Remote(#[from] Error),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl OperationError {
    pub fn invalid(message: impl Display, hint: impl Display) -> OperationError {
        OperationError::Invalid { message: message.to_string(), hint: hint.to_string() }
    }
}

impl From<state::view::Error> for OperationError {
    fn from(error: state::view::Error) -> Self {
        OperationError::Read(error.into())
    }
}

/// How a change reads the state. A dry run needs no quorum.
pub fn consistency_for(origin: &Origin) -> ReadConsistency {
    if origin.is_dry_run { ReadConsistency::Local } else { ReadConsistency::Linearizable }
}

/// True if `given` is a spelling of the address in a row: that of a registry, a bucket or a directory.
pub fn is_same_address(given: &str, stored: &str) -> bool {
    given.trim_end_matches('/') == stored.trim_end_matches('/')
        || upstream::normalize_url(given).is_some_and(|url| url == stored)
}

/// A row without its secrets.
pub fn summary(row: &Remote) -> RemoteSummary {
    RemoteSummary {
        url: row.url.clone(),
        realm: row.realm.clone(),
        username: row.username.clone(),
        credential_helper: row.credential_helper.clone(),
        allow_networks: row.egress.networks.iter().map(ToString::to_string).collect(),
        allow_ports: row.egress.ports.iter().copied().map(u32::from).collect(),
        plain: row.egress.plain,
    }
}

fn validate(spec: RemoteConnection) -> Result<(Remote, Secrets), OperationError> {
    let RemoteConnection { url, username, password, credential_helper, ca_bundle, realm, .. } = spec;
    let is_invalid = |text: &String| text.len() > TEXT_BYTES_MAX || text.contains(domain::text::is_unprintable);
    let checks = [
        (
            [&username, &credential_helper, &realm].into_iter().any(is_invalid),
            "the user name, credential helper or realm is invalid",
            "use at most 512 bytes of printable text",
        ),
        (username.contains(':'), "the user name contains a colon", "pass the password with --password-stdin"),
        (
            !credential_helper.is_empty() && !username.is_empty(),
            "a credential helper supplies the whole login",
            "use either --credential-helper or --username",
        ),
        (
            username.is_empty() != password.is_empty(),
            "a login needs both a user name and a password",
            "use --username with --password-stdin or --password-file",
        ),
        (password.contains('\0'), "the password contains a NUL byte", "remove it, or save the text as UTF-8"),
        (password.len() > PASSWORD_BYTES_MAX, "the password is longer than 16 KiB", "check the password file"),
        (
            ca_bundle.len() > CA_BUNDLE_BYTES_MAX,
            "the CA bundle is larger than 64 KiB",
            "pass only the private CA; the system's CAs stay trusted",
        ),
        (
            spec.allow_networks.len() + spec.allow_ports.len() > RULES_MAX,
            "more than 64 networks and ports are listed",
            "use wider networks",
        ),
    ];
    if let Some((_, message, hint)) = checks.into_iter().find(|(is_invalid, ..)| *is_invalid) {
        return Err(OperationError::invalid(message, hint));
    }
    let networks: Result<BTreeSet<domain::Network>, _> = spec.allow_networks.iter().map(|it| it.parse()).collect();
    let networks = networks.map_err(|error| OperationError::invalid(error, ""))?;
    let ports: Option<BTreeSet<u16>> =
        spec.allow_ports.iter().map(|port| u16::try_from(*port).ok().filter(|port| *port > 0)).collect();
    let ports = ports.ok_or_else(|| OperationError::invalid("a port must be between 1 and 65535", ""))?;
    let egress = Egress { networks: Vec::from_iter(networks), ports: Vec::from_iter(ports), plain: spec.plain };
    Ok((
        Remote { url, realm, username, credential_helper, egress, sealed: Vec::new() },
        Secrets { password, ca_bundle },
    ))
}

/// Creates and shares the clients of this node. Cheap to clone.
///
/// A `context` is the [`state::rows::RemoteKind::sealing_context`] of a row.
#[derive(Clone)]
pub struct Remotes {
    pub(crate) reads: consensus::Reads,
    security: consensus::Security,
    settings: Arc<NodeSettings>,
    clients: Arc<Mutex<BTreeMap<String, CachedClient>>>,
}

struct CachedClient {
    endpoint: Endpoint,
    sealed: Vec<u8>,
    client: Client,
}

impl Remotes {
    pub fn new(metadata: &consensus::Handle, settings: NodeSettings) -> Remotes {
        let via = format!("1.1 longshore-{}", metadata.reads.identity().cluster);
        let settings = Arc::new(NodeSettings { via, ..settings });
        Remotes {
            reads: metadata.reads.clone(),
            security: metadata.security.clone(),
            settings,
            clients: Arc::default(),
        }
    }

    /// Validates the settings, records the token realm, checks the login and seals the secrets.
    #[boxed]
    pub async fn prepare(&self, context: &str, spec: RemoteConnection) -> Result<Remote, OperationError> {
        let should_check = !spec.skip_check;
        let (mut row, secrets) = validate(spec)?;
        let client = Client::new(&self.endpoint(&row)?, secrets.clone(), &self.settings);
        let client = client.map_err(|error| OperationError::invalid(error, ""))?;
        row.url = client.url().to_owned();
        if should_check {
            let result = tokio::time::timeout(CHECK_TIMEOUT, Box::pin(self.check(&client, &mut row, &secrets))).await;
            let message = format!("{} did not answer within {CHECK_TIMEOUT:?}", row.url);
            result.map_err(|_| Error::new(ErrorKind::Unavailable, message))??;
        }
        if secrets != Secrets::default() {
            let sealer = self.security.sealer().ok_or_else(|| {
                let hint = "omit them, or create a cluster without peer.insecure";
                OperationError::invalid("a cluster without mTLS cannot store credentials or a CA file", hint)
            })?;
            let sealed = serde_json::to_vec(&secrets).ok().and_then(|plain| sealer.seal(context, &plain));
            let detail = "the cluster has no key to encrypt the password yet".to_owned();
            row.sealed = sealed.ok_or(ProposeError::Unavailable { detail })?;
        }
        Ok(row)
    }

    async fn check(&self, client: &Client, row: &mut Remote, secrets: &Secrets) -> Result<(), Error> {
        let realm = client.probe().await?.unwrap_or_default();
        if realm.len() > TEXT_BYTES_MAX {
            return Err(Error::new(ErrorKind::Invalid, format!("{} sent a token realm of over 512 bytes", row.url)));
        }
        if row.realm.is_empty() {
            row.realm = realm;
        }
        Client::new(&self.endpoint(row)?, secrets.clone(), &self.settings)?.ping().await
    }

    /// The settings of a row, with its secrets.
    pub fn spec(&self, context: &str, row: &Remote) -> Result<RemoteConnection, Error> {
        let Secrets { password, ca_bundle } = self.unseal(context, row)?;
        let RemoteSummary { url, realm, username, credential_helper, allow_networks, allow_ports, plain } =
            summary(row);
        Ok(RemoteConnection {
            url,
            username,
            password,
            credential_helper,
            ca_bundle,
            realm,
            allow_networks,
            allow_ports,
            plain,
            skip_check: false,
        })
    }

    /// Returns the same client until the row or the cluster's address rules change.
    pub fn client(&self, context: &str, row: &Remote) -> Result<Client, Error> {
        let endpoint = self.endpoint(row)?;
        let mut clients = self.clients.lock();
        if let Some(cached) = clients.get(context).filter(|it| it.endpoint == endpoint && it.sealed == row.sealed) {
            return Ok(cached.client.clone());
        }
        let client = Client::new(&endpoint, self.unseal(context, row)?, &self.settings)?;
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients
            .insert(context.to_owned(), CachedClient { endpoint, sealed: row.sealed.clone(), client: client.clone() });
        Ok(client)
    }

    /// A remote may use the destinations that the cluster allows for webhooks, and its own.
    fn endpoint(&self, row: &Remote) -> Result<Endpoint, Error> {
        let cluster = self.reads.local_view().and_then(|view| view.egress());
        let cluster = cluster.map_err(|error| Error::new(ErrorKind::Unavailable, error))?;
        let Remote { url, realm, username, credential_helper, egress: own, .. } = row.clone();
        let (networks, ports) = ([own.networks, cluster.networks].concat(), [own.ports, cluster.ports].concat());
        let egress = upstream::Egress { networks, ports, plain: own.plain || cluster.plain };
        Ok(Endpoint { url, realm, username, credential_helper, egress })
    }

    fn unseal(&self, context: &str, row: &Remote) -> Result<Secrets, Error> {
        if row.sealed.is_empty() {
            return Ok(Secrets::default());
        }
        let opened = self.security.sealer().and_then(|sealer| sealer.open(context, &row.sealed));
        opened.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
            let message = format!("this node lacks the key to decrypt the secrets of {context}");
            Error::new(ErrorKind::Misconfigured, format!("{message}; set them again with --replace"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused_without_repeating_the_password() {
        let valid =
            RemoteConnection { username: "ci".into(), password: "s3cret".into(), ..RemoteConnection::default() };
        for spec in [
            RemoteConnection { username: "ci:s3cret".into(), ..valid.clone() },
            RemoteConnection { username: String::new(), ..valid.clone() },
            RemoteConnection { password: "s3cret".repeat(3000), ..valid.clone() },
            RemoteConnection { credential_helper: "ecr-login".into(), ..valid.clone() },
            RemoteConnection { allow_ports: vec![65_536], ..valid.clone() },
            RemoteConnection { allow_networks: vec!["10.0.0.1/8".into()], ..valid.clone() },
        ] {
            assert!(!validate(spec).err().unwrap().to_string().contains("s3cret"));
        }
        assert!(validate(valid).is_ok());
    }
}
