//! The process lifecycle: validate the configuration, bind, start, serve, drain and exit.

use std::io::Read as _;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use boxed::boxed;
use consensus::{SealKeys, bootstrap};
use futures_util::FutureExt as _;
use runtime::{TaskKind, Tasks};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::arguments::{Arguments, NodeCommand, RunOptions};
use crate::certificate::Certificate;
use crate::config::{self, Config, ConfigChanges, LoadMode, Source};
use crate::dns::Sockets;
use crate::grpc::admin_routes;
use crate::grpc::auth::{self, with_authorization};
use crate::grpc::connections::{self, Acceptor, Connections};
use crate::node_admin::status::{monitor_cluster, watch_regions};
use crate::output::{CommandResult, fail};
use crate::server::Server;
use crate::telemetry::{self, Logs};
use crate::{commands, fd_limit, file_modes, health, seal, systemd, unattended};

const METRICS_CONNECTIONS_MAX: usize = 64;
/// Exit code that asks the supervisor to restart the node (`EX_TEMPFAIL` in sysexits).
const EXIT_RESTART: u8 = 75;
/// A transfer pings its target, and may have to wait until a read lease expires.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long shutdown waits for background tasks.
const SERVICES_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader first waits for its successor, which can take a full election with the wan profile.
const RAFT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);

/// Runs the command selected by `arguments`.
pub fn main(arguments: Arguments) -> ExitCode {
    platform::process::disable_core_dumps();
    #[cfg(feature = "planted")]
    if let Err(code) = crate::injected_bug::activate_from_env() {
        return code;
    }
    if !matches!(arguments.command, Some(NodeCommand::Man { .. })) {
        file_modes::set_umask();
    }
    match arguments.command {
        None => run(&arguments.run).unwrap_or_else(|code| code),
        Some(command) => spinner::show_during(|| commands::run(command)).err().unwrap_or(ExitCode::SUCCESS),
    }
}

fn run(options: &RunOptions) -> CommandResult<ExitCode> {
    let source = options.file.source();
    let config = commands::load_config(&source, LoadMode::Start)?;
    let seals = seal::read(&config).map_err(|error| fail(error, seal::HINT))?;
    let runtime = start_runtime("node")?;
    // Registry clients have their own threads, so that no number of them delays heartbeats, leases or metrics.
    let clients = start_runtime("clients")?;
    // So do transfers between nodes, and the workers that start them.
    let transfers = start_runtime("transfers")?;
    let code = runtime.block_on(serve(config, source, seals, options, clients.handle(), transfers.handle()));
    // Blocking work that is still running, such as a hash or an fsync, must not delay the exit.
    for runtime in [clients, transfers, runtime] {
        runtime.shutdown_timeout(Duration::from_millis(500));
    }
    telemetry::flush_logs();
    code
}

fn start_runtime(name: &str) -> CommandResult<Runtime> {
    let built = Builder::new_multi_thread().thread_name(name).enable_all().build();
    built.map_err(|error| fail(format!("failed to start threads: {error}"), "check the process limits"))
}

