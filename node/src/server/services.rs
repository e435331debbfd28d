//! Starts the services of a cluster member in dependency order, and routes the listeners to them.

use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use admin::phase::Phase;
use consensus::{WatchTopic, bootstrap};
use runtime::TaskKind;

use super::settings::{blobs_config, pull_log_settings, registry_config, replication_config};
use super::{Server, storage_error};
use crate::capacity::Capacity;
use crate::{backup, cluster_cert, restore_source, service_checks};

/// How often `replication.bandwidth_hours` is re-evaluated.
const BANDWIDTH_SCHEDULE_INTERVAL: Duration = Duration::from_secs(10);

impl Server {
    /// Starts the layers above consensus and the blob store, from the bottom up.
    fn build_services(&self, metadata: consensus::Handle, blobs: blobs::Handle, is_new_node: bool) -> Services {
        metadata.peers.separate_transfers(self.transfers.clone());
        let _entered = self.transfers.enter();
        let replication = replication::Handle::start(
            replication_config(&self.config()),
            replication::Metadata::from(&metadata),
            blobs.clone(),
            self.tasks.clone(),
        );
        let config = registry_config(&self.config());
        let client = registry::read::MetadataClient::new(&metadata, config.response_max);
        let gates = gates::Gates::start(client.clone(), replication.clone(), &self.tasks);
        let registry = registry::Handle::start(
            config,
            client,
            blobs.clone(),
            replication.clone(),
            Arc::new(gates.clone()),
            self.tasks.clone(),
            self.requests.clone(),
        );
        let events = events::Handle::start(metadata.clone(), &self.tasks);
        let pulls = pull_log_settings(&self.config(), &metadata, is_new_node);
        let pulls = pull_log::PullLog::start(pulls, &self.tasks);
        let credential_helpers = self.config().upstream.credential_helpers.0.clone();
        let remote_settings = upstream::NodeSettings { credential_helpers, ..Default::default() };
        let remotes = remotes::Remotes::new(&metadata, remote_settings);
        let sources = self.import_sources.clone();
        // An import may resume immediately.
        self.apply_bandwidth();
        let bandwidth = self.import_bandwidth.clone();
        let imports = import::Handle::new(&metadata, &registry, remotes.clone(), sources, bandwidth, &self.tasks);
        let mirrors = mirror::Handle::start(&metadata, registry.clone(), remotes.clone(), &self.tasks);
        let cache = cache::Handle::start(&metadata, registry.clone(), blobs.clone(), remotes.clone(), &self.tasks);
        Services {
            exports: admin::local::export_activity::Exports::new(
                self.config().storage.data.clone(),
                self.tasks.clone(),
            ),
            metadata,
            blobs,
            replication,
            registry,
            gates,
            events,
            pulls,
            cache,
            imports,
            mirrors,
            contents: admin::local::contents::Cache::new(self.tasks.clone()),
            inventory: Default::default(),
            backups: Default::default(),
            findings: admin::local::findings_index::Index::new(self.tasks.clone()),
            availability: Default::default(),
            checks: admin::local::service::ServiceChecks::new(self.config().setup_marker().exists()),
            scan_activity: Default::default(),
            stale_permissions_max: self.limits.settings().stale_permissions_max,
        }
    }

    async fn open_store(&self, metadata: &consensus::Handle) -> Result<blobs::Handle, bootstrap::Error> {
        let config = blobs_config(&self.config(), metadata.identity().cluster, Capacity::detect());
        let blobs = blobs::Handle::open(config, self.tasks.clone()).await.map_err(storage_error)?;
        replication::handle::check_store_at_startup(metadata.into(), blobs.clone()).await;
        Ok(blobs)
    }

    /// After a restore or recovery, a backup supplies the blobs that no member holds.
    async fn restore_blobs(&self, services: &Services) -> Result<(), bootstrap::Error> {
        let reads = &services.metadata.reads;
        let member = reads.local_view().and_then(|view| view.member(reads.identity().member)).map_err(storage_error)?;
        if !reads.is_recovered() || member.is_some_and(|member| member.witness) {
            return Ok(());
        }
        let config = self.config();
        let opened = runtime::spawn_blocking(move || restore_source::open(&config)).await.map_err(storage_error)?;
        if let Some((source, is_expected)) = opened.map_err(storage_error)? {
            let _entered = self.transfers.enter();
            services.replication.restore_from(source, is_expected);
        }
        Ok(())
    }

