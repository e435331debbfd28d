//! `robot`: manages robot accounts, which log in with a secret or an OIDC token.

mod issuer;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use credentials::{Federation, new_robot_secret};
use domain::role::team_name;
use proto::admin::{Groups, Principal, SetPrincipalRequest};
use serde_json::json;

use crate::client::dry_run;
use crate::commands::access::rpc::{find_account, set_principal};
use crate::commands::access::{PrincipalRemove, list_principals, remove_principal};
use crate::output::{errln, outln, print_json, units};
use crate::value_parsers::{claim, duration_ms};
use crate::{CommonArgs, Failure};

pub(crate) const DEFAULT_ROBOT_TTL_MS: u64 = 365 * 86_400_000;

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
    /// Time until the robot expires. Default: 365d
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    ttl: Option<u64>,
    /// Add the robot to this group (repeatable)
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Authenticate with ID tokens from the identity provider at this issuer URL instead of a secret
    #[arg(long, value_name = "URL", requires = "claims")]
    issuer: Option<String>,
    /// Claim that the OIDC token must match exactly (repeatable)
    #[arg(long = "claim", value_name = "NAME=VALUE", requires = "issuer", value_parser = claim)]
    claims: Vec<(String, String)>,
    /// Required audience of the OIDC token. Default: this cluster
    #[arg(long, value_name = "AUDIENCE", requires = "issuer")]
    audience: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: RobotCommand) -> Result<(), Failure> {
    match command {
        RobotCommand::List(options) => list_principals(options, true).await,
        RobotCommand::Create(options) => set_robot_credential(options, true, 0).await,
        RobotCommand::Renew { options, overlap } => set_robot_credential(options, false, overlap.unwrap_or(0)).await,
        RobotCommand::Remove(options) => remove_principal(options).await,
        RobotCommand::Issuer(command) => issuer::run(command).await,
    }
}

/// Warns when renewing without `--ttl` extends a robot's lifetime, because the robot may be meant to be short-lived.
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

async fn set_robot_credential(options: RobotSecret, is_new: bool, overlap_ms: u64) -> Result<(), Failure> {
    let RobotSecret { name, ttl, groups, issuer, claims, audience, common: CommonArgs { endpoints, output } } = options;
    let groups = ((is_new && !endpoints.is_registry()) || !groups.is_empty()).then_some(Groups { names: groups });
    let stored = if is_new { None } else { find_account(&endpoints, &name).await? };
    if let Some(robot) = stored.as_ref().filter(|_| ttl.is_none() && !dry_run::is_requested()) {
        warn_if_ttl_extended(robot);
    }
    let previous_left_ms = stored.as_ref().and_then(|robot| robot.left_ms).unwrap_or(u64::MAX).min(overlap_ms);
    let ttl = ttl.unwrap_or(DEFAULT_ROBOT_TTL_MS);
    let request =
        SetPrincipalRequest { name: name.clone(), is_new, kept: String::new(), groups, ttl_ms: Some(ttl), overlap_ms };
    let federation = if let Some(issuer) = issuer {
        let count = claims.len();
        let claims: BTreeMap<String, String> = claims.into_iter().collect();
        if claims.len() < count {
            let hint = "a token must match every claim; create a separate robot for each value";
            return Err(Failure::usage("the same claim is specified twice", hint));
        }
        Some(Federation { issuer, audience: audience.unwrap_or_default(), claims })
    } else {
        stored.and_then(stored_federation)
    };
    if let Some(login) = federation {
        let service =
            set_principal(&endpoints, &SetPrincipalRequest { kept: login.encode(), ..request }).await?.service;
        let Federation { issuer, audience, .. } = login;
        let audience = if audience.is_empty() { service } else { audience };
        if output.json {
            return print_json(&json!({ "name": name, "issuer": issuer, "audience": audience, "ttl_ms": ttl }));
        }
        outln!("{name} can log in with OIDC tokens from {issuer} for {}", units::duration_ms(ttl));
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
    errln!("this secret for {name} expires in {}; save it now, because it is not shown again", units::duration_ms(ttl));
    if previous_left_ms > 0 {
        errln!("the previous secret expires in {}", units::duration_ms(previous_left_ms));
    }
    if is_new {
        suggest_grant(&name);
    }
    Ok(())
}