async fn serve(
    config: Config,
    source: Source,
    seals: SealKeys,
    options: &RunOptions,
    clients: &Handle,
    transfers: &Handle,
) -> CommandResult<ExitCode> {
    let logs = Logs::start(&config.log);
    let traces = telemetry::Traces::start(&config.tracing, logs.clone()).map_err(|error| fail(&error, error.hint))?;
    #[cfg(feature = "planted")]
    crate::injected_bug::log_active();
    fd_limit::raise();
    tls::congestion::enable_bbr(config.peer.bbr);
    file_modes::restrict_existing(&config.storage.data, &config.blobs_directory());
    install_panic_hook(&config);
    let (server, groups) = start(config, source, seals, logs, clients, transfers)?;
    groups.services.spawn(TaskKind::Worker, "memory", release_free_memory(groups.services.token()));
    reload_on_hangup(&server, &groups);
    let parent = watch_parent(options.stop_when_stdin_closes);
    systemd::start(server.phase.clone(), &groups.services);
    let mut shutdown = std::pin::pin!(wait_for_shutdown(&groups, &parent));
    let code = tokio::select! {
        // The first poll installs the signal handlers, which must precede the readiness notification.
        biased;
        code = &mut shutdown => code,
        opened = server.open() => match opened {
            Err(error @ bootstrap::Error::SuspectedCorruption { .. }) => {
                let _ = fail(error, "restart the node");
                ExitCode::from(EXIT_RESTART)
            }
            Err(error) => fail(error, ""),
            Ok(()) => {
                systemd::notify(NotifyState::Ready);
                let bootstrap = groups.services.token().run_until_cancelled_owned(unattended::run(server.clone()));
                groups.services.spawn(TaskKind::Worker, "unattended bootstrap", bootstrap.map(drop));
                shutdown.await
            }
        },
    };
    systemd::notify(NotifyState::Stopping);
    drain(&server, &groups).await;
    traces.flush().await;
    Ok(code)
}

/// Binds the listeners and starts to serve. The node has no services before [`Server::open`], `init` or `join`.
pub fn start(
    config: Config,
    source: Source,
    seals: SealKeys,
    logs: Logs,
    clients: &Handle,
    transfers: &Handle,
) -> Result<(Arc<Server>, TaskGroups), ExitCode> {
    let certificate =
        Certificate::open(&config).map_err(|error| fail(error, "correct http.certificate and http.key"))?;
    let listeners = Listeners::bind(&config, clients)?;
    let groups = TaskGroups { services: Tasks::new(), requests: Tasks::new(), peers: CancellationToken::new() };
    let tasks = (groups.services.clone(), groups.requests.clone());
    let server = Server::new(config, source, certificate, tasks, transfers.clone(), logs, seals);
    start_listeners(&server, &groups, listeners, clients);
    groups.services.spawn(TaskKind::Worker, "cluster monitor", monitor_cluster(server.clone()));
    groups.services.spawn(TaskKind::Worker, "region watch", watch_regions(server.clone()));
    Ok((server, groups))
}

async fn release_free_memory(shutdown: CancellationToken) {
    let mut interval = tokio::time::interval(Duration::from_secs(1));
    while shutdown.run_until_cancelled(interval.tick()).await.is_some() {
        allocator::collect();
    }
}

/// Records on disk a panic that occurs while accessing the log or state, so that the next start can react to it.
fn install_panic_hook(config: &Config) {
    let (data, previous_hook) = (config.storage.data.clone(), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| {
        bootstrap::record_panic(&data);
        previous_hook(panic);
    }));
}

/// The node's tasks in shutdown order. Client requests finish first, while the services are still running.
pub struct TaskGroups {
    requests: Tasks,
    services: Tasks,
    peers: CancellationToken,
}

impl TaskGroups {
    /// Awaits `waiting`, but gives up if a task has failed, because the node should then restart quickly.
    async fn unless_failed(&self, waiting: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.services.failed() => {}
            () = self.requests.failed() => {}
            () = waiting => {}
        }
    }
}

struct Listeners {
    http: TcpListener,
    peers: TcpListener,
    metrics: TcpListener,
    dns: Option<Sockets>,
}

impl Listeners {
    fn bind(config: &Config, clients: &Handle) -> CommandResult<Self> {
        let bind_dns =
            |address| Sockets::bind(address).map_err(|error| report_bind_error(address, "dns.listen", &error));
        Ok(Listeners {
            dns: config.dns.listen.map(bind_dns).transpose()?,
            http: on_runtime(clients, || bind(config.http.listen, "http.listen"))?,
            peers: bind(config.peer.listen, "peer.listen")?,
            metrics: bind_metrics(config.metrics.listen)?,
        })
    }
}

