//! `role`: gives registry accounts a role in the web console and the management API.

use clap::Subcommand;
use proto::admin::{ListRolesRequest, SetRoleRequest};

use crate::output::{errln, outln, table, units};
use crate::{Client, CommonArgs, Endpoints, Failure, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// List the accounts and groups that have a role
    List(CommonArgs),
    /// Assign a role to a user, a robot or a group. A role does not allow pulling or pushing
    #[command(after_help = "Examples:\n  cluster-cli role set admin operate\n  cluster-cli role set @support view")]
    Set {
        /// User or robot name, or @GROUP
        grantee: String,
        /// view (read all metadata and settings) or operate (also change them)
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        role: String,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Remove the role of a user, a robot or a group
    Remove {
        /// User or robot name, or @GROUP
        grantee: String,
        #[command(flatten)]
        endpoints: Endpoints,
    },
}

pub(crate) async fn run(command: RoleCommand) -> Result<(), Failure> {
    match command {
        RoleCommand::List(options) => return list(options).await,
        RoleCommand::Set { grantee, role, endpoints } => {
            let revision = units::thousands(set_role(&endpoints, &grantee, &role).await?);
            outln!("{grantee} has the role {role} as of revision {revision}");
            if grantee.starts_with('@') {
                errln!("note: anyone with the role operate can add accounts to this group");
            }
        }
        RoleCommand::Remove { grantee, endpoints } => {
            let revision = units::thousands(set_role(&endpoints, &grantee, "").await?);
            outln!("role of {grantee} removed at revision {revision}");
        }
    }
    Ok(())
}

/// An empty `role` removes it. Returns the revision.
pub(crate) async fn set_role(endpoints: &Endpoints, grantee: &str, role: &str) -> Result<u64, Failure> {
    let request = SetRoleRequest { grantee: grantee.to_owned(), role: role.to_owned() };
    Ok(endpoints.call(WRITE, &request, Client::set_role).await?.revision)
}

async fn list(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let roles = endpoints.call(READ, &ListRolesRequest {}, Client::list_roles).await?.roles;
    output.print_each(&roles, |colour| {
        let empty = "no roles found; assign one with `cluster-cli role set NAME view`";
        let rows = roles.iter().map(|entry| vec![(&entry.grantee).into(), (&entry.role).into()]);
        table::render_or(empty, &["GRANTEE", "ROLE"], rows, colour)
    })
}
