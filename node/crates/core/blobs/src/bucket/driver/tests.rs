//! Tests the requests of each driver against a mock server on loopback.

mod claims;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use object_store::ObjectStoreExt as _;
use object_store::aws::AmazonS3ConfigKey;
use ring::hmac;
use runtime::clock;
use serde_json::json;

use super::*;
use crate::bucket::Bucket;

/// Has keys for both S3 and Azure. The latter is "key" in base64.
const KEYS: &str = "\u{feff}aws_access_key_id = id\r\naws_secret_access_key = s\r\naccount = acme\r\nkey = a2V5\r\n";
const GOOGLE_KEY: &str =
    "\u{feff}{\"private_key\":\"\",\"private_key_id\":\"\",\"client_email\":\"\",\"disable_oauth\":true}";

/// An HTTP server that records each request as text, and responds with a status and a body.
struct Mock {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
    directory: tempfile::TempDir,
}

impl Mock {
    fn start(mut respond: impl FnMut(&str) -> (u16, String) + Send + 'static) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, requests) = (listener.local_addr().unwrap(), Arc::<Mutex<Vec<String>>>::default());
        let seen = Arc::clone(&requests);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().take(100).flatten() {
                let Some(request) = read_request(&stream) else { return };
                let (status, body) = respond(&request);
                seen.lock().unwrap().push(request);
                let head =
                    format!("HTTP/1.1 {status} X\r\nconnection: close\r\netag: 1\r\ncontent-length: {}", body.len());
                // The client may have abandoned a slow request.
                write!(stream, "{head}\r\n\r\n{body}").ok();
            }
        });
        Mock { address, requests, directory: tempfile::tempdir().unwrap() }
    }

    fn accepting() -> Mock {
        Mock::start(|_| (200, String::new()))
    }

    fn config(&self, scheme: &str, credentials: &str) -> BucketConfig {
        let file = self.directory.path().join("credentials");
        fs::write(&file, credentials).unwrap();
        let endpoint = Some(format!("http://{}", self.address));
        BucketConfig {
            url: format!("{scheme}://registry"),
            endpoint,
            credentials: Some(file),
            ..BucketConfig::default()
        }
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

impl Drop for Mock {
    /// A connection without a request ends the thread.
    fn drop(&mut self) {
        drop(TcpStream::connect(self.address));
    }
}

fn read_request(stream: &TcpStream) -> Option<String> {
    let (mut reader, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") {
        reader.read_line(&mut request).ok().filter(|bytes| *bytes > 0)?;
    }
    let length = header(&request, "content-length").parse().unwrap_or(0);
    reader.take(length).read_to_string(&mut request).ok()?;
    Some(request)
}

fn header<'a>(request: &'a str, name: &str) -> &'a str {
    request.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
}

fn azure_signature(text: &str) -> String {
    BASE64_STANDARD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"key"), text.as_bytes()))
}

fn connector(config: &BucketConfig) -> Connector {
    Connector::new(config, None).unwrap()
}

async fn signed_url(clients: BucketClients) -> Url {
    clients.signer.unwrap().signed_url(Method::GET, &"blob".into(), REQUEST_MAX).await.unwrap()
}

/// Stores "abc" in checksum mode, and returns the single request that this sends.
fn put_with_checksum(scheme: &str, credentials: &str) -> String {
    let mock = Mock::accepting();
    let bucket = Bucket::connect(&mock.config(scheme, credentials)).unwrap();
    bucket.write_settings.lock().integrity = IntegrityMode::Checksum;
    bucket.put(&"blob".into(), "abc".into()).unwrap();
    let [request] = mock.requests().try_into().unwrap();
    request
}

const MD5_OF_ABC: &str = "kAFQmDzST7DWlj99KOF/cg==";

#[test]
fn google_gets_a_checksum_instead_of_a_read_back() {
    assert_eq!(header(&put_with_checksum("gs", GOOGLE_KEY), "content-md5"), MD5_OF_ABC);
}

#[test]
fn azure_gets_a_signed_checksum_instead_of_a_read_back() {
    let request = put_with_checksum("az", KEYS);
    let [md5, kind, date, version] =
        ["content-md5", "content-type", "date", "x-ms-version"].map(|name| header(&request, name));
    assert_eq!(md5, MD5_OF_ABC);
    let signed = format!(
        "PUT\n\n\n3\n{md5}\n{kind}\n{date}\n\n\n\n\n\n\
         x-ms-blob-type:BlockBlob\nx-ms-version:{version}\n/acme/registry/blob"
    );
    assert_eq!(header(&request, "authorization"), format!("SharedKey acme:{}", azure_signature(&signed)));
}

