//! Serves the protobuf methods of `cluster-cli` as plain POST requests, which pass any HTTP/1.1 proxy.

use std::sync::Arc;

use admin::images::deployments;
use admin::resources::scan::jobs;
use admin::runner::Backend;
use admin::{Error, ErrorKind};
use auth::Viewer;
use axum::body::Body;
use http::{Method, Response, StatusCode, header};

use crate::request::Request;
use crate::response::{encoded_response, set_header};

/// The name of a method follows.
pub(crate) const PATH: &str = "/api/v1/rpc/";
const MEDIA_TYPE: &str = "application/x-protobuf";

/// True for the path of a method that changes nothing, although it is sent as a POST.
pub fn is_rpc_query(path: &str) -> bool {
    path.strip_prefix(PATH).is_some_and(|method| !admin::rpc::is_change(method))
}

/// A kind of request whose body may be large. The node buffers it only for the callers that are allowed to send it.
pub struct LargeBody {
    pub bytes_max: usize,
    pub is_allowed: fn(&Viewer) -> bool,
}

impl LargeBody {
    pub fn of(method: &Method, path: &str) -> Option<LargeBody> {
        if path.strip_prefix(PATH) == Some("ReportDeployments") {
            return Some(LargeBody { bytes_max: deployments::REQUEST_BYTES_MAX, is_allowed: deployments::may_report });
        }
        jobs::is_submission(method, path)
            .then_some(LargeBody { bytes_max: jobs::SUBMISSION_BYTES_MAX, is_allowed: jobs::may_submit })
    }
}

pub(crate) async fn respond(backend: &Arc<Backend>, request: &Request, method: &str) -> Result<Response<Body>, Error> {
    // An HTML form cannot send this type.
    // Security control: rpc-media-type
    if request.parts.headers.get(header::CONTENT_TYPE).is_none_or(|declared| declared != MEDIA_TYPE) {
        let message = format!("the body is not declared as {MEDIA_TYPE}");
        return Err(Error::new(ErrorKind::UnsupportedMediaType, message, "use cluster-cli, or the JSON routes"));
    }
    // The previous command may have reached another region.
    request.context(backend)?.try_catch_up().await;
    let context = request.context(backend)?;
    let body = match method {
        "ClusterStatus" => Body::from(admin::rpc::cluster_status(context).await?),
        "Export" => Body::from_stream(admin::rpc::export(context, request.body.clone()).await?),
        _ => Body::from(admin::rpc::call(context, method, request.body.clone()).await?),
    };
    let mut response = encoded_response(StatusCode::OK, body);
    set_header(&mut response, "content-type", MEDIA_TYPE);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_methods_without_an_effect_are_queries() {
        for method in ["ImageStatus", "ClusterStatus", "Export", "DryRun", "CheckSetting"] {
            assert!(is_rpc_query(&format!("{PATH}{method}")), "{method}");
        }
        for path in ["/api/v1/rpc/SetPolicy", "/api/v1/rpc/DeleteImage", "/api/v1/namespaces"] {
            assert!(!is_rpc_query(path), "{path}");
        }
    }
}
