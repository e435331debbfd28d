//! `robot issuer`: decides which OIDC issuers teams may use for their CI identities.

use clap::{Args, Subcommand};
use proto::admin::{ApproveIssuerRequest, ApprovedIssuer, ListApprovedIssuersRequest};

use crate::commands::listing;
use crate::output::{outln, table, units, warn};
use crate::{Client, CommonArgs, Endpoints, Failure, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum IssuerCommand {
    /// List the approved identity providers
    List(CommonArgs),
    /// Let the teams under a prefix create robots that log in with an identity provider's ID tokens
    #[command(after_help = "\
Examples:
  cluster-cli robot issuer approve https://token.actions.githubusercontent.com /      for all namespaces
  cluster-cli robot issuer approve https://gitlab.example.com payments

Every node fetches the identity provider's keys from that address.")]
    Approve(Approval),
    /// Revoke an approval. The team robots that rely on it can no longer log in
    Revoke(Approval),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Approval {
    /// The https:// issuer URL, exactly as in the `iss` claim of the ID tokens
    url: String,
    /// Namespace, including those under it, or / for all namespaces
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: String,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn run(command: IssuerCommand) -> Result<(), Failure> {
    match command {
        IssuerCommand::List(options) => list(options).await,
        IssuerCommand::Approve(approval) => set(approval, true).await,
        IssuerCommand::Revoke(approval) => set(approval, false).await,
    }
}

async fn fetch(endpoints: &Endpoints) -> Result<Vec<ApprovedIssuer>, Failure> {
    Ok(endpoints.call(READ, &ListApprovedIssuersRequest {}, Client::list_approved_issuers).await?.issuers)
}

async fn list(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let issuers = fetch(&endpoints).await?;
    output.print_each(&issuers, |colour| {
        let empty = "no identity providers found; approve one with `cluster-cli robot issuer approve URL PREFIX`";
        let row = |issuer: &ApprovedIssuer| {
            let prefix = if issuer.prefix.is_empty() { "(all)" } else { &issuer.prefix };
            vec![(&issuer.url).into(), prefix.into()]
        };
        table::render_or(empty, &["ISSUER URL", "PREFIX"], issuers.iter().map(row), colour)
    })
}

async fn set(Approval { url, prefix, endpoints }: Approval, is_approved: bool) -> Result<(), Failure> {
    let scope = if prefix.is_empty() { "all namespaces".to_owned() } else { prefix.clone() };
    if !is_approved && !fetch(&endpoints).await?.iter().any(|issuer| issuer.url == url && issuer.prefix == prefix) {
        let hint = "run `cluster-cli robot issuer list` to list the approvals";
        return Err(Failure::usage(format!("{url} has no approval for {scope}"), hint));
    }
    let request = ApproveIssuerRequest { url, prefix, is_approved };
    let response = endpoints.call(WRITE, &request, Client::approve_issuer).await?;
    warn(&response.warnings);
    let outcome = if is_approved { "granted" } else { "withdrawn" };
    outln!("approval of {} for {scope} {outcome} at revision {}", request.url, units::thousands(response.revision));
    Ok(())
}
