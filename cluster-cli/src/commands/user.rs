//! `user`: manages registry users, who log in with a password.

pub(crate) mod import;

use std::io::{self, BufRead, IsTerminal as _};

use clap::{Args, Subcommand};
use credentials::{check_password, hash_password};
use domain::encoding::read_text;
use domain::text::first_line;
use proto::admin::{Groups, SetPrincipalRequest, SetUserDisabledRequest};

use crate::commands::access::rpc::{find_account, set_principal};
use crate::commands::access::{PrincipalRemove, list_principals, remove_principal};
use crate::options::warn_about_secret;
use crate::output::{errln, outln, shell_word, units};
use crate::{Client, CommonArgs, Endpoints, Failure, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List users
    List(CommonArgs),
    /// Create a user who logs in with a password
    Create(UserAdd),
    /// Create users from the htpasswd file of another registry
    Import(import::UserImport),
    /// Change a user's password and invalidate tokens issued for the old one
    Passwd {
        /// User name
        name: String,
        /// Read the password from standard input instead of prompting
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Replace the groups of a user or robot
    Groups(UserGroups),
    /// End all access of a user and their robots at once, and keep their grants
    Disable(UserName),
    /// Let a disabled user and their robots log in again
    Enable(UserName),
    /// Delete a user and their grants
    Remove(PrincipalRemove),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli user create ada --group dev
  pass show registry/ada | cluster-cli user create ada --password-stdin

This command hashes the password locally with Argon2id and sends only the hash to the cluster.")]
pub(crate) struct UserAdd {
    /// User name: up to 128 letters, digits and punctuation, without spaces
    name: String,
    /// Add the user to this group (repeatable)
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Read the password from standard input instead of prompting
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct UserGroups {
    /// User or robot name
    name: String,
    /// Complete list of groups. Omit to remove the account from all groups
    #[arg(value_name = "GROUP")]
    groups: Vec<String>,
    #[command(flatten)]
    endpoints: Endpoints,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct UserName {
    /// User name
    name: String,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn run(command: UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::List(options) => list_principals(options, false).await,
        UserCommand::Create(options) => add_user(options).await,
        UserCommand::Import(options) => import::run(options).await,
        UserCommand::Passwd { name, password_stdin, endpoints } => set_password(name, password_stdin, endpoints).await,
        UserCommand::Groups(options) => set_groups(options).await,
        UserCommand::Disable(options) => set_disabled(options, true).await,
        UserCommand::Enable(options) => set_disabled(options, false).await,
        UserCommand::Remove(options) => remove_principal(options).await,
    }
}

/// Reads the first line that is not blank. Unless the input is UTF-16, this does not wait for its end.
fn read_first_line(mut input: impl BufRead) -> io::Result<String> {
    // Far more than a password may have, so that an overlong one is rejected instead of truncated.
    const KIB_MAX: u64 = 16;
    if matches!(input.fill_buf()?, [0xfe | 0xff, ..]) {
        return Ok(first_line(&read_text(input, KIB_MAX)?).to_owned());
    }
    let mut input = input.take(KIB_MAX * 1024);
    let mut text = String::new();
    while first_line(&text).is_empty() && input.read_line(&mut text)? > 0 {}
    Ok(first_line(&text).to_owned())
}

/// Reads a password from the first line of stdin, or prompts for it twice on the terminal.
fn read_password(name: &str, from_stdin: bool) -> Result<String, Failure> {
    let read_error = |error: io::Error| Failure::failed(format!("cannot read the password: {error}"), "");
    let _pause = spinner::pause();
    let password = if from_stdin {
        read_first_line(io::stdin().lock()).map_err(read_error)?
    } else {
        if !io::stdin().is_terminal() {
            let hint = "use --password-stdin";
            return Err(Failure::usage("cannot prompt for a password: stdin is not a terminal", hint));
        }
        let first = rpassword::prompt_password(format!("Password for {name}: ")).map_err(read_error)?;
        if first != rpassword::prompt_password("Confirm password: ").map_err(read_error)? {
            return Err(Failure::usage("the passwords do not match", "run the command again"));
        }
        first
    };
    check_password(&password).map_err(|rejection| Failure::usage(rejection.reason, rejection.remedy))?;
    warn_about_secret("the password", &password);
    Ok(password)
}

async fn add_user(UserAdd { name, groups, password_stdin, endpoints }: UserAdd) -> Result<(), Failure> {
    // The node refuses a duplicate too, but only after the password has been typed.
    if !password_stdin && io::stdin().is_terminal() && find_account(&endpoints, &name).await?.is_some() {
        let hint = "choose another name, or change a user's password with `cluster-cli user passwd`";
        return Err(Failure::refused(format!("`{name}` already exists"), hint));
    }
    let kept = hash_password(&read_password(&name, password_stdin)?);
    let groups = Some(Groups { names: groups });
    let request = SetPrincipalRequest { name: name.clone(), is_new: true, kept, groups, ttl_ms: None, overlap_ms: 0 };
    let revision = set_principal(&endpoints, &request).await?.revision;
    outln!("user {name} created at revision {}", units::thousands(revision));
    errln!("next: cluster-cli grant {} push PREFIX", shell_word(&name));
    Ok(())
}

async fn set_password(name: String, password_stdin: bool, endpoints: Endpoints) -> Result<(), Failure> {
    if endpoints.is_registry() && endpoints.get("/whoami").await?["name"] == name {
        return super::account::change_password(&endpoints, &read_password(&name, password_stdin)?).await;
    }
    let kept = hash_password(&read_password(&name, password_stdin)?);
    let request = SetPrincipalRequest { name: name.clone(), kept, ..Default::default() };
    let revision = set_principal(&endpoints, &request).await?.revision;
    outln!("password of {name} changed at revision {}; existing sessions are revoked", units::thousands(revision));
    Ok(())
}

async fn set_disabled(UserName { name, endpoints }: UserName, is_disabled: bool) -> Result<(), Failure> {
    let request = SetUserDisabledRequest { name: name.clone(), is_disabled, is_robot: false };
    let revision = units::thousands(endpoints.call(WRITE, &request, Client::set_user_disabled).await?.revision);
    if is_disabled {
        outln!("{name} is disabled as of revision {revision}; their sessions, tokens and robots no longer work");
    } else {
        outln!("{name} is enabled as of revision {revision}, and can log in again");
    }
    Ok(())
}

async fn set_groups(UserGroups { name, groups, endpoints }: UserGroups) -> Result<(), Failure> {
    let group_list = if groups.is_empty() { "no group".to_owned() } else { groups.join(", ") };
    let request =
        SetPrincipalRequest { name: name.clone(), groups: Some(Groups { names: groups }), ..Default::default() };
    let revision = set_principal(&endpoints, &request).await?.revision;
    outln!("{name} belongs to {group_list} as of revision {}", units::thousands(revision));
    Ok(())
}
