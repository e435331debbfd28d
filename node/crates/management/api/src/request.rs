//! An HTTP request, as the node hands it to the API or the console.

use std::sync::Arc;

use admin::runner::{Backend, Context};
use admin::{Error, ErrorKind};
use bytes::Bytes;

use crate::browser::is_cross_site;

pub struct Request {
    pub parts: http::request::Parts,
    pub body: Bytes,
    /// The client's address, for the audit log.
    pub address: String,
    /// The network that failed logins count against.
    pub client: domain::fair_share::Client,
    /// The `scheme://host` that the client dialled, which may be that of a trusted proxy.
    pub origin: String,
    pub viewer: Result<auth::Viewer, auth::Error>,
}

impl Request {
    /// Fails if the request's credentials were rejected.
    pub fn context(&self, backend: &Arc<Backend>) -> Result<Context, Error> {
        Ok(Context::new(backend, self.viewer.clone()?, &self.address)?.with_origin(&self.origin))
    }

    /// Refuses a request that another site's page caused, unless the user followed a link.
    pub fn check_same_origin(&self) -> Result<(), Error> {
        if is_cross_site(&self.parts.method, &self.parts.headers, &self.origin) {
            let hint = "open the console directly; a proxy in front of the registry must pass on the Host header";
            return Err(Error::new(ErrorKind::CrossSiteRequest, "the request came from a page of another site", hint));
        }
        Ok(())
    }
}
