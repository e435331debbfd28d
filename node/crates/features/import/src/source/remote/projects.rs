//! Asks a registry which of its projects only cache another registry.
//!
//! Source: Harbor, `api/v2.0/swagger.yaml`, operation `listProjects`.

use std::collections::BTreeSet;

use domain::RepositoryName;
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::Value;
use upstream::Client;

use crate::failure::Failure;
use crate::source::Listing;

const PAGE_ROWS: usize = 100;
const PAGES_MAX: usize = 1000;

#[derive(Deserialize)]
struct Project {
    project_id: u64,
    name: String,
    /// The upstream of a proxy cache.
    registry_id: Option<u64>,
}

struct Cursor {
    page: usize,
    seen: BTreeSet<u64>,
}

impl Cursor {
    /// Returns the proxy caches on a page, or `None` at the end. A page may be shorter than requested.
    fn advance(&mut self, body: Value) -> Result<Option<Vec<String>>, Failure> {
        let invalid = |_| Failure::Permanent("the response is not a list of projects".to_owned());
        let projects: Option<Vec<Project>> = serde_json::from_value(body).map_err(invalid)?;
        let mut projects = projects.unwrap_or_default();
        if self.seen.len() > PAGES_MAX * PAGE_ROWS || self.page > PAGES_MAX {
            return Err(Failure::Permanent(format!("it has more than {PAGES_MAX} pages of {PAGE_ROWS} projects")));
        }
        projects.retain(|project| self.seen.insert(project.project_id));
        if projects.is_empty() {
            return Ok(None);
        }
        self.page += 1;
        projects.retain(|project| project.registry_id > Some(0) && RepositoryName::parse(&project.name).is_ok());
        Ok(Some(projects.into_iter().map(|project| project.name).collect()))
    }
}

pub(super) fn proxy_caches(client: &Client) -> Listing<'_> {
    let pages = stream::unfold(Cursor { page: 1, seen: BTreeSet::new() }, move |mut cursor| async move {
        let path = format!("/api/v2.0/projects?page={}&page_size={PAGE_ROWS}", cursor.page);
        let page = client.get_json(&path).await.map_err(Failure::from).and_then(|body| cursor.advance(body));
        page.transpose().map(|page| (page, cursor))
    });
    pages.boxed()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_valid_projects_with_an_upstream_are_caches() {
        let mut cursor = Cursor { page: 1, seen: BTreeSet::new() };
        let page = json!([
            { "project_id": 1, "name": "team" },
            { "project_id": 2, "name": "zero", "registry_id": 0 },
            { "project_id": 3, "name": "hub", "registry_id": 7 },
            { "project_id": 4, "name": "", "registry_id": 7 },
        ]);
        assert_eq!(cursor.advance(page.clone()), Ok(Some(vec!["hub".to_owned()])));
        assert_eq!(cursor.advance(page), Ok(None), "a server that ignores the page number");
        assert!(cursor.advance(json!({ "repositories": ["team/app"] })).is_err());
    }
}