#[tokio::test]
async fn azure_url_has_no_start_time() {
    let mock = Mock::accepting();
    let config = BucketConfig { endpoint: Some(format!("http://{}/acme", mock.address)), ..mock.config("az", KEYS) };
    let url = signed_url(connect(&config, None).unwrap().0).await;
    let query: BTreeMap<_, _> = url.query_pairs().into_owned().collect();
    let signed = format!("r\n\n{}\n/blob/acme/registry/blob\n\n\n\n{}\nb\n\n\n\n\n\n\n", query["se"], query["sv"]);
    assert_eq!((query.get("st"), &query["sig"]), (None, &azure_signature(&signed)));
}

#[tokio::test]
async fn azure_delegation_key_starts_in_the_past() {
    let mock = Mock::start(|request| {
        let start = xml::text(request, "Start").unwrap();
        let others = "<SignedOid/><SignedTid/><SignedExpiry/><SignedService/><SignedVersion/><Value>a2V5</Value>";
        (200, format!("<UserDelegationKey><SignedStart>{start}</SignedStart>{others}</UserDelegationKey>"))
    });
    let config = BucketConfig { credentials: None, account: Some("acme".into()), ..mock.config("az", "") };
    let identity = MicrosoftAzureBuilder::new().with_bearer_token_authorization("token");
    let url = signed_url(azure::connect(identity, &config, "registry", connector(&config)).unwrap()).await;
    let query: BTreeMap<_, _> = url.query_pairs().into_owned().collect();
    assert!(
        !query.contains_key("st") && query["skt"] < domain::calendar::format_rfc3339(clock::wall_ms() - 14 * 60_000),
        "{url}"
    );
}

#[tokio::test]
async fn google_keeps_its_identity_at_an_https_endpoint() {
    let token = |scheme: &str, skip_signature| {
        let config =
            BucketConfig { endpoint: Some(format!("{scheme}://store.example.com")), ..BucketConfig::default() };
        let environment = GoogleCloudStorageBuilder::new().with_bearer_token("own").with_skip_signature(skip_signature);
        let (builder, _) = google::authenticate(environment, &config, &connector(&config)).unwrap();
        builder.get_config_value(&object_store::gcp::GoogleConfigKey::BearerToken).unwrap()
    };
    assert_eq!([token("https", false), token("https", true), token("http", false)], ["own", "", ""]);
}

fn external_account(mock: &Mock, source: &serde_json::Value) -> serde_json::Value {
    let token_url = format!("http://{}/sts", mock.address);
    json!({
        "type": "external_account",
        "audience": "pool",
        "subject_token_type": "jwt",
        "token_url": token_url,
        "credential_source": source
    })
}

