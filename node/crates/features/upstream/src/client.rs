//! The client of one remote registry: its construction, and checks of its health.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use boxed::boxed;
use domain::RepositoryName;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tls::Url;

use crate::auth::{Authenticator, LoginStatus};
use crate::endpoint::{Endpoint, NodeSettings, Secrets};
use crate::error::{Denial, Error, ErrorKind};
use crate::login::LoginSource;
use crate::parse::{self, Challenge, RegistryUrl};
use crate::slots::RequestSlots;
use crate::throttle::{Class, Throttle};
use crate::transport::{Request, Transport};
use crate::usage::{Budget, Counters};
use crate::well_known;

/// Longer than the interval at which a limited request is repeated.
const THROTTLED_FOR: Duration = Duration::from_secs(2);
/// The shortest pause between two checks of a login that may have been rejected.
const DOUBT_INTERVAL: Duration = Duration::from_secs(30);
/// The ranges that all parallel downloads from one registry request or hold in memory, beyond one each.
pub(crate) const RANGES_MAX: usize = 32;

/// Cheap to clone; all clones share connections, tokens and counters.
///
/// It renews tokens, waits for short rate limits and resumes blobs. All other retries are left to the caller.
#[derive(Clone)]
pub struct Client(pub(crate) Arc<Shared>, pub(crate) StaleReads, pub(crate) Purpose);

/// Whether a Longshore cluster counts a read as a use of the image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Use,
    Copy,
    /// A copy whose requests wait for the [`RequestSlots`].
    Mirror,
}

/// Whether a Longshore node without a quorum may answer. Other registries ignore this.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StaleReads {
    Accepted,
    Refused,
}

