//! Verifies OIDC ID tokens. Each issuer's signing keys (JWKS) are fetched over HTTPS and cached. Refetches are rate
//! limited, whatever tokens clients send.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use credentials::Federation;
use credentials::oidc::{self, DiscoveryDocument, IdTokenError, KeySet, Validation};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::{TaskKind, Tasks};
use tls::{Client, HttpsClient, HttpsError, HttpsLimits, HttpsResponse, Protocol};
use tokio::sync::{Mutex as AsyncMutex, OnceCell};

use crate::login_slots::LoginSlots;
use crate::rate_limit::RateLimiter;

/// An issuer's keys could not be fetched. Retryable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot fetch the signing keys of {issuer}: {reason}")]
pub struct KeysUnavailable {
    issuer: String,
    reason: String,
}

/// Bounds on the cache lifetime that an issuer requests.
const CACHE_TTL_MIN: Duration = Duration::from_mins(5);
const CACHE_TTL_MAX: Duration = Duration::from_hours(1);
/// How long expired keys stay in use while their issuer is unreachable.
const STALE_MAX: Duration = Duration::from_hours(24);
/// Minimum time between fetches, because any client can send a token with an unknown key id.
const REFETCH_INTERVAL: Duration = Duration::from_secs(30);
/// A shorter minimum while no keys are cached.
const INITIAL_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The cache of clients with a private CA is cleared at this size.
const PRIVATE_CLIENTS_MAX: usize = 32;
pub(crate) const LIMITS: HttpsLimits =
    HttpsLimits { body_bytes_max: oidc::RESPONSE_BYTES_MAX, timeout: Duration::from_secs(5) };

/// The result of verifying an ID token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Valid,
    /// The signature and all other claims are right.
    Expired {
        ago_s: u64,
    },
    Invalid,
}

#[derive(Clone)]
struct CachedKeys {
    keys: KeySet,
    expires_at: Instant,
}

#[derive(Default)]
struct LastFetch {
    at: Option<Instant>,
    /// The most recent fetch error.
    reason: String,
}

#[derive(Default)]
struct Issuer {
    cached: Mutex<Option<CachedKeys>>,
    last_fetch: Arc<AsyncMutex<LastFetch>>,
}

impl Issuer {
    /// The cached keys, if they are fresh and include the token's key.
    fn fresh_keys_for(&self, token: &str) -> Option<KeySet> {
        let cached = self.cached.lock();
        let fresh = cached.as_ref().filter(|cached| cached.expires_at > clock::now() && cached.keys.has_key_for(token));
        fresh.map(|cached| cached.keys.clone())
    }
}

/// Verifies ID tokens, with a key cache per issuer.
pub struct OidcVerifier {
    fetcher: Arc<KeyFetcher>,
    issuers: Mutex<HashMap<String, Arc<Issuer>>>,
    login_limiter: RateLimiter,
    /// By the PEM text of the CA that they trust.
    private_clients: Mutex<HashMap<String, HttpsClient>>,
    pub(crate) login_slots: LoginSlots,
    pub(crate) tasks: Tasks,
}

struct KeyFetcher {
    /// A CA bundle that is trusted in addition to the system trust store.
    ca_file: Option<PathBuf>,
    /// SSRF protection: addresses that are never dialled.
    is_forbidden: fn(IpAddr) -> bool,
    https: OnceCell<HttpsClient>,
}

impl OidcVerifier {
    /// `ca_file` is a PEM bundle that is trusted in addition to the system trust store.
    pub fn new(ca_file: Option<PathBuf>, tasks: Tasks) -> OidcVerifier {
        OidcVerifier {
            // Security control: issuer-metadata-address
            fetcher: Arc::new(KeyFetcher {
                ca_file,
                is_forbidden: tls::egress::is_always_blocked,
                https: OnceCell::new(),
            }),
            issuers: Mutex::default(),
            login_limiter: RateLimiter::for_changes(),
            private_clients: Mutex::default(),
            login_slots: LoginSlots::default(),
            tasks,
        }
    }

    /// The client for an issuer. A private CA takes the place of the node's `ca_file`.
    pub(crate) async fn https_trusting(&self, ca_pem: &str) -> Result<HttpsClient, String> {
        if ca_pem.is_empty() {
            return self.fetcher.https.get_or_try_init(|| self.fetcher.connect()).await.cloned();
        }
        if let Some(https) = self.private_clients.lock().get(ca_pem) {
            return Ok(https.clone());
        }
        let pem = tls::repair_stored_pem(ca_pem);
        let client = runtime::spawn_blocking(move || Client::trusting_and_system(pem.as_bytes(), Protocol::Http1));
        let client = client.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        let https = HttpsClient::new(client).with_forbidden_addresses(self.fetcher.is_forbidden);
        let mut clients = self.private_clients.lock();
        if clients.len() >= PRIVATE_CLIENTS_MAX {
            clients.clear();
        }
        clients.insert(ca_pem.to_owned(), https.clone());
        Ok(https)
    }

