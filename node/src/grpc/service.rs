//! The gRPC adapter of the admin API: maps each method to an operation. [`super::auth`] has already checked the role.

use std::sync::Arc;

use admin::accounts::{sso, trust};
use admin::activity::{audit, events, pulls};
use admin::cluster::{backup, kept_files, latency, leader, merge, regions, status, sync};
use admin::images::{uploads, verify};
use admin::policies::{preview, residency, retention};
use admin::registries::export::{self, ExportPart, ExportRequest};
use admin::runner::Context;
use admin::{Error, Services, types};
use axum::extract::Request;
use bytes::Bytes;
use consensus::{CallerIdentity, Origin};
use domain::Role;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use proto::admin::{Admin, FORWARDED_KEY};
use proto::rpc::Reply;
use tonic::{Status, Streaming};

use super::connections::{ConnectionInfo, wait_for_admin_socket};
use super::errors::to_status;
use crate::node_admin::reload::reload;
use crate::node_admin::status::node_status;
use crate::node_admin::{bootstrap, cert, debug_info, dns, doctor, forward};
use crate::server::Server;

/// Serves one request to administer this node or, through it, its cluster.
pub(super) struct AdminService {
    server: Arc<Server>,
    /// An error until the node is a member.
    services: Result<Arc<Services>, Error>,
    caller: Caller,
}

/// Who sent a request.
#[derive(Clone)]
struct Caller {
    /// The name and address, for the audit log.
    origin: Origin,
    role: Role,
    is_forwarded: bool,
    credentials: Option<tls::Caller>,
}

impl Caller {
    fn context(&self, server: &Server) -> Result<Context, Status> {
        let open = || {
            server.phase.get().require_services()?;
            let backend = server.backend.get().ok_or_else(|| Error::internal("the services have not started"))?;
            Context::new(&backend, backend.authorizer.operator(&self.origin.actor, self.role)?, &self.origin.address)
        };
        open().map_err(to_status)
    }

    fn of(request: &Request) -> Caller {
        let (name, role) = match request.extensions().get() {
            Some(CallerIdentity::Operator { name, role }) => (name.as_str(), *role),
            _ => ("operator", Role::View),
        };
        let address = request.extensions().get::<ConnectionInfo>().and_then(|connection| connection.remote);
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        Caller {
            origin: Origin { address, ..Origin::new(name) },
            role,
            is_forwarded: request.headers().contains_key(FORWARDED_KEY),
            credentials: request.extensions().get().cloned(),
        }
    }
}

/// Waits for the admin socket before reporting its path, because the client connects to it immediately.
async fn join(server: &Arc<Server>, request: types::JoinRequest) -> Result<types::JoinResponse, Error> {
    bootstrap::join(server, request).await?;
    let path = server.admin_socket_path();
    let socket = if wait_for_admin_socket(&path).await { path.display().to_string() } else { String::new() };
    Ok(types::JoinResponse { node: Some(node_status(server)), socket })
}

type Parts<T> = BoxStream<'static, Result<T, Status>>;

impl AdminService {
    pub(super) fn new(server: Arc<Server>, request: &Request) -> Self {
        AdminService { services: server.phase.get().require_services(), server, caller: Caller::of(request) }
    }

    pub(super) async fn export(&self, requests: Streaming<ExportRequest>) -> Result<Parts<ExportPart>, Status> {
        let services = self.services.clone().map_err(to_status)?;
        let requests = requests.map_err(|status| Error::invalid(status.message(), "retry"));
        let options = export::Options::read(Box::pin(requests)).await.map_err(to_status)?;
        let parts = export::export(&services, self.caller.origin.clone(), options).await;
        Ok(Box::pin(parts.map_err(to_status)?.map_err(to_status)))
    }

    pub(super) async fn backup(&self, request: types::BackupRequest) -> Result<Parts<types::BackupPart>, Status> {
        let services = self.services.clone().map_err(to_status)?;
        let parts = backup::backup(&services, self.caller.origin.clone(), request).await;
        Ok(Box::pin(parts.map_err(to_status)?.map_err(to_status)))
    }

    fn services(&self) -> Result<&Services, Status> {
        self.services.as_deref().map_err(|error| to_status(error.clone()))
    }

    /// Serves a method with one request and one response.
    pub(super) async fn unary(&self, method: &str, request: Bytes) -> Result<Bytes, Status> {
        if !admin::rpc::has_method(method) {
            return proto::admin::dispatch(self, method, request).await;
        }
        admin::rpc::call(self.caller.context(&self.server)?, method, request).await.map_err(to_status)
    }
}

/// Implements the service from a table of its unary methods. The first line names the variables that each operation can
/// use.
macro_rules! admin_methods {
    (
        |$server:ident, $services:ident, $caller:ident, $request:ident|
        $($method:ident($input:ident) -> $output:ident = $operation:expr;)*
    ) => {
        #[allow(unused_variables, reason = "each operation uses only some of the variables")]
        impl Admin for AdminService {
            $(fn $method(&self, $request: types::$input) -> Reply<'_, types::$output> {
                Box::pin(async move {
                    let $server = &self.server;
                    let $services = self.services();
                    let $caller = self.caller.clone();
                    $operation.map_err(to_status)
                })
            })*
        }
    };
}

