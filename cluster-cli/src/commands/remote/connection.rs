//! The options that say how the nodes reach another registry.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use clap::Args;
use domain::text::secret;
use domain::{Network, encoding};
use proto::admin::RemoteConnection;

use crate::Failure;
use crate::options::{read_ca, read_text, warn_about_secret};

const PASSWORD_BYTES_MAX: usize = 16 * 1024;
const STDIN_KIB_MAX: u64 = 64;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Connection {
    /// User name at the other registry. The password is prompted for, unless an option supplies it
    #[arg(long, value_name = "NAME")]
    username: Option<String>,
    /// Read the password or access token from standard input
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// Read the password, access token or JSON key from a file
    #[arg(long, value_name = "FILE", requires = "username", conflicts_with = "password_stdin")]
    password_file: Option<PathBuf>,
    /// Get expiring credentials from this helper, which the nodes' configuration must name
    #[arg(long, value_name = "NAME", conflicts_with = "username")]
    credential_helper: Option<String>,
    /// CA bundle (PEM) for the registry, in addition to the nodes' system trust store
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The only token service that may receive the password. Default: the one that the registry names now
    #[arg(long, value_name = "URL")]
    realm: Option<String>,
    /// Private network that the registry, its token service or its storage is in, such as 10.8.0.0/16 (repeatable)
    #[arg(long = "allow-network", value_name = "NETWORK")]
    allow_networks: Vec<Network>,
    /// Port of the token service or storage, if it is not 443, 8443 or the registry's (repeatable)
    #[arg(long = "allow-port", value_name = "PORT")]
    allow_ports: Vec<u16>,
    /// Allow unencrypted http:// URLs
    #[arg(long)]
    allow_http: bool,
    /// Do not check that the registry answers and accepts the login
    #[arg(long = "skip-checks")]
    skip_check: bool,
}

impl Connection {
    /// `None` if there is neither a URL nor an option, which keeps the connection that is stored.
    pub(crate) fn resolve(self, url: Option<String>) -> Result<Option<RemoteConnection>, Failure> {
        let connection = RemoteConnection {
            url: url.unwrap_or_default(),
            password: self.username.as_deref().map(|name| self.read_password(name)).transpose()?.unwrap_or_default(),
            username: self.username.unwrap_or_default(),
            credential_helper: self.credential_helper.unwrap_or_default(),
            ca_bundle: self.ca_file.as_deref().map(read_ca).transpose()?.unwrap_or_default(),
            realm: self.realm.unwrap_or_default(),
            allow_networks: self.allow_networks.iter().map(ToString::to_string).collect(),
            allow_ports: self.allow_ports.into_iter().map(u32::from).collect(),
            plain: self.allow_http,
            skip_check: self.skip_check,
        };
        Ok((connection != RemoteConnection::default()).then_some(connection))
    }

    fn read_password(&self, username: &str) -> Result<String, Failure> {
        let _pause = spinner::pause();
        let text = match &self.password_file {
            Some(file) => Ok(read_text(file)?),
            None if self.password_stdin => encoding::read_text(io::stdin(), STDIN_KIB_MAX),
            None if io::stdin().is_terminal() => {
                rpassword::prompt_password(format!("Password for {}: ", domain::text::escape(username)))
            }
            None => {
                return Err(Failure::usage("--username needs a password", "use --password-stdin or --password-file"));
            }
        };
        parse_password(&text.map_err(|error| Failure::usage(format!("cannot read the password: {error}"), ""))?)
    }
}

/// Keeps inner line breaks, because Google's password is a JSON document.
pub(crate) fn parse_password(text: &str) -> Result<String, Failure> {
    let hint = "check the file or command that supplies it";
    match secret(text) {
        _ if text.len() > PASSWORD_BYTES_MAX => Err(Failure::usage("the password is longer than 16 KiB", hint)),
        "" => Err(Failure::usage("the password is empty", hint)),
        password => {
            warn_about_secret("the password for the other registry", password);
            Ok(password.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_loses_only_its_byte_order_mark_and_surrounding_blank_lines() {
        assert_eq!(parse_password("\u{feff} {\n} \r\n").unwrap(), " {\n} ");
    }

    #[test]
    fn empty_and_oversized_passwords_are_refused() {
        assert!(parse_password("\n").is_err() && parse_password(&"a".repeat(PASSWORD_BYTES_MAX + 1)).is_err());
    }
}
