//! `robot`: manages robot accounts, which log in with a secret or an OIDC token.

mod issuer;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use credentials::{Federation, new_robot_secret};
use domain::role::team_name;
use policy::omitted::contains;
use proto::admin::{Groups, Principal, SetPrincipalRequest, SetUserDisabledRequest};
use serde_json::json;

use crate::client::{dry_run, omitted};
use crate::commands::access::rpc::{find_account, set_principal};
use crate::commands::access::{PrincipalRemove, list_principals, remove_principal};
use crate::output::{errln, outln, print_json, units};
use crate::value_parsers::{claim, duration_ms};
use crate::{Client, CommonArgs, Endpoints, Failure, WRITE};

pub(crate) const DEFAULT_ROBOT_TTL_MS: u64 = 365 * 86_400_000;
/// The lifetime with which the admin API makes an account never expire.
pub(crate) const NEVER_MS: u64 = u64::MAX;

#[derive(Debug, Subcommand)]
pub(crate) enum RobotCommand {
    /// List robots
    List(CommonArgs),
    /// Create a robot account and print its secret
    Create(RobotSecret),
    /// Renew a robot's lifetime, and replace its secret if it has one
    #[command(after_help = "Example:\n  cluster-cli robot renew ci-app --ttl 90d --overlap 24h")]
    Renew {
        #[command(flatten)]
        options: RobotSecret,
        /// How long the current secret keeps working. Default: it stops immediately
        #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
        overlap: Option<u64>,
    },
    /// End all access of a robot immediately, and keep its secret and grants
    Disable(RobotName),
    /// Let a disabled robot log in again
    Enable(RobotName),
    /// Delete a robot and its grants
    Remove(PrincipalRemove),
    /// Manage the identity providers that teams may use for their robots
    #[command(subcommand)]
    Issuer(issuer::IssuerCommand),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli robot create ci-app --ttl 90d
  cluster-cli grant ci-app push team/app

The secret is printed only once. Use it as the password for `docker login`.

A CI system that issues OpenID Connect (OIDC) tokens needs no secret. Each job uses its OIDC token as the password,
and --claim selects which jobs can log in:

  cluster-cli robot create ci-app --issuer https://token.actions.githubusercontent.com \\
      --claim repository=example/app --claim ref=refs/heads/main")]
pub(crate) struct RobotSecret {
    /// Robot name (letters, digits and . _ - @). A robot named USER+NAME belongs to USER and never has more permissions
    /// than that user. One named NAMESPACE/NAME belongs to that namespace
    name: String,
    /// Time until the robot expires. Default: 365d, or in a renewal its last lifetime
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    ttl: Option<u64>,
    /// Add the robot to this group (repeatable)
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Authenticate with ID tokens from the identity provider at this issuer URL instead of a secret
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// Claim that the OIDC token must match exactly (repeatable)
    #[arg(long = "claim", value_name = "NAME=VALUE", value_parser = claim)]
    claims: Vec<(String, String)>,
    /// Required audience of the OIDC token. Default: this cluster
    #[arg(long, value_name = "AUDIENCE")]
    audience: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RobotName {
    /// Robot name
    name: String,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn run(command: RobotCommand) -> Result<(), Failure> {
    match command {
        RobotCommand::List(options) => list_principals(options, true).await,
        RobotCommand::Create(options) => set_robot_credential(options, true, 0).await,
        RobotCommand::Renew { options, overlap } => set_robot_credential(options, false, overlap.unwrap_or(0)).await,
        RobotCommand::Disable(options) => set_disabled(options, true).await,
        RobotCommand::Enable(options) => set_disabled(options, false).await,
        RobotCommand::Remove(options) => remove_principal(options).await,
        RobotCommand::Issuer(command) => issuer::run(command).await,
    }
}

async fn set_disabled(RobotName { name, endpoints }: RobotName, is_disabled: bool) -> Result<(), Failure> {
    let request = SetUserDisabledRequest { name: name.clone(), is_disabled, is_robot: true };
    let revision = units::thousands(endpoints.call(WRITE, &request, Client::set_user_disabled).await?.revision);
    if is_disabled {
        outln!("{name} is disabled as of revision {revision}; it cannot log in, and its tokens no longer work");
    } else {
        outln!("{name} is enabled as of revision {revision}");
    }
    Ok(())
}

/// For a robot whose lifetime an earlier release did not record. It may be meant to be short-lived.
fn warn_if_ttl_extended(Principal { name, left_ms, .. }: &Principal) {
    const TOLERANCE_MS: u64 = 86_400_000;
    if let Some(left_ms) = left_ms.filter(|left_ms| *left_ms < DEFAULT_ROBOT_TTL_MS - TOLERANCE_MS) {
        let (remaining, default) = (units::duration_ms(left_ms), units::duration_ms(DEFAULT_ROBOT_TTL_MS));
        errln!(
            "warning: {name} had {remaining} left and is extended to the default of {default}; use --ttl to override"
        );
    }
}

pub(crate) fn stored_federation(Principal { issuer, audience, claims, .. }: Principal) -> Option<Federation> {
    (!issuer.is_empty()).then_some(Federation { issuer, audience, claims })
}

fn suggest_grant(robot: &str) {
    let prefix = team_name(robot).map_or("PREFIX", |(namespace, _)| namespace);
    errln!("next: cluster-cli grant {robot} push {prefix}");
}

/// The CI identity that the options describe. A new issuer keeps neither the claims nor the audience.
fn federation(
    options: &RobotSecret,
    stored: Option<Federation>,
    omitted: &[String],
) -> Result<Option<Federation>, Failure> {
    let stored = stored.filter(|it| contains(omitted, "issuer") || options.issuer.as_ref() == Some(&it.issuer));
    let Some(issuer) = options.issuer.as_ref().or(stored.as_ref().map(|it| &it.issuer)).cloned() else {
        if options.claims.is_empty() && options.audience.is_none() {
            return Ok(None);
        }
        return Err(Failure::usage("--claim and --audience need an identity provider", "add --issuer URL"));
    };
    let mut claims = BTreeMap::from_iter(options.claims.iter().cloned());
    if claims.len() < options.claims.len() {
        let hint = "a token must match every claim; create a separate robot for each value";
        return Err(Failure::usage("the same claim is specified twice", hint));
    }
    let kept_audience = stored.as_ref().filter(|_| contains(omitted, "audience")).map(|it| it.audience.clone());
    if claims.is_empty() {
        let missing = || Failure::usage("--issuer needs at least one claim", "add --claim NAME=VALUE");
        claims = stored.ok_or_else(missing)?.claims;
    }
    Ok(Some(Federation { issuer, audience: options.audience.clone().or(kept_audience).unwrap_or_default(), claims }))
}

async fn set_robot_credential(options: RobotSecret, is_new: bool, overlap_ms: u64) -> Result<(), Failure> {
    let RobotSecret { name, ttl, groups, common: CommonArgs { endpoints, output }, .. } = options.clone();
    let omitted = omitted::settings();
    let sets_groups =
        if is_new { !endpoints.is_registry() || !groups.is_empty() } else { !contains(&omitted, "group") };
    let groups = sets_groups.then_some(Groups { names: groups });
    let stored = if is_new { None } else { find_account(&endpoints, &name).await? };
    let keeps_ttl = stored.as_ref().filter(|_| contains(&omitted, "ttl"));
    let kept_ttl = keeps_ttl.and_then(|robot| if robot.left_ms.is_some() { robot.lifetime_ms } else { Some(NEVER_MS) });
    if let Some(robot) = keeps_ttl.filter(|_| kept_ttl.is_none() && !dry_run::is_requested()) {
        warn_if_ttl_extended(robot);
    }
    let previous_left_ms = stored.as_ref().and_then(|robot| robot.left_ms).unwrap_or(u64::MAX).min(overlap_ms);
    let ttl = ttl.or(kept_ttl).unwrap_or(DEFAULT_ROBOT_TTL_MS);
    let request =
        SetPrincipalRequest { name: name.clone(), is_new, kept: String::new(), groups, ttl_ms: Some(ttl), overlap_ms };
    let ttl = Some(ttl).filter(|ttl| *ttl != NEVER_MS);
    let federation = federation(&options, stored.and_then(stored_federation), &omitted)?;
    if let Some(login) = federation {
        let service =
            set_principal(&endpoints, &SetPrincipalRequest { kept: login.encode(), ..request }).await?.service;
        let Federation { issuer, audience, .. } = login;
        let audience = if audience.is_empty() { service } else { audience };
        if output.json {
            return print_json(&json!({ "name": name, "issuer": issuer, "audience": audience, "ttl_ms": ttl }));
        }
        let period = ttl.map(|ttl| format!(" for {}", units::duration_ms(ttl))).unwrap_or_default();
        outln!("{name} can log in with OIDC tokens from {issuer}{period}");
        outln!("the required token audience is {audience}");
        if is_new {
            suggest_grant(&name);
        }
        return Ok(());
    }
    let (secret, credential) = new_robot_secret();
    set_principal(&endpoints, &SetPrincipalRequest { kept: credential, ..request }).await?;
    if output.json {
        return print_json(&json!({ "name": name, "secret": secret, "ttl_ms": ttl }));
    }
    outln!("{secret}");
    let expiry =
        ttl.map_or_else(|| "never expires".to_owned(), |ttl| format!("expires in {}", units::duration_ms(ttl)));
    errln!("this secret for {name} {expiry}; save it now, because it is not shown again");
    if previous_left_ms > 0 {
        errln!("the previous secret expires in {}", units::duration_ms(previous_left_ms));
    }
    if is_new {
        suggest_grant(&name);
    }
    Ok(())
}
