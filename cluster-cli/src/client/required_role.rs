//! Names the role of a command that an account cannot run, before the command starts.
//!
//! Only the registry enforces roles. But these commands begin with a prompt, or with a query that needs a lower role.

use std::sync::OnceLock;

use clap::ArgMatches;
use domain::Role;

use super::Endpoints;
use crate::failure::Failure;

#[derive(Clone, Copy)]
enum Requirement {
    /// An account with the role `operate`.
    Operate,
    Key(Role),
}

static REQUIRED: OnceLock<(Requirement, Endpoints)> = OnceLock::new();

fn requirement(command: &str, subcommand: &str) -> Option<Requirement> {
    Some(match (command, subcommand) {
        (_, "list" | "show" | "status") | ("user", "passwd") => return None,
        ("doctor" | "recover", "") | ("dns", "explain" | "delegation" | "ds" | "check" | "export" | "push") => {
            Requirement::Key(Role::View)
        }
        ("debug" | "dns" | "transfer-leader" | "lease" | "timing" | "leader", _) => Requirement::Key(Role::Operate),
        ("token" | "leave" | "merge-region" | "operator" | "backup" | "sso" | "cert" | "role", _) => {
            Requirement::Key(Role::Own)
        }
        ("user" | "upstream" | "import" | "restore" | "mirror" | "signer" | "namespace", _) => Requirement::Operate,
        _ => return None,
    })
}

pub(crate) fn configure(matches: &ArgMatches) {
    let Some((command, outer)) = matches.subcommand() else { return };
    let (subcommand, options) = outer.subcommand().unwrap_or(("", outer));
    let list = options.try_get_many::<String>("endpoints").ok().flatten().into_iter().flatten();
    let endpoints = Endpoints::new(list.cloned().collect());
    let names_node = ["node", "join"].iter().any(|id| matches!(options.try_get_one::<String>(id), Ok(Some(_))));
    if let Some(required) = requirement(command, subcommand).filter(|_| endpoints.is_registry() && !names_node) {
        REQUIRED.get_or_init(|| (required, endpoints));
    }
}

pub(crate) async fn check() -> Result<(), Failure> {
    match REQUIRED.get() {
        Some((Requirement::Key(role), _)) => Err(Failure::failed(
            format!("this needs an operator's key with the role `{role}`, and you use a registry account"),
            format!(
                "ask an owner to run `cluster-cli operator invite NAME --role {role}`; if you have a key, pass a peer \
                 address with --endpoint"
            ),
        )),
        Some((Requirement::Operate, endpoints)) if endpoints.lacks_role().await? => {
            Err(Failure::failed("this needs the role `operate`", "ask an operator"))
        }
        _ => Ok(()),
    }
}
