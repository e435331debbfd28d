//! The client of one remote registry: its construction, and the login around each request.

use std::sync::Arc;

use domain::RepositoryName;
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tls::Url;

use crate::auth::{Authenticator, CATALOG_SCOPE};
use crate::endpoint::{Endpoint, NodeSettings, Secrets};
use crate::error::{Error, ErrorKind};
use crate::login::LoginSource;
use crate::parse::{self, Challenge, RegistryUrl};
use crate::response::Response;
use crate::transport::{Request, Transport};
use crate::usage::{Budget, Counters};
use crate::well_known;

/// Cheap to clone; all clones share connections, tokens and counters.
///
/// It renews tokens and resumes blobs. All other retries are left to the caller.
#[derive(Clone)]
pub struct Client(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    url: String,
    pub(crate) registry: RegistryUrl,
    pub(crate) transport: Transport,
    pub(crate) auth: Authenticator,
    /// The challenge that is answered in advance, which saves a round trip for each request.
    challenge: Mutex<Option<Challenge>>,
    first_contact: tokio::sync::OnceCell<()>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Client").field(&self.url()).finish()
    }
}

impl Client {
    /// Validates the settings. Sends nothing.
    pub fn new(endpoint: &Endpoint, secrets: Secrets, node: &NodeSettings) -> Result<Client, Error> {
        let RegistryUrl { root, namespace } = parse::registry_url(&endpoint.url)?;
        let registry = RegistryUrl { root: well_known::api_root(root), namespace };
        let mut egress = endpoint.egress.clone();
        egress.ports.extend(registry.root.port());
        egress.check_url(&registry.root)?;
        let realm =
            Url::parse(&endpoint.realm).ok().filter(|realm| realm.has_host() && !realm.authority().contains('@'));
        if realm.is_none() && !endpoint.realm.is_empty() {
            let message = "invalid token realm: expected a URL such as https://auth.example.com/token";
            return Err(Error::new(ErrorKind::Misconfigured, message));
        }
        if !secrets.ca_bundle.is_empty() {
            tls::Client::trusting(secrets.ca_bundle.as_bytes(), tls::Protocol::Http1)
                .map_err(|error| Error::new(ErrorKind::Misconfigured, error))?;
        }
        let login = LoginSource::new(endpoint, &registry.root, secrets.password, node)?;
        Ok(Client(Arc::new(Shared {
            url: registry.to_string(),
            transport: Transport::new(egress, secrets.ca_bundle, node),
            auth: Authenticator::new(registry.root.clone(), realm, login),
            registry,
            challenge: Mutex::default(),
            first_contact: tokio::sync::OnceCell::new(),
        })))
    }

    /// The normalized URL.
    pub fn url(&self) -> &str {
        &self.0.url
    }

    /// `None` if the registry has not reported a rate limit recently.
    pub fn budget(&self) -> Option<Budget> {
        self.0.transport.usage.lock().budget(clock::now())
    }

    pub fn counters(&self) -> Counters {
        self.0.transport.usage.lock().counters
    }

    pub(crate) fn count(&self, update: impl FnOnce(&mut Counters)) {
        update(&mut self.0.transport.usage.lock().counters);
    }

    /// Checks that the URL is a registry, and returns its token realm if it has one. Sends no credentials.
    pub async fn probe(&self) -> Result<Option<String>, Error> {
        const ADVICE: &str = "check that the URL is the address of a container registry";
        let mut response = self.0.transport.send(&Request::new(Method::GET, self.api_url(""))).await?;
        let challenge = response.challenge();
        if response.is_foreign && response.status == StatusCode::UNAUTHORIZED {
            let target = response.url.origin().ascii_serialization();
            return Err(Error::new(
                ErrorKind::Misconfigured,
                format!("{} redirects to {target}; use that URL", self.url()),
            ));
        }
        if challenge.is_none() && !response.status.is_success() {
            let error = response.into_error(&[]).await;
            return Err(if error.is_not_found() { error.with_advice(ADVICE) } else { error });
        }
        if response.drain().await.trim_ascii().starts_with(b"<") && challenge.is_none() {
            return Err(response.invalid("a web page for /v2/").with_advice(ADVICE));
        }
        self.remember(challenge.clone());
        let Some(Challenge::Bearer { realm, .. }) = challenge else { return Ok(None) };
        let realm = self.0.auth.realm_url(&realm)?;
        self.0.transport.egress.check_url(&realm)?;
        Ok(Some(format!("{}{}", realm.origin().ascii_serialization(), realm.path())))
    }

    /// Checks that the registry answers and accepts the login.
    pub async fn ping(&self) -> Result<(), Error> {
        // Some realms issue anonymous tokens only for a repository.
        if self.0.auth.login.is_anonymous() && self.probe().await?.is_some() {
            return Ok(());
        }
        self.send(Request::new(Method::GET, self.api_url("")), "").await?.drain().await;
        Ok(())
    }

    pub(crate) fn api_url(&self, path: &str) -> Url {
        let mut url = self.0.registry.root.clone();
        url.set_path(&format!("/v2/{path}"));
        url
    }

    pub(crate) fn repository_url(&self, name: &RepositoryName, path: &str) -> Url {
        self.api_url(&format!("{}{name}/{path}", self.0.registry.namespace))
    }

    pub(crate) fn scope(&self, name: &RepositoryName, actions: &str) -> String {
        format!("repository:{}{name}:{actions}", self.0.registry.namespace)
    }