    /// Starts the services that depend on consensus, and routes both listeners to them. `is_new_node` is true
    /// after an `init` or a `join`.
    pub(super) async fn start_services(
        self: &Arc<Self>,
        metadata: consensus::Handle,
        is_new_node: bool,
    ) -> Result<(), bootstrap::Error> {
        let identity = metadata.identity().clone();
        self.set_log_identity(&metadata);
        self.tasks.spawn(TaskKind::Worker, "log identity", Arc::clone(self).follow_merges(metadata.clone()));
        self.keys.set(metadata.keys().cloned());
        if metadata.keys().is_none() {
            let peer = self.config().peer.listen;
            tracing::warn!(
                code = "peer_tls_disabled",
                %peer,
                "this cluster does not use mTLS: anyone who can reach a peer port controls it"
            );
        }
        let blobs = self.open_store(&metadata).await?;
        let services = Arc::new(self.build_services(metadata, blobs, is_new_node));
        self.restore_blobs(&services).await?;
        let Services { metadata, replication, registry, cache, .. } = &*services;
        let mut routes = tonic::service::Routes::builder();
        metadata.add_services(&mut routes);
        replication.add_services(&mut routes);
        registry.add_services(&mut routes);
        cache.add_services(&mut routes);
        // A production node that learned of a drill's later incarnation would stop serving.
        if !tls::drill::is_active() {
            self.peer_routes.set(routes.routes().into_axum_router());
        }
        service_checks::start(Arc::clone(&services), self.config(), &self.tasks);
        self.tasks.spawn(TaskKind::Worker, "bandwidth hours", Arc::clone(self).follow_bandwidth_schedule());
        self.tasks.spawn(TaskKind::Worker, "fencing", metadata.clone().watch_for_recovery());
        let inventory = admin::images::inventory::maintain(services.clone(), self.tasks.token());
        self.tasks.spawn(TaskKind::Worker, "inventory", inventory);
        let scans = admin::supply_chain::scan::leader::run(services.clone(), self.tasks.token());
        self.tasks.spawn(TaskKind::Worker, "scans", scans);
        let sso = admin::accounts::sso::reseal_secrets(services.clone(), self.tasks.token());
        self.tasks.spawn(TaskKind::Worker, "sso", sso);
        let reseal = admin::registries::reseal::remote_secrets(services.clone(), self.tasks.token());
        self.tasks.spawn(TaskKind::Worker, "reseal", reseal);
        let coverage = admin::activity::pulls::track_coverage(services.clone(), self.tasks.token());
        self.tasks.spawn(TaskKind::Worker, "pull log coverage", coverage);
        let backend = self.start_management(&services);
        // A node with a persisted removal marker must not serve even briefly, so do not wait for the removal task.
        self.registry_routes.set(match services.metadata.removal() {
            Some(removal) => self.unavailable_routes(&removal.describe(identity.node)),
            None => self.client_routes(backend),
        });
        self.tasks.spawn(TaskKind::Worker, "removal", Arc::clone(self).close_when_removed(services.metadata.clone()));
        self.phase.set(Phase::Member(Arc::clone(&services)));
        self.dns_server.start(&services, &self.tasks);
        self.start_backups(&services);
        cluster_cert::start(&services, &self.dns_server, self.certificate.as_ref(), &self.tasks);
        // The configuration may have been reloaded while the services were starting.
        self.apply_limits();
        let url = self.config().public_url();
        let node_http::Settings { connections_max, pushes_max, .. } = *self.limits.settings();
        tracing::info!(cluster = %identity.cluster, url, connections_max, pushes_max, "node started as a cluster member");
        Ok(())
    }

    fn start_backups(&self, services: &Services) {
        let _entered = self.transfers.enter();
        backup::start(self.config(), self.phase.clone(), self.limits.clone(), services, &self.tasks);
    }

    /// All front ends share one authorizer, and so its limits on logins.
    fn start_management(&self, services: &Arc<Services>) -> Arc<api::Backend> {
        let stale_max = self.limits.settings().stale_permissions_max;
        let authorizer = Arc::new(auth::Authorizer::new(&services.registry, self.oidc.clone(), stale_max));
        let monitor = self.monitor.clone();
        let limits = self.limits.clone();
        let local_names = Box::new(move || limits.settings().local_names.clone());
        let shutdown = self.requests.token();
        let backend = Arc::new(api::Backend { services: services.clone(), authorizer, monitor, shutdown, local_names });
        self.backend.set(Some(Arc::clone(&backend)));
        backend
    }

    /// The registry, the management API and the console.
    fn client_routes(&self, backend: Arc<api::Backend>) -> node_http::Routes {
        let api::Backend { services, authorizer, .. } = &*backend;
        let (registry, limits, requests) = (&services.registry, &self.limits, &self.requests);

        let routes = node_http::routes(
            registry.clone(),
            services.cache.clone(),
            &services.events,
            services.pulls.clone(),
            authorizer.clone(),
            limits.clone(),
            requests.clone(),
        );
        if !self.config().http.management {
            return routes;
        }

        node_http::with_management(routes, backend, limits.clone(), requests.clone())
    }

    fn set_log_identity(&self, metadata: &consensus::Handle) {
        let own = metadata.own_member();
        self.logs.set_identity(own.region_name, own.name, metadata.identity().node);
    }

    /// Keeps the region in logs and traces current.
    async fn follow_merges(self: Arc<Self>, metadata: consensus::Handle) {
        let token = self.tasks.token();
        let mut changes = metadata.watch(WatchTopic::Cluster);
        self.set_log_identity(&metadata);
        while let Some(Ok(())) = token.run_until_cancelled(changes.changed()).await {
            self.set_log_identity(&metadata);
        }
    }

    async fn follow_bandwidth_schedule(self: Arc<Self>) {
        let token = self.tasks.token();
        while token.run_until_cancelled(tokio::time::sleep(BANDWIDTH_SCHEDULE_INTERVAL)).await.is_some() {
            self.apply_bandwidth();
        }
    }

    /// Stops serving clients once the node is removed from the cluster, because its state is no longer updated.
    async fn close_when_removed(self: Arc<Self>, metadata: consensus::Handle) {
        let Some(removal) = self.tasks.token().run_until_cancelled(metadata.wait_for_removal()).await else { return };
        let reason = removal.describe(metadata.identity().node);
        tracing::warn!(code = "registry_closed", %reason, "registry stopped serving clients");
        self.registry_routes.set(self.unavailable_routes(&reason));
        // A client would reuse its idle connection instead of looking the name up again.
        self.limits.close_idle_connections();
    }

    fn unavailable_routes(&self, reason: &str) -> node_http::Routes {
        node_http::unavailable_routes(self.limits.clone(), self.requests.clone(), Some(reason))
    }
}
