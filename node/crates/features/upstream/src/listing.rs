//! Lists tags and repositories page by page, in the dialects of distribution, Harbor, Quay, ECR, ACR and GitLab.

use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::time::Duration;

use boxed::boxed;
use domain::RepositoryName;
use domain::query::escape;
use http::Method;
use runtime::clock;
use tls::Url;

use crate::auth::CATALOG_SCOPE;
use crate::client::Client;
use crate::error::{Denial, Error, ErrorKind, Responder};
use crate::parse;
use crate::response::Response;
use crate::transport::{Credential, Request};

const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
const PAGES_MAX: usize = 10_000;
const NAMES_MAX: usize = 1_000_000;
const NAMES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Consecutive pages that only repeat earlier names.
const REPEATED_PAGES_MAX: usize = 10;
const WAIT_MAX: Duration = Duration::from_secs(3600);
const CATALOG_PAGE_ROWS: usize = 1000;
const RESTARTS_MAX: u32 = 3;
const CATALOG_ADVICE: &str = "Harbor, Quay, GitLab and ACR show their catalog only to an account that may list every \
     repository, and Docker Hub and GHCR have none. Use such an account, or name the repositories";

/// How to list a registry's repositories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Catalog {
    /// `/v2/_catalog`.
    #[default]
    Registry,
    /// The GitLab API, with the password as the access token.
    GitLab {
        /// The URL of GitLab. Empty means the host of the token realm.
        api: String,
        /// The path or id of a project or group. Empty means all projects of which the account is a member.
        path: String,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PageKind {
    Tags,
    Catalog,
    /// The catalog below the first component of the URL's namespace, as at Artifactory. Its names lack that component.
    NamespaceCatalog,
    /// The ids of the account's GitLab projects.
    Projects,
    /// The repositories of one of those projects, whose registry may be disabled.
    MemberProject,
    /// The repositories of a GitLab project. If there is no such project, the path may be a group's.
    NamedProject,
    Group,
}

impl PageKind {
    fn is_catalog(self) -> bool {
        matches!(self, PageKind::Catalog | PageKind::NamespaceCatalog)
    }
}

#[derive(Clone)]
struct Page {
    kind: PageKind,
    url: Url,
    is_first: bool,
}

/// A listing in progress. It returns each name once, and does not validate names.
pub struct Pages {
    client: Client,
    scope: String,
    /// The base URL of GitLab. Only its origin receives the access token.
    gitlab: Option<Url>,
    /// Pages to fetch, last first, or the error that ended the listing.
    pending: Result<Vec<Page>, Error>,
    /// Hashes of the URLs that links have named.
    links: HashSet<u64>,
    names: HashSet<String>,
    names_bytes: usize,
    repeated_pages: usize,
    restarts: u32,
    waited: Duration,
    has_results: bool,
    may_be_empty: bool,
    /// The catalog to try if the one at the root fails or has nothing.
    alternative: Option<Page>,
    /// Why the catalog at the root failed.
    root_failure: Option<Error>,
}

impl Client {
    pub fn tags(&self, name: &RepositoryName) -> Pages {
        let page = Page::first(PageKind::Tags, self.repository_url(name, "tags/list"));
        Pages::new(self, self.scope(name, "pull"), Ok(page))
    }

    /// An empty catalog is an error, because it usually means that the account may not list repositories.
    pub fn repositories(&self, catalog: &Catalog) -> Pages {
        let Catalog::GitLab { api, path } = catalog else {
            let first_page = |kind: PageKind, path: &str| {
                let mut url = self.api_url(path);
                url.set_query(Some(&format!("n={CATALOG_PAGE_ROWS}")));
                Page::first(kind, url)
            };
            let component = self.0.registry.namespace.split_once('/').map(|(first, _)| first);
            let alternative = component.map(|it| first_page(PageKind::NamespaceCatalog, &format!("{it}/_catalog")));
            let page = first_page(PageKind::Catalog, "_catalog");
            return Pages { alternative, ..Pages::new(self, CATALOG_SCOPE.to_owned(), Ok(page)) };
        };
        let root = match api.as_str() {
            "" => self.0.auth.realm.as_ref().unwrap_or(&self.0.registry.root).join("..").ok(),
            api => Url::parse(api.trim_end_matches('/').trim_end_matches("/api/v4")).ok().filter(Url::has_host),
        };
        let kind = if path.is_empty() { PageKind::Projects } else { PageKind::NamedProject };
        let page = root.as_ref().map(|root| Page::gitlab(root, kind, path)).ok_or_else(|| {
            Error::new(ErrorKind::Misconfigured, "invalid GitLab URL: expected one such as https://gitlab.example.com")
        });
        Pages { gitlab: root, ..Pages::new(self, CATALOG_SCOPE.to_owned(), page) }
    }
}

impl Page {
    fn first(kind: PageKind, url: Url) -> Page {
        Page { kind, url, is_first: true }
    }

    fn gitlab(root: &Url, kind: PageKind, project: &str) -> Page {
        let (path, query) = match kind {
            PageKind::Projects => (String::new(), "per_page=100&membership=true&simple=true&order_by=id&sort=asc"),
            _ => (format!("/{}/registry/repositories", escape(project.trim_matches('/'))), "per_page=100"),
        };
        let mut url = root.clone();
        url.set_path(&format!("{}/api/v4/projects{path}", root.path().trim_end_matches('/')));
        url.set_query(Some(query));
        Page::first(kind, url)
    }
}

impl Pages {
    fn new(client: &Client, scope: String, first: Result<Page, Error>) -> Pages {
        Pages {
            client: client.clone(),
            scope,
            gitlab: None,
            pending: first.map(|page| vec![page]),
            links: HashSet::new(),
            names: HashSet::new(),
            names_bytes: 0,
            repeated_pages: 0,
            restarts: 0,
            waited: Duration::ZERO,
            has_results: false,
            may_be_empty: false,
            alternative: None,
            root_failure: None,
        }
    }

    /// Sets whether an empty catalog is a result instead of an error.
    pub fn allow_empty(self, may_be_empty: bool) -> Pages {
        Pages { may_be_empty, ..self }
    }

    /// All remaining names, sorted.
    #[boxed]
    pub async fn collect(mut self) -> Result<Vec<String>, Error> {
        let mut all = Vec::new();
        while let Some(names) = self.next().await? {
            all.extend(names);
        }
        all.sort_unstable();
        Ok(all)
    }

    /// The next names, or `None` at the end. After an error, another call asks for the same page.
    #[boxed]
    pub async fn next(&mut self) -> Result<Option<Vec<String>>, Error> {
        while let Some(page) = self.pending.as_ref().map_err(Error::clone)?.last().cloned() {
            let start = clock::now();
            let result = Box::pin(self.fetch(&page)).await;
            self.waited += clock::now() - start;
            let (mut names, next) = match result {
                Ok(fetched) => fetched,
                Err(error) => (Vec::new(), self.recover(&page, error)?),
            };
            if let Err(problem) = self.advance(&page, &mut names, next) {
                let message = format!("the listing of {} does not end: {problem}", self.client.url());
                self.pending = Err(self.client.record_failure(Error::new(ErrorKind::Invalid, message)));
            } else if !names.is_empty() {
                self.has_results = true;
                return Ok(Some(names));
            }
            self.try_alternative();
        }
        if self.scope == CATALOG_SCOPE && !self.has_results {
            if let Some(error) = &self.root_failure {
                return Err(error.clone());
            }
            if self.may_be_empty {
                return Ok(None);
            }
            let advice = if self.gitlab.is_some() {
                "check the GitLab path and the token's permissions"
            } else {
                CATALOG_ADVICE
            };
            let message = format!("the catalog of {} is empty", self.client.url());
            return Err(Error::new(ErrorKind::Rejected, message).with_advice(advice));
        }
        Ok(None)
    }

    /// Continues with the catalog of the namespace, if the one at the root has ended without results.
    fn try_alternative(&mut self) {
        if let Ok(pending) = &mut self.pending
            && pending.is_empty()
            && !self.has_results
        {
            pending.extend(self.alternative.take());
            self.names.clear();
            self.restarts = 0;
        }
    }

    async fn fetch(&self, page: &Page) -> Result<(Vec<String>, Option<Page>), Error> {
        let request = Request::new(Method::GET, page.url.clone()).header("accept", "application/json");
        let mut response = match &self.gitlab {
            Some(root) => self.send_to_gitlab(root, request).await?,
            None => self.client.send(request, &self.scope).await?,
        };
        let body = response.read_top_level("a listing page", PAGE_BYTES_MAX).await?;
        let names = match page.kind {
            PageKind::Tags => parse::names(&body, "tags"),
            PageKind::Catalog | PageKind::NamespaceCatalog => parse::names(&body, "repositories"),
            PageKind::Projects => parse::gitlab_values(&body, "id"),
            PageKind::MemberProject | PageKind::NamedProject | PageKind::Group => parse::gitlab_values(&body, "path"),
        };
        let names = names.ok_or_else(|| response.malformed(&body, "a listing page that is not the expected JSON"))?;
        let next = match response.header("x-next-page").filter(|number| self.gitlab.is_some() && !number.is_empty()) {
            Some(number) => Some(with_parameter(&page.url, "page", number)),
            None => response.next_page()?,
        };
        // `Link` is optional, so a full page without one may not be the last.
        let is_full = page.kind.is_catalog() && names.len() == CATALOG_PAGE_ROWS;
        let last = names.last().filter(|last| is_full && !self.names.contains(*last));
        let next = next.or_else(|| Some(with_parameter(&page.url, "last", last?)));
        Ok((names, next.map(|url| Page { kind: page.kind, url, is_first: false })))
    }

    async fn send_to_gitlab(&self, root: &Url, mut request: Request) -> Result<Response, Error> {
        let login = self.client.0.auth.login.get(None).await?.filter(|_| request.url.origin() == root.origin());
        request.credential = login.map(|login| Credential {
            header: "private-token",
            value: login.secret.clone(),
            secrets: vec![login.secret],
        });
        self.client.send_to_vendor_api(&request).await
    }

    /// Returns the page to fetch instead of a failed one, if the failure is a known habit of some registry.
    fn recover(&mut self, page: &Page, error: Error) -> Result<Option<Page>, Error> {
        let is_refused = match error.kind {
            ErrorKind::Denied => !error.is_login_rejected(),
            ErrorKind::NotFound | ErrorKind::Rejected | ErrorKind::Invalid => error.responder != Responder::Login,
            _ => error.status == Some(501),
        };
        let is_query_refused = error.kind == ErrorKind::Rejected && page.url.query().is_some();
        match (page.kind, error.status) {
            // distribution and ECR refuse a large `n`. Harbor refuses a `last` that was deleted during the listing, and
            // ECR one that it has not issued.
            (kind, _) if kind.is_catalog() && is_query_refused && self.restarts < RESTARTS_MAX => {
                self.restarts += 1;
                self.links.clear();
                let mut url = page.url.clone();
                url.set_query(None);
                Ok(Some(Page::first(kind, url)))
            }
            // Callers must not mistake a broken listing for a deleted repository.
            _ if !page.is_first && error.is_not_found() => Err(Error { kind: ErrorKind::Unavailable, ..error }),
            (PageKind::Tags, _) if !page.is_first && error.may_be_unknown_repository() => {
                Err(Error { status: None, denial: Denial::Unexplained, ..error })
            }
            (PageKind::MemberProject, Some(403 | 404)) if page.is_first => Ok(None),
            (PageKind::NamedProject, Some(404)) => {
                let mut url = page.url.clone();
                url.set_path(&page.url.path().replacen("/api/v4/projects/", "/api/v4/groups/", 1));
                Ok(Some(Page::first(PageKind::Group, url)))
            }
            (PageKind::NamespaceCatalog, _) if is_refused && !self.has_results => Ok(None),
            (PageKind::Catalog, _) if is_refused => {
                let error = Error { message: format!("cannot read the catalog: {error}. {CATALOG_ADVICE}"), ..error };
                if self.has_results || self.alternative.is_none() {
                    return Err(error);
                }
                self.root_failure = Some(error);
                Ok(None)
            }
            (_, Some(401 | 403 | 404)) if self.gitlab.is_some() => {
                Err(error.with_advice("check the GitLab path, and use an access token with `read_api` as the password"))
            }
            _ => Err(error),
        }
    }

    /// Replaces `page` with its successors, and leaves only the names to return. Fails if a limit is exceeded.
    fn advance(&mut self, page: &Page, names: &mut Vec<String>, next: Option<Page>) -> Result<(), &'static str> {
        let Ok(pending) = &mut self.pending else { return Ok(()) };
        let link = next.as_ref().filter(|next| !next.is_first).map(|next| self.links.hasher().hash_one(&next.url));
        let is_loop = link.is_some_and(|link| !self.links.insert(link));
        pending.pop();
        pending.extend(next);
        if let Some(root) = self.gitlab.as_ref().filter(|_| page.kind == PageKind::Projects) {
            pending.extend(names.drain(..).rev().map(|id| Page::gitlab(root, PageKind::MemberProject, &id)));
        }
        let had_names = !names.is_empty();
        names.retain(|name| self.names.insert(name.clone()));
        self.names_bytes += names.iter().map(String::len).sum::<usize>();
        self.repeated_pages =
            if had_names && names.is_empty() && self.restarts == 0 { self.repeated_pages + 1 } else { 0 };
        if page.kind != PageKind::Tags {
            let namespace = self.client.0.registry.namespace.as_str();
            let namespace = match namespace.split_once('/') {
                Some((_, rest)) if page.kind == PageKind::NamespaceCatalog => rest,
                _ => namespace,
            };
            *names = names.iter().filter_map(|name| name.strip_prefix(namespace)).map(str::to_owned).collect();
        }
        let limits = [
            (is_loop || self.repeated_pages >= REPEATED_PAGES_MAX, "its pages repeat"),
            (self.links.len() + pending.len() > PAGES_MAX, "it has more than 10,000 pages"),
            (self.names.len() > NAMES_MAX, "it has more than 1,000,000 names"),
            (self.names_bytes > NAMES_BYTES_MAX, "it has more than 64 MiB of names"),
            (self.waited > WAIT_MAX, "it has taken more than an hour"),
        ];
        limits.into_iter().find(|(is_exceeded, _)| *is_exceeded).map_or(Ok(()), |(_, problem)| Err(problem))
    }
}

fn with_parameter(url: &Url, name: &str, value: &str) -> Url {
    let mut changed = url.clone();
    let others = url.query_pairs().filter(|(key, _)| key != name);
    changed.query_pairs_mut().clear().extend_pairs(others).append_pair(name, value);
    changed
}
