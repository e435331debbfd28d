//! `login`, `logout` and `whoami` for a registry account.

use std::io::{IsTerminal as _, stderr, stdin};
use std::path::PathBuf;

use clap::Args;
use serde_json::Value;
use tonic::Code;

use crate::client::endpoint_failure;
use crate::client::registry::{Registry, host_of, plain_url, registry_url, saved_url};
use crate::client::secrets::{self, OWN_HELPER};
use crate::keys::{AccountLogin, SecretSource};
use crate::options::{read_ca, read_text, warn_about_secret};
use crate::output::{errln, outln};
use crate::{ConfigDirectory, Failure, Output};

const USERNAME_HINT: &str = "pass --username NAME and --password-stdin, or first run `docker login`; \
    for a CI ID token, pass --password-command";

#[derive(Args, Clone, Debug, Default, PartialEq)]
#[group(multiple = true, conflicts_with = "token")]
pub(crate) struct AccountOptions {
    /// Name of a user or robot. Default: the account of `docker login`, or else single sign-on
    #[arg(long, short, value_name = "NAME", conflicts_with_all = ["sso", "no_browser"])]
    username: Option<String>,
    /// Read the password, secret or ID token from standard input instead of prompting
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// Read it from this file
    #[arg(long, value_name = "FILE", requires = "username", conflicts_with = "password_stdin")]
    password_file: Option<PathBuf>,
    /// Do not save it, but run this shell command whenever it is needed or has expired
    #[arg(long, value_name = "COMMAND", requires = "username")]
    #[arg(conflicts_with_all = ["password_stdin", "password_file"])]
    password_command: Option<String>,
    /// Use single sign-on, even if `docker login` has an account
    #[arg(long)]
    sso: bool,
    /// For single sign-on, print an address to open on any machine
    #[arg(long)]
    no_browser: bool,
    /// Also trust these CA certificates (PEM) for this registry, until logout
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Logout {
    /// URL of the registry. Default: that of the last `login`
    #[arg(value_name = "REGISTRY", value_parser = saved_url)]
    registry: Option<String>,
}

/// Without a scheme, an address means HTTPS, unless a registry on this machine answers there in plain HTTP.
pub(super) async fn find_url(address: &str) -> Result<String, String> {
    if let Some(url) = plain_url(address) {
        let answer = get(&url, "", SecretSource::Anonymous, "/api/v1/whoami").await;
        if matches!(
            answer.map_err(|status| status.code()),
            Ok(_) | Err(Code::Unauthenticated | Code::ResourceExhausted)
        ) {
            return Ok(url);
        }
    }
    registry_url(address)
}

/// Saves nothing unless the registry accepts the login.
pub(super) async fn login(url: &str, options: AccountOptions, output: Output) -> Result<(), Failure> {
    let home = ConfigDirectory::find()?;
    let ca_pem = match &options.ca_file {
        Some(file) => read_ca(file)?,
        None => home.load_login(url).unwrap_or_default().ca_pem,
    };
    let source = match options.username.clone() {
        Some(username) => options.with_secret(username)?,
        None if options.sso || options.no_browser => options.single_sign_on(url).await?,
        None => options.choose_source(url, &ca_pem).await?,
    };
    let identity = get(url, &ca_pem, source.clone(), "/api/v1/whoami").await;
    let identity = identity.map_err(|status| endpoint_failure(url, &status))?;
    home.save_login(url, &AccountLogin { ca_pem, source })?;
    output.print(&identity, |_| {
        let next = "commands without --endpoint now use this registry\nnext: cluster-cli repo list";
        format!("logged in to {url} as {}\n{next}\n", describe(&identity))
    })
}

async fn get(url: &str, ca_pem: &str, source: SecretSource, path: &str) -> Result<Value, tonic::Status> {
    Registry::new(url, AccountLogin { ca_pem: ca_pem.to_owned(), source }).await?.json(path, None).await
}

pub(super) fn describe(identity: &Value) -> String {
    let role = identity["role"].as_str().map(|role| format!(" (role: {role})")).unwrap_or_default();
    format!("{}{role}", identity["name"].as_str().unwrap_or("anonymous"))
}

impl AccountOptions {
    async fn choose_source(&self, url: &str, ca_pem: &str) -> Result<SecretSource, Failure> {
        match get(url, ca_pem, SecretSource::Docker, "/api/v1/whoami").await {
            Ok(identity) if identity["name"].is_null() && identity["login_required"] == true => {}
            Ok(_) => return Ok(SecretSource::Docker),
            Err(status) if status.code() == Code::Unauthenticated => {
                errln!("warning: cannot use the account of `docker login`: {}", status.message());
            }
            Err(status) => return Err(endpoint_failure(url, &status)),
        }
        let info = get(url, ca_pem, SecretSource::Anonymous, "/console/sso/info").await.unwrap_or_default();
        if info["issuers"][0].is_string() {
            errln!("using single sign-on; for a password or a robot, pass --username");
            return self.single_sign_on(url).await;
        }
        let mut username = String::new();
        if stdin().is_terminal() {
            let _pause = spinner::pause();
            eprint!("Username: ");
            stdin().read_line(&mut username).map_err(|error| Failure::usage(error.to_string(), USERNAME_HINT))?;
        }
        self.with_secret(username.trim().to_owned())
    }

