//! The registry's route table: the endpoint that a path names, and the methods that it supports.

use domain::path::{self, Path, Resource};
use http::Method;

use super::error::ApiError;

/// Liveness, readiness and metrics. The node serves them beside the registry.
pub const HEALTH_PATHS: [&str; 4] = ["/healthz", "/readyz", "/readyz/region", METRICS_PATH];
pub const METRICS_PATH: &str = "/metrics";

const READ: &[Method] = &[Method::GET, Method::HEAD];

pub(super) enum Endpoint {
    /// The OCI distribution API.
    Registry(Path),
    Events,
    Token,
    Account(AccountResource),
}

pub(super) enum AccountResource {
    Overview,
    Grants,
    Robot(String),
}

/// The path with placeholders for its variable parts, or `None` if it names no endpoint.
pub fn route_template(path: &str) -> Option<&'static str> {
    Some(match Endpoint::parse(path)? {
        Endpoint::Registry(path) => match path.resource {
            Resource::Base => "/v2/",
            Resource::BaseWithoutSlash => "/v2",
            Resource::Catalog => "/v2/_catalog",
            Resource::Tags => "/v2/{name}/tags/list",
            Resource::Manifest(_) => "/v2/{name}/manifests/{reference}",
            Resource::Blob(_) => "/v2/{name}/blobs/{digest}",
            Resource::Uploads => "/v2/{name}/blobs/uploads/",
            Resource::Upload(_) => "/v2/{name}/blobs/uploads/{id}",
            Resource::Referrers(_) => "/v2/{name}/referrers/{digest}",
        },
        Endpoint::Events => "/v2/_events",
        Endpoint::Token => "/token",
        Endpoint::Account(AccountResource::Overview) => "/account",
        Endpoint::Account(AccountResource::Grants) => "/account/grants",
        Endpoint::Account(AccountResource::Robot(_)) => "/account/robots/{name}",
    })
}

impl Endpoint {
    /// Fails with 404 for an unknown path, and 405 for an unsupported method.
    pub(super) fn resolve(method: &Method, path: &str) -> Result<Endpoint, ApiError> {
        let endpoint = Endpoint::parse(path).ok_or_else(|| ApiError::unknown_path(path))?;
        let allowed: &[Method] = match &endpoint {
            Endpoint::Registry(path) => allowed_methods(&path.resource),
            Endpoint::Events => &[Method::GET, Method::POST],
            // Accepted, but not listed in `Allow`.
            Endpoint::Token if method == Method::HEAD => READ,
            Endpoint::Token => &[Method::GET, Method::POST],
            Endpoint::Account(AccountResource::Overview) => READ,
            Endpoint::Account(AccountResource::Grants) => &[Method::PUT],
            Endpoint::Account(AccountResource::Robot(_)) => &[Method::PUT, Method::DELETE],
        };
        if allowed.contains(method) { Ok(endpoint) } else { Err(ApiError::wrong_method(method, allowed)) }
    }

    fn parse(path: &str) -> Option<Endpoint> {
        let robot = path.strip_prefix("/account/robots/").filter(|name| !name.is_empty() && !name.contains('/'));
        Some(match (path, robot) {
            ("/v2/_events", _) => Endpoint::Events,
            ("/token", _) => Endpoint::Token,
            ("/account", _) => Endpoint::Account(AccountResource::Overview),
            ("/account/grants", _) => Endpoint::Account(AccountResource::Grants),
            (_, Some(name)) => Endpoint::Account(AccountResource::Robot(name.to_owned())),
            (_, None) => Endpoint::Registry(path::parse(path)?),
        })
    }
}

pub(super) fn allowed_methods(resource: &Resource) -> &'static [Method] {
    match resource {
        Resource::Base | Resource::BaseWithoutSlash | Resource::Catalog | Resource::Tags | Resource::Referrers(_) => {
            READ
        }
        Resource::Manifest(_) => &[Method::GET, Method::HEAD, Method::PUT, Method::DELETE],
        Resource::Blob(_) => &[Method::GET, Method::HEAD, Method::DELETE],
        Resource::Uploads => &[Method::POST],
        Resource::Upload(_) => &[Method::GET, Method::HEAD, Method::PATCH, Method::PUT, Method::DELETE],
    }
}
