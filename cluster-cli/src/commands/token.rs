//! `token`: manages join tokens and operator enrollment tokens.

use std::time::Duration;

use clap::{Args, Subcommand};
use domain::{KeyId, RegionName, Role, Token, TokenKind};
use proto::admin::{InviteRequest, InviteResponse, UninviteRequest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::Serialize;
use tls::token_id_from_secret;

use crate::client::operators::{OperatorOverview, PendingToken, operator_overview};
use crate::client::wire::non_empty;
use crate::client::{Client, Endpoints, WRITE};
use crate::failure::Failure;
use crate::options::{CommonArgs, Output};
use crate::output::{errln, outln, print_json, table, units};
use crate::value_parsers::{duration_ms, region_name};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a single-use join token
    Create(TokenCreate),
    /// List unused join tokens and operator enrollment tokens
    List(CommonArgs),
    /// Revoke an unused token
    Revoke(TokenRevoke),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli token create --join --region tokyo
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-…      run on the new machine

The token can be used once. It pins the cluster's CA, so the new node only authenticates to this cluster. Removing or
replacing any node revokes all unused tokens.")]
pub(crate) struct TokenCreate {
    /// Create a token for `cluster-cli join`
    #[arg(long, required = true)]
    join: bool,
    /// Restrict the token to this region. Default: any region
    #[arg(long, value_name = "NAME", value_parser = region_name)]
    region: Option<RegionName>,
    /// Time until the token expires
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration_ms)]
    ttl: u64,
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(flatten)]
    output: Output,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TokenRevoke {
    /// Token id from `token list`, or a prefix of the id
    #[arg(value_name = "ID")]
    id: String,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn run(command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(options) => create_token(options).await,
        TokenCommand::List(options) => list_tokens(options).await,
        TokenCommand::Revoke(options) => revoke_token(options).await,
    }
}

/// JSON output for a new join or enrollment token.
#[derive(Serialize)]
pub(crate) struct TokenOutput {
    pub(crate) token: String,
    pub(crate) ttl_ms: u64,
}

async fn create_token(TokenCreate { join: _, region, ttl, endpoints, output }: TokenCreate) -> Result<(), Failure> {
    let region = region.map(|region| region.to_string()).unwrap_or_default();
    let (token, member) = issue_token(&endpoints, None, &region, Duration::from_millis(ttl)).await?;
    let token = token.reveal();
    if output.json {
        return print_json(&TokenOutput { token, ttl_ms: ttl });
    }
    outln!("{token}");
    let description =
        if region.is_empty() { "join token for any region".to_owned() } else { format!("join token for {region}") };
    errln!("{description}: single use, expires in {}", units::duration_ms(ttl));
    let region = if region.is_empty() { "REGION" } else { &region };
    errln!("next, on the new machine: cluster-cli join {member} --region {region} --token TOKEN");
    errln!("add --node HOST:PORT unless the new node listens on 127.0.0.1:7000");
    Ok(())
}

async fn revoke_token(TokenRevoke { id, endpoints }: TokenRevoke) -> Result<(), Failure> {
    let revision = endpoints.call(WRITE, &UninviteRequest { id }, Client::uninvite).await?.revision;
    outln!("token revoked at revision {}", units::thousands(revision));
    Ok(())
}

async fn list_tokens(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let trust = operator_overview(&endpoints).await?;
    output.print(&trust.invitations, |colour| tokens_table(&trust, colour))
}

pub(crate) fn tokens_table(trust: &OperatorOverview, colour: bool) -> String {
    if trust.invitations.is_empty() {
        return "no active tokens\n".to_owned();
    }
    let row = |token: &PendingToken| {
        let purpose = match (&token.role, &token.name) {
            (Some(role), Some(name)) => format!("{name} ({role})"),
            (None, Some(region)) => format!("a node in {region}"),
            (_, None) => "any node".to_owned(),
        };
        let remaining = units::duration_ms(token.left_ms);
        vec![short_id(&token.id).into(), purpose.into(), remaining.into(), token.by.clone().into()]
    };
    table::render(&["ID", "FOR", "EXPIRES IN", "CREATED BY"], trust.invitations.iter().map(row), colour)
}

/// Abbreviates an id for display.
pub(crate) fn short_id(id: &str) -> String {
    id.chars().take(12).collect()
}

pub(crate) fn new_secret() -> Result<[u8; 32], Failure> {
    let mut secret = [0; 32];
    let random = SystemRandom::new().fill(&mut secret);
    let hint = "check that /dev/urandom is readable";
    random.map_err(|_| Failure::failed("the system random number generator failed", hint))?;
    Ok(secret)
}

/// Creates an enrollment token if `operator` is given, or else a join token for `region` (empty means any region).
/// Also returns the address of a node that accepts it. The secret is generated here and never sent to the cluster.
pub(crate) async fn issue_token(
    endpoints: &Endpoints,
    operator: Option<(&str, Role)>,
    region: &str,
    ttl: Duration,
) -> Result<(Token, String), Failure> {
    let secret = new_secret()?;
    let kind = if operator.is_some() { TokenKind::Login } else { TokenKind::Join };
    let token = Token { kind, ca_key_id: KeyId::default(), secret };
    let (name, role) = operator.map_or((region, String::new()), |(name, role)| (name, role.to_string()));
    let request = InviteRequest {
        invitation: token_id_from_secret(&token.secret).as_bytes().to_vec().into(),
        ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        role,
        name: name.to_owned(),
    };
    let InviteResponse { authority: ca_key, peer_address, .. } =
        endpoints.call(WRITE, &request, Client::invite).await?;
    let member = non_empty(peer_address).unwrap_or_else(|| "MEMBER".to_owned());
    Ok((Token { ca_key_id: parse_ca_key_id(&ca_key)?, ..token }, member))
}

pub(crate) fn parse_ca_key_id(bytes: &[u8]) -> Result<KeyId, Failure> {
    KeyId::from_slice(bytes).ok_or_else(|| Failure::failed("the node's response contains no valid CA key id", ""))
}
