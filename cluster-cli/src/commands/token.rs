//! `token`: manages join tokens and operator enrollment tokens.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use domain::limits::JOIN_TOKEN_USES_MAX;
use domain::{KeyId, RegionName, Role, Token, TokenKind};
use health::cluster::member_options;
use proto::admin::{Invitation, InviteRequest, InviteResponse, ShowTrustRequest, ShowTrustResponse, UninviteRequest};
use ring::rand::{SecureRandom as _, SystemRandom};
use tls::token_id_from_secret;

use crate::client::wire::non_empty;
use crate::cluster::Region;
use crate::options::read_text;
use crate::output::private_file::PrivateFile;
use crate::output::{Json, errln, outln, print_json, shell_word, table, units};
use crate::value_parsers::{duration_ms, host_port, region_name};
use crate::{Client, CommonArgs, Endpoints, Failure, READ, WRITE};

pub(super) const NODE_ADVICE: &str = "add --node HOST:PORT if the new node's peer port is not 7000";

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a join token
    Create(TokenCreate),
    /// List unused join tokens and operator enrollment tokens
    List(CommonArgs),
    /// Revoke an unused token
    Revoke {
        /// Token id from `token list`, or a prefix of the id
        id: String,
        #[command(flatten)]
        endpoints: Endpoints,
    },
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli token create --join --region tokyo
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-…      run on the new machine
  cluster-cli token create --join --region paris --uses 3           one token for three members

Without --uses, the token can be used once. It pins the cluster's CA, so the new node only authenticates to this
cluster. Removing or replacing any node revokes all unused tokens.")]
pub(crate) struct TokenCreate {
    /// Create a token for `cluster-cli join`
    #[arg(long, required = true)]
    join: bool,
    /// Restrict the token to this region. Default: any region
    #[arg(long, value_name = "NAME", value_parser = region_name)]
    region: Option<RegionName>,
    /// Let this many new members of the region join with the token. It then cannot replace a node
    #[arg(long, value_name = "N", requires = "region")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(JOIN_TOKEN_USES_MAX)))]
    uses: Option<u32>,
    /// Time until the token expires
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration_ms)]
    ttl: u64,
    /// Write the token to this file, with mode 0600, instead of printing it. Replaces the file atomically
    #[arg(long = "output", value_name = "FILE")]
    output_file: Option<PathBuf>,
    /// Peer address of the new node, to include in the printed join command
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    node: Option<String>,
    /// Do not print the join command and other advice on standard error
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    common: CommonArgs,
}

// The options that pass a join token. It is parsed after clap, whose errors would echo it.
#[derive(Args, Clone, Debug)]
pub(crate) struct JoinToken {
    /// Join token. Required to join, unless the cluster runs without mTLS
    #[arg(long, value_name = "TOKEN", env = "LONGSHORE_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Read the join token from this file. Takes precedence over --token
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl JoinToken {
    pub(crate) fn read(self) -> Result<Option<Token>, Failure> {
        let hint = "create a token with `cluster-cli token create --join`";
        let (text, source) = match (self.token_file, self.token) {
            (Some(file), _) if Token::parse(TokenKind::Join, &file.to_string_lossy()).is_ok() => {
                return Err(Failure::usage("--token-file needs a path, but was given a token", "pass it with --token"));
            }
            (Some(file), _) => {
                let text = read_text(&file).map_err(|failure| Failure::usage(failure.message, hint))?;
                (text, file.display().to_string())
            }
            (None, Some(text)) => (text, "--token".to_owned()),
            (None, None) => return Ok(None),
        };
        let parsed = Token::parse(TokenKind::Join, text.trim());
        parsed.map(Some).map_err(|error| Failure::usage(format!("invalid token in {source}: {error}"), hint))
    }
}

pub(crate) async fn run(command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(options) => create_token(options).await,
        TokenCommand::List(options) => list_tokens(options).await,
        TokenCommand::Revoke { id, endpoints } => revoke_token(id, endpoints).await,
    }
}