/// The sockets and tasks that `create` makes belong to `runtime`.
fn on_runtime<T>(runtime: &Handle, create: impl FnOnce() -> T) -> T {
    let _entered = runtime.enter();
    create()
}

fn bind(address: SocketAddr, key: &str) -> CommandResult<TcpListener> {
    node_http::listener::bind(address).map_err(|error| report_bind_error(address, key, &error))
}

/// Falls back to a free port if the default is taken, because several nodes may share a machine.
fn bind_metrics(configured: Option<SocketAddr>) -> CommandResult<TcpListener> {
    let key = "metrics.listen";
    let address = configured.unwrap_or(([127, 0, 0, 1], 5100).into());
    match node_http::listener::bind(address) {
        Err(error) if configured.is_none() && error.kind() == std::io::ErrorKind::AddrInUse => {
            tracing::warn!(
                code = "operator_port_in_use",
                %address,
                "the default metrics port is in use, so a free port was chosen; set metrics.listen"
            );
            bind(SocketAddr::new(address.ip(), 0), key)
        }
        bound => bound.map_err(|error| report_bind_error(address, key, &error)),
    }
}

fn report_bind_error(address: SocketAddr, key: &str, error: &std::io::Error) -> ExitCode {
    let reason = match error.kind() {
        std::io::ErrorKind::AddrInUse => "address already in use".to_owned(),
        std::io::ErrorKind::AddrNotAvailable => "this machine has no such address".to_owned(),
        std::io::ErrorKind::PermissionDenied => "ports below 1024 require privileges".to_owned(),
        kind => kind.to_string(),
    };
    fail(format!("cannot listen on {address}: {reason}"), &format!("free the address, or change {key}"))
}

fn start_listeners(server: &Arc<Server>, groups: &TaskGroups, listeners: Listeners, clients: &Handle) {
    let Listeners { http, peers, metrics, dns } = listeners;
    let health = health::router(server.phase.clone(), server.metrics.clone());
    serve_metrics(groups, metrics, health.clone());
    let routes = health::merge_with_registry(server.registry_routes.clone(), health, server.phase.clone());
    let routes = if server.config().http.management { routes } else { node_http::without_management(routes) };
    let routes = telemetry::instrument(routes, &server.metrics, server.logs.clone());
    let routes = telemetry::trace_requests(routes, &server.config().tracing);
    let (shutdown, tasks) = (groups.requests.token(), groups.requests.clone());
    let tls = server.certificate.as_ref().map(Certificate::server);
    if let Some(certificate) = server.certificate.clone() {
        groups.services.spawn(TaskKind::Worker, "certificate", certificate.watch_files(groups.services.token()));
    }
    let serving = node_http::serve(http, tls, routes, server.limits.clone(), shutdown, tasks);
    on_runtime(clients, || drop(groups.requests.spawn_fallible(TaskKind::Listener, "http listener", serving)));
    serve_peers(server, groups, peers);
    if let Some(dns) = dns {
        dns.serve(&server.dns_server, &groups.services);
    }
}

/// This listener keeps serving while client requests drain.
fn serve_metrics(groups: &TaskGroups, metrics: TcpListener, routes: Router) {
    let limits = node_http::Limits::new(node_http::Settings {
        connections_max: METRICS_CONNECTIONS_MAX,
        ..node_http::Settings::default()
    });
    if let Ok(address) = metrics.local_addr() {
        tracing::info!(%address, "metrics listener started");
    }
    let serving = node_http::serve(metrics, None, routes.into(), limits, groups.peers.clone(), groups.services.clone());
    groups.services.spawn_fallible(TaskKind::Listener, "metrics listener", serving);
}

