//! Reads a product's own API beside `/v2/`, such as Harbor's list of projects.

use boxed::boxed;
use http::Method;
use serde_json::Value;

use crate::auth::CATALOG_SCOPE;
use crate::client::{Client, Shared};
use crate::error::Error;
use crate::parse::Challenge;
use crate::response::Response;
use crate::throttle::Class;
use crate::transport::Request;

const DOCUMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Keeps the rate limit of these APIs apart from the registry's.
const SCOPE: &str = "vendor API";

impl Client {
    /// Gets a JSON document from the registry's own origin. `target` is a path with an optional query. The password is
    /// sent as Basic authentication if the catalog may receive it, and otherwise the request is anonymous.
    #[boxed]
    pub async fn get_json(&self, target: &str) -> Result<Value, Error> {
        let Shared { transport, auth, registry, .. } = &*self.0;
        let (path, query) = target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
        let mut url = registry.root.clone();
        url.set_path(path);
        url.set_query(query);
        let mut request = Request::new(Method::GET, url).header("accept", "application/json");
        if auth.allows_basic(CATALOG_SCOPE) {
            request.credential = auth.answer(transport, &Challenge::Basic, CATALOG_SCOPE, None).await?;
        }
        let mut response = self.send_to_vendor_api(&request).await?;
        let body = response.read("a document", DOCUMENT_BYTES_MAX).await?;
        serde_json::from_slice(&body).map_err(|_| response.malformed(&body, "a document that is not JSON"))
    }

    /// Sends a request that has its credential. Any status but 2xx is an error.
    pub(crate) async fn send_to_vendor_api(&self, request: &Request) -> Result<Response, Error> {
        let attempt = || async {
            let response = self.0.transport.send(request).await?;
            if response.status.is_success() { Ok(response) } else { Err(response.into_error(request.secrets()).await) }
        };
        self.throttled(Class::Other, SCOPE, self.retry_window(), attempt).await
    }
}
