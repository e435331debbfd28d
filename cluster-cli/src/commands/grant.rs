//! `grant` and `revoke`: change the permissions on a repository prefix.

use clap::Args;
use domain::Network;
use proto::admin::SetGrantRequest;

use crate::client::batch::OnRefusal;
use crate::client::omitted;
use crate::commands::access::permissions::{Permissions, canonical_grantee, parse_permissions};
use crate::commands::access::rpc::{access_for, fetch_access};
use crate::commands::listing;
use crate::output::{outln, units, warn};
use crate::{Client, Endpoints, Exit, Failure, WRITE};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli grant ada push team/app
  cluster-cli grant @dev pull,push,delete team
  cluster-cli grant ci-app push team/app --tags 'v*'      allow updates only to tags that match v*
  cluster-cli grant '*' pull public                       allow anonymous pulls
  cluster-cli grant '*' pull hub --network 10.0.0.0/8     allow anonymous pulls only from this network
  cluster-cli grant ada all /                             allow pull, push and delete in every repository
  cluster-cli grant ada admin team                        allow full access to team, and let ada manage the namespace
  cluster-cli grant k8s-prod report /                     let a cluster report the images that it runs
  cluster-cli grant scanner scan team                     let a scan worker read images and submit findings
  cluster-cli grant release push,bypass team              also allow pulls that a gate would refuse

Push, report, scan and bypass include pull. Admin includes report. Neither all nor admin includes scan or bypass.
Grants are additive: one grant never removes permissions that another gives.")]
pub(crate) struct GrantSet {
    /// User name, robot name, @GROUP, * for all clients including anonymous ones, or net:CIDR for those in a network
    grantee: String,
    /// Comma-separated list of pull, push, delete, all, admin, report, scan or bypass
    #[arg(value_name = "PERMISSIONS", value_parser = parse_permissions)]
    permissions: Permissions,
    /// Repository prefix (complete path components), or / for all repositories
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: String,
    /// Only allow updating and deleting tags that match this glob (repeatable). At first: all tags
    #[arg(long = "tags", value_name = "GLOB")]
    tags: Vec<String>,
    /// With the grantee *, allow only the clients in this network to pull (repeatable)
    #[arg(long = "network", value_name = "CIDR", value_delimiter = ',')]
    networks: Vec<Network>,
    #[command(flatten)]
    endpoints: Endpoints,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct GrantRevoke {
    /// User name, robot name, @GROUP, * or net:CIDR, as given to `grant`
    grantee: String,
    /// Repository prefix of the grant
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: String,
    /// Network of the grant, as given to `grant` (repeatable)
    #[arg(long = "network", value_name = "CIDR", value_delimiter = ',')]
    networks: Vec<Network>,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// Each network has a grant of its own.
fn grantees(grantee: &str, networks: &[Network]) -> Result<Vec<String>, Failure> {
    let networks = networks.iter().copied().map(Some).chain(networks.is_empty().then_some(None));
    let grantees: Result<_, _> = networks.map(|network| canonical_grantee(grantee, network)).collect();
    grantees.map_err(|message| Failure::usage(message, "use the grantee '*' with, for example, --network 10.0.0.0/8"))
}

pub(crate) async fn grant(options: GrantSet) -> Result<(), Failure> {
    let GrantSet { grantee, permissions, prefix, tags, networks, endpoints } = options;
    let grantees = grantees(&grantee, &networks)?;
    let requests = Vec::from_iter(grantees.iter().map(|it| to_request(it, &prefix, permissions, tags.clone())));
    set_grants(&endpoints, &requests, "granted").await
}

pub(crate) async fn revoke(GrantRevoke { grantee, prefix, networks, endpoints }: GrantRevoke) -> Result<(), Failure> {
    let grantees = grantees(&grantee, &networks)?;
    let access = match grantees.as_slice() {
        [grantee] => access_for(&endpoints, grantee).await?,
        _ => fetch_access(&endpoints, None).await?,
    };
    let is_granted = |name: &str| access.grants.iter().any(|grant| grant.grantee == name && grant.prefix == prefix);
    let (granted, missing): (Vec<String>, Vec<String>) = grantees.into_iter().partition(|name| is_granted(name));
    let requests = Vec::from_iter(granted.iter().map(|it| to_request(it, &prefix, Permissions::default(), Vec::new())));
    let revoked = set_grants(&endpoints, &requests, "revoked").await;
    let may_continue = revoked.as_ref().err().is_none_or(|failure| failure.exit == Exit::DryRun);
    let Some(grantee) = missing.first().filter(|_| may_continue) else { return revoked };
    if endpoints.is_registry() {
        // The grant may be hidden. A dry run names the permission that the account lacks.
        let request = SetGrantRequest { prefix: prefix.clone(), grantee: grantee.clone(), ..Default::default() };
        let plan = async |client: &Client, request| client.clone().with_dry_run(true).set_grant(request).await;
        endpoints.call(crate::READ, &request, plan).await?;
    }
    let hint = "run `cluster-cli access show` to list the grants";
    Err(Failure::usage(format!("{grantee} has no grant on prefix `{prefix}`"), hint))
}

/// Prints every change that was made. A dry run ends with [`Exit::DryRun`], unless a request fails.
async fn set_grants(endpoints: &Endpoints, requests: &[SetGrantRequest], verb: &str) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for result in endpoints.call_all(WRITE, OnRefusal::Stop, requests, Client::set_grant).await {
        match result {
            Ok(response) => {
                warn(&response.warnings);
                outln!("permissions {verb} at revision {}", units::thousands(response.revision));
            }
            Err(failure) => failures.push(failure),
        }
    }
    failures.into_iter().min_by_key(|failure| failure.exit == Exit::DryRun).map_or(Ok(()), Err)
}

/// Sets a grantee's permissions on a prefix. Empty permissions revoke the grant.
pub(crate) async fn set_grant(
    endpoints: &Endpoints,
    grantee: &str,
    prefix: &str,
    permissions: Permissions,
    tags: Vec<String>,
) -> Result<u64, Failure> {
    let response = endpoints.call(WRITE, &to_request(grantee, prefix, permissions, tags), Client::set_grant).await?;
    warn(&response.warnings);
    Ok(response.revision)
}

fn to_request(grantee: &str, prefix: &str, permissions: Permissions, tags: Vec<String>) -> SetGrantRequest {
    SetGrantRequest {
        prefix: prefix.to_owned(),
        grantee: grantee.to_owned(),
        actions: Some(permissions),
        tags,
        keep: omitted::settings(),
    }
}
