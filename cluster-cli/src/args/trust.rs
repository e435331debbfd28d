//! Tokens, operators and logging in.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use domain::token::Pass;
use domain::{RegionName, Role, Token, TokenKind};

use super::access::claim;
use super::values::{duration_ms, host_port, region_name};
use super::{EndpointList, Output};

pub(super) const ROTATE_KEYS: &str = "\
Each node keeps its own key. So this does not shut out somebody who has a copy of a node's file `keys`: they count as that node, and are
given the new secrets too. Replace that node, which replaces these secrets as well:

  cluster-cli token create --join --region tokyo
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-… --replace 3";

#[derive(Debug, Subcommand)]
pub(crate) enum TokenVerb {
    /// Let a node join the cluster, once
    Create(TokenCreate),
    /// Show the invitations that are open
    List(TrustList),
    /// Take an invitation back
    Revoke(TokenRevoke),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli token create --join --region tokyo
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-…      on the new machine

The token names the cluster: the new node shows it to nobody else. It serves once. When a node is taken out or replaced all tokens end
that were not used yet.")]
pub(crate) struct TokenCreate {
    /// For a node that joins
    #[arg(long, required = true)]
    pub(crate) join: bool,
    /// The region that it may join. Default: any
    #[arg(long, value_name = "NAME", value_parser = region_name)]
    pub(crate) region: Option<RegionName>,
    /// For how long
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration_ms)]
    pub(crate) ttl: u64,
    #[command(flatten)]
    pub(crate) endpoints: EndpointList,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TrustList {
    #[command(flatten)]
    pub(crate) endpoints: EndpointList,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TokenRevoke {
    /// The invitation, or how its id begins
    #[arg(value_name = "ID")]
    pub(crate) id: String,
    #[command(flatten)]
    pub(crate) endpoints: EndpointList,
}

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorVerb {
    /// Let somebody operate the cluster
    #[command(visible_alias = "create")]
    Invite(OperatorInvite),
    /// Let somebody operate the cluster whenever your identity provider says who they are
    Appoint(OperatorAppoint),
    /// Show who operates the cluster
    List(TrustList),
    /// Take all keys of an operator out: they count for nothing from then on
    Remove(OperatorRemove),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli operator invite ada --role operate
  cluster-cli login 10.1.0.4:7000 lso1-…                            what ada runs then

view     looks
operate  looks after what runs: policies, cordons, tags, comparisons
own      decides who belongs to the cluster: regions, nodes and operators, and takes backups")]
pub(crate) struct OperatorInvite {
    /// Their name: letters, digits and . _ - @
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// What they may do: view, operate or own
    #[arg(long, value_name = "ROLE", default_value = "view", value_parser = role)]
    pub(crate) role: Role,
    /// For how long they may log in
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration_ms)]
    pub(crate) ttl: u64,
    #[command(flatten)]
    pub(crate) endpoints: EndpointList,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli operator appoint ada --role operate --issuer https://id.example.com --client-id longshore --claim email=ada@example.com
  cluster-cli login 10.1.0.4:7000 lsp1-…                            what ada runs then
  cluster-cli login 10.1.0.4:7000                                   and each day after that

The identity provider has to speak OpenID Connect, and know this tool as a public client that may use the device flow (RFC 8628). Name
claims that only they have. A login is good for 12 hours.")]
pub(crate) struct OperatorAppoint {
    /// Their name: letters, digits and . _ - @
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// What they may do: view, operate or own
    #[arg(long, value_name = "ROLE", default_value = "view", value_parser = role)]
    pub(crate) role: Role,
    /// The identity provider
    #[arg(long, value_name = "URL")]
    pub(crate) issuer: String,
    /// What the provider calls this tool: its tokens have to be for it
    #[arg(long, value_name = "ID")]
    pub(crate) client_id: String,
    /// What a token has to say, exactly; repeat it for more
    #[arg(long = "claim", value_name = "NAME=VALUE", required = true, value_parser = claim)]
    pub(crate) claims: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) endpoints: EndpointList,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct OperatorRemove {
    /// Their name
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) endpoints: EndpointList,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli login 10.1.0.4:7000 lso1-…
  cluster-cli login 10.1.0.4:7000                                   again, where your identity provider lets you in

The key stays on this machine, in ~/.config/longshore (or LONGSHORE_HOME); the cluster learns its public half.")]
pub(crate) struct Login {
    /// Peer door of any node of the cluster
    #[arg(value_name = "NODE", value_parser = host_port)]
    pub(crate) member: String,
    /// What `operator invite` or `operator appoint` printed. Default: how you logged in before
    #[arg(value_name = "TOKEN", value_parser = login_token)]
    pub(crate) token: Option<By>,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sudo cluster-cli recover-admin ada --socket /var/lib/longshore/admin.sock
  cluster-cli login 10.1.0.4:7000 lso1-…                            what ada runs then, on her own machine

The socket obeys the user whom the node runs as, and root. `cluster-cli audit` shows it as an invitation by `local`. Keys that were lost
count on: if somebody may find them, run `cluster-cli operator remove NAME` at the same socket first.")]
pub(crate) struct RecoverAdmin {
    /// Name of the new owner: letters, digits and . _ - @
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// The node's socket: `admin.sock` in its data directory, unless `peer.socket` names another
    #[arg(long, value_name = "FILE")]
    pub(crate) socket: PathBuf,
    #[command(flatten)]
    pub(crate) output: Output,
}

fn role(text: &str) -> Result<Role, String> {
    Role::parse(text).ok_or_else(|| "write view, operate or own".to_owned())
}

/// By what somebody logs in.
#[derive(Clone, Debug)]
pub(crate) enum By {
    Invitation(Token),
    Issuer(Pass),
}

fn login_token(text: &str) -> Result<By, String> {
    match Pass::parse(text) {
        Some(pass) => Ok(By::Issuer(pass)),
        None => Token::parse(TokenKind::Login, text).map(By::Invitation).map_err(|error| error.to_string()),
    }
}

pub(super) fn join_token(text: &str) -> Result<Token, String> {
    Token::parse(TokenKind::Join, text).map_err(|error| error.to_string())
}
