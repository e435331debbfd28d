//! The commands for users: `login`, `logout`, `renew` and `status`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use domain::calendar::format_rfc3339;
use domain::{query, text};
use itertools::Itertools as _;
use serde_json::json;

use crate::address::{Origin, host_of};
use crate::failure::{Failure, PROGRAM, Result, print};
use crate::registry::{self, Info, Registry};
use crate::renewal::{self, Trigger};
use crate::store::{Credential, Login, Store, now_ms};
use crate::{browser, clients, files, regions};

#[derive(clap::Args)]
pub(crate) struct LoginArgs {
    /// The address of any region, such as registry.example.com. Optional to repeat the only login
    registry: Option<String>,
    /// The identity provider, if the registry has several. Default: choose in the browser
    #[arg(long, value_name = "NAME")]
    issuer: Option<String>,
    /// Also trust these CA certificates (PEM) for this registry. They are remembered until logout
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Print an address to open on any machine, and read the code that it shows. This is the default without a display
    #[arg(long)]
    no_browser: bool,
    /// Do not change the configuration of docker, podman and Helm
    #[arg(long)]
    no_configure: bool,
}

pub(crate) async fn login(arguments: LoginArgs) -> Result<()> {
    let LoginArgs { registry: address, issuer, ca_file, no_browser, no_configure } = arguments;
    let store = Store::load()?;
    let address = address.map_or_else(|| select(&store, None).map(|login| login.origin.to_string()), Ok)?;
    let ca_pem = match ca_file {
        Some(path) => read_ca(&path)?,
        None => store.login(&host_of(&address)).map(|login| login.ca_pem.clone()).unwrap_or_default(),
    };
    let (registry, Info { service, issuers }) = connect(&address, &ca_pem).await?;
    let (origin, pkce) = (registry.origin.clone(), credentials::Pkce::generate());
    let issuer = issuer_parameter(&origin, &issuers, issuer)?;
    let url = format!("{origin}/console/sso/cli?code_challenge={}{issuer}", pkce.challenge);
    let code = browser::obtain_code(&url, !no_browser).await?;
    let form = [("grant_type", "authorization_code"), ("code", &code), ("code_verifier", &pkce.verifier)];
    let (credential, listed) = registry.exchange(&form).await.map_err(|error| error.login_failure(&origin))?;
    let client_files = if no_configure { BTreeSet::new() } else { clients::find_files() };
    let login = Login { origin, regions: Vec::new(), service, ca_pem, client_files, credential: Some(credential) };
    Store::update(|store| replace_login(store, login.clone(), &listed))?;
    let configured = regions::update(&login, &listed).await?;
    status(Some(&address), false).await?;
    for path in &configured {
        print(text::escape(&format!("Configured {}", path.display())));
    }
    if !std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|path| path.join(PROGRAM).is_file()) {
        Failure::new(format!("clients will not find {PROGRAM}"), "add its directory to PATH").warn();
    }
    if configured.is_empty() && !no_configure {
        return Err(Failure::new("no client was configured", "resolve the warnings above and log in again"));
    }
    Ok(())
}

/// The new login never inherits an address that its cluster does not list.
fn replace_login(store: &mut Store, mut login: Login, listed: &[String]) {
    store.passwords.remove(&login.origin.host);
    if let Some(mut previous) = store.remove_login(&login.origin.host) {
        let is_covered = |host: &str| login.has_host(host) || listed.iter().any(|url| host_of(url) == host);
        let is_replaced = is_covered(&previous.origin.host);
        previous.regions.retain(|origin| !is_covered(&origin.host));
        if !is_replaced {
            store.logins.push(previous);
        } else if !login.client_files.is_empty() {
            unconfigure(store, &previous.client_files, previous.regions.iter());
            login.client_files.extend(previous.client_files.into_iter().filter(|path| path.exists()));
        }
    }
    store.logins.push(login);
}

/// Keeps the entries of hosts for which the helper still has a password.
fn unconfigure<'a>(store: &Store, paths: &BTreeSet<PathBuf>, origins: impl Iterator<Item = &'a Origin>) {
    let hosts = origins.map(|origin| origin.host.as_str());
    let obsolete: Vec<&str> = hosts.filter(|host| !store.passwords.contains_key(*host)).collect();
    for path in paths {
        clients::configure(path, &[], &obsolete).map_or_else(Failure::warn, drop);
    }
}

fn read_ca(path: &Path) -> Result<String> {
    path.metadata().map_err(Failure::io("read", path))?;
    let pem = files::read(path)?;
    tls::Client::trusting(pem.as_bytes(), tls::Protocol::Http1).map_err(|error| {
        Failure::new(format!("cannot use {}: {error}", path.display()), "pass a file of PEM certificates")
    })?;
    Ok(pem)
}

/// Like docker, falls back to plain HTTP for a loopback address without a scheme.
async fn connect(address: &str, ca_pem: &str) -> Result<(Registry, Info)> {
    let origin = Origin::parse(address)?;
    let result = Registry::connect(&origin, ca_pem).await;
    if result.is_err() && origin.is_loopback() && !address.contains("://") {
        let plain = Origin { is_plain: true, ..origin.clone() };
        let fallback = Registry::connect(&plain, ca_pem).await;
        if fallback.is_ok() || matches!(result, Err(registry::Error::NotTls)) {
            return fallback.map_err(|error| error.login_failure(&plain));
        }
    }
    result.map_err(|error| error.login_failure(&origin))
}

