//! Builds object store clients from a bucket's configuration: provider, endpoint and credentials.

mod azure;
mod connector;
mod federation;
mod google;
mod refresh;
mod retries;
mod s3;
mod sas;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::{Method, StatusCode};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{HttpRequestBody, HttpService as _};
use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorageBuilder};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer, Url};
use object_store::{BackoffConfig, MultipartId, ObjectStore, RetryConfig};

use self::connector::Connector;
pub(super) use self::retries::Patience;
use super::interceptor::Interceptor;
use super::xml;
use crate::buffers::BufferPool;

/// The deadline for one request, including retries.
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(60);
/// The deadline for completing a multipart upload, which can take S3 and Google several minutes.
pub(super) const COMPLETION_MAX: Duration = Duration::from_mins(10);
/// The memory for the bodies of parts. Other writes have as much again.
pub(super) const BODY_MIB_MAX: u32 = 32;
/// Buffer pool for request and response bodies. It retains as much as can be in flight, because allocating per request
/// doubles memory use.
pub(super) static BODY_BUFFERS: LazyLock<Arc<BufferPool>> =
    LazyLock::new(|| BufferPool::with_idle_limit(4 << 20, (2 * BODY_MIB_MAX as usize) << 20));
/// Time limit for the library's own retries.
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);
const RETRIES_MAX: usize = 5;
/// Enough for 10,000 parts, if a server lists only 100 at a time.
const PART_PAGES_MAX: usize = 100;

/// Why a client or its credentials cannot be set up. It is only ever printed.
type SetupError = Box<dyn std::error::Error + Send + Sync>;

/// How a write is verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub(super) enum IntegrityMode {
    /// The server verifies a checksum: CRC64NVME for S3, MD5 for Google and Azure.
    Checksum,
    /// The server verifies the SHA-256 that the request signature covers.
    Signature,
    /// The server verifies nothing, so the node reads the object back.
    #[default]
    ReadBack,
}

/// Clients for the same bucket that add the checksum or signature of each integrity mode.
pub(super) type IntegrityClients = BTreeMap<IntegrityMode, Arc<dyn Driver>>;

/// All clients for one bucket.
pub(super) struct BucketClients {
    pub(super) objects: Arc<dyn Driver>,
    pub(super) integrity_clients: IntegrityClients,
    pub(super) admin: AdminClient,
    /// Creates presigned URLs.
    pub(super) signer: Option<Arc<dyn Signer>>,
    /// Whether the connector can sign a request again after it has replaced a placeholder with a file.
    pub(super) can_stream_files: bool,
}

/// Queries that `object_store` lacks. Empty for Azure, which expires incomplete uploads by itself.
#[derive(Clone, Default)]
pub(super) struct AdminClient(Option<(AdminAccess, Connector)>);

#[derive(Clone)]
enum AdminAccess {
    /// Sends presigned requests.
    S3(Arc<dyn Signer>),
    /// Only lists parts. It sends a token, because not all credentials can sign.
    Google { bucket_url: String, credentials: GcpCredentialProvider },
}

impl AdminClient {
    /// The incomplete multipart uploads for a key. None if they cannot be listed.
    pub(super) async fn list_uploads(&self, key: &Path) -> object_store::Result<Option<Vec<MultipartId>>> {
        let listing = self.query_bucket(&[("uploads", ""), ("prefix", key.as_ref())]).await?;
        Ok(listing.map(|listing| parse_upload_ids(&listing, key.as_ref())))
    }

    /// The ETags of an upload's parts, numbered from 0. Empty if they cannot be listed.
    pub(super) async fn list_parts(&self, key: &Path, id: &str) -> object_store::Result<BTreeMap<usize, String>> {
        let mut parts = BTreeMap::<usize, String>::new();
        for _ in 0..PART_PAGES_MAX {
            let after = parts.last_key_value().map_or(0, |(number, _)| number + 1).to_string();
            let page = self.query(key, &[("uploadId", id), ("part-number-marker", &after)]).await?.unwrap_or_default();
            parts.extend(xml::elements(&page, "Part").filter_map(|part| parse_part(&part)));
            if xml::text(&page, "IsTruncated").as_deref() != Some("true") {
                break;
            }
        }
        Ok(parts)
    }

