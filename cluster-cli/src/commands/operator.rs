//! `operator` and `recover-admin`: manage the cluster's administrators.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use credentials::Federation;
use domain::token::OidcLoginToken;
use domain::{KeyId, Role};
use itertools::Itertools as _;
use proto::admin::{AppointRequest, Appointment, Operator, RemoveOperatorRequest, ShowTrustResponse, UninviteRequest};
use serde_json::json;
use tls::token_id_from_secret;

use crate::commands::token::{fetch_trust, issue_token, new_secret, parse_ca_key_id, short_id};
use crate::failure::describe_io_error;
use crate::output::{Json, errln, outln, print_json, table, units};
use crate::value_parsers::{claim, duration_ms};
use crate::{Client, CommonArgs, Endpoints, Exit, Failure, Output, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    /// Create an enrollment token for a new operator
    Invite(OperatorInvite),
    /// Add an operator who logs in through an OIDC identity provider (SSO)
    Bind(OperatorBind),
    /// List operators
    List(CommonArgs),
    /// Remove an operator and revoke all their keys
    Remove {
        /// Operator name
        name: String,
        #[command(flatten)]
        endpoints: Endpoints,
    },
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli operator invite ada --role operate
  cluster-cli login 10.1.0.4:7000 lso1-…             ada logs in with the printed token

Roles:
  view     read-only access
  operate  also manage policies, cordons, tags and anti-entropy runs
  own      also manage regions, nodes and operators, and take backups")]
pub(crate) struct OperatorInvite {
    /// Operator name (letters, digits and . _ - @)
    name: String,
    /// Operator role: view, operate or own
    #[arg(long, value_name = "ROLE", default_value = "view", value_parser = role)]
    role: Role,
    /// Time until the enrollment token expires
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration_ms)]
    ttl: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli operator bind ada --role operate --issuer https://id.example.com --client-id longshore \\
      --claim email=ada@example.com
  cluster-cli login 10.1.0.4:7000 lsp1-…             ada logs in with the printed token
  cluster-cli login 10.1.0.4:7000                    later logins need no token

Register cluster-cli with your identity provider as a public client, and enable the device flow (RFC 8628).
Choose claims that uniquely identify the operator. Each login is valid for 12 hours.")]
pub(crate) struct OperatorBind {
    /// Operator name (letters, digits and . _ - @)
    name: String,
    /// Operator role: view, operate or own
    #[arg(long, value_name = "ROLE", default_value = "view", value_parser = role)]
    role: Role,
    /// Issuer URL of the identity provider
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// OIDC client id of cluster-cli. ID tokens must have this audience
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// Claim that the ID token must match exactly (repeatable)
    #[arg(long = "claim", value_name = "NAME=VALUE", required = true, value_parser = claim)]
    claims: Vec<(String, String)>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sudo cluster-cli recover-admin ada --socket /var/lib/longshore/admin.sock
  cluster-cli login 10.1.0.4:7000 lso1-…             ada logs in from her own machine

Run this command as root or as the user that runs the node. The audit log records it as an enrollment token created by
`local`. Lost keys remain valid. If they could be exposed, revoke them first:

  sudo cluster-cli operator remove NAME --endpoint unix:/var/lib/longshore/admin.sock")]
pub(crate) struct RecoverAdmin {
    /// Name of the new owner (letters, digits and . _ - @)
    name: String,
    /// Path to the node's admin socket: `peer.socket` if configured, otherwise `admin.sock` in the data directory
    #[arg(long, value_name = "FILE")]
    socket: PathBuf,
    #[command(flatten)]
    output: Output,
}

fn role(text: &str) -> Result<Role, String> {
    Role::parse(text).ok_or_else(|| "expected view, operate or own".to_owned())
}

pub(crate) async fn run(command: OperatorCommand) -> Result<(), Failure> {
    match command {
        OperatorCommand::Invite(options) => invite_operator(options).await,
        OperatorCommand::Bind(options) => bind_oidc_operator(options).await,
        OperatorCommand::List(options) => list_operators(options).await,
        OperatorCommand::Remove { name, endpoints } => remove_operator(name, endpoints).await,
    }
}

async fn invite_operator(OperatorInvite { name, role, ttl, common }: OperatorInvite) -> Result<(), Failure> {
    let operator = Some((name.as_str(), role));
    let (token, member) = issue_token(&common.endpoints, operator, "", Duration::from_millis(ttl), None).await?;
    let token = token.reveal();
    if common.output.json {
        return print_json(&json!({ "token": token, "ttl_ms": ttl }));
    }
    outln!("{token}");
    errln!("enrollment token for {name}: single use, expires in {}", units::duration_ms(ttl));
    errln!("next, on their machine: cluster-cli login {member} TOKEN");
    Ok(())
}

pub(crate) async fn recover_admin(options: RecoverAdmin) -> Result<(), Failure> {
    const TTL_MS: u64 = 60 * 60 * 1000;
    let RecoverAdmin { name, socket, output } = options;
    let socket = socket.canonicalize().map_err(|error| {
        let message = format!("cannot access {}: {}", socket.display(), describe_io_error(&error));
        Failure::usage(message, "run this command on the host of a running node, as the node's user or as root")
    })?;
    let endpoints = Endpoints::new(vec![format!("unix:{}", socket.display())]);
    let common = CommonArgs { endpoints, output };
    invite_operator(OperatorInvite { name, role: Role::Own, ttl: TTL_MS, common }).await
}

async fn bind_oidc_operator(options: OperatorBind) -> Result<(), Failure> {
    let OperatorBind { name, role, issuer, client_id: client, claims, common } = options;
    let login = Federation { issuer, audience: client.clone(), claims: claims.into_iter().collect() };
    let secret = new_secret()?;
    let mut login_token =
        OidcLoginToken { ca_key_id: KeyId::default(), secret, name, client, issuer: login.issuer.clone() };
    // Check that the printed token can be parsed back before changing anything in the cluster.
    if OidcLoginToken::parse(&login_token.reveal()).is_none() {
        let message = "the name, client id or issuer URL contains invalid characters";
        return Err(Failure::usage(message, "use an issuer URL such as https://id.example.com/realms/staff"));
    }
    // At login, the operator needs `secret` as well as the OIDC identity.
    let pass = token_id_from_secret(&secret).as_bytes().to_vec().into();
    let request = AppointRequest { name: login_token.name.clone(), role: role.to_string(), kept: login.encode(), pass };
    let response = common.endpoints.call(WRITE, &request, Client::appoint).await?;
    login_token.ca_key_id = parse_ca_key_id(&response.authority)?;
    let token = login_token.reveal();
    if common.output.json {
        return print_json(&json!({ "token": token }));
    }
    outln!("{token}");
    errln!(
        "reusable login token for {} (role: {role}); each login also requires authentication with {}",
        login_token.name,
        login.issuer
    );
    errln!("next, on their machine: cluster-cli login NODE TOKEN");
    Ok(())
}

async fn list_operators(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let trust = fetch_trust(&endpoints).await?;
    let entries = trust.operators.iter().map(Json::of).chain(trust.appointments.iter().map(Json::of));
    output.print(&entries.collect_vec(), |colour| operators_table(&trust, colour))
}

fn operators_table(trust: &ShowTrustResponse, colour: bool) -> String {
    if !trust.has_certificates {
        return "this cluster has no certificates (mTLS is off): \
                any client that can reach a peer port has full control\n"
            .to_owned();
    }
    let row = |Operator { name, role, key, at_ms, by, left_ms }: &Operator| {
        let (since, remaining) = (units::timestamp(*at_ms), left_ms.map(units::duration_ms).unwrap_or_default());
        vec![name.into(), role.into(), short_id(key).into(), since.into(), remaining.into(), by.into()]
    };
    let binding_row = |Appointment { name, role, issuer, at_ms, by }: &Appointment| {
        vec![name.into(), role.into(), issuer.into(), units::timestamp(*at_ms).into(), by.into()]
    };
    let heading = ["NAME", "ROLE", "KEY", "SINCE", "EXPIRES IN", "ADDED BY"];
    let binding_heading = ["NAME", "ROLE", "ISSUER URL", "SINCE", "ADDED BY"];
    table::render(&heading, trust.operators.iter().map(row), colour)
        + &table::section(&binding_heading, trust.appointments.iter().map(binding_row), colour)
}

async fn remove_operator(name: String, endpoints: Endpoints) -> Result<(), Failure> {
    let request = RemoveOperatorRequest { name: name.clone() };
    let revision = match endpoints.call(WRITE, &request, Client::remove_operator).await {
        Err(refusal) if refusal.exit == Exit::Refused => return revoke_invitations(&endpoints, &name, refusal).await,
        result => result?.revision,
    };
    outln!("operator {name} removed at revision {}", units::thousands(revision));
    let remaining = fetch_trust(&endpoints).await.map(|trust| operators_added_by(&trust, &name)).unwrap_or_default();
    if !remaining.is_empty() {
        errln!(
            "operators added by {name} still have access: {}; to remove them: cluster-cli operator remove NAME",
            remaining.join(", ")
        );
    }
    Ok(())
}

/// Revokes the tokens of an operator who was invited but has not enrolled. Fails with `refusal` for any other name.
async fn revoke_invitations(endpoints: &Endpoints, name: &str, refusal: Failure) -> Result<(), Failure> {
    let ShowTrustResponse { operators, appointments, mut invitations, .. } = fetch_trust(endpoints).await?;
    invitations.retain(|token| !token.role.is_empty() && !token.name.is_empty() && token.name == name);
    let is_operator = operators.iter().any(|key| key.name == name) || appointments.iter().any(|oidc| oidc.name == name);
    if is_operator || invitations.is_empty() {
        return Err(refusal);
    }
    for token in invitations {
        let revision = endpoints.call(WRITE, &UninviteRequest { id: token.id }, Client::uninvite).await?.revision;
        outln!("enrollment token for {name} revoked at revision {}", units::thousands(revision));
    }
    Ok(())
}

/// Returns the names and roles of the operators that `by` added.
fn operators_added_by(trust: &ShowTrustResponse, by: &str) -> Vec<String> {
    let keys = trust.operators.iter().map(|operator| (&operator.name, &operator.role, &operator.by));
    let all = keys.chain(trust.appointments.iter().map(|operator| (&operator.name, &operator.role, &operator.by)));
    let added = all.filter(|(_, _, added_by)| *added_by == by);
    added.map(|(name, role, _)| format!("{name} ({role})")).sorted().dedup().collect()
}

#[cfg(test)]
mod tests {

