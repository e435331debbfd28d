//! A mock OIDC issuer, like that of a CI system. It serves its discovery document and keys over HTTPS, and supports the
//! device flow and the authorization code flow. A [`Profile`] makes it behave like one product.

mod code_flow;
pub mod profile;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use domain::query::Query;
use ring::digest::{SHA256, digest};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tls::{Protocol, TlsServer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::code_flow::CodeFlow;
use self::profile::{Profile, STANDARD};
use crate::certificate::{self, SelfSignedPair};

/// The secret that both flows require.
pub const CLIENT_SECRET: &str = "client secret";

/// Serves until it is dropped.
pub struct Issuer {
    /// The `iss` claim of its tokens.
    pub url: String,
    /// The start of its endpoints' URLs.
    origin: String,
    key: Arc<Ed25519KeyPair>,
    jwks_requests: Arc<AtomicU64>,
    pending_polls: Arc<AtomicU64>,
    /// Claims of the user who approves device logins. While this is `None`, logins stay pending.
    user: Arc<Mutex<Option<Value>>>,
    code_flow: Arc<Mutex<CodeFlow>>,
    _tasks: JoinSet<()>,
}

/// Handles a device flow request (RFC 8628). Returns `None` for other requests.
fn handle_device_flow(
    profile: &Profile,
    url: &str,
    request: &str,
    key: &Ed25519KeyPair,
    user: Option<&Value>,
) -> Option<(u16, Value)> {
    let form = Query::parse(request.split_once("\r\n\r\n")?.1);
    if form.get("client_id")? != "longshore" || form.get("client_secret") != Some(CLIENT_SECRET) {
        return Some((401, json!({ "error": "invalid_client" })));
    }
    if request.starts_with("POST /device ") && form.get("scope")?.starts_with("openid") {
        // The PKCE challenge doubles as the device code, so that nothing has to be stored.
        let challenge = form.get("code_challenge").filter(|_| form.get("code_challenge_method") == Some("S256"))?;
        let authorization = json!({
            "device_code": challenge, "user_code": "WDJB-MJHT", profile.verification_field: format!("{url}/activate"),
            "expires_in": 60, "interval": 1,
        });
        return Some((200, authorization));
    }
    let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, form.get("code_verifier")?.as_bytes()));
    if !request.starts_with("POST /token ") || form.get("device_code")? != challenge {
        return None;
    }
    let Some(user) = user else {
        return Some((profile.pending_status, json!({ "error": "authorization_pending" })));
    };
    let claims = profile.id_token_claims(user, "openid profile email");
    Some((200, json!({ "id_token": id_token(url, key, &Value::Object(claims)) })))
}

fn discovery_document(profile: &Profile, origin: &str) -> Value {
    let mut document = json!({
        "issuer": format!("{origin}{}", profile.path), "jwks_uri": format!("{origin}/keys"),
        "token_endpoint": format!("{origin}/token"), "device_authorization_endpoint": format!("{origin}/device"),
        "authorization_endpoint": format!("{origin}/authorize"), "userinfo_endpoint": format!("{origin}/userinfo"),
        "authorization_response_iss_parameter_supported": profile.names_itself,
    });
    for (name, list) in [("scopes_supported", profile.scopes_supported), ("claims_supported", profile.claims_supported)]
    {
        if !list.is_empty() {
            document[name] = json!(list);
        }
    }
    document
}

fn id_token(url: &str, key: &Ed25519KeyPair, user: &Value) -> String {
    let mut claims = json!({ "iss": url, "aud": "longshore", "sub": "7", "iat": now(), "exp": now() + 300 });
    claims.as_object_mut().expect("claims").extend(user.as_object().expect("claims").clone());
    sign(key, &json!({ "alg": "EdDSA", "kid": "one" }), &claims)
}

fn new_key() -> Ed25519KeyPair {
    let document = Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new()).expect("key generation succeeds");
    Ed25519KeyPair::from_pkcs8(document.as_ref()).expect("a generated key is valid")
}

/// Group names of about 120 bytes each, as Active Directory has them.
pub fn directory_groups(count: usize) -> Vec<String> {
    let parents = "OU=Application-Groups,OU=Security-Groups,OU=Corporate-Resources,DC=emea,DC=corp,DC=example,DC=com";
    (0..count).map(|number| format!("CN=Registry-Team-{number:04},{parents}")).collect()
}

/// Seconds since 1970.
pub fn now() -> u64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
}

fn encode_segment(value: &Value) -> String {
    URL_SAFE_NO_PAD.encode(value.to_string())
}

/// Reads an HTTP request, including its body.
pub async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut request = Vec::new();
    loop {
        let read = stream.read_buf(&mut request).await.unwrap_or(0);
        let text = String::from_utf8_lossy(&request);
        let length = text.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let body = text.split_once("\r\n\r\n").map(|(_, body)| body.len());
        if read == 0 || body.is_some_and(|body| body >= length.unwrap_or(0)) {
            return text.into_owned();
        }
    }
}

/// Creates a signed JWT.
fn sign(key: &Ed25519KeyPair, header: &Value, claims: &Value) -> String {
    let text = format!("{}.{}", encode_segment(header), encode_segment(claims));
    let signature = URL_SAFE_NO_PAD.encode(key.sign(text.as_bytes()));
    format!("{text}.{signature}")
}

