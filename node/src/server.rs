//! Wires the node together: holds its configuration, and takes it from unjoined to cluster member.

mod services;
mod settings;
mod shutdown;

use std::path::PathBuf;
use std::sync::Arc;

use admin::accounts::trust::IdTokenVerifier;
use admin::phase::{Phase, PhaseCell};
use auth::oidc::OidcVerifier;
use axum::Router;
use boxed::boxed;
use consensus::{Keys, SealKeys, bootstrap};
use credentials::Federation;
use domain::{Durability, NodeId, StorageKind, Token};
use runtime::clock::Instant;
use runtime::{TaskKind, Tasks};
use state::command::NewNode;
use tokio::sync::Mutex;

pub use self::settings::consensus_config;
pub(crate) use self::settings::format_store;
use self::settings::{dns_settings, http_settings, uploads_open_max};
use crate::capacity::Capacity;
use crate::certificate::Certificate;
use crate::config::{Config, ConfigChanges, ConfigErrors, LoadMode, Source};
use crate::dns::DnsServer;
use crate::swappable::Swappable;
use crate::telemetry::{Logs, Metrics};

#[derive(Clone, Debug, Default)]
pub struct JoinOptions {
    /// The node that this one replaces.
    pub replace: Option<NodeId>,
    /// Creates the new region as a witness, which votes but is in no placement.
    pub witness: bool,
    /// The join token. Required if the cluster uses mTLS.
    pub token: Option<Token>,
}

/// A running node: its configuration, its services once started, and the routes of its registry and peer listeners.
pub struct Server {
    config: Swappable<Arc<Config>>,
    pub(crate) source: Source,
    pub(crate) tasks: Tasks,
    requests: Tasks,
    /// The runtime of the services above consensus, and of the peer connections that carry no Raft messages.
    pub(crate) transfers: tokio::runtime::Handle,
    pub(crate) phase: PhaseCell,
    pub(crate) logs: Logs,
    pub(crate) metrics: Metrics,
    pub(crate) monitor: Arc<admin::monitor::Monitor>,
    /// Concurrency limits of the registry listener.
    /// Set once the node is a member.
    pub(crate) backend: Swappable<Option<Arc<api::Backend>>>,
    pub(crate) limits: node_http::Limits,
    /// The registry's TLS certificate. `None` if it serves only plain HTTP.
    pub(crate) certificate: Option<Certificate>,
    /// Keys that encrypt the node's secrets at rest.
    pub(crate) seals: SealKeys,
    /// The node's mTLS credentials, once issued.
    keys: Swappable<Option<Keys>>,
    /// The directories and buckets that imports may read.
    import_sources: import::source::storage::NodeSources,
    /// The bandwidth limit that this node's imports share.
    import_bandwidth: import::NodeBandwidth,
    pub(crate) dns_server: DnsServer,
    pub(crate) oidc: Arc<OidcVerifier>,
    /// Routes of the peer listener, excluding the admin API.
    pub peer_routes: Swappable<Router>,
    /// Routes of the registry listener, excluding health checks and metrics.
    pub registry_routes: Swappable<node_http::Routes>,
    pub(crate) started: Instant,
    /// Serializes `open`, `init` and `join`.
    bootstrap_lock: Mutex<()>,
    /// Serializes configuration reloads.
    reload_lock: Mutex<()>,
}

pub(crate) fn socket_path(config: &Config) -> PathBuf {
    config.peer.socket.clone().unwrap_or_else(|| config.storage.data.join("admin.sock"))
}

fn storage_error(error: impl ToString) -> bootstrap::Error {
    bootstrap::Error::Storage { detail: error.to_string() }
}

impl Server {
    /// Creates the server without starting any service. `source` is where `config` was read from.
    ///
    /// `tasks` owns background work. `requests` owns client requests, which are drained first at shutdown.
    pub fn new(
        config: Config,
        source: Source,
        certificate: Option<Certificate>,
        (tasks, requests): (Tasks, Tasks),
        transfers: tokio::runtime::Handle,
        logs: Logs,
        seals: SealKeys,
    ) -> Arc<Self> {
        let phase = PhaseCell::default();
        let limits = node_http::Limits::new(http_settings(&config, Capacity::detect()));
        let registry_routes = Swappable::new(node_http::unavailable_routes(limits.clone(), requests.clone(), None));
        let metrics = Metrics::new(phase.clone(), limits.clone(), certificate.clone());
        metrics.observe_backups(phase.clone());
        let dns_server = DnsServer::new(dns_settings(&config), phase.clone(), certificate.clone(), &metrics);
        let import_sources = import::source::storage::NodeSources::new(config.storage.data.clone());
        import_sources.set(config.import.directories.0.clone(), config.import.bucket_configs());
        import_sources.set_backup_destination(config.backup.location());
        Arc::new(Server {
            import_sources,
            import_bandwidth: import::NodeBandwidth::default(),
            oidc: Arc::new(OidcVerifier::new(config.http.issuer_ca_file.clone(), requests.clone())),
            config: Swappable::new(Arc::new(config)),
            source,
            tasks,
            requests,
            transfers,
            metrics,
            monitor: Arc::default(),
            backend: Swappable::new(None),
            dns_server,
            certificate,
            seals,
            keys: Swappable::new(None),
            phase,
            logs,
            limits,
            peer_routes: Swappable::new(tonic::service::Routes::default().into_axum_router()),
            registry_routes,
            started: runtime::clock::now(),
            bootstrap_lock: Mutex::new(()),
            reload_lock: Mutex::new(()),
        })
    }

