//! The registry behind the proxy. Adds the referrers API, which distribution lacks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::distribution::Distribution;
use super::memory::Memory;
use super::message::{Kind, Received, json_array};
use crate::client::HttpResponse;
use crate::image::INDEX;

pub(super) struct Backend {
    /// Replaces `memory` if present.
    distribution: Option<Distribution>,
    memory: Mutex<Memory>,
    referrers: Mutex<Referrers>,
}

impl Backend {
    pub(super) fn in_memory() -> Backend {
        Backend { distribution: None, memory: Mutex::default(), referrers: Mutex::default() }
    }

    pub(super) async fn from_environment() -> Backend {
        let Some(program) = std::env::var_os("LONGSHORE_TEST_DISTRIBUTION") else { return Backend::in_memory() };
        Backend { distribution: Some(Distribution::start(Path::new(&program)).await), ..Backend::in_memory() }
    }

    pub(super) fn storage_directory(&self) -> Option<PathBuf> {
        self.distribution.as_ref().map(Distribution::storage_directory)
    }

    pub(super) fn supports_tag_deletion(&self) -> bool {
        self.distribution.as_ref().is_none_or(|server| !server.is_version_2)
    }

    pub(super) fn referrers(&self) -> MutexGuard<'_, Referrers> {
        self.referrers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn respond(&self, request: &Received, body: Bytes) -> HttpResponse {
        if request.kind == Kind::Referrers {
            return self.referrers().page(request, usize::MAX);
        }
        let response = match &self.distribution {
            Some(server) => server.respond(request, body.clone()).await,
            None => self.memory.lock().unwrap_or_else(PoisonError::into_inner).respond(request, body.clone()),
        };
        if request.kind == Kind::Manifest && !request.is_read() && response.status.is_success() {
            return self.referrers().record(request, &body, response);
        }
        response
    }

    /// The sorted names on all pages of a listing. `None` if the listing does not exist.
    pub(super) async fn list(&self, path: &str, field: &str) -> Option<Vec<String>> {
        let (mut names, mut next) = (Vec::new(), Some(path.to_owned()));
        while let Some(target) = next {
            let page = self.respond(&Received::internal(Method::GET, &target), Bytes::new()).await;
            if !page.status.is_success() {
                return None;
            }
            names.extend(json_array(&page.body, field).iter().filter_map(Value::as_str).map(str::to_owned));
            next = page.header("link").split(['<', '>']).nth(1).map(str::to_owned);
        }
        names.sort();
        Some(names)
    }
}

#[derive(Default)]
pub(super) struct Referrers {
    pub(super) is_disabled: bool,
    /// The subject and descriptor of each referrer, by repository and digest.
    entries: BTreeMap<(String, String), (String, Value)>,
}

impl Referrers {
    /// Records a successful PUT or DELETE of a manifest.
    fn record(&mut self, request: &Received, body: &[u8], response: HttpResponse) -> HttpResponse {
        self.entries.remove(&(request.repository.clone(), request.reference.clone()));
        let manifest: Value = serde_json::from_slice(body).unwrap_or_default();
        let Some(subject) = manifest["subject"]["digest"].as_str() else { return response };
        let digest = response.header("docker-content-digest").to_owned();
        let mut descriptor = json!({"mediaType": request.header("content-type"), "digest": digest, "size": body.len()});
        let artifact_type = manifest.get("artifactType").or(manifest["config"].get("mediaType"));
        for (field, value) in [("artifactType", artifact_type), ("annotations", manifest.get("annotations"))] {
            if let Some(value) = value {
                descriptor[field] = value.clone();
            }
        }
        self.entries.insert((request.repository.clone(), digest), (subject.to_owned(), descriptor));
        if self.is_disabled { response } else { response.with("oci-subject", subject) }
    }

    pub(super) fn descriptors(&self, repository: &str, subject: &str) -> Vec<Value> {
        let found = self.entries.iter().filter(|((name, _), (digest, _))| name == repository && digest == subject);
        found.map(|(_, (_, descriptor))| descriptor.clone()).collect()
    }

    pub(super) fn page(&self, request: &Received, size: usize) -> HttpResponse {
        if self.is_disabled {
            return HttpResponse::new(404, Bytes::from_static(b"404 page not found\n"));
        }
        let all = self.descriptors(&request.repository, &request.reference);
        let start = request.number("offset").unwrap_or(0).min(all.len());
        let end = start.saturating_add(size).min(all.len());
        let response = HttpResponse::from_json(200, &index_of(&all[start..end])).with("content-type", INDEX);
        if end < all.len() { response.with_next_page(&format!("{}?offset={end}", request.path)) } else { response }
    }
}

pub(super) fn index_of(descriptors: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": descriptors})
}
