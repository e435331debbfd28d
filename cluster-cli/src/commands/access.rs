//! `access`: inspects registry permissions, and turns authentication on or off.

pub(crate) mod permissions;
pub(crate) mod rpc;

use clap::{Args, Subcommand};
use domain::RepositoryName;
use proto::admin::{Grant, Principal, RemovePrincipalRequest, RequireLoginRequest, ShowAccessResponse};

use self::permissions::{NETWORK_PREFIX, Permissions, parse_permissions, permission_names};
use self::rpc::{account_json, all_groups, fetch_access, grant_json, inactivity, rights};
use crate::output::{self, Json, errln, out, outln, print_json, table, units, warn};
use crate::value_parsers::repository;
use crate::{Client, CommonArgs, Endpoints, Failure, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// List users, robots and grants
    Show(CommonArgs),
    /// Show an account's effective permissions on a repository, and the grants that apply
    Explain(AccessExplain),
    /// Turn authentication on: registry clients have only the permissions granted to them
    RequireLogin(Endpoints),
    /// Turn authentication off: any client can pull, push and delete
    Open(Endpoints),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli access explain ada team/app
  cluster-cli access explain '*' team/app        show the permissions of anonymous clients
  cluster-cli access explain ada team/app push   exit with code 1 unless ada may push")]
pub(crate) struct AccessExplain {
    /// User or robot name, or '*' for anonymous clients
    #[arg(value_name = "GRANTEE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    repository: RepositoryName,
    /// Answer only yes or no for this permission: pull, push, delete, admin, report, scan or bypass
    #[arg(value_name = "PERMISSION", value_parser = parse_permissions)]
    permission: Option<Permissions>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct PrincipalRemove {
    /// Name of the account to delete
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
}

pub(crate) async fn run(command: AccessCommand) -> Result<(), Failure> {
    match command {
        AccessCommand::Show(options) => show(options).await,
        AccessCommand::Explain(options) => explain(options).await,
        AccessCommand::RequireLogin(options) => require_login(options, true).await,
        AccessCommand::Open(options) => require_login(options, false).await,
    }
}

async fn require_login(endpoints: Endpoints, required: bool) -> Result<(), Failure> {
    let counts = endpoints.call(WRITE, &RequireLoginRequest { required }, Client::require_login).await?;
    warn(&counts.warnings);
    if !required {
        outln!("login is disabled: anonymous clients have full access to the registry in all regions");
        return Ok(());
    }
    outln!("login is required for registry clients in all regions");
    if counts.principals == 0 {
        errln!("no users or robots exist yet; next: cluster-cli user create NAME");
    } else if counts.grants == 0 {
        errln!("no permissions are granted yet; next: cluster-cli grant NAME push PREFIX");
    }
    Ok(())
}

async fn show(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let access = fetch_access(&endpoints, None).await?;
    let json = Json::default()
        .with("login_required", access.login_required)
        .with("principals", Vec::from_iter(access.principals.iter().map(account_json)))
        .with("grants", Vec::from_iter(access.grants.iter().map(grant_json)));
    output.print(&json, |colour| render_access(&access, colour))
}

fn render_access(access: &ShowAccessResponse, colour: bool) -> String {
    let mut text = if access.login_required {
        "login is required for registry clients\n".to_owned()
    } else {
        "login is disabled: anonymous clients have full access; enable it with `cluster-cli access require-login`\n"
            .to_owned()
    };
    if !access.principals.is_empty() {
        text.push('\n');
        text.push_str(&principals_table(&access.principals, colour));
    }
    if !access.grants.is_empty() {
        text.push('\n');
        text.push_str(&grants_table(access.grants.iter(), colour));
    }
    text
}

/// Lists either the robots or the users.
pub(crate) async fn list_principals(options: CommonArgs, robots: bool) -> Result<(), Failure> {
    let mut principals = fetch_access(&options.endpoints, None).await?.principals;
    principals.retain(|principal| principal.is_robot == robots);
    options.output.print_each(principals.iter().map(account_json), |colour| match (principals.is_empty(), robots) {
        (true, true) => "no robots found; create one with `cluster-cli robot create NAME`\n".to_owned(),
        (true, false) => "no users found; create one with `cluster-cli user create NAME`\n".to_owned(),
        (false, _) => principals_table(&principals, colour),
    })
}

fn principals_table(principals: &[Principal], colour: bool) -> String {
    let mut headers = vec!["NAME", "KIND", "GROUPS", "EXPIRES IN", "SET BY"];
    let has_robots = principals.iter().any(|principal| principal.is_robot);
    headers.extend(has_robots.then_some("LAST USE"));
    let row = |principal: &Principal| {
        let mut cells = principal_row(principal);
        cells.extend(has_robots.then(|| table::Cell::from(last_use(principal))));
        cells
    };
    table::render(&headers, principals.iter().map(row), colour)
}

fn last_use(account: &Principal) -> String {
    let time = |at_ms: Option<u64>| at_ms.map_or_else(|| "none recorded".to_owned(), units::timestamp);
    let previous = account.previous_secret.as_ref().map(|secret| {
        format!(
            " (previous secret: {}, ends in {})",
            time(secret.last_used_ms),
            units::duration_ms(secret.expires_in_ms)
        )
    });
    if account.is_robot { time(account.last_used_ms) + &previous.unwrap_or_default() } else { String::new() }
}

fn principal_row(principal: &Principal) -> Vec<table::Cell> {
    let robot = if principal.namespace.is_empty() { "robot" } else { "team robot" };
    let kind = match principal.issuer.as_str() {
        "" if principal.is_robot => robot.to_owned(),
        "" if !principal.sso_issuer.is_empty() => format!("user (SSO: {})", principal.sso_issuer),
        "" => "user".to_owned(),
        issuer => format!("{robot} (OIDC: {issuer})"),
    };
    let remaining = match principal.left_ms {
        _ if principal.is_disabled && principal.is_robot => "disabled".to_owned(),
        None => String::new(),
        Some(0) => inactivity(principal).unwrap_or_else(|| "expired".to_owned()),
        Some(remaining) => units::duration_ms(remaining),
    };
    let groups = Vec::from_iter(all_groups(principal)).join(" ");
    vec![(&principal.name).into(), kind.into(), groups.into(), remaining.into(), (&principal.by).into()]
}

fn grants_table<'a>(grants: impl Iterator<Item = &'a Grant>, colour: bool) -> String {
    let row = |grant: &Grant| {
        let prefix = if grant.prefix.is_empty() { "(all)" } else { &grant.prefix };
        let tags = if grant.tags.is_empty() { "(all)".to_owned() } else { grant.tags.join(" ") };
        let unclaimed = if grant.unclaimed { " (unclaimed)" } else { "" };
        let limited = if grant.limited_by_owner { " (limited by its user)" } else { "" };
        let permissions = format!("{}{limited}", rights(grant).join(","));
        vec![format!("{}{unclaimed}", grant.grantee).into(), permissions.into(), prefix.into(), tags.into()]
    };
    table::render(&["GRANTEE", "PERMISSIONS", "PREFIX", "TAGS"], grants.map(row), colour)
}

async fn explain(options: AccessExplain) -> Result<(), Failure> {
    let AccessExplain { name, repository, permission, common: CommonArgs { endpoints, output } } = options;
    let principal_name = if name == "*" { "" } else { name.as_str() };
    if permission.is_some() && output.json {
        return Err(Failure::usage("a check of one permission has no JSON output", "omit it, or omit --json"));
    }
    let access = fetch_access(&endpoints, Some((principal_name, &repository))).await?;
    let principal = access.principals.iter().find(|principal| principal.name == name);
    if principal.is_none() && !principal_name.is_empty() {
        let hint = "run `cluster-cli access show` to list users and robots";
        return Err(Failure::usage(format!("user or robot `{name}` not found"), hint));
    }
    if let Some(permission) = permission {
        return check_permission(access, principal_name, &repository, permission);
    }
    if output.json {
        return print_json(&access.allowed.as_ref().map(grant_json));
    }
    let permissions = access.allowed.as_ref().map(|allowed| rights(allowed).join(", ")).unwrap_or_default();
    let permissions = if permissions.is_empty() { "none" } else { &permissions };
    let grantee = if principal_name.is_empty() { "anonymous clients" } else { &name };
    outln!("permissions of {grantee} on {repository}: {permissions}");
    if !access.login_required {
        outln!("permissions are not enforced because login is disabled: every client has full access");
    }
    if let Some(reason) = principal.and_then(inactivity) {
        outln!("{name} cannot log in ({reason}), so only the grants to anonymous clients count");
    }
    let grants = matching_grants(&access, principal, repository.as_str());
    for network in grants.iter().filter_map(|grant| grant.grantee.strip_prefix(NETWORK_PREFIX)) {
        outln!("every client in {network} may pull");
    }
    if !grants.is_empty() {
        out!("\n{}", grants_table(grants.into_iter(), output::should_use_colour()));
    }
    Ok(())
}

/// Fails unless the account has the permission.
fn check_permission(
    access: ShowAccessResponse,
    name: &str,
    repository: &RepositoryName,
    permission: Permissions,
) -> Result<(), Failure> {
    if let Some(reason) = access.principals.iter().find_map(inactivity).filter(|_| access.login_required) {
        let hint = "run `cluster-cli access show` to see the state of each account";
        return Err(Failure::failed(format!("no, {name} cannot log in ({reason})"), hint));
    }
    let (permissions, tags) = access.allowed.map(|allowed| (rights(&allowed), allowed.tags)).unwrap_or_default();
    let is_allowed = permission_names(permission).iter().all(|wanted| permissions.contains(wanted));
    if access.login_required && !is_allowed {
        let hint = "run `cluster-cli access explain NAME REPOSITORY` to see which grants apply";
        return Err(Failure::failed(format!("no, this permission is not granted on {repository}"), hint));
    }
    if access.login_required && permission.push && !tags.is_empty() {
        outln!("yes, for tags that match {}", tags.join(" "));
    } else {
        outln!("yes");
    }
    Ok(())
}

/// Returns the grants on `repository` that apply to a principal directly, or through a group, `*` or a network.
fn matching_grants<'a>(
    access: &'a ShowAccessResponse,
    principal: Option<&Principal>,
    repository: &str,
) -> Vec<&'a Grant> {
    let covers = |prefix: &str, name: &str| policy::is_within(name, prefix);
    let applies = |grant: &&Grant| {
        // A grant inside a team group's namespace does not take a robot out of a nested one.
        let team = grant.grantee.trim_start_matches('@').rsplit_once('/');
        let is_external = team.is_none_or(|(namespace, _)| !covers(namespace, &grant.prefix));
        let principal = principal.filter(|principal| is_external || covers(&principal.namespace, repository));
        let is_grantee = principal.is_some_and(|principal| {
            let group = grant.grantee.strip_prefix('@');
            principal.name == grant.grantee
                || group.is_some_and(|group| all_groups(principal).any(|name| name == group))
        });
        covers(&grant.prefix, repository)
            && (is_grantee || grant.grantee == "*" || grant.grantee.starts_with(NETWORK_PREFIX))
    };
    access.grants.iter().filter(applies).collect()
}