    /// Whether a lifecycle rule aborts incomplete uploads. None if the rules cannot be read.
    pub(super) async fn expires_uploads(&self) -> object_store::Result<Option<bool>> {
        self.has_rule("AbortIncompleteMultipartUpload").await
    }

    /// True if deleted objects stay for ever as old versions. None if the bucket's settings cannot be read.
    pub(super) async fn keeps_old_versions(&self) -> object_store::Result<Option<bool>> {
        match self.query_bucket(&[("versioning", "")]).await? {
            Some(versioning) if has_enabled_status(&versioning) => {
                Ok(self.has_rule("NoncurrentVersionExpiration").await?.map(|expires| !expires))
            }
            other => Ok(other.map(|_| false)),
        }
    }

    async fn has_rule(&self, action: &str) -> object_store::Result<Option<bool>> {
        let rules = self.query_bucket(&[("lifecycle", "")]).await?;
        let applies = |rule: String| has_enabled_status(&rule) && xml::elements(&rule, action).next().is_some();
        Ok(rules.map(|rules| xml::elements(&rules, "Rule").any(applies)))
    }

    async fn query_bucket(&self, query: &[(&str, &str)]) -> object_store::Result<Option<String>> {
        let Some((AdminAccess::S3(_), _)) = &self.0 else { return Ok(None) };
        self.query(&Path::default(), query).await
    }

    /// Sends a GET. None if the server does not implement the query or the credentials lack permission.
    async fn query(&self, key: &Path, query: &[(&str, &str)]) -> object_store::Result<Option<String>> {
        let Some((access, connector)) = &self.0 else { return Ok(None) };
        let store = if matches!(access, AdminAccess::S3(_)) { "S3" } else { "GCS" };
        let failed = |source: SetupError| object_store::Error::Generic { store, source };
        let request = match access {
            AdminAccess::S3(signer) => {
                let options = SignedUrlOptions::new().with_query(query.iter().copied());
                let url = signer.signed_url_opts(Method::GET, key, REQUEST_MAX, &options).await?;
                http::Request::get(url.as_str())
            }
            AdminAccess::Google { bucket_url, credentials } => {
                let credential = credentials.get_credential().await?;
                google::get_request(bucket_url, key, query, &credential.bearer).map_err(failed)?
            }
        };
        let request = request.body(HttpRequestBody::empty());
        let response = connector.call(request.map_err(|error| failed(error.into()))?).await;
        let (head, body) = response.map_err(|error| failed(error.into()))?.into_parts();
        let text = body.bytes().await.map_err(|error| failed(error.into()))?;
        let text = String::from_utf8_lossy(&text).into_owned();
        match head.status {
            // 404 means that the bucket has no such configuration or upload.
            status if status.is_success() || status == StatusCode::NOT_FOUND => Ok(Some(text)),
            StatusCode::NOT_IMPLEMENTED | StatusCode::METHOD_NOT_ALLOWED => Ok(None),
            // Revoked keys and clock skew have other error codes.
            StatusCode::FORBIDDEN if xml::text(&text, "Code").as_deref() == Some("AccessDenied") => Ok(None),
            status => Err(failed(format!("{status} {text}").into())),
        }
    }
}

fn has_enabled_status(setting: &str) -> bool {
    xml::elements(setting, "Status").any(|status| status == "Enabled")
}

fn parse_part(part: &str) -> Option<(usize, String)> {
    let number: u16 = xml::text(part, "PartNumber")?.parse().ok()?;
    Some((number.checked_sub(1)?.into(), xml::text(part, "ETag")?))
}

/// Extracts the upload ids for `key` from a ListMultipartUploads response.
fn parse_upload_ids(listing: &str, key: &str) -> Vec<MultipartId> {
    xml::elements(listing, "Upload")
        .filter(|upload| xml::text(upload, "Key").as_deref() == Some(key))
        .filter_map(|upload| xml::text(&upload, "UploadId"))
        .collect()
}

/// The operations that every provider supports.
pub(super) trait Driver: ObjectStore + MultipartStore {}
impl<T: ObjectStore + MultipartStore> Driver for T {}