fn serve_peers(server: &Arc<Server>, groups: &TaskGroups, peers: TcpListener) {
    let (stream_window, connection_window) = server.config().raft.profile.windows();
    let admin = admin_routes(Arc::clone(server));
    let routes = node_http::propagate_request_id(admin.fallback_service(server.peer_routes.clone()));
    let routes = crate::grpc::detour::with_detour(telemetry::trace_peer_calls(routes), Arc::clone(server));
    let routes = node_http::with_cache_control(with_authorization(routes, Arc::clone(server)));
    let shutdown = groups.peers.clone();
    let (connections, key_source) = (Connections::default(), Arc::clone(server));
    let acceptor = Acceptor {
        tls_server: move || key_source.keys().map(|keys| keys.server()),
        connections: connections.clone(),
        descriptors_max: fd_limit::for_peers(),
        tasks: groups.services.clone(),
        shutdown: shutdown.clone(),
    };
    let incoming = connections::incoming(acceptor, peers, server.admin_socket_path());
    let revocations = auth::close_revoked(Arc::clone(server), connections, groups.services.token());
    groups.services.spawn(TaskKind::Worker, "close revoked connections", revocations);
    let serve = |incoming| {
        let serving = tonic::transport::Server::builder()
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(connection_window)
            .max_frame_size(domain::limits::BULK_MESSAGE_BYTES as u32)
            .http2_keepalive_interval(Some(Duration::from_secs(10)))
            .http2_keepalive_timeout(Some(Duration::from_secs(10)))
            .add_routes(tonic::service::Routes::from(routes.clone()))
            .serve_with_incoming_shutdown(incoming, shutdown.clone().cancelled_owned());
        groups.services.spawn_fallible(TaskKind::Listener, "peer listener", serving);
    };
    serve(incoming.others);
    on_runtime(&server.transfers, || serve(incoming.transfers));
}

fn reload_on_hangup(server: &Arc<Server>, groups: &TaskGroups) {
    let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
    let (server, shutdown) = (server.clone(), groups.services.token());
    groups.services.spawn(TaskKind::Worker, "reload", async move {
        while let Some(Some(())) = shutdown.run_until_cancelled(hangup.recv()).await {
            match server.reload().await {
                Ok(ConfigChanges { applied, after_restart }) => {
                    let (applied, after_restart) = (applied.join(","), after_restart.join(","));
                    tracing::info!(applied, after_restart, "configuration reloaded");
                }
                Err(errors) => {
                    let problems = config::format_diagnostics(&errors.list);
                    tracing::error!(
                        code = "config_reload_failed",
                        problems,
                        "invalid configuration; keeping the current one"
                    );
                }
            }
        }
    });
}

/// Returns a token that is cancelled when standard input closes, which happens when the parent process exits.
fn watch_parent(enabled: bool) -> CancellationToken {
    let exited = CancellationToken::new();
    if enabled {
        let notify = exited.clone();
        // Use a dedicated thread, because a blocking read on the runtime's pool would delay the exit.
        std::thread::spawn(move || {
            let mut buffer = [0u8; 64];
            while matches!(std::io::stdin().read(&mut buffer), Ok(read) if read > 0) {
                // A test that counts allocations asks for them with a byte.
                if let Some(usage) = allocator::take_heap_usage() {
                    tracing::info!(heap_bytes = usage.bytes, heap_peak_bytes = usage.peak_bytes, "heap usage");
                }
            }
            notify.cancel();
        });
    }
    exited
}

async fn wait_for_shutdown(groups: &TaskGroups, parent: &CancellationToken) -> ExitCode {
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return fail("failed to install signal handlers", "check the process limits");
    };
    tokio::select! {
        _ = terminate.recv() => tracing::info!(signal = "SIGTERM", "stopping"),
        _ = interrupt.recv() => tracing::info!(signal = "SIGINT", "stopping"),
        () = parent.cancelled() => tracing::info!("stopping because the parent process exited"),
        () = groups.services.failed() => return report_task_failure(),
        () = groups.requests.failed() => return report_task_failure(),
    }
    ExitCode::SUCCESS
}

fn report_task_failure() -> ExitCode {
    let hint = "restart the node; the last error in the log above gives the cause";
    let _ = fail("a subsystem failed, so the node is shutting down", hint);
    ExitCode::from(EXIT_RESTART)
}

