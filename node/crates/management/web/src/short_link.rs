//! Leads from an image's name in the address bar, such as `/team/app:v1`, to its page.

use std::sync::Arc;

use admin::types::ListRepositoriesRequest;
use api::resources::inventory;
use api::{Backend, Error, ErrorKind, Request};
use axum::body::Body;
use domain::{RepositoryName, ShortDigest};
use http::{Method, Response};

use crate::{NamespaceTab, Params, Route, layout, response, ui};

/// Tells a repository from a namespace. A login can lead back here.
const OPEN: &str = "/console/open";

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::public(Method::GET, OPEN, open)]
}

/// The console's address for `/NAME`, `/NAME:TAG` or `/NAME@DIGEST`. It does not depend on what exists.
pub(crate) fn target(path: &str) -> Option<String> {
    let text = path.strip_prefix('/')?.trim_end_matches('/').replace("%3A", ":").replace("%40", "@");
    let short = ShortDigest::split(&text).filter(|(_, _, after)| after.is_empty());
    let named = short.as_ref().map_or(text.as_str(), |(before, ..)| before.trim_end_matches('@'));
    let (name, reference) = domain::image_name::parse(named).ok()?;
    let reference = short.map(|(_, short, _)| short.to_string()).or(reference.map(|it| it.to_string()));
    let name = name.as_str();
    (name.split('/').next() != Some("console")).then(|| match reference {
        Some(reference) => ui::image_url(name, &reference),
        None => ui::url(OPEN, &[("name", name)]),
    })
}

/// True for a path outside `/console` that the console can lead to a page.
pub fn is_short_link(path: &str) -> bool {
    target(path).is_some()
}

async fn open(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let params = Params::parse(request.parts.uri.query().unwrap_or_default().as_bytes());
    let Ok(name) = RepositoryName::parse(params.get("name")) else { return response::redirect("/console") };
    response::redirect(&match resolve(&backend, &request, &name).await {
        Ok(url) => url,
        Err(error) if error.kind == ErrorKind::Unauthenticated => {
            layout::login_url(&ui::url(OPEN, &[("name", name.as_str())]))
        }
        // That page reports the failure.
        Err(_) => ui::repository_url(name.as_str()),
    })
}

/// A hidden repository leads to the same page as a missing one.
async fn resolve(backend: &Arc<Backend>, request: &Request, name: &RepositoryName) -> Result<String, Error> {
    let context = request.context(backend)?;
    let prefix = name.as_str();
    if context.visibility().prefixes_within(prefix).is_empty() {
        context.require_account()?;
    }
    if context.existing_repository(name.as_str()).is_ok() {
        return Ok(ui::repository_url(prefix));
    }
    if context.administered_prefixes().contains(prefix) {
        return Ok(NamespaceTab::OVERVIEW.url(prefix));
    }
    let query = ListRepositoriesRequest { prefix: prefix.to_owned(), limit: 1, ..Default::default() };
    Ok(if inventory::repositories(&context, query).await?.items.is_empty() {
        ui::repository_url(prefix)
    } else {
        ui::url("/console/repositories", &[("prefix", prefix)])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_an_image_name_has_a_page() {
        let digest = format!("sha256:{}", "a".repeat(64));
        assert_eq!(target("/team/app/").unwrap(), "/console/open?name=team/app");
        assert_eq!(target("/team/app:v1").unwrap(), ui::image_url("team/app", "v1"));
        assert_eq!(target(&format!("/team/app:v1@{digest}")).unwrap(), ui::image_url("team/app", &digest));
        assert_eq!(target("/team/app@sha256:aaaaaaaa").unwrap(), ui::image_url("team/app", "sha256:aaaaaaaa"));
    }

    #[test]
    fn other_paths_are_no_short_links() {
        for path in ["/", "//example.com", "/Team/app", "/app:", "/app@v1", "/console/unknown", "/.well-known/x"] {
            assert!(!is_short_link(path), "{path}");
        }
    }
}
