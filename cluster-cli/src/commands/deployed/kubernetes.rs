//! Reads a cluster's workloads page by page from its API server, with the pod's service account.

use std::path::Path;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;
use workloads::Images;

use crate::Failure;
use crate::options::read_text;

const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// config/kubernetes/deployed-report.yaml allows listing exactly these.
const RESOURCES: [&str; 6] = [
    "api/v1/pods",
    "apis/apps/v1/deployments",
    "apis/apps/v1/statefulsets",
    "apis/apps/v1/daemonsets",
    "apis/batch/v1/cronjobs",
    "apis/batch/v1/jobs",
];
const PAGE_ITEMS: usize = 250;
const PAGES_MAX: usize = 20_000;
const PAGE_BYTES_MAX: usize = 128 << 20;
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Fails if any page does, because a partial list would release images that are running.
pub(super) async fn read_workloads() -> Result<Images, Failure> {
    let [Ok(host), Ok(port)] = ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"].map(std::env::var) else {
        return Err(Failure::usage("--in-cluster works only in a pod", "pipe the output of `kubectl get` to `-f -`"));
    };
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let trust = read_text(&Path::new(CREDENTIALS).join("ca.crt"))?;
    let trust = tls::Client::trusting(trust.as_bytes(), tls::Protocol::Http1);
    let trust = trust.map_err(|error| Failure::failed(format!("cannot use the cluster's CA: {error}"), ""))?;
    let client = tls::WebClient::<String>::direct(Some(trust));
    let mut images = Images::default();
    for resource in RESOURCES {
        let url = format!("https://{host}:{port}/{resource}");
        read_all(&client, &url, &mut images).await.map_err(|error| {
            let hint = "check the service account's ClusterRole and the network policies";
            Failure::failed(format!("cannot list {url}: {error}; nothing was changed"), hint)
        })?;
    }
    Ok(images)
}

async fn read_all(client: &tls::WebClient<String>, url: &str, images: &mut Images) -> Result<(), BoxError> {
    let mut cursor = String::new();
    for _ in 0..PAGES_MAX {
        let url = format!("{url}?limit={PAGE_ITEMS}&continue={}", domain::query::escape(&cursor));
        let page = tls::resolver::timeout(PAGE_TIMEOUT, read_page(client, &url)).await.map_err(|_| "timed out")??;
        for object in page["items"].as_array().ok_or("the response is not a list")? {
            workloads::add_object(object, images)?;
        }
        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(()),
            Some(next) => next.clone_into(&mut cursor),
        }
    }
    Err(format!("there are more than {PAGES_MAX} pages").into())
}

async fn read_page(client: &tls::WebClient<String>, url: &str) -> Result<Value, BoxError> {
    // The kubelet rotates the token.
    let token = read_text(&Path::new(CREDENTIALS).join("token")).map_err(|failure| failure.message)?;
    let request = Request::get(url).header(AUTHORIZATION, format!("Bearer {}", token.trim())).body(String::new())?;
    let (head, body) = client.send(request).await?.into_parts();
    let page = serde_json::from_slice::<Value>(&Limited::new(body, PAGE_BYTES_MAX).collect().await?.to_bytes());
    if head.status != StatusCode::OK {
        let status = page.unwrap_or_default();
        return Err(format!("{}: {:.300}", head.status, status["message"].as_str().unwrap_or_default()).into());
    }
    Ok(page?)
}
