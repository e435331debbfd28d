//! Google's workload identity federation: exchanges another provider's token for a Google access token (RFC 8693).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use domain::text::is_unprintable;
use futures_util::future::BoxFuture;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use object_store::CredentialProvider;
use object_store::client::{HttpRequest, HttpRequestBody, HttpService as _};
use object_store::gcp::GcpCredential;
use object_store::signer::Url;
use runtime::clock::{self, Instant};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::SetupError;
use super::connector::Connector;
use crate::bucket::credentials::read_file;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The lifetime of an impersonated token, and the longest that any token is used.
const LIFETIME_S: u64 = 3600;
/// The deadline for all requests of one exchange.
const EXCHANGE_MAX: Duration = Duration::from_secs(8);
/// The pause after a failed exchange.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A credentials file of type `external_account`.
#[derive(Deserialize)]
struct ExternalAccount {
    audience: String,
    subject_token_type: String,
    token_url: String,
    service_account_impersonation_url: Option<String>,
    credential_source: TokenSource,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenSource {
    file: Option<PathBuf>,
    url: Option<String>,
    headers: BTreeMap<String, String>,
    format: Value,
    /// Set only for AWS.
    environment_id: Option<String>,
}

struct CachedToken {
    token: Result<Arc<GcpCredential>, String>,
    refresh_at: Instant,
    expires_at: Instant,
}

/// Provides access tokens, and refreshes each halfway through its lifetime.
#[derive(derive_more::Debug)]
#[debug("Federation")]
pub(super) struct Federation {
    account: ExternalAccount,
    connector: Connector,
    cached: Mutex<Option<CachedToken>>,
}

impl Federation {
    pub(super) fn new(file: Value, connector: Connector) -> Result<Federation, SetupError> {
        let account: ExternalAccount = serde_json::from_value(file)?;
        let source = &account.credential_source;
        if source.environment_id.is_some() || (source.file.is_none() && source.url.is_none()) {
            return Err(
                "credential_source must be a file or a URL; AWS, executables and certificates are not supported".into(),
            );
        }
        Ok(Federation { account, connector, cached: Mutex::default() })
    }

    /// The email address of the service account that is impersonated.
    pub(super) fn service_account(&self) -> Option<&str> {
        let url = self.account.service_account_impersonation_url.as_ref()?;
        url.rsplit('/').next()?.strip_suffix(":generateAccessToken")
    }

    pub(super) async fn token_at(&self, now: Instant) -> Result<Arc<GcpCredential>, String> {
        let mut cached = self.cached.lock().await;
        if let Some(fresh) = cached.as_ref().filter(|cached| now < cached.refresh_at) {
            return fresh.token.clone();
        }
        let exchanged =
            tokio::time::timeout(EXCHANGE_MAX, self.exchange()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let refresh_at = now + RETRY_AFTER;
        let next = match (exchanged, cached.take()) {
            (Ok((bearer, life)), _) => CachedToken {
                token: Ok(Arc::new(GcpCredential { bearer })),
                refresh_at: now + life / 2,
                expires_at: now + life,
            },
            (Err(_), Some(old)) if refresh_at < old.expires_at => CachedToken { refresh_at, ..old },
            (Err(reason), _) => CachedToken {
                token: Err(format!("workload identity federation failed: {reason}")),
                refresh_at,
                expires_at: now,
            },
        };
        cached.insert(next).token.clone()
    }

    async fn exchange(&self) -> Result<(String, Duration), SetupError> {
        let account = &self.account;
        let subject = self.subject_token().await?;
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("scope", SCOPE),
            ("audience", &account.audience),
            ("subject_token_type", &account.subject_token_type),
            ("subject_token", &subject),
        ];
        let form = Url::parse_with_params(&account.token_url, fields)?.query().unwrap_or_default().to_owned();
        let request = Request::post(&account.token_url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let response: Value = serde_json::from_str(&self.send(request.body(form.into())?).await?)?;
        let token = token_field(&response, "access_token")?;
        let Some(url) = &account.service_account_impersonation_url else {
            let life_s = response["expires_in"].as_u64().unwrap_or(LIFETIME_S).min(LIFETIME_S);
            return Ok((token, Duration::from_secs(life_s)));
        };
        let body = json!({ "scope": [SCOPE], "lifetime": format!("{LIFETIME_S}s") }).to_string();
        let request = Request::post(url)
            .header(CONTENT_TYPE, "application/json")
            .header(AUTHORIZATION, format!("Bearer {token}"));
        let response = serde_json::from_str(&self.send(request.body(body.into())?).await?)?;
        Ok((token_field(&response, "accessToken")?, Duration::from_secs(LIFETIME_S)))
    }

    async fn subject_token(&self) -> Result<String, SetupError> {
        let TokenSource { file, url, headers, format, .. } = &self.account.credential_source;
        let text = if let Some(file) = file {
            read_file(file).map_err(|reason| format!("{}: {reason}", file.display()))?
        } else {
            let request = Request::get(url.as_deref().unwrap_or_default());
            let request = headers.iter().fold(request, |request, (name, value)| request.header(name, value));
            self.send(request.body(HttpRequestBody::empty())?).await?
        };
        match format["subject_token_field_name"].as_str() {
            Some(field) => token_field(&serde_json::from_str(&text)?, field),
            None => Ok(text.trim().to_owned()),
        }
    }

    async fn send(&self, request: HttpRequest) -> Result<String, SetupError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let (head, body) = self.connector.call(request).await?.into_parts();
        let text = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        if head.status.is_success() {
            Ok(text)
        } else {
            Err(format!("{host} returned {}: {text:.200}", head.status).into())
        }
    }
}

fn token_field(json: &Value, field: &str) -> Result<String, SetupError> {
    let token = json[field].as_str().filter(|token| !token.contains(is_unprintable));
    Ok(token.ok_or_else(|| format!("there is no token in the field `{field}`"))?.to_owned())
}

impl CredentialProvider for Federation {
    type Credential = GcpCredential;

    fn get_credential<'a, 'future>(&'a self) -> BoxFuture<'future, object_store::Result<Arc<GcpCredential>>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async {
            let token = self.token_at(clock::now()).await;
            token.map_err(|reason| object_store::Error::Generic { store: "GCS", source: reason.into() })
        })
    }
}
