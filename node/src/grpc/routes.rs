//! Routes the requests of the admin service to its methods.

use std::sync::Arc;

use admin::images::deployments::REQUEST_BYTES_MAX;
use axum::Router;
use axum::extract::{Request, State};
use proto::admin::SERVICE_NAME;
use proto::rpc::BytesCodec;
use tonic::Response;
use tonic::server::Grpc;
use tower::service_fn;

use super::service::AdminService;
use crate::server::Server;

pub(crate) fn admin_routes(server: Arc<Server>) -> Router {
    Router::new().route(&format!("/{SERVICE_NAME}/{{*method}}"), axum::routing::any(serve)).with_state(server)
}

async fn serve(State(server): State<Arc<Server>>, request: Request) -> http::Response<tonic::body::Body> {
    let service = AdminService::new(server, &request);
    let uri = request.uri().clone();
    match uri.path().strip_prefix(&format!("/{SERVICE_NAME}/")).unwrap_or_default() {
        "Export" => {
            let export = service_fn(|call: tonic::Request<_>| async {
                service.export(call.into_inner()).await.map(Response::new)
            });
            Grpc::new(proto::Codec::default()).streaming(export, request).await
        }
        "Backup" => {
            let backup = service_fn(|call: tonic::Request<_>| async {
                service.backup(call.into_inner()).await.map(Response::new)
            });
            Grpc::new(proto::Codec::default()).server_streaming(backup, request).await
        }
        method => {
            let unary = service_fn(|call: tonic::Request<_>| async {
                service.unary(method, call.into_inner()).await.map(Response::new)
            });
            let bytes_max = (method == "ReportDeployments").then_some(REQUEST_BYTES_MAX);
            Grpc::new(BytesCodec::raw()).apply_max_message_size_config(bytes_max, None).unary(unary, request).await
        }
    }
}