impl Issuer {
    /// Starts an issuer. Also returns the path of its self-signed certificate in `folder`.
    pub async fn start(folder: &Path) -> (Issuer, PathBuf) {
        Issuer::serve(folder, &STANDARD, &SelfSignedPair::new()).await
    }

    /// Starts an issuer that imitates a product. All of these have the same certificate.
    pub async fn start_as(folder: &Path, profile: &'static Profile) -> (Issuer, PathBuf) {
        Issuer::serve(folder, profile, certificate::shared()).await
    }

    async fn serve(folder: &Path, profile: &'static Profile, pair: &SelfSignedPair) -> (Issuer, PathBuf) {
        let (certificate, secret) = (folder.join("issuer.pem"), folder.join("issuer.key"));
        std::fs::write(&certificate, &pair.certificate).expect("written");
        std::fs::write(&secret, &pair.key).expect("written");
        let pair = tls::CertificatePair::read(&certificate, &secret).expect("a pair");
        let server = TlsServer::new(&pair, &[Protocol::Http1]).expect("a server");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let origin = format!("https://{}", listener.local_addr().expect("an address"));
        let url = format!("{origin}{}", profile.path);
        let (key, jwks_requests) = (Arc::new(new_key()), Arc::new(AtomicU64::new(0)));
        let public = URL_SAFE_NO_PAD.encode(key.public_key());
        let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "use": "sig", "kid": "one", "x": public }] });
        let discovery = discovery_document(profile, &origin);
        let get_discovery = format!("GET {}/.well-known/openid-configuration ", profile.path.trim_end_matches('/'));
        let user = Arc::new(Mutex::new(None));
        let (jwks_counter, server_key, approver, server_url) =
            (jwks_requests.clone(), key.clone(), user.clone(), url.clone());
        let pending_polls = Arc::new(AtomicU64::new(0));
        let polls = pending_polls.clone();
        let code_flow = Arc::new(Mutex::new(CodeFlow::new(profile)));
        let flow = code_flow.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                let Ok((mut stream, _)) = server.accept(stream).await else { continue };
                let request = read_request(&mut stream).await;
                let is_keys = request.starts_with("GET /keys ");
                jwks_counter.fetch_add(u64::from(is_keys), Ordering::Relaxed);
                let user = approver.lock().expect("the lock is not poisoned").clone();
                let sign = |claims| id_token(&server_url, &server_key, &claims);
                let answer = flow.lock().expect("not poisoned").handle(&request, CLIENT_SECRET, user.as_ref(), sign);
                let answer =
                    answer.or_else(|| handle_device_flow(profile, &server_url, &request, &server_key, user.as_ref()));
                let (status, body) = match answer {
                    Some(response) => response,
                    // As a Kubernetes API server does.
                    None if is_keys && !request.contains("application/jwk-set+json") => (406, json!({})),
                    None if is_keys => (200, keys.clone()),
                    None if request.starts_with(&get_discovery) => (200, discovery.clone()),
                    None => (404, json!({})),
                };
                polls.fetch_add(u64::from(body["error"] == "authorization_pending"), Ordering::Relaxed);
                let body = body.to_string();
                let length = body.len();
                let response =
                    format!("HTTP/1.1 {status} Status\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
                if stream.write_all(response.as_bytes()).await.is_ok() {
                    stream.shutdown().await.ok();
                }
            }
        });
        (Issuer { url, origin, key, jwks_requests, pending_polls, user, code_flow, _tasks: tasks }, certificate)
    }

    /// Stands in for a browser at the authorization endpoint. Returns the query for the client's callback.
    pub fn authorize(&self, url: &str) -> String {
        let query = url.strip_prefix(&format!("{}/authorize?", self.origin)).expect("the authorization endpoint");
        self.code_flow.lock().expect("the lock is not poisoned").authorize(&self.url, query)
    }

    /// Approves logins as a user with these claims. `None` leaves device logins pending, and refuses others.
    pub fn approve_as(&self, user: Option<Value>) {
        *self.user.lock().expect("the lock is not poisoned") = user;
    }

    /// Refuses renewals until the user logs in again, as a policy that asks for a second factor does.
    pub fn require_interaction(&self) {
        self.code_flow.lock().expect("the lock is not poisoned").needs_user = true;
    }

    /// An ID token that is valid for five minutes, with these claims added or replaced.
    pub fn id_token(&self, claims: &Value) -> String {
        id_token(&self.url, &self.key, claims)
    }

    /// Number of JWKS requests so far.
    pub fn jwks_requests(&self) -> u64 {
        self.jwks_requests.load(Ordering::Relaxed)
    }

    /// How many token requests were answered with `authorization_pending`.
    pub fn pending_polls(&self) -> u64 {
        self.pending_polls.load(Ordering::Relaxed)
    }

    /// Claims of a CI job, valid for five minutes.
    pub fn claims(&self, audience: &str) -> Value {
        json!({
            "iss": self.url, "aud": audience, "sub": "job", "iat": now(), "exp": now() + 300,
            "repository": "example/app", "ref": "refs/heads/main",
        })
    }

    /// Signs `claims` with the issuer's key, and sets `key` as the key id.
    pub fn sign(&self, claims: &Value, key: &str) -> String {
        sign(&self.key, &json!({ "alg": "EdDSA", "kid": key }), claims)
    }

    /// Signs `claims` with an unrelated key, under the issuer's key id.
    pub fn forge(&self, claims: &Value) -> String {
        sign(&new_key(), &json!({ "alg": "EdDSA", "kid": "one" }), claims)
    }
}
