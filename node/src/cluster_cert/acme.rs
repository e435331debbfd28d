//! Orders certificates from an ACME server using DNS-01 challenges (RFC 8555). This is the only module that uses
//! instant-acme.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, Uri};
use http_body_util::Limited;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType, Error, HttpClient,
    Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tls::{CertificatePair, Client, Protocol, SelfSignedCertificate, WebClient};

/// Timeout for the response headers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 48 * 1024;
/// How an order's status is polled.
const POLL_POLICY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(2));
const NO_DNS_CHALLENGE: &str = "the ACME server does not offer the DNS-01 challenge";
/// The type of the error with which a CA reports that a CAA record forbids the order. Source: RFC 8555 §6.7.
pub(super) const CAA_PROBLEM: &str = "urn:ietf:params:acme:error:caa";

/// When the CA wants a certificate to be renewed, in Unix seconds.
#[derive(Clone, Copy)]
pub(super) struct RenewalWindow {
    pub(super) start: i64,
    pub(super) end: i64,
    /// When to ask again.
    pub(super) retry_after: Option<Duration>,
}

/// The ACME settings and account, other than the directory URL.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct AcmeClient {
    /// CA bundle (PEM) for the ACME server. Empty to use the system trust store.
    pub(crate) authorities: String,
    /// Contact email address. May be empty.
    pub(crate) contact: String,
    /// The account's URL and key, once it is registered.
    pub(crate) account: Option<serde_json::Value>,
}

/// An order whose challenges are pending.
pub(super) struct Order(instant_acme::Order);

/// The longest `Retry-After` among the error responses of one order. The library's errors do not carry it.
#[derive(Clone, Default)]
pub(super) struct RetryAfter(Arc<AtomicU64>);

impl RetryAfter {
    fn record<B>(&self, response: &Response<B>) {
        // On a successful response the header is only a polling interval.
        if !response.status().is_success() {
            let seconds = tls::retry_after_s(response.headers(), runtime::clock::wall_ms() / 1000);
            self.0.fetch_max(seconds.unwrap_or(0), Ordering::Relaxed);
        }
    }

    pub(super) fn seconds(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

struct Http(WebClient<BodyWrapper<Bytes>>, RetryAfter);

impl HttpClient for Http {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let (web, retry_after) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            if request.uri().scheme_str() != Some("https") {
                return Err(Error::Other("the ACME server must use https://".into()));
            }
            let response = tls::resolver::timeout(RESPONSE_TIMEOUT, web.send(request)).await;
            let response = response.map_err(|_| Error::Other("the request to the ACME server timed out".into()))?;
            let response =
                response.map_err(|error| Error::Other(format!("cannot reach the ACME server: {error}").into()))?;
            retry_after.record(&response);
            Ok(response.map(|body| Limited::new(body, BODY_BYTES_MAX)).into())
        })
    }
}

impl AcmeClient {
    pub(crate) fn is_directory_url(url: &str) -> bool {
        url.parse::<Uri>().is_ok_and(|url| url.scheme_str() == Some("https"))
    }

    async fn http(&self, retry_after: &RetryAfter) -> Result<Http, Error> {
        let ca_bundle = self.authorities.clone();
        let client = runtime::spawn_blocking(move || Client::trusting_or_system(&ca_bundle, Protocol::Http1)).await;
        let client = client.map_err(|error| Error::Other(error.into()))?.map_err(|error| Error::Other(error.into()))?;
        Ok(Http(WebClient::new(Some(client)), retry_after.clone()))
    }

    /// Reads a resource that needs no account. Also returns its `Retry-After`.
    async fn get(&self, url: &str) -> Result<(Value, Option<Duration>), Error> {
        let request = Request::get(url).header(http::header::USER_AGENT, "longshore").body(BodyWrapper::default())?;
        let BytesResponse { parts, mut body } = self.http(&RetryAfter::default()).await?.request(request).await?;
        if !parts.status.is_success() {
            return Err(Error::Other(format!("the ACME server returned {}", parts.status).into()));
        }
        let body = tokio::time::timeout(RESPONSE_TIMEOUT, body.into_bytes()).await;
        let body = body.map_err(|error| Error::Other(error.into()))?.map_err(Error::Other)?;
        let retry_after = tls::retry_after_s(&parts.headers, runtime::clock::wall_ms() / 1000);
        Ok((serde_json::from_slice(&body)?, retry_after.map(Duration::from_secs)))
    }

    /// The domain by which a CAA record allows this CA.
    pub(super) async fn caa_identity(&self, directory: &str) -> Option<String> {
        Some(self.get(directory).await.ok()?.0["meta"]["caaIdentities"][0].as_str()?.to_owned())
    }