fn issuer_parameter(origin: &Origin, issuers: &[String], chosen: Option<String>) -> Result<String> {
    let host = &origin.host;
    match chosen {
        _ if issuers.is_empty() => Err(Failure::new(
            format!("{host} has no single sign-on"),
            format!("use a password with `docker login {host}`, or ask an operator to run `cluster-cli sso create`"),
        )),
        None => Ok(String::new()),
        Some(name) if issuers.contains(&name) => Ok(format!("&issuer={}", query::escape(&name))),
        Some(name) => Err(Failure::new(
            format!("{host} has no identity provider `{name}`"),
            format!("use {}", issuers.join(" or ")),
        )),
    }
}

fn not_logged_in(origin: &Origin) -> Failure {
    Failure::new(format!("you are not logged in to {}", origin.host), origin.advise("login"))
}

/// The login for an address, or else the only login.
fn select<'a>(store: &'a Store, address: Option<&str>) -> Result<&'a Login> {
    match (address.map(Origin::parse).transpose()?, store.logins.as_slice()) {
        (Some(origin), _) => store.login(&origin.host).ok_or_else(|| not_logged_in(&origin)),
        (None, [login]) => Ok(login),
        (None, []) => Err(Failure::new("you are not logged in to any registry", format!("run `{PROGRAM} login HOST`"))),
        (None, logins) => {
            let hosts = logins.iter().map(|login| &login.origin.host).join(" or ");
            Err(Failure::new("you are logged in to several registries", format!("add {hosts} to the command")))
        }
    }
}

pub(crate) async fn logout(address: Option<&str>) -> Result<()> {
    let Origin { host, .. } = match address {
        Some(address) => Origin::parse(address)?,
        None => select(&Store::load()?, None)?.origin.clone(),
    };
    let (password, login) = Store::update(|store| {
        let password = store.passwords.remove(&host);
        (password, store.remove_login(&host).inspect(|login| unconfigure(store, &login.client_files, login.origins())))
    })?;
    if let Some(login @ Login { credential: Some(credential), .. }) = &login {
        registry::revoke(login, credential).await;
    }
    print(match login {
        Some(login) => format!("Logged out of {}", login.hosts().join(", ")),
        None if password.is_some() => format!("Logged out of {host}"),
        None => format!("Not logged in to {host}"),
    });
    Ok(())
}

pub(crate) async fn renew(address: Option<&str>, if_due: bool) -> Result<()> {
    let login = select(&Store::load()?, address)?.clone();
    if if_due {
        return renewal::renew(&login, Trigger::Aging).await;
    }
    renewal::renew(&login, Trigger::Requested).await?;
    let reason = match select(&Store::load()?, address)?.credential.clone() {
        Some(Credential { renewal_error: Some(error), .. }) => error,
        Some(Credential { refresh_token: None, .. }) => "the identity provider gave no refresh token".to_owned(),
        _ => return status(address, false).await,
    };
    Err(Failure::new(format!("cannot renew the login: {reason}"), login.origin.advise("login")))
}

pub(crate) async fn status(address: Option<&str>, is_json: bool) -> Result<()> {
    let store = Store::load()?;
    let (logins, mut result) = match select(&store, address) {
        _ if address.is_none() && !store.logins.is_empty() => (store.logins.iter().collect(), Ok(())),
        Ok(login) => (vec![login], Ok(())),
        Err(failure) => (Vec::new(), Err(failure)),
    };
    let mut entries = Vec::new();
    for login in logins {
        let Some(credential) = renewal::current_credential(login).await? else {
            result = Err(not_logged_in(&login.origin));
            continue;
        };
        result = result.and(renewal::check_expiry(login, &credential));
        if !is_json {
            describe(&store, login, &credential).iter().for_each(|line| print(text::escape(line)));
        }
        entries.push(json!({
            "registry": login.origin,
            "addresses": login.hosts(),
            "username": credential.username,
            "expires_at_ms": credential.expires_at_ms,
            "renewable": credential.refresh_token.is_some(),
            "renewal_error": credential.renewal_error,
        }));
    }
    if is_json {
        print(text::escape_json(&json!({"logins": entries}).to_string()));
    }
    result
}

fn describe(store: &Store, login: &Login, credential: &Credential) -> Vec<String> {
    let state = if now_ms() < credential.expires_at_ms { "Logged in" } else { "Expired login" };
    let renewal = match (&credential.renewal_error, &credential.refresh_token) {
        (None, Some(_)) => "automatic".to_owned(),
        (None, None) => "by logging in again, because the identity provider gave no refresh token".to_owned(),
        (Some(error), Some(_)) => format!("failed, and will be retried: {error}"),
        (Some(error), None) => format!("refused: {error}"),
    };
    let mut hosts = login.hosts().into_iter().map(|host| match store.passwords.get(host) {
        Some(password) => format!("{host} (uses the password of {} instead)", password.username),
        None => host.to_owned(),
    });
    vec![
        format!("{state} to {} as {}", login.origin.host, credential.username),
        format!("  Addresses    {}", hosts.join(", ")),
        format!("  Valid until  {}", format_rfc3339(credential.expires_at_ms)),
        format!("  Renewal      {renewal}"),
    ]
}