async fn create_token(options: TokenCreate) -> Result<(), Failure> {
    let TokenCreate { join: _, region, uses, ttl, output_file, node, quiet, common } = options;
    let CommonArgs { endpoints, output } = common;
    let file = output_file.as_deref().map(PrivateFile::prepare).transpose()?;
    let region = region.map(|region| region.to_string()).unwrap_or_default();
    let (token, address) = issue_token(&endpoints, None, &region, Duration::from_millis(ttl), uses).await?;
    let token = token.reveal();
    file.map(|file| file.write(format!("{token}\n").as_bytes())).transpose()?;
    let (field, value) = match &output_file {
        Some(path) => ("token_file", path.display().to_string()),
        None => ("token", token),
    };
    let regions = endpoints.quiet().cluster().await.map(|cluster| cluster.regions).unwrap_or_default();
    let name = if region.is_empty() { unused_name(&regions, None) } else { region.clone() };
    let member = if uses.is_some() { unused_name(&regions, Some(&region)) } else { next_member(&regions, &name) };
    let target = node.as_deref().map(|node| format!(" --node {}", shell_word(node))).unwrap_or_default();
    let address = shell_word(&address);
    // Standard error ends up in the logs of jobs, so the command has a placeholder.
    let proof =
        if output_file.is_some() { format!("--token-file {}", shell_word(&value)) } else { "--token TOKEN".to_owned() };
    let options = member_options(&name, &member);
    let next = format!("cluster-cli join {address}{target} {options} {proof}");
    if output.json {
        return print_json(&serde_json::json!({ field: value, "ttl_ms": ttl, "uses": uses, "next": next }));
    }
    match output_file {
        Some(_) => errln!("wrote the token to {value}; copy that file to the new machine"),
        None => outln!("{value}"),
    }
    if quiet {
        return Ok(());
    }
    let scope = if region.is_empty() { "any region" } else { &region };
    let limit = uses.map_or("single use".to_owned(), |uses| units::count(u64::from(uses), "use"));
    errln!("join token for {scope}: {limit}, expires in {}", units::duration_ms(ttl));
    let sets_machine_up =
        node.is_none() && regions.iter().filter_map(Region::node).any(|node| !node.dns_name.is_empty());
    errln!("next, on the new machine: {}{next}", if sets_machine_up { "sudo " } else { "" });
    if region.is_empty() {
        errln!("replace {name} with a name of your choice; a region cannot be renamed later");
    }
    if uses.is_some() {
        errln!("give each node its own --member name");
    } else if member != name {
        errln!("to rejoin or replace a member, pass its own name with --member");
    }
    if node.is_none() && !sets_machine_up {
        errln!("{NODE_ADVICE}");
    }
    Ok(())
}

/// In a region with named members, one that waits for a node, or else a new one. A join without `--member` would add a
/// member with the region's name.
fn next_member(regions: &[Region], name: &str) -> String {
    let named = regions.iter().find(|region| region.name == name && region.has_named_members());
    let Some(region) = named else { return name.to_owned() };
    region.members_without_node.first().cloned().unwrap_or_else(|| unused_name(regions, Some(name)))
}

/// A name with which the suggested command works as printed: for a new member of `region`, or else for a new region.
fn unused_name(regions: &[Region], region: Option<&str>) -> String {
    let existing = match region {
        Some(name) => regions.iter().filter(|region| region.name == name).flat_map(Region::members).count(),
        None => regions.len(),
    };
    let stem = region.unwrap_or("region");
    let is_unused = |name: &String| regions.iter().all(|region| region.name != *name && region.member(name).is_none());
    (existing + 1..).map(|number| format!("{stem}-{number}")).find(is_unused).unwrap_or_default()
}

async fn revoke_token(id: String, endpoints: Endpoints) -> Result<(), Failure> {
    let revision = endpoints.call(WRITE, &UninviteRequest { id }, Client::uninvite).await?.revision;
    outln!("token revoked at revision {}", units::thousands(revision));
    Ok(())
}

/// Returns the cluster's operators, OIDC bindings and unused tokens.
pub(crate) async fn fetch_trust(endpoints: &Endpoints) -> Result<ShowTrustResponse, Failure> {
    endpoints.call(READ, &ShowTrustRequest {}, Client::show_trust).await
}

async fn list_tokens(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let trust = fetch_trust(&endpoints).await?;
    let to_json = |token| Json::of(token).null_if_default(&["role", "name", "uses_left"]);
    output.print(&Vec::from_iter(trust.invitations.iter().map(to_json)), |colour| tokens_table(&trust, colour))
}

pub(crate) fn tokens_table(trust: &ShowTrustResponse, colour: bool) -> String {
    let empty = "no active tokens";
    let row = |token: &Invitation| {
        let purpose = match (token.role.as_str(), token.name.as_str(), token.uses_left) {
            (_, "", _) => "any node".to_owned(),
            ("", region, 0) => format!("a node in {region}"),
            ("", region, uses) => format!("{} in {region}", units::count(u64::from(uses), "new member")),
            (role, name, _) => format!("{name} ({role})"),
        };
        let remaining = units::duration_ms(token.left_ms);
        vec![short_id(&token.id).into(), purpose.into(), remaining.into(), token.by.clone().into()]
    };
    table::render_or(empty, &["ID", "FOR", "EXPIRES IN", "CREATED BY"], trust.invitations.iter().map(row), colour)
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
    uses: Option<u32>,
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
        uses: uses.unwrap_or(0),
    };
    let InviteResponse { authority: ca_key, peer_address, .. } =
        endpoints.call(WRITE, &request, Client::invite).await?;
    let address = non_empty(peer_address).unwrap_or_else(|| "ADDRESS".to_owned());
    Ok((Token { ca_key_id: parse_ca_key_id(&ca_key)?, ..token }, address))
}

pub(crate) fn parse_ca_key_id(bytes: &[u8]) -> Result<KeyId, Failure> {
    KeyId::from_slice(bytes).ok_or_else(|| Failure::failed("the node's response contains no valid CA key id", ""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster_with_siblings;

    #[test]
    fn suggested_join_names_a_member_in_a_region_with_siblings() {
        let mut regions = cluster_with_siblings().regions;
        assert_eq!(next_member(&regions, "tokyo"), "tokyo");
        assert_eq!(next_member(&regions, "oslo"), "oslo");
        assert_eq!(next_member(&regions, "paris"), "paris-4");
        regions[0].members_without_node.push("paris-b".to_owned());
        assert_eq!(next_member(&regions, "paris"), "paris-b");
    }
}