    fn with_secret(&self, username: String) -> Result<SecretSource, Failure> {
        let _pause = spinner::pause();
        let text = match (self.password_command.clone(), &self.password_file) {
            (Some(command), _) => return Ok(SecretSource::Command { username, command }),
            (None, Some(file)) => Ok(read_text(file)?),
            _ if self.password_stdin => domain::encoding::read_text(stdin(), 1024),
            _ if stdin().is_terminal() => rpassword::prompt_password(format!("Password for {username}: ")),
            _ => Ok(String::new()),
        };
        let text = text.map_err(|error| Failure::usage(format!("cannot read the password: {error}"), USERNAME_HINT))?;
        let secret = domain::text::first_line(&text).to_owned();
        if username.is_empty() || secret.is_empty() {
            return Err(Failure::usage("the login needs a name and a password", USERNAME_HINT));
        }
        warn_about_secret("the password", &secret);
        Ok(SecretSource::Saved { username, secret })
    }

    /// The credential helper stores and renews this login.
    async fn single_sign_on(&self, url: &str) -> Result<SecretSource, Failure> {
        let mut helper = secrets::helper(OWN_HELPER);
        helper.args(["login", url, "--no-configure"]).args(self.no_browser.then_some("--no-browser"));
        if let Some(file) = &self.ca_file {
            helper.arg("--ca-file").arg(file);
        }
        let _pause = spinner::pause();
        match helper.stdout(stderr()).status().await {
            Ok(status) if status.success() => Ok(SecretSource::SingleSignOn),
            Ok(_) => Err(Failure::failed("single sign-on failed", format!("try again, or {USERNAME_HINT}"))),
            Err(error) => {
                let message = format!("single sign-on needs docker-credential-longshore, which did not start: {error}");
                Err(Failure::failed(message, "install it beside cluster-cli; see docs/operating/deployment.md"))
            }
        }
    }
}

pub(crate) async fn logout(Logout { registry }: Logout) -> Result<(), Failure> {
    let home = ConfigDirectory::find()?;
    let Some(url) = registry.or_else(|| home.current_registry()) else {
        outln!("not logged in with a registry account; an operator's key ends with `cluster-cli operator remove`");
        return Ok(());
    };
    let source = home.load_login(&url).map(|login| login.source);
    if matches!(source, Some(SecretSource::SingleSignOn))
        && let Err(reason) = secrets::run(secrets::helper(OWN_HELPER).arg("erase"), host_of(&url)).await
    {
        errln!("warning: single sign-on has not ended ({reason}); run `docker-credential-longshore logout {url}`");
    }
    home.remove_login(&url)?;
    match source {
        None => outln!("not logged in to {url}"),
        Some(SecretSource::Docker) => outln!("logged out of {url}; docker keeps its own login until `docker logout`"),
        Some(_) => outln!("logged out of {url}"),
    }
    Ok(())
}