    /// Limits OIDC logins that write to the Raft log.
    pub fn login_limiter(&self) -> &RateLimiter {
        &self.login_limiter
    }

    /// Whether `token` satisfies `federation`. `service` is the default audience. Fails if the issuer's keys are
    /// unavailable.
    #[boxed]
    pub async fn check(
        &self,
        name: &str,
        federation: &Federation,
        service: &str,
        token: &str,
    ) -> Result<bool, KeysUnavailable> {
        Ok(self.verify(name, federation, service, token).await? == Verdict::Valid)
    }

    /// Like [`OidcVerifier::check`], but distinguishes an expired token from an invalid one.
    #[boxed]
    pub async fn verify(
        &self,
        name: &str,
        federation: &Federation,
        service: &str,
        token: &str,
    ) -> Result<Verdict, KeysUnavailable> {
        if oidc::unverified_issuer(token).as_deref() != Some(federation.issuer.as_str()) {
            return Ok(Verdict::Invalid);
        }
        let keys = self.keys(&federation.issuer, token).await?;
        let audience = if federation.audience.is_empty() { service } else { &federation.audience };
        let expected = Validation { issuer: &federation.issuer, audience, now_s: clock::wall_ms() / 1000 };
        match oidc::verify(token, &keys, &expected) {
            Ok(claims) if federation.matches_claims(&claims) => Ok(Verdict::Valid),
            Ok(_) => {
                tracing::info!(name, issuer = federation.issuer, "ID token claims do not match the account");
                Ok(Verdict::Invalid)
            }
            Err(reason) => {
                tracing::info!(name, issuer = federation.issuer, %reason, "ID token rejected");
                if let IdTokenError::Expired { ago_s } = reason
                    && oidc::verify_ignoring_time(token, &keys, &expected)
                        .is_ok_and(|claims| federation.matches_claims(&claims))
                {
                    return Ok(Verdict::Expired { ago_s });
                }
                Ok(Verdict::Invalid)
            }
        }
    }

    /// Returns the issuer's keys, refetching them if they are expired or lack the token's key.
    async fn keys(&self, issuer: &str, token: &str) -> Result<KeySet, KeysUnavailable> {
        // The map is bounded, because only configured issuers get here.
        let entry = self.issuers.lock().entry(issuer.to_owned()).or_default().clone();
        if let Some(keys) = entry.fresh_keys_for(token) {
            return Ok(keys);
        }
        // Concurrent requests with an unknown key share one fetch.
        let mut last_fetch = entry.last_fetch.clone().lock_owned().await;
        if let Some(keys) = entry.fresh_keys_for(token) {
            return Ok(keys);
        }
        let pause = if entry.cached.lock().is_some() { REFETCH_INTERVAL } else { INITIAL_RETRY_INTERVAL };
        // Security control: jwks-refetch-interval
        if last_fetch.at.is_none_or(|at| at.elapsed() >= pause) {
            last_fetch.at = Some(clock::now());
            let (fetcher, issuer, task_entry) = (self.fetcher.clone(), issuer.to_owned(), entry.clone());
            // Fetch in a separate task, so that a client disconnect does not cancel it.
            self.tasks.spawn(TaskKind::Worker, "fetch issuer keys", async move {
                match fetcher.fetch(&issuer).await {
                    Ok((keys, ttl)) => {
                        *task_entry.cached.lock() = Some(CachedKeys { keys, expires_at: clock::now() + ttl });
                    }
                    Err(reason) => {
                        tracing::warn!(
                            code = "issuer_keys_unavailable",
                            issuer,
                            reason,
                            "failed to fetch OIDC signing keys"
                        );
                        last_fetch.reason = reason;
                    }
                }
            });
            last_fetch = entry.last_fetch.clone().lock_owned().await;
        }
        let cached = entry.cached.lock().clone();
        match cached.filter(|cached| clock::now() < cached.expires_at + STALE_MAX) {
            Some(cached) => Ok(cached.keys),
            None => Err(KeysUnavailable { issuer: issuer.to_owned(), reason: last_fetch.reason.clone() }),
        }
    }
}

