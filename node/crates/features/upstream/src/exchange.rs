//! Sends one request to the end: answers challenges, renews tokens, waits for short rate limits, and finds out whether
//! a denial concerns the repository or the login.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Method, StatusCode};
use runtime::Backoff;
use runtime::clock::{self, Instant};
use tls::Url;

use crate::auth::{CATALOG_SCOPE, LoginStatus};
use crate::client::{Client, Purpose, Shared, StaleReads};
use crate::error::{Denial, Error, ErrorKind, Responder};
use crate::parse::Challenge;
use crate::response::Response;
use crate::throttle::Class;
use crate::transport::{Request, timed_out};

/// A HEAD waits for a 429 without `Retry-After` during this fraction of the retry window, by default 2 s.
const HEAD_WINDOW_DIVISOR: u32 = 6;

impl Client {
    /// Sends a request with a login for `scope`. Any status but 2xx is an error.
    pub(crate) fn send<'a>(&'a self, request: Request, scope: &'a str) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let _turn = if self.2 == Purpose::Mirror { Some(self.0.slots.acquire().await) } else { None };
            let window = if request.waits_for_limit { self.retry_window() } else { Duration::ZERO };
            let attempt = || self.exchange_in_time(request.clone(), scope);
            if request.method == Method::HEAD && request.waits_for_limit {
                // The limit may concern only HEAD, so a GET takes over early unless the registry has asked for a pause.
                match self.throttled(request.class, scope, window / HEAD_WINDOW_DIVISOR, attempt).await {
                    Err(error) if needs_full_window(&error, window) => {}
                    result => return result.map_err(|error| self.record_failure(error)),
                }
            }
            let result = self.throttled(request.class, scope, window, attempt).await;
            result.map_err(|error| self.record_failure(error))
        })
    }

    /// For a response whose body does not matter.
    pub(crate) async fn send_and_drain(&self, request: Request, scope: &str) -> Result<Response, Error> {
        let mut response = self.send(request, scope).await?;
        response.drain().await;
        Ok(response)
    }

    /// How long a request is repeated after a 429. By default 12 s, which is less than a cache's client waits.
    pub(crate) fn retry_window(&self) -> Duration {
        self.0.transport.timeout * 2 / 5
    }

    /// Repeats `attempt` after each 429. Fails when it would wait longer than `window`, counted from the first 429
    /// that no success has followed. A lasting limit therefore delays only the first callers.
    pub(crate) async fn throttled<T, F: Future<Output = Result<T, Error>>>(
        &self,
        class: Class,
        scope: &str,
        window: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error> {
        let Shared { transport, throttle, registry, .. } = &*self.0;
        let started = clock::now();
        // By default from 0.1 s to 1 s.
        let mut backoff = Backoff::new(transport.timeout / 300, transport.timeout / 30);
        loop {
            let pause = throttle.lock().pause(class, scope, clock::now());
            let (error, limited_since) = if pause.is_some() {
                // The response that began the pause may have been meant for another client.
                let message = format!("{} answered 429 Too Many Requests; retry later", registry.root.authority());
                let error = Error::new(ErrorKind::RateLimited, message);
                (Error { status: Some(429), retry_after: pause, ..error }, started)
            } else {
                let error = match attempt().await {
                    Ok(value) => {
                        throttle.lock().record_success(class, scope, clock::now());
                        return Ok(value);
                    }
                    Err(error) => error,
                };
                if error.is_not_found() {
                    throttle.lock().record_success(class, scope, clock::now());
                }
                let is_misdirected = class == Class::Referrers && error.responder == Responder::Website;
                if error.kind != ErrorKind::RateLimited || is_misdirected {
                    return Err(error);
                }
                self.count(|counters| counters.rate_limited += 1);
                self.0.slots.record_limit();
                let pause = error.retry_after.unwrap_or_default();
                let since = throttle.lock().record_limit(class, scope, pause, clock::now());
                (error, since)
            };
            let delay = error.retry_after.unwrap_or_default().max(backoff.next_delay());
            let budget = self.budget().filter(|_| class == Class::Pull);
            let is_used_up = budget.is_some_and(|budget| budget.remaining == 0 && budget.window > Some(window));
            if is_used_up || clock::now() + delay > started.min(limited_since) + window {
                return Err(error);
            }
            tokio::time::sleep(delay).await;
        }
    }

    async fn exchange_in_time(&self, request: Request, scope: &str) -> Result<Response, Error> {
        let transport = &self.0.transport;
        let result = tokio::time::timeout(transport.timeout, Box::pin(self.exchange(request, scope))).await;
        result.unwrap_or_else(|_| Err(timed_out(&self.0.registry.root, transport.timeout)))
    }

    async fn exchange(&self, mut request: Request, scope: &str) -> Result<Response, Error> {
        // Blobs never change, and a strict read would not be redirected to a bucket.
        if self.1 == StaleReads::Refused && request.url.path().rsplit('/').nth(1) != Some("blobs") {
            request = request.linearizable();
        }
        if self.2 != Purpose::Use {
            request = request.header(domain::site::COPY_HEADER, "1");
        }
        let probe_failure = self.learn_challenge().await?;
        let started = clock::now();
        let mut result = match self.send_authorized(&mut request, scope).await {
            Err(refusal) if refusal.is_repository_hidden() => {
                Box::pin(self.send_with_other_scope(&mut request, scope, refusal)).await
            }
            result => result,
        };
        // Harbor's catalog accepts no token, whatever its challenge says.
        let is_token_refused = match &result {
            Ok(response) => request.has_token() && [401, 403].contains(&response.status.as_u16()),
            Err(error) => error.kind == ErrorKind::Denied,
        };
        let Shared { transport, auth, .. } = &*self.0;
        if scope == CATALOG_SCOPE && is_token_refused && auth.allows_basic(scope) && self.is_registry(&request.url) {
            request.credential = auth.answer(transport, &Challenge::Basic, scope, None).await?;
            result = transport.send(&request).await;
        }
        let response = result?;
        let fastest = started.elapsed().min(*self.0.fastest_response.lock());
        *self.0.fastest_response.lock() = fastest;
        self.0.is_longshore.fetch_or(response.revision().is_some(), Ordering::Relaxed);
        let may_need_login = response.status == StatusCode::NOT_FOUND || scope == CATALOG_SCOPE;
        if let Some(error) = probe_failure.filter(|_| may_need_login && request.credential.is_none()) {
            return Err(error);
        }
        if response.status.is_success() {
            // A token may be older than the rejection.
            if request.credential.is_some() && !request.has_token() {
                *auth.login_status.lock() = LoginStatus::Accepted;
            }
            return Ok(response);
        }
        let challenge = response.challenge();
        let error = response.into_error(request.secrets()).await;
        let denial = self.examine_denial(&request, scope, challenge, &error).await?;
        Err(Error { denial, ..error })
    }

    /// Asks `/v2/` how to log in, because some registries answer anonymous callers with 404 or an empty list instead of
    /// a challenge. Returns a failure of `/v2/` that leaves this open. The request itself may still succeed.
    async fn learn_challenge(&self) -> Result<Option<Error>, Error> {
        let Shared { auth, first_contact, challenge, .. } = &*self.0;
        let is_known = challenge.lock().is_some();
        if is_known || (auth.realm.is_none() && auth.login.is_anonymous()) {
            return Ok(None);
        }
        let probe = || async { self.probe_once().await.err().filter(Error::is_retryable).map_or(Ok(()), Err) };
        match first_contact.get_or_try_init(probe).await {
            Ok(()) => Ok(None),
            Err(error) if error.status.is_some() => Ok(Some(error)),
            Err(error) => Err(Error { responder: Responder::Login, ..error }),
        }
    }

    /// Returns the last response, whatever its status.
    async fn send_authorized(&self, request: &mut Request, scope: &str) -> Result<Response, Error> {
        let Shared { transport, auth, .. } = &*self.0;
        let is_catalog = request.url.path().ends_with("/_catalog");
        let started = clock::now();
        self.authorize(request, scope, None).await?;
        let mut sent_at = clock::now();
        let mut response = transport.send(request).await?;
        if may_have_expired(request, &response) && !is_catalog {
            let used = request.authorization().map(str::to_owned);
            self.authorize(request, scope, Some(started)).await?;
            if request.authorization() != used.as_deref() {
                response.drain().await;
                sent_at = clock::now();
                response = transport.send(request).await?;
            }
        }
        // A second round is needed only if the first credential came from the cache and has expired.
        for _ in 0..if request.credential.is_some() { 1 } else { 2 } {
            let Some(mut challenge) = response.challenge().filter(|_| self.is_registry(&request.url)) else { break };
            // The realm has refused the scope that the catalog demands.
            if let Challenge::Bearer { scope: demanded, .. } = &mut challenge
                && is_catalog
                && scope.is_empty()
            {
                demanded.clear();
            }
            // Harbor also sends this challenge when a valid token lacks a permission.
            if challenge == Challenge::Basic
                && request.has_token()
                && (is_catalog || auth.login.is_anonymous() || self.test_credential(request).await? != 401)
            {
                break;
            }
            let rejected_at = request.credential.is_some().then_some(sent_at);
            let credential = auth.answer(transport, &challenge, scope, rejected_at).await?;
            if credential.as_ref().map(|it| it.value.as_str()) == request.authorization() {
                break;
            }
            if !is_catalog {
                self.remember(Some(challenge));
            }
            response.drain().await;
            request.credential = credential;
            sent_at = clock::now();
            response = transport.send(request).await?;
        }
        Ok(response)
    }

    /// For a realm that accepts the login but refuses `scope`. Quay knows neither the catalog scope nor `delete`.
    async fn send_with_other_scope(
        &self,
        request: &mut Request,
        scope: &str,
        refusal: Error,
    ) -> Result<Response, Error> {
        if scope == CATALOG_SCOPE {
            return self.send_authorized(request, "").await;
        }
        request.credential = None;
        let mut response = self.0.transport.send(request).await?;
        if response.status.is_success() {
            return Ok(response);
        }
        response.drain().await;
        let demanded = match response.challenge() {
            Some(Challenge::Bearer { scope: demanded, .. }) => Some(demanded),
            Some(Challenge::Basic) | None => None,
        };
        let for_push = scope.strip_suffix(":delete").map(|repository| format!("{repository}:pull,push"));
        let result = match demanded.filter(|demanded| !demanded.is_empty() && demanded != scope).or(for_push) {
            Some(other) => self.send_authorized(request, &other).await,
            None => Err(refusal),
        };
        // A repository that refuses writes is not hidden.
        result.map_err(|error| if is_read(scope) { error } else { Error { denial: Denial::Unexplained, ..error } })
    }

    async fn examine_denial(
        &self,
        request: &Request,
        scope: &str,
        challenge: Option<Challenge>,
        error: &Error,
    ) -> Result<Denial, Error> {
        // A 403 without an OCI error may come from a firewall.
        let is_denial = error.status == Some(401) || (error.status == Some(403) && error.has_oci_error);
        if !is_denial || error.responder != Responder::Registry || !self.is_registry(&request.url) || !is_read(scope) {
            return Ok(Denial::Unexplained);
        }
        let is_anonymous = self.0.auth.login.is_anonymous();
        let reason = match challenge {
            Some(Challenge::Bearer { error, .. }) => error,
            Some(Challenge::Basic) | None => String::new(),
        };
        // Harbor does not accept an anonymous token on `/v2/`.
        if request.has_token() && (reason == "insufficient_scope" || (is_anonymous && reason.is_empty())) {
            return Ok(Denial::Repository);
        }
        Ok(match self.test_credential(request).await? {
            200..300 => Denial::Repository,
            401 if !is_anonymous => Denial::Login,
            _ => Denial::Unexplained,
        })
    }

    /// The status of `/v2/` for the request's credential. A 429 is an error, so that the whole request is repeated.
    async fn test_credential(&self, request: &Request) -> Result<u16, Error> {
        let ping = Request { credential: request.credential.clone(), ..Request::new(Method::GET, self.api_url("")) };
        let mut response = self.0.transport.send(&ping).await?;
        if response.status == StatusCode::TOO_MANY_REQUESTS {
            return Err(response.into_error(ping.secrets()).await);
        }
        response.drain().await;
        Ok(response.status.as_u16())
    }

    /// Adds the credential for the last known challenge, unless a link or upload location leads to another origin.
    pub(crate) async fn authorize(
        &self,
        request: &mut Request,
        scope: &str,
        rejected_at: Option<Instant>,
    ) -> Result<(), Error> {
        let Shared { transport, auth, .. } = &*self.0;
        let challenge = self.0.challenge.lock().clone().filter(|_| self.is_registry(&request.url));
        let Some(challenge) = challenge else { return Ok(()) };
        let result = auth.answer(transport, &challenge, scope, rejected_at).await;
        // The registry may have changed its challenge, so a later request must not be stuck with this one.
        if result.as_ref().is_err_and(|error| !matches!(error.kind, ErrorKind::Denied | ErrorKind::RateLimited)) {
            let _unreachable = self.probe_once().await;
        }
        request.credential = result?;
        Ok(())
    }

    fn is_registry(&self, url: &Url) -> bool {
        url.origin() == self.0.registry.root.origin()
    }
}

/// True for a rate limit that may end within `window`, and that another form of the request must not bypass.
fn needs_full_window(error: &Error, window: Duration) -> bool {
    error.kind == ErrorKind::RateLimited && !error.permits_fallback() && error.retry_after.unwrap_or_default() <= window
}

fn is_read(scope: &str) -> bool {
    scope.ends_with(":pull")
}

/// True for the responses to an expired credential that do not say how to renew it: 400 at ECR Public, 403 at ECR, and
/// a Basic challenge at Harbor.
fn may_have_expired(request: &Request, response: &Response) -> bool {
    match response.status.as_u16() {
        _ if response.is_foreign || request.credential.is_none() => false,
        400 | 403 => true,
        401 => !matches!(response.challenge(), Some(Challenge::Bearer { .. })),
        _ => false,
    }
}
