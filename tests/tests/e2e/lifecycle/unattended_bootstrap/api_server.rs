//! A mock Kubernetes API server with one ConfigMap and the scale of one StatefulSet.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tests::certificate;
use tests::issuer::read_request;
use tls::{CertificatePair, Protocol, TlsServer};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::Node;

const TOKEN: &str = "service-account-token";

#[derive(Default)]
pub(super) struct Objects {
    pub(super) record: Map<String, Value>,
    pub(super) replicas: usize,
    pub(super) is_forbidden: bool,
    version: u64,
}

impl Objects {
    fn respond(&mut self, request: &str) -> (u16, Value) {
        if self.is_forbidden || !request.contains(&format!("Bearer {TOKEN}\r\n")) {
            return (403, json!({ "message": "the Role does not permit this" }));
        }
        if request.starts_with("PATCH /record ") {
            let body = request.split_once("\r\n\r\n").unwrap_or_default().1;
            let patch: Value = serde_json::from_str(body).unwrap_or_default();
            if patch["metadata"]["resourceVersion"] != self.version.to_string().as_str() {
                return (409, json!({}));
            }
            self.record.extend(patch["data"].as_object().cloned().unwrap_or_default());
            self.version += 1;
        }
        let metadata = json!({ "namespace": "test", "name": "record", "resourceVersion": self.version.to_string() });
        if request.starts_with("GET /scale ") {
            return (200, json!({ "metadata": metadata, "spec": { "replicas": self.replicas } }));
        }
        (200, json!({ "metadata": metadata, "data": self.record }))
    }
}

pub(super) struct ApiServer {
    origin: String,
    credentials: TempDir,
    objects: Arc<Mutex<Objects>>,
    _tasks: JoinSet<()>,
}

impl ApiServer {
    pub(super) async fn start(replicas: usize) -> ApiServer {
        let credentials = tempfile::tempdir().expect("a temporary directory");
        let pair = certificate::shared();
        for (name, text) in [("ca.crt", pair.certificate.as_str()), ("key", pair.key.as_str()), ("token", TOKEN)] {
            fs::write(credentials.path().join(name), text).expect("written");
        }
        let pair = CertificatePair::read(&credentials.path().join("ca.crt"), &credentials.path().join("key"));
        let server = TlsServer::new(&pair.expect("a pair"), &[Protocol::Http1]).expect("a server");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let origin = format!("https://{}", listener.local_addr().expect("an address"));
        let objects = Arc::new(Mutex::new(Objects { replicas, ..Objects::default() }));
        let shared = Arc::clone(&objects);
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok((mut stream, _)) = server.accept(stream).await else { continue };
                let request = read_request(&mut stream).await;
                let (status, body) = shared.lock().expect("not poisoned").respond(&request);
                let body = body.to_string();
                let response = format!("HTTP/1.1 {status} Status\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                if stream.write_all(response.as_bytes()).await.is_ok() {
                    stream.shutdown().await.ok();
                }
            }
        });
        ApiServer { origin, credentials, objects, _tasks: tasks }
    }

    pub(super) fn objects(&self) -> MutexGuard<'_, Objects> {
        self.objects.lock().expect("not poisoned")
    }

    pub(super) fn configure(&self, node: &mut Node) {
        node.set("LONGSHORE_BOOTSTRAP_RECORD_URL", format!("{}/record", self.origin));
        node.set("LONGSHORE_BOOTSTRAP_SCALE_URL", format!("{}/scale", self.origin));
        node.set("LONGSHORE_BOOTSTRAP_KUBERNETES_CREDENTIALS", self.credentials.path().display());
    }
}