impl KeyFetcher {
    async fn fetch(&self, issuer: &str) -> Result<(KeySet, Duration), String> {
        let https = self.https.get_or_try_init(|| self.connect()).await?;
        let document = require_ok(https.get(&DiscoveryDocument::url(issuer), LIMITS).await)?;
        let discovery = DiscoveryDocument::parse(issuer, &document.body)?;
        let url = discovery.jwks_uri.ok_or("the discovery document has no jwks_uri")?;
        let reply = require_ok(https.get_key_set(&url, LIMITS).await)?;
        let keys = KeySet::parse(&reply.body).ok_or("the response is not a valid JWKS")?;
        let ttl = reply.max_age_s.map_or(CACHE_TTL_MAX, Duration::from_secs).clamp(CACHE_TTL_MIN, CACHE_TTL_MAX);
        Ok((keys, ttl))
    }

    async fn connect(&self) -> Result<HttpsClient, String> {
        let ca_file = self.ca_file.clone();
        let client = runtime::spawn_blocking(move || match ca_file {
            Some(file) => {
                let pem = std::fs::read(&file).map_err(|error| format!("{}: {error}", file.display()))?;
                Client::trusting_and_system(&pem, Protocol::Http1)
                    .map_err(|error| format!("{}: {error}", file.display()))
            }
            None => Client::system(Protocol::Http1).map_err(|error| error.to_string()),
        });
        // Private addresses are allowed, because many issuers are internal. TLS ensures that only the named host
        // receives a request.
        // Security control: issuer-address-filter
        Ok(HttpsClient::new(client.await.map_err(|error| error.to_string())??)
            .with_forbidden_addresses(self.is_forbidden))
    }
}

pub(crate) fn require_ok(reply: Result<HttpsResponse, HttpsError>) -> Result<HttpsResponse, String> {
    let reply = reply.map_err(|error| error.to_string())?;
    match reply.status {
        200 => Ok(reply),
        status @ (401 | 403) => Err(format!(
            "HTTP status {status}; allow anonymous reads of the identity provider's discovery document and keys (in \
             Kubernetes, bind the role system:service-account-issuer-discovery)"
        )),
        status => Err(format!("HTTP status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::TcpListener;

    use super::*;

    /// Calls only the predicate, so that nothing is dialled even if the list is wrong.
    #[test]
    fn cloud_metadata_addresses_are_forbidden() {
        let is_forbidden = OidcVerifier::new(None, Tasks::new()).fetcher.is_forbidden;
        for address in ["0.0.0.0", "169.254.169.254", "::ffff:169.254.169.254", "fd00:ec2::254"] {
            assert!(is_forbidden(address.parse().expect("valid address")), "{address}");
        }
        for address in ["127.0.0.1", "::1", "10.0.0.1", "192.0.2.7"] {
            assert!(!is_forbidden(address.parse().expect("valid address")), "{address}");
        }
    }

    #[tokio::test]
    async fn issuer_at_a_forbidden_address_is_not_dialled() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let (file, names) = (folder.path().join("issuers.pem"), ["example.com".to_owned()]);
        let issued =
            tls::generate_self_signed(&names, Duration::from_secs(1_800_000_000), 1).expect("self-signed certificate");
        std::fs::write(&file, issued.certificate).expect("written");
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let server = listener.local_addr().expect("valid address").to_string();
        let fetcher = KeyFetcher { ca_file: Some(file), is_forbidden: |ip| ip.is_loopback(), https: OnceCell::new() };
        let error = fetcher.fetch(&format!("https://{server}")).await.err();
        listener.set_nonblocking(true).expect("set nonblocking");
        assert_eq!(listener.accept().expect_err("no connection").kind(), ErrorKind::WouldBlock);
        assert_eq!(error, Some(HttpsError::Forbidden { server }.to_string()));
    }

    #[tokio::test(start_paused = true)]
    async fn expired_keys_survive_one_day_outage() {
        // The CA file is missing, so every fetch fails before it dials.
        let folder = tempfile::tempdir().expect("create temp dir");
        let issuers = OidcVerifier::new(Some(folder.path().join("missing")), Tasks::new());
        let jwks = format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","x":"{}"}}]}}"#, "A".repeat(43));
        let cached = CachedKeys {
            keys: KeySet::parse(jwks.as_bytes()).expect("keys"),
            expires_at: clock::now() + CACHE_TTL_MAX,
        };
        *issuers.issuers.lock().entry("issuer".to_owned()).or_default().cached.lock() = Some(cached);
        tokio::time::advance(CACHE_TTL_MAX + STALE_MAX - REFETCH_INTERVAL).await;
        assert!(issuers.keys("issuer", "").await.is_ok());
        tokio::time::advance(REFETCH_INTERVAL).await;
        assert!(issuers.keys("issuer", "").await.is_err());
    }
}