/// Shuts down gracefully:
///
/// 1. Wait until the other voters form a majority. Then report not ready, but keep serving until load balancers and
///    resolvers stop sending clients.
/// 2. Wait for other members to fetch the blobs that only this one holds.
/// 3. Close the registry listener and let running requests finish.
/// 4. Report pull counts, move open uploads to other nodes, and wait for the last pushed blobs to replicate.
/// 5. Return the read lease, transfer leadership, stop the services, and stop Raft after a durable commit.
#[boxed]
pub async fn drain(server: &Server, groups: &TaskGroups) {
    let limit = server.config().shutdown.drain_max.0;
    let lame_duck = server.config().shutdown.lame_duck.0;
    let mut handover_left = server.config().shutdown.handover_max.0;
    let voters = async {
        let is_restart = unattended::is_pod_restarting(&server.config()).await;
        // Blobs replicate meanwhile, so the two waits share one budget.
        handover_left = handover_left.saturating_sub(server.wait_for_other_voters(is_restart).await);
    };
    groups.unless_failed(voters).await;
    server.phase.drain();
    let dns_cache_time = server.dns_server.resolver_cache_time().min(server.config().shutdown.resolvers_max.0);
    if dns_cache_time > lame_duck {
        tracing::info!(wait_ms = dns_cache_time.as_millis(), "delaying shutdown until cached DNS answers expire");
    }
    // A node that never started its services has no clients to wait for.
    if server.phase.get().services().is_some() {
        let handover = async {
            tokio::time::sleep(lame_duck.max(dns_cache_time)).await;
            handover_left = server.wait_for_blob_handover(handover_left).await;
        };
        groups.unless_failed(handover).await;
    }
    groups.requests.cancel();
    if !groups.requests.drain(limit).await {
        tracing::warn!(
            code = "shutdown_requests_aborted",
            limit_ms = limit.as_millis(),
            "drain timed out; aborting the remaining requests"
        );
    }
    let handover = async {
        if let Some(services) = server.phase.get().services() {
            tokio::join!(
                services.registry.flush_pull_counts(),
                services.events.sites().flush(),
                services.pulls.finish()
            );
        }
        server.hand_over_uploads(limit).await;
        let _left = server.wait_for_blob_handover(handover_left).await;
    };
    groups.unless_failed(handover).await;
    if let Some(services) = server.phase.get().services() {
        services.metadata.return_read_lease().await;
    }
    server.transfer_leadership(LEADER_TRANSFER_TIMEOUT).await;
    groups.peers.cancel();
    groups.services.cancel();
    server.close(RAFT_SHUTDOWN_TIMEOUT).await;
    if !groups.services.drain(SERVICES_SHUTDOWN_TIMEOUT).await {
        tracing::debug!(tasks = ?groups.services, "aborted the remaining background tasks");
    }
    tracing::info!("stopped");
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    #[tokio::test(start_paused = true)]
    async fn unjoined_or_failed_node_skips_shutdown_delay() {
        let groups = TaskGroups { services: Tasks::new(), requests: Tasks::new(), peers: CancellationToken::new() };
        let text = format!("[shutdown]\nlame_duck = '{}ms'", LONG.as_millis());
        let config = Config::parse("node.toml", &text, &[], false, false).expect("valid config").config;
        let server = Server::new(
            config,
            Source::default(),
            None,
            (groups.services.clone(), groups.requests.clone()),
            Handle::current(),
            Logs::default(),
            SealKeys::default(),
        );
        let result = tokio::time::timeout(LONG / 2, drain(&server, &groups)).await;
        assert!(result.is_ok(), "an unjoined node must not wait");
        groups.services.fail();
        let result = tokio::time::timeout(LONG / 2, groups.unless_failed(std::future::pending())).await;
        assert!(result.is_ok(), "a failed node must not wait");
    }
}
