//! What users and robots have in common. They share one namespace.

use admin::access::last_admin_warnings;
use admin::types::{Groups, RemovePrincipalRequest, SetPrincipalRequest};
use state::rows::Principal;

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;

/// Also finds an expired or disabled account.
pub(super) fn find<'a>(context: &'a Context, name: &str) -> Option<&'a Principal> {
    context.viewer().access().account(name)
}

pub(super) fn role(context: &Context, name: &str) -> Option<String> {
    context.viewer().access().role(name).map(|role| role.to_string())
}

/// Creates or updates an account. What is `None` stays as it is.
pub(super) async fn store(
    write: &Write,
    name: &str,
    credential: Option<String>,
    groups: Option<Vec<String>>,
    ttl_ms: Option<u64>,
) -> Result<u64, Error> {
    write.count_access_change()?;
    let (is_new, groups) = (find(write, name).is_none(), groups.map(|names| Groups { names }));
    let request =
        SetPrincipalRequest { name: name.to_owned(), is_new, kept: credential.unwrap_or_default(), groups, ttl_ms };
    let stored = admin::access::set_principal(write.services(), write.pinned_origin(), request).await;
    Ok(stored.map_err(|error| write.refused(error))?.revision)
}

pub(super) fn groups_command(name: &str, groups: &[String]) -> CliCommand {
    groups.iter().fold(CliCommand::new("user groups").arg(name), CliCommand::arg)
}

/// `kind` is "user" or "robot".
pub(super) async fn remove(write: &Write, kind: &str, name: &str) -> Result<Change, Error> {
    write.count_access_change()?;
    let access = write.viewer().access();
    let robots = access.principals().into_iter().filter(|robot| robot.owner() == Some(name));
    let mut details: Vec<_> = robots.map(|robot| format!("Delete the robot {}", robot.name)).collect();
    let grants = access.grants().iter().filter(|(_, to, _)| *to == name || access.owner_of(to) == Some(name)).count();
    details.extend((grants > 0).then(|| format!("Grants to revoke: {grants}")));
    let is_self = write.viewer().name() == Some(name);
    let mut warnings = Vec::from_iter(is_self.then(|| "this is the account that you are logged in with".to_owned()));
    let administered = access.administered_prefixes(name);
    warnings.extend(last_admin_warnings(access, administered.iter().map(String::as_str), |_, _, user| user == name));
    let request = RemovePrincipalRequest { name: name.to_owned() };
    let removed = admin::access::remove_principal(write.services(), write.pinned_origin(), request).await;
    let revision = removed.map_err(|error| write.refused(error))?.revision;
    let command = CliCommand::new(&format!("{kind} remove")).arg(name);
    Ok(write
        .changed(revision, format!("Delete the {kind} {name}"), command)?
        .with_details(details)
        .with_warnings(warnings))
}
