//! Connects to Google Cloud Storage.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use object_store::gcp::{GcpSigningCredential, GoogleCloudStorageBuilder as Builder, GoogleConfigKey};
use object_store::signer::{Signer, Url};
use object_store::{ClientOptions, StaticCredentialProvider};
use serde_json::Value;

use super::connector::{Connector, add_content_md5};
use super::federation::Federation;
use super::{
    AdminAccess, AdminClient, BucketClients, BucketConfig, IntegrityClients, IntegrityMode, SetupError, is_enabled,
    retry_config,
};
use crate::bucket::credentials::read_file;

const DEFAULT_ENDPOINT: &str = "https://storage.googleapis.com";

/// `builder` has the settings of the environment, which `config` overrides.
pub(super) fn connect(
    builder: Builder,
    config: &BucketConfig,
    name: &str,
    connector: Connector,
) -> Result<BucketClients, SetupError> {
    let endpoint = config.endpoint.clone().or_else(|| builder.get_config_value(&GoogleConfigKey::BaseUrl));
    let (builder, can_sign) = authenticate(builder, config, &connector)?;
    let mut builder = builder
        .with_bucket_name(name)
        .with_http_connector(connector.clone())
        .with_client_options(ClientOptions::new().with_allow_http(config.is_plain_http()))
        .with_retry(retry_config())
        // Objects are deleted one at a time, and not every endpoint has the batch route of the JSON API.
        .with_disable_bulk_delete(true);
    if let Some(endpoint) = &endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let credentials = super::refresh::in_background(builder.clone().build()?.credentials());
    let builder = builder.with_credentials(Arc::clone(&credentials));
    let bucket_url = format!("{}/{name}", endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT).trim_end_matches('/'));
    let admin = AdminClient(Some((AdminAccess::Google { bucket_url, credentials }, connector.clone())));
    let objects = Arc::new(builder.clone().build()?);
    let checksummed = builder.with_http_connector(connector.with_hook(add_content_md5)).build()?;
    let integrity_clients = IntegrityClients::from([(IntegrityMode::Checksum, Arc::new(checksummed) as _)]);
    let signer = can_sign.then(|| objects.clone() as Arc<dyn Signer>);
    Ok(BucketClients { objects, integrity_clients, admin, signer, can_stream_files: true })
}

/// A GET for the XML API. `token` is empty for an emulator.
pub(super) fn get_request(
    bucket_url: &str,
    key: &object_store::path::Path,
    query: &[(&str, &str)],
    token: &str,
) -> Result<http::request::Builder, SetupError> {
    let mut url = Url::parse_with_params(bucket_url, query)?;
    url.path_segments_mut().map_err(|()| "the endpoint is not an HTTP URL")?.extend(key.parts());
    let request = http::Request::get(url.as_str());
    Ok(if token.is_empty() { request } else { request.header(http::header::AUTHORIZATION, format!("Bearer {token}")) })
}

/// Chooses the credentials, and says whether URLs can be signed with them.
pub(super) fn authenticate(
    builder: Builder,
    config: &BucketConfig,
    connector: &Connector,
) -> Result<(Builder, bool), SetupError> {
    let variable = |key| builder.get_config_value(&key);
    // Only emulators speak plain HTTP, and the machine's token must not be sent to them.
    if config.credentials.is_none() && (config.is_plain_http() || is_enabled(variable(GoogleConfigKey::SkipSignature)))
    {
        return Ok((Builder::new().with_skip_signature(true).with_bearer_token(""), false));
    }
    let is_inline = variable(GoogleConfigKey::ServiceAccountKey).or(variable(GoogleConfigKey::BearerToken)).is_some();
    let named = variable(GoogleConfigKey::ServiceAccount).or(variable(GoogleConfigKey::ApplicationCredentials));
    match config.credentials.clone().or(named.filter(|_| !is_inline).map(PathBuf::from)) {
        Some(file) => from_file(&file, connector).map_err(|reason| format!("{}: {reason}", file.display()).into()),
        None => Ok((builder, true)),
    }
}

fn from_file(file: &Path, connector: &Connector) -> Result<(Builder, bool), SetupError> {
    let text = read_file(file)?;
    let json: Value = serde_json::from_str(&text).map_err(|error| format!("the file is not valid JSON: {error}"))?;
    match json["type"].as_str() {
        None | Some("service_account") => Ok((Builder::new().with_service_account_key(text), true)),
        Some("authorized_user") if std::fs::read(file)? != text.as_bytes() => {
            Err("save a user's credentials as UTF-8 without a byte order mark".into())
        }
        Some("authorized_user") => Ok((Builder::new().with_application_credentials(file.display().to_string()), true)),
        Some("external_account") => {
            let federation = Federation::new(json, connector.clone())?;
            let account = federation.service_account().map(str::to_owned);
            let builder = Builder::new().with_credentials(Arc::new(federation));
            let Some(email) = account else { return Ok((builder, false)) };
            let signing = StaticCredentialProvider::new(GcpSigningCredential { email, private_key: None });
            Ok((builder.with_signing_credentials(Arc::new(signing)), true))
        }
        Some(other) => {
            Err(format!("type {other:?} is not supported; use service_account, external_account or authorized_user")
                .into())
        }
    }
}
