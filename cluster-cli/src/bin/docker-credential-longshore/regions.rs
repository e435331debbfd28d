//! Decides which of the addresses that a cluster lists belong to a login, and configures the clients for them.
//!
//! A cluster can list any address. One is left out if it is unencrypted, answers as another registry, or already has
//! another login. An unreachable one is included, so that a region that is down works when it returns.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use itertools::Itertools as _;

use crate::address::Origin;
use crate::clients;
use crate::failure::{Failure, Result};
use crate::registry::{Error, Registry};
use crate::store::{Login, Store};

const ADDRESSES_MAX: usize = 128;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Updates the stored login and the clients' files. Returns the files that now name this helper.
pub(crate) async fn update(login: &Login, listed: &[String]) -> Result<Vec<PathBuf>> {
    let checks = candidates(&login.origin, listed).into_iter().map(|origin| async move {
        if !login.regions.contains(&origin) && is_other_registry(login, &origin).await {
            let problem = format!("skipped {origin}, because it answers as another registry");
            Failure::new(problem, "ask an operator to check that region's http.public_url").warn();
            return None;
        }
        Some(origin)
    });
    let mut regions: Vec<Origin> = join_all(checks).await.into_iter().flatten().collect();
    Store::update(|store| {
        let is_taken = |host: &str| store.login(host).is_some_and(|other| other.origin != login.origin);
        for origin in regions.extract_if(.., |origin| is_taken(&origin.host)) {
            let problem = format!("skipped {origin}, because it has another login");
            Failure::new(problem, format!("to replace that, {} and log in again", origin.advise("logout"))).warn();
        }
        let Some(stored) = store.logins.iter_mut().find(|stored| stored.origin == login.origin) else {
            return Vec::new();
        };
        let before = std::mem::replace(&mut stored.regions, regions);
        let is_obsolete = |host: &&str| !stored.has_host(host) && !store.passwords.contains_key(*host);
        let obsolete: Vec<&str> = before.iter().map(|origin| origin.host.as_str()).filter(is_obsolete).collect();
        let configure = |path: &&PathBuf| clients::configure(path, &stored.hosts(), &obsolete).map_err(Failure::warn);
        stored.client_files.iter().filter(|path| configure(path) == Ok(true)).cloned().collect()
    })
}

/// True if the cluster lists other addresses than the login covers.
pub(crate) fn have_changed(login: &Login, listed: &[String]) -> bool {
    let origins = listed.iter().filter_map(|url| Origin::parse(url).ok());
    !origins.filter(|origin| origin.host != login.origin.host).eq(login.regions.iter().cloned())
}

/// A remote cluster's loopback address would mean this machine.
fn candidates(named: &Origin, listed: &[String]) -> Vec<Origin> {
    let origins = listed.iter().take(ADDRESSES_MAX).filter_map(|url| Origin::parse(url).map_err(Failure::warn).ok());
    let others = origins.filter(|origin| origin.host != named.host && (named.is_loopback() || !origin.is_loopback()));
    others.unique_by(|origin| origin.host.clone()).collect()
}

async fn is_other_registry(login: &Login, origin: &Origin) -> bool {
    match tls::resolver::timeout(PROBE_TIMEOUT, Registry::connect(origin, &login.ca_pem)).await {
        Ok(Ok((_, info))) => info.service != login.service,
        Ok(Err(Error::Unexpected(status))) => !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS,
        Ok(Err(Error::Refused(refusal))) => refusal.error != "temporarily_unavailable",
        Ok(Err(Error::Unreachable(_) | Error::Untrusted(_) | Error::NotTls)) | Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_cluster_cannot_add_plain_or_loopback_addresses() {
        let listed = ["https://a.example.com", "https://b.example.com", "http://c.example.com", "http://127.0.0.1:1"];
        let found = candidates(&Origin::parse("a.example.com").unwrap(), &listed.map(str::to_owned));
        assert_eq!(found, [Origin::parse("b.example.com").unwrap()]);
    }
}