pub(crate) struct Shared {
    url: String,
    pub(crate) registry: RegistryUrl,
    pub(crate) transport: Transport,
    pub(crate) auth: Authenticator,
    /// The challenge that is answered in advance, which saves a round trip for each request.
    pub(crate) challenge: Mutex<Option<Challenge>>,
    pub(crate) first_contact: tokio::sync::OnceCell<()>,
    created: Instant,
    login_checked: Mutex<Option<Instant>>,
    pub(crate) throttle: Mutex<Throttle>,
    pub(crate) slots: RequestSlots,
    /// The registry has refused the HEAD of a blob that it serves.
    pub(crate) refuses_blob_heads: AtomicBool,
    /// A response has shown that the registry is a Longshore cluster.
    pub(crate) is_longshore: AtomicBool,
    pub(crate) fastest_response: Mutex<Duration>,
    pub(crate) range_permits: Arc<tokio::sync::Semaphore>,
    /// The repositories whose referrers API has answered.
    pub(crate) with_referrers_api: Mutex<HashSet<RepositoryName>>,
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
        let ca_bundle = tls::repair_stored_pem(&secrets.ca_bundle);
        if !secrets.ca_bundle.is_empty() {
            tls::Client::trusting(ca_bundle.as_bytes(), tls::Protocol::Http1)
                .map_err(|error| Error::new(ErrorKind::Misconfigured, error))?;
        }
        let login = LoginSource::new(endpoint, &registry.root, secrets.password, node)?;
        let shared = Shared {
            url: registry.to_string(),
            transport: Transport::new(egress, ca_bundle, node),
            auth: Authenticator::new(registry.root.clone(), realm, login),
            registry,
            challenge: Mutex::default(),
            first_contact: tokio::sync::OnceCell::new(),
            created: clock::now(),
            login_checked: Mutex::default(),
            throttle: Mutex::default(),
            slots: RequestSlots::new(),
            refuses_blob_heads: AtomicBool::new(false),
            is_longshore: AtomicBool::new(false),
            fastest_response: Mutex::new(Duration::MAX),
            range_permits: Arc::new(tokio::sync::Semaphore::new(RANGES_MAX)),
            with_referrers_api: Mutex::default(),
        };
        Ok(Client(Arc::new(shared), StaleReads::Accepted, Purpose::Use))
    }

    /// Makes reads of metadata fail at a Longshore node that cannot confirm that its state is current.
    pub fn refuse_stale_reads(self) -> Client {
        Client(self.0, StaleReads::Refused, self.2)
    }

    /// For an import or a mirror, whose reads must not keep images from their retention.
    #[must_use]
    pub fn for_copies(self) -> Client {
        Client(self.0, self.1, Purpose::Copy)
    }

    /// Like [`Client::for_copies`], for a caller that starts hundreds of requests together. They wait for their turn.
    #[must_use]
    pub fn for_mirror(self) -> Client {
        Client(self.0, self.1, Purpose::Mirror)
    }

    /// The normalized URL.
    pub fn url(&self) -> &str {
        &self.0.url
    }

    /// `None` if the registry has not reported a rate limit recently.
    pub fn budget(&self) -> Option<Budget> {
        self.0.transport.usage.lock().budget(clock::now())
    }

    /// True if requests for the repository are waiting for a rate limit.
    pub fn is_throttled(&self, name: &RepositoryName) -> bool {
        let now = clock::now();
        let recently = now.checked_sub(THROTTLED_FOR).unwrap_or(now);
        self.0.throttle.lock().was_limited(&self.scope(name, "pull"), recently)
    }

    pub fn counters(&self) -> Counters {
        self.0.transport.usage.lock().counters
    }

    pub(crate) fn count(&self, update: impl FnOnce(&mut Counters)) {
        update(&mut self.0.transport.usage.lock().counters);
    }

    /// Checks that the URL is a registry, and returns its token realm if it has one. Sends no credentials.
    #[boxed]
    pub async fn probe(&self) -> Result<Option<String>, Error> {
        self.throttled(Class::Other, "", self.retry_window(), || self.probe_once()).await
    }

    pub(crate) async fn probe_once(&self) -> Result<Option<String>, Error> {
        const ADVICE: &str = "check that the URL is the address of a container registry";
        let mut response = self.0.transport.send(&Request::new(Method::GET, self.api_url(""))).await?;
        let challenge = response.challenge();
        if response.is_foreign && response.status == StatusCode::UNAUTHORIZED {
            let target = response.url.origin().ascii_serialization();
            let message = format!("{} redirects to {target}; use that URL", self.url());
            return Err(Error::new(ErrorKind::Misconfigured, message));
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
    #[boxed]
    pub async fn ping(&self) -> Result<(), Error> {
        // Some realms issue anonymous tokens only for a repository.
        if self.0.auth.login.is_anonymous() && self.probe().await?.is_some() {
            return Ok(());
        }
        let Err(error) = self.send_and_drain(Request::new(Method::GET, self.api_url("")), "").await else {
            return Ok(());
        };
        // A 403 before any challenge comes from a firewall.
        let is_denied = error.status == Some(401) || (error.status == Some(403) && self.0.challenge.lock().is_some());
        if !is_denied || self.0.auth.login.is_anonymous() {
            return Err(error);
        }
        *self.0.auth.login_status.lock() = LoginStatus::Rejected;
        Err(Error { denial: Denial::Login, ..error })
    }

    /// Like [`Client::check_health`], but presents the login itself, and not a token from before.
    #[boxed]
    pub async fn check_login(&self) -> Result<(), Error> {
        *self.0.login_checked.lock() = Some(clock::now());
        self.0.auth.forget_token("");
        self.check_health().await?;
        *self.0.auth.login_status.lock() = LoginStatus::Accepted;
        Ok(())
    }

    /// True if the registry has rejected the login, and has not accepted it since.
    pub fn is_login_rejected(&self) -> bool {
        *self.0.auth.login_status.lock() == LoginStatus::Rejected
    }

    /// True if only [`Client::check_login`] can explain a denial.
    pub fn is_login_doubtful(&self) -> bool {
        *self.0.auth.login_status.lock() == LoginStatus::Doubtful
    }

    /// True if the last check is `interval` ago. A doubt is resolved sooner.
    pub fn should_check_login(&self, interval: Duration) -> bool {
        let checked = *self.0.login_checked.lock();
        let has_waited = |since: Instant, pause| clock::now() >= since + pause;
        has_waited(checked.unwrap_or(self.0.created), interval)
            || (self.is_login_doubtful() && checked.is_none_or(|at| has_waited(at, DOUBT_INTERVAL)))
    }

    /// Shows whether a failure concerns the whole registry. Unlike [`Client::ping`], it accepts a registry that does
    /// not serve `/v2/` itself.
    #[boxed]
    pub async fn check_health(&self) -> Result<(), Error> {
        match self.ping().await {
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Rejected | ErrorKind::Invalid) => {
                Ok(())
            }
            result => result,
        }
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

    /// Counts a failure, and adds advice to a denial.
    pub(crate) fn record_failure(&self, error: Error) -> Error {
        self.count(|counters| counters.failures += u64::from(!error.is_not_found()));
        self.record_denial(&error);
        match error.kind {
            ErrorKind::Denied if error.is_repository_hidden() => {
                error.with_advice("the repository does not exist, or is private")
            }
            ErrorKind::Denied if self.0.auth.login.is_anonymous() => {
                error.with_advice("set a login for this registry with --username and --password-stdin")
            }
            ErrorKind::Denied => error.with_advice("check the user name, the password and the account's permissions"),
            _ => error,
        }
    }

    fn record_denial(&self, error: &Error) {
        if error.kind != ErrorKind::Denied || self.0.auth.login.is_anonymous() {
            return;
        }
        let mut status = self.0.auth.login_status.lock();
        *status = match (error.denial, *status) {
            (Denial::Login, _) => LoginStatus::Rejected,
            (Denial::Unexplained, LoginStatus::Accepted) => LoginStatus::Doubtful,
            (_, unchanged) => unchanged,
        };
    }

    pub(crate) fn remember(&self, mut challenge: Option<Challenge>) {
        if let Some(Challenge::Bearer { scope, .. }) = &mut challenge {
            scope.clear();
        }
        *self.0.challenge.lock() = challenge;
    }
}