    /// Sends a request with a login for `scope`. Any status but 2xx is an error.
    pub(crate) fn send<'a>(&'a self, request: Request, scope: &'a str) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let (transport, is_pull) = (&self.0.transport, request.is_pull);
            transport.usage.lock().check_pause(is_pull, clock::now())?;
            let result = tokio::time::timeout(transport.timeout, self.exchange(request, scope)).await;
            let result = result.unwrap_or_else(|_| Err(transport.timed_out(&self.0.registry.root)));
            result.map_err(|error| self.record_failure(error, is_pull))
        })
    }

    pub(crate) fn record_failure(&self, error: Error, is_pull: bool) -> Error {
        self.count(|counters| counters.failures += u64::from(!error.is_not_found()));
        if error.kind == ErrorKind::RateLimited {
            self.0.transport.usage.lock().pause(is_pull, &error, clock::now());
        }
        match error.kind {
            ErrorKind::Denied if error.is_hidden => error.with_advice("the repository does not exist, or is private"),
            ErrorKind::Denied if self.0.auth.login.is_anonymous() => {
                error.with_advice("set a login for this registry with --username and --password-stdin")
            }
            ErrorKind::Denied => error.with_advice("check the user name, the password and the account's permissions"),
            _ => error,
        }
    }

    async fn exchange(&self, mut request: Request, scope: &str) -> Result<Response, Error> {
        let Shared { transport, auth, .. } = &*self.0;
        self.authorize(&mut request, scope, None).await?;
        let mut sent_at = clock::now();
        let mut response = transport.send(&request).await?;
        // A second round is needed only if the first credential came from the cache and has expired.
        for _ in 0..if request.credential.is_some() { 1 } else { 2 } {
            let Some(challenge) = response.challenge().filter(|_| self.is_registry(&request.url)) else { break };
            let rejected_at = request.credential.is_some().then_some(sent_at);
            let credential = auth.answer(transport, &challenge, scope, rejected_at).await?;
            if credential.as_ref().map(|it| &it.value) == request.credential.as_ref().map(|it| &it.value) {
                break;
            }
            if scope != CATALOG_SCOPE {
                self.remember(Some(challenge));
            }
            response.drain().await;
            (request.credential, sent_at) = (credential, clock::now());
            response = transport.send(&request).await?;
        }
        // Harbor's catalog accepts no token, whatever its challenge says.
        let used_token = request.credential.as_ref().is_some_and(|it| it.value.starts_with("Bearer"));
        if scope == CATALOG_SCOPE
            && used_token
            && [401, 403].contains(&response.status.as_u16())
            && auth.allows_basic(scope)
        {
            request.credential = auth.answer(transport, &Challenge::Basic, scope, None).await?;
            response = transport.send(&request).await?;
        }
        if response.status.is_success() {
            return Ok(response);
        }
        let challenge = response.challenge().filter(|_| scope.ends_with(":pull") && request.credential.is_some());
        let error = response.into_error(request.secrets()).await;
        let is_hidden = match challenge {
            // Some registries give no reason, so check whether the token itself works.
            Some(Challenge::Bearer { error, .. }) if error.is_empty() => {
                let ping = Request { credential: request.credential, ..Request::new(Method::GET, self.api_url("")) };
                transport.send(&ping).await.is_ok_and(|response| response.status.is_success())
            }
            Some(Challenge::Bearer { error, .. }) => error == "insufficient_scope",
            Some(Challenge::Basic) | None => false,
        };
        Err(Error { is_hidden, ..error })
    }

    /// Adds the credential for the last known challenge, unless a link or upload location leads to another origin.
    pub(crate) async fn authorize(
        &self,
        request: &mut Request,
        scope: &str,
        rejected_at: Option<Instant>,
    ) -> Result<(), Error> {
        let Shared { transport, auth, first_contact, .. } = &*self.0;
        // Some registries answer anonymous callers with 404 or an empty list instead of a challenge.
        if auth.realm.is_some() || !auth.login.is_anonymous() {
            let probe = async || self.probe().await.err().filter(Error::is_retryable).map_or(Ok(()), Err);
            first_contact.get_or_try_init(probe).await?;
        }
        let challenge = self.0.challenge.lock().clone().filter(|_| self.is_registry(&request.url));
        let Some(challenge) = challenge else { return Ok(()) };
        request.credential = match auth.answer(transport, &challenge, scope, rejected_at).await {
            Ok(credential) => credential,
            Err(error) if error.kind == ErrorKind::Denied && scope == CATALOG_SCOPE && auth.allows_basic(scope) => {
                auth.answer(transport, &Challenge::Basic, scope, None).await?
            }
            Err(error) => {
                // The registry may have changed its challenge, so a later request must not be stuck with this one.
                if !matches!(error.kind, ErrorKind::Denied | ErrorKind::RateLimited) {
                    let _unreachable = self.probe().await;
                }
                return Err(error);
            }
        };
        Ok(())
    }

    fn is_registry(&self, url: &Url) -> bool {
        url.origin() == self.0.registry.root.origin()
    }

    fn remember(&self, mut challenge: Option<Challenge>) {
        if let Some(Challenge::Bearer { scope, .. }) = &mut challenge {
            scope.clear();
        }
        *self.0.challenge.lock() = challenge;
    }
}