    use proto::admin::Invitation;

    use super::*;
    use crate::commands::token::tokens_table;

    #[test]
    fn renders_token_and_operator_tables() {
        let token = |role: Option<&str>, name: Option<&str>| Invitation {
            id: "0123456789abcdef".to_owned(),
            role: role.unwrap_or_default().to_owned(),
            name: name.unwrap_or_default().to_owned(),
            left_ms: 3_000_000,
            by: "ada".to_owned(),
            uses_left: 0,
        };
        let operator = Operator {
            name: "ada".to_owned(),
            role: "own".to_owned(),
            key: "fedcba9876543210".to_owned(),
            at_ms: 1_763_757_296_000,
            by: "grace".to_owned(),
            left_ms: None,
        };
        let binding = Appointment {
            name: "bob".to_owned(),
            role: "view".to_owned(),
            issuer: "https://id.example.com".to_owned(),
            at_ms: 1_763_757_296_000,
            by: "ada".to_owned(),
        };
        let tokens = vec![token(None, None), token(None, Some("tokyo")), token(Some("view"), Some("bob"))];
        let mut trust = ShowTrustResponse {
            has_certificates: true,
            operators: vec![operator],
            appointments: vec![binding],
            invitations: tokens,
            believed: None,
        };
        let expected = "  \
  ID            FOR              EXPIRES IN  CREATED BY
  0123456789ab  any node         50 min      ada
  0123456789ab  a node in tokyo  50 min      ada
  0123456789ab  bob (view)       50 min      ada
";
        assert_eq!(tokens_table(&trust, false), expected);
        let output = operators_table(&trust, false);
        assert!(output.contains("ada   own   fedcba987654  2025-11-21 20:34:56              grace"), "{output}");
        assert!(output.contains("bob   view  https://id.example.com  2025-11-21 20:34:56  ada"), "{output}");
        trust.has_certificates = false;
        assert!(operators_table(&trust, false).contains("no certificates"));
    }
}
