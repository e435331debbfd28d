//! Connects to Amazon S3 and to compatible stores.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use domain::Algorithm;
use domain::injected::{Bug, is_active};
use http::header::AUTHORIZATION;
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer, AwsCredential, AwsCredentialProvider, Checksum,
};
use object_store::client::HttpRequest;

use super::connector::{Connector, add_content_md5};
use super::{
    AdminAccess, AdminClient, BucketClients, BucketConfig, IntegrityClients, IntegrityMode, SetupError, retry_config,
};
use crate::bucket::credentials::FileCredentials;
use crate::bucket::file_part::FilePart;
use crate::bucket::profile::{Profile, ProfileChoice};

/// `builder` has the settings of the environment, which `config` overrides.
pub(super) fn connect(
    builder: AmazonS3Builder,
    config: &BucketConfig,
    name: &str,
    connector: Connector,
) -> Result<BucketClients, SetupError> {
    let mut builder = builder
        .with_bucket_name(name)
        .with_http_connector(connector.clone())
        .with_retry(retry_config())
        .with_allow_http(config.is_plain_http())
        .with_unsigned_payload(true)
        // Objects are deleted one at a time, and not every store has DeleteObjects.
        .with_disable_bulk_delete(true);
    // This key, which AWS_ENDPOINT_URL_S3 sets too, takes precedence over the general one.
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if config.virtual_hosted {
        let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
        if let Some(endpoint) = keys.iter().find_map(|key| builder.get_config_value(key)) {
            builder =
                builder.with_config(AmazonS3ConfigKey::S3Endpoint, virtual_host(&endpoint, name, config.section)?);
        }
        builder = builder.with_virtual_hosted_style_request(true);
    }
    if let Some(region) = &config.region {
        builder = builder.with_region(region);
    }
    if let Some(file) = &config.credentials {
        let environment = std::env::var("AWS_PROFILE").ok().filter(|name| !name.is_empty());
        let choice = ProfileChoice { section: config.section, configured: config.profile.clone(), environment };
        builder = builder.with_credentials(FileCredentials::read(file, choice, credential)?);
    } else if let Some(variable) =
        ignored_variable(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
    {
        tracing::warn!(
            code = "bucket_variable_ignored",
            variable,
            setting = format!("{}.bucket_credentials", config.section),
            "ignoring the variable and using the machine's role; to use a credentials file, name it in the setting"
        );
    }
    let credentials = super::refresh::in_background(builder.clone().build()?.credentials());
    let builder = builder.with_credentials(Arc::clone(&credentials));
    // Only the library has the credentials of an S3 Express session.
    let can_stream_files = !super::is_enabled(builder.get_config_value(&AmazonS3ConfigKey::S3Express));
    let has_checksums = !is_active(Bug::TrustTags);
    let signing = |adds_md5: bool| {
        let credentials = Arc::clone(&credentials);
        connector.clone().with_hook(move |request| add_checksums(request, Arc::clone(&credentials), adds_md5))
    };
    let objects = Arc::new(builder.clone().with_http_connector(signing(has_checksums)).build()?);
    let builder = builder.with_http_connector(signing(false));
    let mut integrity_clients = IntegrityClients::new();
    if has_checksums {
        let checksummed = builder.clone().with_checksum_algorithm(Checksum::CRC64NVME).build()?;
        integrity_clients.insert(IntegrityMode::Checksum, Arc::new(checksummed));
        integrity_clients.insert(IntegrityMode::Signature, Arc::new(builder.with_unsigned_payload(false).build()?));
    }
    let admin = AdminClient(Some((AdminAccess::S3(objects.clone()), connector)));
    Ok(BucketClients { signer: Some(objects.clone()), objects, integrity_clients, admin, can_stream_files })
}

/// A variable with which the AWS tools would choose other credentials than the machine's role.
pub(super) fn ignored_variable(is_set: impl Fn(&str) -> bool) -> Option<&'static str> {
    let names = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"];
    names.into_iter().find(|name| is_set(name) && !is_set("AWS_ACCESS_KEY_ID"))
}

/// Replaces the checksums of a placeholder with those of its [`FilePart`], and signs the request again.
///
/// A bucket with Object Lock refuses a PUT without a checksum. `adds_md5` is for the client that sends no other hash.
async fn add_checksums(
    mut request: HttpRequest,
    credentials: AwsCredentialProvider,
    adds_md5: bool,
) -> object_store::Result<HttpRequest> {
    let part = FilePart::of(&request);
    // Requests to S3 Express are signed with a session's credentials, which only the library has.
    if adds_md5 && request.method() == http::Method::PUT && !request.headers().contains_key("x-amz-s3session-token") {
        request = add_content_md5(request).await?;
    } else if part.is_none() {
        return Ok(request);
    }
    if let Some(part) = &part
        && let Some(value) = request.headers_mut().get_mut("x-amz-checksum-crc64nvme")
    {
        let mut crc = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme);
        part.read(|bytes| crc.update(bytes))?;
        *value = BASE64_STANDARD.encode(crc.finalize().to_be_bytes()).try_into().expect("base64 is ASCII");
    }
    let Some(signature) = request.headers_mut().remove(AUTHORIZATION) else { return Ok(request) };
    // It contains `Credential=KEY/DATE/REGION/s3/aws4_request`.
    let region = signature.to_str().ok().and_then(|text| text.rsplit('/').nth(2)).unwrap_or_default();
    let signs_payload = request.headers().get("x-amz-content-sha256").is_some_and(|hash| hash != "UNSIGNED-PAYLOAD");
    let mut sha256 = Algorithm::Sha256.hasher();
    if signs_payload && let Some(part) = &part {
        part.read(|bytes| sha256.update(bytes))?;
    }
    let credential = credentials.get_credential().await?;
    let authorizer = AwsAuthorizer::new(&credential, "s3", region).with_sign_payload(signs_payload);
    authorizer.try_authorize(&mut request, Some(sha256.finish().as_ref()))?;
    Ok(request)
}

/// Puts the bucket's name in front of the endpoint's host, unless it is there already.
fn virtual_host(endpoint: &str, bucket: &str, section: &str) -> Result<String, SetupError> {
    let prefix = format!("://{bucket}.");
    let url = if endpoint.contains(&prefix) { endpoint.to_owned() } else { endpoint.replacen("://", &prefix, 1) };
    super::check_url(&url).map_err(|reason| format!("{reason}; {section}.bucket_virtual_hosted needs a host name"))?;
    Ok(url)
}

fn credential(profile: &Profile) -> Result<AwsCredential, String> {
    let (key_id, secret_key) = (profile.require("aws_access_key_id")?, profile.require("aws_secret_access_key")?);
    let token = profile.get("aws_session_token");
    // Both are sent in headers.
    if token.iter().chain([&key_id]).any(|value| !value.is_ascii() || value.contains(domain::text::is_unprintable)) {
        return Err("aws_access_key_id or aws_session_token has a character that is not printable ASCII".to_owned());
    }
    Ok(AwsCredential { key_id, secret_key, token })
}