    /// The configuration currently in effect.
    pub fn config(&self) -> Arc<Config> {
        self.config.get()
    }

    /// Rereads the configuration and applies the reloadable keys. An invalid configuration changes nothing.
    #[boxed]
    pub async fn reload(&self) -> Result<ConfigChanges, ConfigErrors> {
        let _lock = self.reload_lock.lock().await;
        let source = self.source.clone();
        // The file may be on a slow disk.
        let read = runtime::spawn_blocking(move || Config::load(&source, LoadMode::Reload)).await;
        let newer = read.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        let mut config = Config::clone(&self.config());
        let changes = config.apply_reloadable(&newer.config);
        // A failed write leaves an empty file. A node that has only ever had its environment changes nothing.
        if newer.is_file_empty && changes != ConfigChanges::default() {
            return Err(ConfigErrors::empty_file(&self.source));
        }
        if let Some(certificate) = &self.certificate {
            certificate.reload_for_config(self.source.name()).await?;
        }
        self.config.set(Arc::new(config));
        self.apply_limits();
        Ok(changes)
    }

    /// The node's mTLS credentials. `None` if the node has not joined a cluster, or the cluster does not use mTLS.
    pub fn keys(&self) -> Option<Keys> {
        self.keys.get()
    }

    /// Path of the Unix socket that gives local users admin access to the node and its cluster.
    pub fn admin_socket_path(&self) -> PathBuf {
        socket_path(&self.config())
    }

    fn apply_limits(&self) {
        self.apply_bandwidth();
        let config = self.config();
        self.logs.reconfigure(&config.log);
        self.import_sources.set(config.import.directories.0.clone(), config.import.bucket_configs());
        let capacity = Capacity::detect();
        self.limits.set(http_settings(&config, capacity));
        if let Some(services) = self.phase.get().services() {
            services.blobs.set_cache_bytes_max(config.storage.cache_bytes.0);
            services.blobs.set_uploads_open_max(uploads_open_max(&config, capacity));
        }
    }

    /// Applies the bandwidth limit of background replication and imports for the current time of day.
    fn apply_bandwidth(&self) {
        let config = self.config();
        let default_rate = config.replication.bandwidth.map(|rate| rate.0);
        let current_rate = config.replication.bandwidth_hours.rate_at(default_rate, runtime::clock::wall_ms());
        self.import_bandwidth.set_rate(current_rate);
        if let Some(services) = self.phase.get().services() {
            services.replication.set_bandwidth(current_rate);
        }
    }