    /// `None` if the CA gives no such advice.
    pub(super) async fn renewal_window(
        &self,
        directory: &str,
        pair: &CertificatePair,
    ) -> Result<Option<RenewalWindow>, Error> {
        let (directory, _) = self.get(directory).await?;
        let id = pair.leaf().and_then(|leaf| CertificateIdentifier::try_from(leaf).ok());
        let Some((url, id)) = directory["renewalInfo"].as_str().zip(id) else { return Ok(None) };
        let (advice, retry_after) = self.get(&format!("{}/{id}", url.trim_end_matches('/'))).await?;
        let time = |key: &str| {
            let ms = domain::calendar::parse_rfc3339(advice["suggestedWindow"][key].as_str()?)?;
            i64::try_from(ms / 1000).ok()
        };
        let (start, end) = time("start").zip(time("end")).ok_or("the renewal window is invalid")?;
        Ok(Some(RenewalWindow { start, end, retry_after }))
    }

    async fn account(&mut self, directory: &str, retry_after: &RetryAfter) -> Result<Account, Error> {
        let builder = Account::builder_with_http(Box::new(self.http(retry_after).await?));
        // If this version of the library cannot parse the credentials, register a new account.
        if let Some(stored) = self.account.as_ref().and_then(|stored| serde_json::from_str(&stored.to_string()).ok()) {
            return builder.from_credentials(stored).await;
        }
        let mail = format!("mailto:{}", self.contact);
        let contact = Vec::from_iter((!self.contact.is_empty()).then_some(mail.as_str()));
        let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, directory.to_owned(), None).await?;
        self.account = Some(serde_json::to_value(credentials)?);
        Ok(account)
    }

    /// Starts an order for each name and its wildcard. Returns the TXT values that the CA will validate.
    pub(super) async fn start_order(
        &mut self,
        directory: &str,
        names: &[String],
        retry_after: &RetryAfter,
    ) -> Result<(Order, Vec<String>), String> {
        let started = async {
            let names =
                Vec::from_iter(names.iter().flat_map(|name| [name.clone(), format!("*.{name}")]).map(Identifier::Dns));
            let mut order = self.account(directory, retry_after).await?.new_order(&NewOrder::new(&names)).await?;
            let (mut authorizations, mut txt_values) = (order.authorizations(), Vec::new());
            while let Some(mut authorization) = authorizations.next().await.transpose()? {
                if authorization.status == AuthorizationStatus::Pending {
                    let challenge = authorization.challenge(ChallengeType::Dns01).ok_or(NO_DNS_CHALLENGE)?;
                    txt_values.push(challenge.key_authorization().dns_value());
                }
            }
            Ok((Order(order), txt_values))
        };
        started.await.map_err(|error: Error| error.to_string())
    }
}

impl Order {
    /// Asks the CA to validate the challenges, then finalizes the order with a new key.
    pub(super) async fn finish(self) -> Result<SelfSignedCertificate, String> {
        let Order(mut order) = self;
        let finished = async {
            let mut authorizations = order.authorizations();
            while let Some(mut authorization) = authorizations.next().await.transpose()? {
                if authorization.status == AuthorizationStatus::Pending {
                    authorization.challenge(ChallengeType::Dns01).ok_or(NO_DNS_CHALLENGE)?.set_ready().await?;
                }
            }
            if order.poll_ready(&POLL_POLICY).await? != OrderStatus::Ready {
                // Only the challenges carry the reason for the failure.
                let mut authorizations = order.authorizations();
                while let Some(mut authorization) = authorizations.next().await.transpose()? {
                    let challenges = &authorization.refresh().await?.challenges;
                    if let Some(problem) = challenges.iter().find_map(|challenge| challenge.error.clone()) {
                        return Err(Error::Api(problem));
                    }
                }
            }
            let key = order.finalize().await?;
            Ok(SelfSignedCertificate { certificate: order.poll_certificate(&POLL_POLICY).await?, key })
        };
        finished.await.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn rate_limited_order_reports_retry_after() {
        let now = Duration::from_millis(runtime::clock::wall_ms());
        let SelfSignedCertificate { certificate, key } =
            tls::generate_self_signed(&["127.0.0.1".to_owned()], now, 1).unwrap();
        let server =
            tls::TlsServer::new(&tls::CertificatePair::parse(&certificate, &key).unwrap(), &[Protocol::Http1]).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let directory = format!("https://{}/directory", listener.local_addr().unwrap());
        let refuse = tokio::time::timeout(RESPONSE_TIMEOUT, async {
            let (mut stream, _) = server.accept(listener.accept().await.unwrap().0).await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 429 No\r\nretry-after: 7200\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
            stream.flush().await.unwrap();
            stream
        });
        let (mut client, retry_after) =
            (AcmeClient { authorities: certificate, ..AcmeClient::default() }, RetryAfter::default());
        let names = ["example.com".to_owned()];
        assert!(tokio::join!(client.start_order(&directory, &names, &retry_after), refuse).0.is_err());
        assert_eq!(retry_after.seconds(), 7200);
    }
}
