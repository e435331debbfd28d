//! Connects to Azure Blob Storage.

use std::sync::Arc;

use http::header::AUTHORIZATION;
use object_store::azure::{
    AzureAccessKey, AzureAuthorizer, AzureConfigKey, AzureCredential, AzureCredentialProvider, MicrosoftAzureBuilder,
};
use object_store::client::HttpRequest;
use object_store::signer::Signer;

use super::connector::{Connector, add_content_md5};
use super::sas::SasSigner;
use super::{AdminClient, BucketClients, BucketConfig, IntegrityClients, IntegrityMode, SetupError, retry_config};
use crate::bucket::credentials::{FileCredentials, read_profile};
use crate::bucket::profile::{Profile, ProfileChoice};

/// `builder` has the settings of the environment, which `config` overrides.
pub(super) fn connect(
    builder: MicrosoftAzureBuilder,
    config: &BucketConfig,
    name: &str,
    connector: Connector,
) -> Result<BucketClients, SetupError> {
    let mut builder = builder
        .with_container_name(name)
        .with_http_connector(connector.clone())
        .with_retry(retry_config())
        .with_allow_http(config.is_plain_http());
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    let mut account = config.account.clone();
    if let Some(file) = &config.credentials {
        let choice = ProfileChoice { section: config.section, configured: config.profile.clone(), environment: None };
        account = account.or(read_profile(file, &choice, |profile| Ok(profile.get("account")))?);
        builder = builder.with_credentials(FileCredentials::read(file, choice, credential)?);
    }
    let is_emulator = super::is_enabled(builder.get_config_value(&AzureConfigKey::UseEmulator));
    let account = account
        .or_else(|| builder.get_config_value(&AzureConfigKey::AccountName))
        .or_else(|| is_emulator.then(|| "devstoreaccount1".to_owned()))
        .filter(|account| account.chars().all(|char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_')))
        .ok_or_else(|| {
            format!(
                "the name of the Azure storage account is missing or invalid: set {}.bucket_account",
                config.section
            )
        })?;
    let builder = builder.with_account(&account);
    let credentials = super::refresh::in_background(builder.clone().build()?.credentials());
    let builder = builder.with_credentials(Arc::clone(&credentials));
    let objects = Arc::new(builder.clone().build()?);
    let signer =
        SasSigner::new(builder.clone(), connector.clone()).ok().map(|signer| Arc::new(signer) as Arc<dyn Signer>);
    let checksums =
        connector.with_hook(move |request| add_checksum(request, Arc::clone(&credentials), account.clone()));
    let mut integrity_clients = IntegrityClients::new();
    integrity_clients.insert(IntegrityMode::Checksum, Arc::new(builder.with_http_connector(checksums).build()?));
    Ok(BucketClients { objects, integrity_clients, admin: AdminClient::default(), signer, can_stream_files: true })
}

/// A Shared Key signature covers `Content-MD5`, so such a request is signed again.
async fn add_checksum(
    request: HttpRequest,
    credentials: AzureCredentialProvider,
    account: String,
) -> object_store::Result<HttpRequest> {
    let mut request = add_content_md5(request).await?;
    if request.headers().get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"SharedKey ")) {
        request.headers_mut().remove(AUTHORIZATION);
        let credential = credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &account).try_authorize(&mut request)?;
    }
    Ok(request)
}

fn credential(profile: &Profile) -> Result<AzureCredential, String> {
    let key = AzureAccessKey::try_new(&profile.require("key")?).map_err(|_| "`key` is not valid base64")?;
    Ok(AzureCredential::AccessKey(key))
}