#[tokio::test]
async fn federation_exchanges_a_token_and_impersonates() {
    let mock = Mock::start(|_| (200, r#"{"value":"a+b","access_token":"federated","accessToken":"final"}"#.into()));
    let url = format!("http://{}", mock.address);
    let source = json!({ "url": url, "headers": { "x-a": "b" }, "format": { "subject_token_field_name": "value" } });
    let mut file = external_account(&mock, &source);
    file["service_account_impersonation_url"] = format!("{url}/sa@example.com:generateAccessToken").into();
    let (clients, _) = connect(&mock.config("gs", &file.to_string()), None).unwrap();
    clients.objects.put(&"blob".into(), "abc".into()).await.unwrap();
    let [subject, exchange, impersonation, put] = mock.requests().try_into().unwrap();
    assert!(header(&subject, "x-a") == "b" && exchange.ends_with("&subject_token=a%2Bb") && clients.signer.is_some());
    assert_eq!([&impersonation, &put].map(|sent| header(sent, "authorization")), ["Bearer federated", "Bearer final"]);
}

#[tokio::test]
async fn federated_token_outlives_a_failed_refresh_until_it_expires() {
    let mut responses = [(200, r#"{"access_token":"first","expires_in":600}"#.to_owned())].into_iter();
    let mock = Mock::start(move |_| responses.next().unwrap_or((400, "invalid_grant".into())));
    let config = mock.config("gs", "subject\n");
    let file = external_account(&mock, &json!({ "file": config.credentials }));
    let (federation, started) = (federation::Federation::new(file, connector(&config)).unwrap(), clock::now());
    for (seconds, requests) in [(0, 1), (299, 1), (300, 2), (301, 2)] {
        assert_eq!(federation.token_at(started + Duration::from_secs(seconds)).await.unwrap().bearer, "first");
        assert_eq!(mock.requests().len(), requests);
    }
    assert!(federation.token_at(started + Duration::from_mins(10)).await.unwrap_err().contains("invalid_grant"));
}

#[test]
fn unusable_settings_are_named() {
    let mock = Mock::accepting();
    let refuses = |config: BucketConfig, cause| assert!(config.check().unwrap_err().contains(cause), "{cause}");
    refuses(mock.config("gs", r#"{"type":"other"}"#), "\"other\" is not supported");
    refuses(mock.config("gs", &external_account(&mock, &json!({ "executable": {} })).to_string()), "credential_source");
    refuses(mock.config("az", "account = a\nkey = !"), "base64");
    refuses(mock.config("s3", &KEYS.replace("= id", "= i\u{1b}d")), "printable ASCII");
    refuses(BucketConfig { profile: Some("ci".into()), ..mock.config("gs", GOOGLE_KEY) }, "bucket_profile");
    refuses(BucketConfig { virtual_hosted: true, ..mock.config("s3", KEYS) }, "needs a host name");
}

#[tokio::test]
async fn configured_endpoint_overrides_the_environment() {
    let mock = Mock::accepting();
    for (host, virtual_hosted, expected) in [
        ("example.com", false, "https://example.com/registry/blob?"),
        ("example.com", true, "https://registry.example.com/blob?"),
        ("registry.example.com", true, "https://registry.example.com/blob?"),
    ] {
        let local = mock.config("s3", KEYS);
        let config = BucketConfig { endpoint: Some(format!("https://{host}")), virtual_hosted, ..local.clone() };
        let environment = AmazonS3Builder::new().with_config(AmazonS3ConfigKey::S3Endpoint, "https://example.net");
        let url = signed_url(s3::connect(environment, &config, "registry", connector(&local)).unwrap()).await;
        assert!(url.as_str().starts_with(expected), "{url}");
    }
}

#[test]
fn s3_deletes_without_the_bulk_api() {
    let mock = Mock::accepting();
    Bucket::connect(&mock.config("s3", KEYS)).unwrap().remove(&"blob".into()).unwrap();
    assert!(mock.requests()[0].starts_with("DELETE /registry/blob "));
}

#[test]
fn google_deletes_without_the_batch_api() {
    let mock = Mock::accepting();
    Bucket::connect(&mock.config("gs", GOOGLE_KEY)).unwrap().remove(&"blob".into()).unwrap();
    assert!(mock.requests()[0].starts_with("DELETE /registry/blob "));
}

#[tokio::test]
async fn throttled_write_waits_a_second_before_its_retry() {
    let mut first = None;
    let mock = Mock::start(move |_| {
        let is_early = first.get_or_insert_with(clock::now).elapsed() < Duration::from_secs(1);
        (if is_early { 429 } else { 200 }, String::new())
    });
    let (clients, _) = connect(&mock.config("gs", GOOGLE_KEY), None).unwrap();
    clients.objects.put(&"blob".into(), "abc".into()).await.unwrap();
    assert_eq!(mock.requests().len(), 2);
}

#[tokio::test]
async fn versioned_bucket_needs_an_enabled_expiry_rule() {
    for (versioning, rule, keeps) in
        [("", "Disabled", false), ("Enabled", "Disabled", true), ("Enabled", "Enabled", false)]
    {
        let mock = Mock::start(move |request| {
            let status = if request.contains("versioning") { versioning } else { rule };
            (
                200,
                format!(
                    "<Rule><Status>{status}</Status><NoncurrentVersionExpiration></NoncurrentVersionExpiration></Rule>"
                ),
            )
        });
        let (clients, _) = connect(&mock.config("s3", KEYS), None).unwrap();
        assert_eq!(clients.admin.keeps_old_versions().await.unwrap(), Some(keeps));
    }
}

#[tokio::test]
async fn google_lists_the_parts_of_an_upload() {
    let mock = Mock::start(|_| (200, "<R><Part><PartNumber>2</PartNumber><ETag>late</ETag></Part></R>".to_owned()));
    let (clients, _) = connect(&mock.config("gs", GOOGLE_KEY), None).unwrap();
    let parts = clients.admin.list_parts(&"large/blob".into(), "a+b").await.unwrap();
    assert_eq!(parts, BTreeMap::from([(1, "late".to_owned())]));
    assert_eq!(clients.admin.expires_uploads().await.unwrap(), None);
    let requests = mock.requests();
    let expected = "GET /registry/large/blob?uploadId=a%2Bb&part-number-marker=0 ";
    assert!(matches!(&requests[..], [request] if request.starts_with(expected)), "{requests:?}");
    let request = google::get_request("http://127.0.0.1/registry", &"blob".into(), &[], "token").unwrap();
    assert_eq!(request.headers_ref().unwrap()["authorization"], "Bearer token");
}

#[test]
fn upload_ids_are_parsed_for_exact_key() {
    let upload =
        |key, id| format!("<Upload><Key>{key}</Key><UploadId>{id}</UploadId><Initiated>now</Initiated></Upload>");
    let listing =
        format!("<R><KeyMarker/>{}{}{}</R>", upload("a/b", "1"), upload("a/bc", "2"), upload("a/b", "3&amp;4"));
    assert_eq!(parse_upload_ids(&listing, "a/b"), ["1", "3&4"]);
    assert!(parse_upload_ids("<R></R>", "a/b").is_empty());
}

#[test]
fn invalid_config_is_rejected_without_a_request() {
    let config = |url: &str| BucketConfig {
        url: url.to_owned(),
        credentials: Some(PathBuf::from("/no/such/file")),
        ..BucketConfig::default()
    };
    for (url, expected) in [
        ("registry", "not a bucket URL"),
        ("s3://", "has no bucket name"),
        ("ftp://registry", "s3, gs and az"),
        ("s3://registry", "/no/such/file"),
        ("az://registry/a", "/no/such/file"),
    ] {
        let reason = config(url).check().expect_err("the configuration is invalid");
        assert!(reason.contains(expected), "{url}: {reason}");
    }
}

#[test]
fn only_transient_responses_are_retried() {
    for (status, code, is_retried) in [(503, "SlowDown", true), (400, "RequestTimeout", true), (403, "Denied", false)] {
        let mut failures = std::iter::repeat_n((status, format!("<Code>{code}</Code>")), 2);
        let mock = Mock::start(move |_| failures.next().unwrap_or((200, String::new())));
        let removed = Bucket::connect(&mock.config("s3", KEYS)).unwrap().remove(&"blob".into());
        assert_eq!(removed.is_ok(), is_retried, "{code}");
    }
}

#[test]
fn backup_gets_the_signed_checksum_that_object_lock_requires() {
    let mock = Mock::accepting();
    crate::bucket::BucketFolder::connect(&mock.config("s3", KEYS)).unwrap().put("backup", "abc".into()).unwrap();
    let request = &mock.requests()[0];
    assert_eq!(header(request, "content-md5"), MD5_OF_ABC);
    assert!(header(request, "authorization").contains("content-md5"));
}

/// An unconditional write could overwrite another node's claim.
#[test]
fn failed_claim_is_not_repeated_without_its_condition() {
    let mock = Mock::start(|request| match request {
        _ if request.contains("list-type") => (200, "<ListBucketResult></ListBucketResult>".into()),
        _ if request.starts_with("PUT") => (400, String::new()),
        _ => (404, String::new()),
    });
    let bucket = Bucket::connect(&mock.config("s3", KEYS)).unwrap();
    crate::bucket::ownership::claim(&bucket, domain::ClusterId([7; 16]), domain::MemberId(1), None, true).unwrap_err();
    let puts = Vec::from_iter(mock.requests().into_iter().filter(|request| request.starts_with("PUT")));
    assert!(!puts.is_empty() && puts.iter().all(|put| header(put, "if-none-match") == "*"), "{puts:?}");
}

#[tokio::test]
async fn requests_continue_while_the_credential_service_fails() {
    // Within five minutes of the expiry, the library wants new credentials.
    let expiry = domain::calendar::format_rfc3339(clock::wall_ms() + 290_000);
    let mut keys = Some(json!({ "AccessKeyId": "id", "SecretAccessKey": "s", "Token": "t", "Expiration": expiry }));
    let mock = Mock::start(move |request| {
        if !request.starts_with("GET /keys") {
            return (200, String::new());
        }
        keys.take().map_or((403, String::new()), |keys| (200, keys.to_string()))
    });
    let mut config = mock.config("s3", "token");
    let token_file = config.credentials.take().unwrap();
    let environment = AmazonS3Builder::new()
        .with_config(AmazonS3ConfigKey::ContainerCredentialsFullUri, format!("http://{}/keys", mock.address))
        .with_config(AmazonS3ConfigKey::ContainerAuthorizationTokenFile, token_file.display().to_string());
    let clients = s3::connect(environment, &config, "registry", connector(&config)).unwrap();
    for _ in 0..3 {
        clients.objects.put(&"blob".into(), "abc".into()).await.unwrap();
        // The library reuses even an expiring credential for 100 ms.
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
}

#[test]
fn profile_variable_is_reported_unless_keys_take_precedence() {
    assert_eq!(s3::ignored_variable(|name| name == "AWS_PROFILE"), Some("AWS_PROFILE"));
    assert_eq!(s3::ignored_variable(|_| true), None);
}