    /// The profile in effect. `auto` stands for `lan` or `wan` until an upgraded cluster opts in.
    pub fn profile_name(&self) -> &'static str {
        let services = self.phase.get().services();
        services.map_or(self.config().raft.profile, |services| services.metadata.timing().profile).name()
    }

    /// Starts the services if the node is a cluster member. A node without an identity waits for `init` or `join`.
    #[boxed]
    pub async fn open(self: &Arc<Self>) -> Result<(), bootstrap::Error> {
        let _lock = self.bootstrap_lock.lock().await;
        if self.phase.get().services().is_some() {
            // The listeners are already up, so `init` or `join` can get here first.
            return Ok(());
        }
        // Load the keys first, because peers connect as soon as Raft contacts them. Unreadable keys fail the start
        // below.
        self.keys.set(Keys::read(&self.consensus_config().secrets()).unwrap_or_default());
        let store = blobs::identify(&self.config().blobs_directory()).map_err(storage_error)?.map(|(store, _)| store);
        match consensus::Handle::open(self.consensus_config(), store, self.tasks.clone()).await? {
            consensus::OpenOutcome::Unjoined => {
                self.phase.set(Phase::Unjoined);
                let peer = self.config().peer.listen;
                tracing::info!(%peer, "node is not in a cluster yet; waiting for init or join");
                Ok(())
            }
            consensus::OpenOutcome::Member(handle) => {
                handle.schedule_state_check();
                handle.check_for_recovery().await;
                self.start_services(handle, false).await
            }
        }
    }

    /// Bootstraps a new cluster with this node. With `login`, the registry requires authentication from the start.
    ///
    /// Like [`Server::join`], this runs to completion even if the caller is cancelled, so the node is never left half
    /// initialized.
    #[boxed]
    pub async fn init(
        self: &Arc<Self>,
        node: NewNode,
        durability: Durability,
        login: bool,
    ) -> Result<(), bootstrap::Error> {
        self.bootstrap(move |server| async move {
            let config = consensus::Config { login, ..server.consensus_config() };
            consensus::Handle::init(config, node, durability, server.format_store(), server.tasks.clone()).await
        })
        .await
    }

    /// Joins the cluster through the existing node at address `peer`. Sets `node.storage` from the configuration.
    #[boxed]
    pub async fn join(
        self: &Arc<Self>,
        peer: String,
        node: NewNode,
        JoinOptions { replace, witness, token }: JoinOptions,
    ) -> Result<(), bootstrap::Error> {
        self.bootstrap(move |server| async move {
            let node = NewNode { storage: server.storage_kind().await?, ..node };
            let found = blobs::identify(&server.config().blobs_directory()).map_err(storage_error)?;
            let existing_store = found.map(|(store, _)| store.id);
            let config = consensus::Config { witness, token, existing_store, ..server.consensus_config() };
            consensus::Handle::join(config, peer, node, replace, server.format_store(), server.tasks.clone()).await
        })
        .await
    }

    /// What the cluster compares with the stores of the siblings. Writes nothing to a bucket.
    pub(crate) async fn storage_kind(&self) -> Result<StorageKind, bootstrap::Error> {
        let Some(bucket) = self.config().bucket() else { return Ok(StorageKind::Disk) };
        let read = runtime::spawn_blocking(move || blobs::bucket_storage_kind(&bucket)).await;
        read.map_err(storage_error)?.map_err(storage_error)
    }

    async fn bootstrap<B, F>(self: &Arc<Self>, start_consensus: B) -> Result<(), bootstrap::Error>
    where
        B: FnOnce(Arc<Self>) -> F + Send + 'static,
        F: Future<Output = Result<consensus::Handle, bootstrap::Error>> + Send,
    {
        let server = Arc::clone(self);
        let result = self.tasks.run_to_completion(TaskKind::Worker, "bootstrap", async move {
            let _lock = server.bootstrap_lock.lock().await;
            if let Some(services) = server.phase.get().services() {
                let identity = services.metadata.identity();
                return Err(bootstrap::Error::AlreadyMember { cluster: identity.cluster, node: identity.node });
            }
            let previous = server.phase.get();
            server.phase.set(Phase::Starting);
            let starting = async { server.start_services(start_consensus(Arc::clone(&server)).await?, true).await };
            starting.await.inspect_err(|error| server.abort_bootstrap(error, previous))
        });
        let stopped = || bootstrap::Error::Unavailable { detail: "the node is shutting down".to_owned() };
        result.await.unwrap_or_else(|| Err(stopped()))
    }

    fn abort_bootstrap(&self, error: &bootstrap::Error, previous: Phase) {
        self.phase.set(previous);
        if !matches!(error, bootstrap::Error::AlreadyMember { .. })
            && matches!(bootstrap::read_member_id(&self.config().storage.data), Ok(Some(_)))
        {
            // The identity is on disk but the services did not start. Exit, so that a restart recovers or reports
            // the cause.
            self.tasks.fail();
        }
    }

    fn consensus_config(&self) -> consensus::Config {
        consensus_config(&self.config(), self.seals.clone())
    }

    /// A node that joins takes the store over, even from an incarnation that the operator has abandoned.
    fn format_store(&self) -> bootstrap::FormatStore {
        let config = self.config();
        Box::new(move |cluster, applicant| {
            let store = format_store(&config)(cluster, applicant)?;
            blobs::clear_watermark(&config.blobs_directory(), config.bucket().as_ref())
                .map_err(|error| format!("cannot reset the blob store's WATERMARK: {error}"))?;
            Ok(store)
        })
    }
}

#[boxed]
impl IdTokenVerifier for Server {
    fn admit_login(&self, name: &str) -> bool {
        self.oidc.login_limiter().try_acquire(name.to_owned())
    }

    async fn verify_token(&self, name: &str, login: &Federation, audience: &str, token: &str) -> Result<bool, String> {
        self.oidc.check(name, login, audience, token).await.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
pub(crate) mod tests;
