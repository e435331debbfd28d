//! The liveness (`/healthz`), readiness (`/readyz`) and Prometheus (`/metrics`) endpoints.

use admin::Services;
use admin::phase::PhaseCell;
use admin::readiness::{HealthSnapshot, Traffic};
use axum::Router;
use axum::extract::{RawQuery, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::{HeaderValue, Method, StatusCode, header};
use node_http::{HEALTH_PATHS, METRICS_PATH, RETRY_AFTER_S, Routes};
use serde_json::json;

use crate::swappable::Swappable;
use crate::telemetry::Metrics;

pub fn router(phase: PhaseCell, metrics: Metrics) -> Router {
    let [liveness_path, readiness_path, region_path, metrics_path] = HEALTH_PATHS;
    Router::new()
        .route(liveness_path, get(async || "alive\n"))
        .route(readiness_path, get(readyz).with_state(phase.clone()))
        .route(region_path, get(readyz_in_region).with_state(phase))
        .route(metrics_path, get(show_metrics).with_state(metrics))
        .method_not_allowed_fallback(async |method: Method| node_http::method_not_allowed(&method))
}

/// True if login is required, or the setting is unreadable. Metrics reveal regions, traffic and webhook names, so they
/// are then private.
fn is_login_required(phase: &PhaseCell) -> bool {
    let is_open = |services: &Services| services.metadata.access().is_ok_and(|access| !access.is_login_required);
    phase.get().services().is_some_and(|services| !is_open(&services))
}

/// Adds the health endpoints to the registry's routes, and `/metrics` unless login is required. While the node sheds
/// clients, every response closes its connection, so that the client's next request goes to another node.
pub fn merge_with_registry(registry: Swappable<Routes>, health: Router, phase: PhaseCell) -> Routes {
    let health = Routes::from(health);
    Routes::new(move |request| {
        let path = request.uri().path();
        // Security control: metrics-not-public
        let is_health_path = HEALTH_PATHS.contains(&path) && (path != METRICS_PATH || !is_login_required(&phase));
        let routes = if is_health_path { health.clone() } else { registry.get() };
        let (handling, phase) = (routes.handle(request), phase.clone());
        async move {
            let mut response = handling.await;
            if phase.sheds_clients() {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            response
        }
    })
}

async fn readyz(State(phase): State<PhaseCell>, RawQuery(query): RawQuery) -> Response {
    let purpose = match query.as_deref() {
        None | Some("" | "for=pull") => Traffic::Pull,
        Some("for=push") => Traffic::Push,
        Some(_) => return (StatusCode::BAD_REQUEST, "the query must be for=pull or for=push\n").into_response(),
    };
    report_readiness(&phase, purpose)
}

/// For a balancer or a Kubernetes Service that chooses among one region's members, and has nowhere else to send
/// clients. It is a path of its own, because some health checks allow no query.
async fn readyz_in_region(State(phase): State<PhaseCell>) -> Response {
    report_readiness(&phase, Traffic::PullInRegion)
}

fn report_readiness(phase: &PhaseCell, purpose: Traffic) -> Response {
    let phase = phase.get();
    let health = HealthSnapshot::gather(&phase);
    let readiness = health.readiness(purpose);
    let own = phase.services().map(|services| services.metadata.own_member());
    let problems = readiness.degraded;
    let messages: Vec<&str> = problems.iter().map(|problem| problem.message.as_str()).collect();
    let body = json!({
        "ready": readiness.ready,
        "region": own.as_ref().map(|own| own.region_name.as_str()),
        "member": own.as_ref().map(|own| own.name.as_str()),
        "service": health.confirmed_level().to_string(),
        "impaired": messages,
        "problems": problems,
    });
    let response = ([(header::CONTENT_TYPE, "application/json")], format!("{body}\n"));
    if readiness.ready {
        return response.into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, RETRY_AFTER_S)], response).into_response()
}

async fn show_metrics(State(metrics): State<Metrics>) -> Response {
    match metrics.render() {
        Ok(text) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, kind)], text).into_response()
        }
        Err(error) => {
            tracing::error!(code = "metrics_render_failed", %error, "failed to render metrics");
            (StatusCode::INTERNAL_SERVER_ERROR, "failed to render metrics\n").into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::extract::Request;
    use tower::Service as _;

    use super::*;

    #[tokio::test]
    async fn draining_node_responds_with_connection_close() {
        let phase = PhaseCell::default();
        let registry = Swappable::new(Router::new().fallback(async || "here").into());
        let routes = merge_with_registry(registry, Router::new(), phase.clone());
        for is_stopping in [false, true] {
            let response = routes.handle(Request::new(Body::empty())).await;
            assert_eq!(
                (response.status(), response.headers().contains_key(header::CONNECTION)),
                (StatusCode::OK, is_stopping)
            );
            phase.drain();
        }
    }

    #[tokio::test]
    async fn readyz_lists_problems_with_codes() {
        let phase = PhaseCell::default();
        phase.set(admin::phase::Phase::Unjoined);
        let response = readyz(State(phase), RawQuery(None)).await;
        let body = axum::body::to_bytes(response.into_body(), 10_000).await.unwrap();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["problems"], json!([{ "code": "node_unjoined", "message": body["impaired"][0] }]));
    }

    #[tokio::test]
    async fn wrong_method_gets_oci_error() {
        let phase = PhaseCell::default();
        let mut routes =
            router(phase.clone(), Metrics::new(phase, node_http::Limits::new(node_http::Settings::default()), None));
        let request = Request::builder().method("POST").uri("/healthz").body(Body::empty()).unwrap();
        let response = routes.call(request).await.unwrap();
        assert_eq!(
            (response.status().as_u16(), &response.headers()[header::ALLOW]),
            (405, &"GET, HEAD".parse().unwrap())
        );
        let body = axum::body::to_bytes(response.into_body(), 10_000).await.unwrap();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["errors"][0]["code"], "UNSUPPORTED");
    }
}
