//! Health checks during a rollout.

use http::Method;

use crate::client::{Client, HttpRequest};

/// Sends a health check on a new connection, as a load balancer does. [`Client::new`] has the form of `address`.
pub async fn check_health(address: &str, path: &str) -> Result<(), String> {
    match Client::new(address).send(HttpRequest::new(Method::GET, path)).await {
        Ok(response) if response.status.is_success() => Ok(()),
        Ok(response) => Err(format!("{path}: {} {}", response.status, response.text().trim())),
        Err(error) => Err(format!("{path}: {error:?}")),
    }
}