pub(crate) async fn remove_principal(PrincipalRemove { name, endpoints }: PrincipalRemove) -> Result<(), Failure> {
    let request = RemovePrincipalRequest { name: name.clone() };
    let revision = endpoints.call(WRITE, &request, Client::remove_principal).await?.revision;
    outln!("{name} removed at revision {}, including all grants", units::thousands(revision));
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;

    fn test_grant(grantee: &str, prefix: &str, permissions: &[&'static str], tags: &[&str]) -> Grant {
        let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        let actions = parse_permissions(&permissions.join(",")).ok();
        Grant { grantee: grantee.to_owned(), prefix: prefix.to_owned(), actions, tags, ..Grant::default() }
    }

    fn test_access() -> ShowAccessResponse {
        let principal = |name: &str, is_robot, left_ms| Principal {
            name: name.to_owned(),
            is_robot,
            groups: vec!["dev".to_owned()],
            left_ms,
            by: "grace".to_owned(),
            ..Principal::default()
        };
        ShowAccessResponse {
            login_required: true,
            principals: vec![principal("ada", false, None), principal("ci", true, Some(0))],
            grants: vec![
                test_grant("*", "public", &["pull"], &[]),
                test_grant("@dev", "", &["pull"], &[]),
                test_grant("ada", "team", &["pull", "push"], &["v*", "rc"]),
                test_grant("eve", "team", &["pull"], &[]),
            ],
            ..ShowAccessResponse::default()
        }
    }

    #[test]
    fn renders_principals_and_grants() {
        let expected = "login is required for registry clients

  NAME  KIND   GROUPS  EXPIRES IN  SET BY  LAST USE
  ada   user   dev                 grace
  ci    robot  dev     expired     grace   none recorded

  GRANTEE  PERMISSIONS  PREFIX  TAGS
  *        pull         public  (all)
  @dev     pull         (all)   (all)
  ada      pull,push    team    v* rc
  eve      pull         team    (all)
";
        assert_eq!(render_access(&test_access(), false), expected);
    }

    #[test]
    fn team_robot_gets_the_grants_of_its_groups_only_in_its_namespace() {
        let robot = Principal {
            name: "team/eu/ci".to_owned(),
            namespace: "team/eu".to_owned(),
            team_groups: vec!["team/builders".to_owned()],
            ..Principal::default()
        };
        let access =
            ShowAccessResponse { grants: vec![test_grant("@team/builders", "team", &["pull"], &[])], ..test_access() };
        let matching = ["team/eu/app", "team/us/app"].map(|name| matching_grants(&access, Some(&robot), name).len());
        assert_eq!(matching, [1, 0]);
    }

    #[test]
    fn grants_match_by_name_group_and_wildcard() {
        let access = test_access();
        let grantees = |name: &str, repository: &str| -> Vec<&str> {
            let principal = access.principals.iter().find(|principal| principal.name == name);
            matching_grants(&access, principal, repository).iter().map(|grant| grant.grantee.as_str()).collect()
        };
        assert_eq!(grantees("ada", "team/app"), ["@dev", "ada"]);
        assert_eq!(grantees("ada", "teams"), ["@dev"]);
        assert_eq!(grantees("", "public"), ["*"]);
        assert!(grantees("", "team").is_empty());
    }
}