admin_methods! {
    |server, services, caller, request|
    init(InitRequest) -> InitResponse = bootstrap::init(server, request).await;
    join(JoinRequest) -> JoinResponse = join(server, request).await;
    node_status(NodeStatusRequest) -> NodeStatusResponse = Ok(node_status(server));
    cluster_status(ClusterStatusRequest) -> ClusterStatusResponse =
        status::cluster_status(&server.phase, &node_status(server)).await;
    reload(ReloadRequest) -> ReloadResponse = reload(server, caller.origin).await;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse =
        leader::transfer(services?, caller.origin, caller.is_forwarded, request).await;
    set_consensus(SetConsensusRequest) -> SetConsensusResponse = latency::set(services?, caller.origin, request).await;
    leave(LeaveRequest) -> LeaveResponse = regions::leave(services?, caller.origin, request).await;
    call_off_leave(CancelLeaveRequest) -> CancelLeaveResponse =
        regions::cancel_leave(services?, caller.origin, request).await;
    merge_region(MergeRegionRequest) -> MergeRegionResponse = merge::merge(services?, caller.origin, request).await;
    report_pulls(ReportPullsRequest) -> ReportPullsResponse = Ok(preview::report_pulls(services?).await);
    read_pull_log(ReadPullLogRequest) -> ReadPullLogResponse = pulls::read(services?, request).await;
    run_gc(RunGcRequest) -> RunGcResponse = retention::run(services?, caller.origin).await;
    locate(LocateRequest) -> LocateResponse = residency::locate(services?, request).await;
    sync(SyncRequest) -> SyncResponse = Ok(sync::start(services?, caller.origin, request).await);
    confirm_restore(ConfirmRestoreRequest) -> ConfirmRestoreResponse =
        kept_files::confirm_restore(services?, caller.origin, request).await;
    comparison(ComparisonRequest) -> ComparisonResponse = sync::last_result(services?);
    verify(VerifyRequest) -> VerifyResponse = verify::verify(services?, request).await;
    list_uploads(ListUploadsRequest) -> ListUploadsResponse = Ok(uploads::list(services?, request).await);
    cancel_uploads(CancelUploadsRequest) -> CancelUploadsResponse =
        uploads::cancel(services?, caller.origin, request).await;
    invite(CreateTokenRequest) -> CreateTokenResponse = trust::create_token(services?, caller.origin, request).await;
    uninvite(RevokeTokenRequest) -> RevokeTokenResponse = trust::revoke_token(services?, caller.origin, request).await;
    enrol(EnrolRequest) -> EnrolResponse = trust::enrol(services?, &**server, caller.credentials, request).await;
    appoint(BindOidcRequest) -> BindOidcResponse = trust::bind_oidc(services?, caller.origin, request).await;
    remove_operator(RemoveOperatorRequest) -> RemoveOperatorResponse =
        trust::remove_operator(services?, caller.origin, request).await;
    show_trust(ShowTrustRequest) -> ShowTrustResponse = trust::show(services?);
    renew_secrets(RotateSecretsRequest) -> RotateSecretsResponse =
        trust::rotate_secrets(services?, caller.origin).await;
    change_sso(ChangeSsoRequest) -> ChangeSsoResponse =
        sso::change(services?, &server.oidc, caller.origin, request).await;
    keep_audit(SetAuditRetentionRequest) -> SetAuditRetentionResponse =
        audit::set_retention(services?, caller.origin, request).await;
    set_events(SetEventsRequest) -> SetEventsResponse = events::set(services?, caller.origin, request).await;
    set_cert(SetCertRequest) -> SetCertResponse = cert::set(services?, caller.origin, request).await;
    show_cert(ShowCertRequest) -> ShowCertResponse = cert::show(services?, server.certificate.as_ref()).await;
    set_dns(SetDnsRequest) -> SetDnsResponse = dns::set(services?, caller.origin, request).await;
    show_dns(ShowDnsRequest) -> ShowDnsResponse = dns::show(&server.dns_server, services?, &request);
    look_around(HealthProbeRequest) -> HealthProbeResponse =
        Ok(dns::report_health(&server.dns_server, server.config().public_url(), &request));
    hello(HelloRequest) -> HelloResponse = Ok(doctor::responder::hello(server, &request));
    apply_to_join(ApplyToJoinRequest) -> ApplyToJoinResponse =
        crate::unattended::answer_application(server, services?, caller.origin, request).await;
    check_join(CheckJoinRequest) -> DiagnoseResponse = doctor::join::check(server, request).await;
    probe_join(ProbeJoinRequest) -> ProbeJoinResponse =
        doctor::responder::probe_join(server, services?, caller.credentials, request).await;
    diagnose(DiagnoseRequest) -> DiagnoseResponse = {
        forward::check_hops(server, request.node, caller.is_forwarded).map_err(to_status)?;
        doctor::diagnose(server, request).await
    };
    debug_info(DebugInfoRequest) -> DebugInfoResponse = {
        forward::check_hops(server, request.node, caller.is_forwarded).map_err(to_status)?;
        debug_info::collect(server, request).await
    };
}

#[cfg(test)]
mod tests;
