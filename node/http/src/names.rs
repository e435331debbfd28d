//! Translates the names that mirror clients use into local repository names, and back again in responses.
//! Authorization and the handlers see only the local name.

use std::sync::Arc;

use cache::names::{Namespace, Namespaces};
use domain::fair_share;
use domain::query::{Query, escape};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use registry::ReadFault;

use super::error::{ApiError, Code};
use super::{HttpState, access, header_names};

/// How a request's repository name was translated. Empty for an ordinary request.
#[derive(Default)]
pub(super) struct Mapping {
    /// The name in the path and the local name, if the request was mapped.
    names: Option<(String, String)>,
    /// The `ns` parameter, if it selected an upstream.
    ns: Option<String>,
    /// The upstreams that the name was looked up in.
    namespaces: Option<Arc<Namespaces>>,
}

impl Mapping {
    /// Returns the local name for `name`.
    pub(super) async fn resolve(
        &mut self,
        shared: &HttpState,
        parts: &Parts,
        address: &fair_share::Client,
        name: String,
    ) -> Result<String, ApiError> {
        let names = shared.cache.names();
        let namespaces: &Namespaces = self.namespaces.insert(names.current().map_err(ReadFault::from)?);
        if namespaces.is_empty() {
            return Ok(name);
        }
        let (host, query) = (access::dialled_host(parts), Query::parse(parts.uri.query().unwrap_or_default()));
        let mut local = None;
        if let Some(ns) = query.get("ns").filter(|ns| !ns.is_empty()) {
            let to_local = |namespace: &Namespace| namespace.local_name_at(ns, &name);
            local = namespaces.by_ns(ns).map(to_local);
            if local.is_none()
                && !names.is_local(ns, &host, &shared.limits.settings().local_names).map_err(ReadFault::from)?
            {
                let confirm = async {
                    let find = |newer: Namespaces| newer.by_ns(ns).map(to_local);
                    names.confirmed().await.and_then(find).ok_or_else(|| unknown_namespace(ns))
                };
                local = Some(Box::pin(shared.limits.unauthenticated().run(address, 0, confirm)).await?);
            }
            self.ns = local.is_some().then(|| ns.to_owned());
        }
        let local = local
            .or_else(|| namespaces.by_alias(&host).map(|it| it.local_name(&name)))
            .or_else(|| namespaces.complete(&name));
        let Some(local) = local else { return Ok(name) };
        self.names = Some((name, local.clone()));
        Ok(local)
    }

    /// True if an upstream was added, moved or removed since [`Mapping::resolve`], so that the name may mean another
    /// repository now.
    pub(super) fn is_outdated(&self, shared: &HttpState) -> bool {
        self.namespaces.as_ref().is_some_and(|used| shared.cache.names().current().is_ok_and(|now| now != *used))
    }

    pub(super) fn local_name(&self) -> Option<&str> {
        self.names.as_ref().map(|(_, local)| local.as_str())
    }

    pub(super) fn requested_name(&self) -> Option<&str> {
        self.names.as_ref().map(|(requested, _)| requested.as_str())
    }

    /// Confirms `ns`, and makes the link to the next page use the client's form of the name.
    pub(super) fn restore(&self, headers: &mut HeaderMap) {
        let Some((requested, local)) = &self.names else { return };
        let link = headers.get(header::LINK).and_then(|link| link.to_str().ok()).map(|link| {
            let ns = self.ns.as_ref().map(|ns| format!("&ns={}", escape(ns))).unwrap_or_default();
            link.replacen(&format!("</v2/{local}/"), &format!("</v2/{requested}/"), 1).replacen(
                '>',
                &format!("{ns}>"),
                1,
            )
        });
        for (name, text) in [(header::LINK, &link), (header_names::NAMESPACE, &self.ns)] {
            if let Some(value) = text.as_ref().and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok()) {
                headers.insert(name, value);
            }
        }
    }
}

/// A local repository of the same name must not stand in for another registry's.
fn unknown_namespace(ns: &str) -> ApiError {
    let cause = format!("this registry does not mirror `{:.100}`", domain::text::escape(ns));
    let message = format!(
        "{cause}; add it with `cluster-cli upstream create`, or list it in `upstream.local_names` if it is a name of \
         this registry"
    );
    ApiError::new(StatusCode::NOT_FOUND, Code::NameUnknown, message)
        .or_without_cli(Some(format!("{cause}; ask an operator")))
}

/// Refuses a request that this cluster sent to what it takes for another registry, for example after a DNS switch.
pub(super) fn refuse_loop(shared: &HttpState, headers: &HeaderMap) -> Result<(), ApiError> {
    let mut hops = headers.get_all(header::VIA).iter().filter_map(|value| value.to_str().ok());
    if hops.any(|hop| hop.contains("longshore-") && hop.contains(&shared.registry.service().replace('/', "-"))) {
        let message = "this address leads back to the cluster that sent the request";
        return Err(ApiError::new(StatusCode::LOOP_DETECTED, Code::Unsupported, message));
    }
    Ok(())
}