/// A bucket's location and credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketConfig {
    /// The section of the configuration file that has these settings, for messages.
    pub section: &'static str,
    /// `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`.
    pub url: String,
    /// Overrides the provider's default endpoint.
    pub endpoint: Option<String>,
    /// The provider's region. S3 only.
    pub region: Option<String>,
    /// The credentials file: `aws_access_key_id = …` and `aws_secret_access_key = …` for S3, `account = …` and `key =
    /// …` for Azure, or service account JSON for Google. Without it, credentials come from the environment or the
    /// instance's IAM role.
    pub credentials: Option<PathBuf>,
    /// The profile to read from that file. S3 and Azure only.
    pub profile: Option<String>,
    /// The storage account. Azure only.
    pub account: Option<String>,
    /// Put the bucket's name in the host name instead of the path. S3 only.
    pub virtual_hosted: bool,
    /// A CA bundle (PEM) that replaces the system trust store.
    pub ca_file: Option<PathBuf>,
    /// Allows several regions to store blobs under the same prefix. Siblings always do.
    pub shared: bool,
    /// The bucket has the backup that is being restored, so even a drill may contact it.
    pub is_restore_source: bool,
}

impl BucketConfig {
    /// Validates the configuration. Blocks to read files, but sends no request.
    pub fn check(&self) -> Result<(), String> {
        connect(self, None).map(drop)
    }

    fn is_plain_http(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"))
    }
}

/// Returns the clients and the key prefix, or a description of the configuration error. Blocks to read files, but sends
/// no request.
pub(super) fn connect(
    config: &BucketConfig,
    interceptor: Option<Arc<Interceptor>>,
) -> Result<(BucketClients, &str), String> {
    let url = &config.url;
    let (scheme, rest) = url
        .split_once("://")
        .ok_or_else(|| format!("`{url}` is not a bucket URL; expected a form such as s3://bucket/prefix"))?;
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if name.is_empty() {
        return Err(format!("`{url}` has no bucket name"));
    }
    let key = |name: &str| format!("{}.bucket_{name}", config.section);
    for (is_misplaced, name, problem) in [
        (config.account.is_some() && scheme != "az", "account", "applies only to az://"),
        (config.virtual_hosted && scheme != "s3", "virtual_hosted", "applies only to s3://"),
        (config.profile.is_some() && scheme == "gs", "profile", "does not apply to gs://"),
    ] {
        if is_misplaced {
            return Err(format!("{} {problem}", key(name)));
        }
    }
    if config.profile.is_some() && config.credentials.is_none() {
        return Err(format!("{} needs {}", key("profile"), key("credentials")));
    }
    config.endpoint.as_deref().map_or(Ok(()), check_url)?;
    let connector = Connector::new(config, interceptor)?;
    let clients = match scheme {
        "s3" => s3::connect(AmazonS3Builder::from_env(), config, name, connector),
        "gs" => google::connect(GoogleCloudStorageBuilder::from_env(), config, name, connector),
        "az" => azure::connect(MicrosoftAzureBuilder::from_env(), config, name, connector),
        other => {
            return Err(format!("unsupported bucket scheme `{other}://`; the supported schemes are s3, gs and az"));
        }
    };
    Ok((clients.map_err(|error| error.to_string())?, prefix))
}

/// The library panics at the first request to an endpoint that either of its URL parsers rejects.
fn check_url(url: &str) -> Result<(), String> {
    let is_valid = Url::parse(url).is_ok() && url.parse::<http::Uri>().is_ok();
    if is_valid { Ok(()) } else { Err(format!("`{url}` is not a valid URL")) }
}

/// Parses a boolean setting the same way as `object_store`.
fn is_enabled(setting: Option<String>) -> bool {
    setting.is_some_and(|value| matches!(value.to_ascii_lowercase().as_str(), "1" | "true" | "on" | "yes" | "y"))
}

/// Only for the responses that the connector does not retry, such as a conflict between conditional updates.
fn retry_config() -> RetryConfig {
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(3),
        ..BackoffConfig::default()
    };
    RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX }
}

#[cfg(test)]
mod tests;
