//! Routes the requests of the admin service to its methods.

use axum::Router;
use axum::extract::{Request, State};
use proto::admin::admin_server::{Admin as _, SERVICE_NAME};
use proto::unary::{BytesCodec, dispatch};
use tonic::server::Grpc;
use tower::service_fn;

use super::service::AdminService;

pub(crate) fn admin_routes(service: AdminService) -> Router {
    Router::new().route(&format!("/{SERVICE_NAME}/{{*method}}"), axum::routing::any(serve)).with_state(service)
}

async fn serve(State(service): State<AdminService>, request: Request) -> http::Response<tonic::body::Body> {
    let uri = request.uri().clone();
    match uri.path().strip_prefix(&format!("/{SERVICE_NAME}/")).unwrap_or_default() {
        "Export" => {
            let export = service_fn(|requests| service.export(requests));
            Grpc::new(proto::Codec::default()).streaming(export, request).await
        }
        "Backup" => {
            let backup = service_fn(|request| service.backup(request));
            Grpc::new(proto::Codec::default()).server_streaming(backup, request).await
        }
        method => {
            let unary = service_fn(|request| async { dispatch(&service, method, request)?.await });
            Grpc::new(BytesCodec).unary(unary, request).await
        }
    }
}
