//! Docker's credential helper protocol, over standard input and output.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;

use crate::address::host_of;
use crate::failure::{Failure, Result, print};
use crate::store::{Password, Store};
use crate::{registry, renewal};

/// A password can be an ID token.
const INPUT_KIB_MAX: u64 = domain::limits::CREDENTIALS_BYTES_MAX as u64 / 1024;
/// The start of every credential that single sign-on issues.
const SECRET_PREFIX: &str = "lss1-";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoreRequest {
    #[serde(rename = "ServerURL")]
    server_url: String,
    username: String,
    secret: String,
}

pub(crate) fn read_input() -> Result<String> {
    domain::encoding::read_text(std::io::stdin(), INPUT_KIB_MAX).map_err(|error| {
        Failure::new(
            format!("cannot read standard input: {error}"),
            format!("send at most {INPUT_KIB_MAX} KiB of text"),
        )
    })
}

fn require_host(address: &str) -> Result<String> {
    let host = Some(host_of(address)).filter(|host| !host.is_empty());
    host.ok_or_else(|| Failure::new("no credentials server URL", "send the registry's address on standard input"))
}

pub(crate) async fn get() -> Result<()> {
    let (address, mut store) = (read_input()?, Store::load()?);
    let host = require_host(&address)?;
    let (username, secret) = if let Some(Password { username, secret }) = store.passwords.remove(&host) {
        (username, secret)
    } else {
        let login = store.login(&host).ok_or_else(Failure::not_found)?;
        let credential = renewal::current_credential(login).await?.ok_or_else(Failure::not_found)?;
        // An expired credential is still returned. `docker pull` hides a helper's error, but prints the registry's
        // refusal, which names the login command.
        renewal::check_expiry(login, &credential).unwrap_or_else(Failure::warn);
        (credential.username, credential.secret)
    };
    print(json!({"ServerURL": address.trim(), "Username": username, "Secret": secret}));
    Ok(())
}

pub(crate) fn store() -> Result<()> {
    let StoreRequest { server_url, username, secret } = serde_json::from_str(&read_input()?)
        .map_err(|_| Failure::new("invalid credential", "send a JSON object with ServerURL, Username and Secret"))?;
    let host = require_host(&server_url)?;
    Store::update(|store| {
        // `docker login` stores what it has just read. As a password, that copy would never be renewed.
        let credential = store.login(&host).and_then(|login| login.credential.as_ref());
        if credential.is_some_and(|credential| credential.username == username) && secret.starts_with(SECRET_PREFIX) {
            store.passwords.remove(&host);
        } else {
            store.passwords.insert(host, Password { username, secret });
        }
    })
}

/// Leaves the clients' files alone, because the calling client is about to write its own.
pub(crate) async fn erase() -> Result<()> {
    let host = require_host(&read_input()?)?;
    let ended = Store::update(|store| {
        store.passwords.remove(&host);
        let login = store.login_mut(&host)?;
        Some((login.credential.take()?, login.clone()))
    })?;
    if let Some((credential, login)) = ended {
        registry::revoke(&login, &credential).await;
    }
    Ok(())
}

pub(crate) fn list() -> Result<()> {
    let (store, mut usernames) = (Store::load()?, BTreeMap::new());
    for login in &store.logins {
        if let Some(credential) = &login.credential {
            usernames.extend(login.hosts().into_iter().map(|host| (host, &credential.username)));
        }
    }
    usernames.extend(store.passwords.iter().map(|(host, password)| (host.as_str(), &password.username)));
    print(json!(usernames));
    Ok(())
}
