//! `signer`: manages the keys and keyless identities whose signatures gates accept.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use domain::Rejection;
use itertools::Itertools as _;
use policy::gates::{normalize_trust, refuse_private_key};
use proto::admin::{ListSignersRequest, ListSignersResponse, SetSignerRequest, SignerTrust};

use crate::client::omitted;
use crate::commands::listing::{self, ListOptions};
use crate::commands::policies::preview::Review;
use crate::options::read_text;
use crate::output::{Cell, table, units, warn};
use crate::{Client, CommonArgs, Failure, WRITE};

const ADD_HELP: &str = "\
Examples:
  cluster-cli signer create release --key-file cosign.pub
  cluster-cli signer create ci --issuer https://token.actions.githubusercontent.com \\
      --identity 'https://github.com/acme/*'
  cluster-cli signer create staff --issuer https://id.example.com --identity '*@example.com' --trusted-root root.json

A signer has no effect until a gate names it. Nodes never contact Sigstore.";

#[derive(Debug, Subcommand)]
pub(crate) enum SignerCommand {
    /// Add a public key or a keyless identity
    #[command(after_help = ADD_HELP)]
    Create(SignerAdd),
    /// List the signers, and the gates that name them
    List(ListOptions),
    /// Remove a signer. Its signatures stop counting immediately, in every region
    Remove {
        /// The signer's name
        name: String,
        #[command(flatten)]
        review: Review,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("trust").required(true).multiple(true).args(["key", "issuer", "replace"])))]
pub(crate) struct SignerAdd {
    /// The name by which gates refer to it
    name: String,
    /// Public key in PEM format, such as cosign.pub
    #[arg(long = "key-file", value_name = "FILE", allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["issuer", "identity", "trusted_root"])]
    key: Option<PathBuf>,
    /// Exact issuer URL that the signing certificate names
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// URL or email address in that certificate. * matches any text, but not the host, organization or domain
    #[arg(long, value_name = "GLOB")]
    identity: Option<String>,
    /// Sigstore trusted root, as JSON. Default: the built-in root of the public Sigstore instance
    #[arg(long, value_name = "FILE")]
    trusted_root: Option<PathBuf>,
    /// Change an existing signer, and keep the omitted settings. Images must then verify with the new key or identity
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    review: Review,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: SignerCommand) -> Result<(), Failure> {
    match command {
        SignerCommand::Create(options) => add(options).await,
        SignerCommand::List(list) => {
            let request = |after, limit| ListSignersRequest { after, limit, with_trust: false };
            list.print(request, Client::list_signers, render_list).await
        }
        SignerCommand::Remove { name, review, common } => {
            change(SetSignerRequest { name, remove: true, ..SetSignerRequest::default() }, review, common).await
        }
    }
}

fn invalid(rejection: Rejection) -> Failure {
    Failure::usage(rejection.reason, rejection.remedy)
}

/// Empty without a path.
fn read(path: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = path else { return Ok(String::new()) };
    // An error names the path, which could be a key that was passed in place of its file.
    refuse_private_key(&path.to_string_lossy()).map_err(invalid)?;
    read_text(path)
}

async fn add(options: SignerAdd) -> Result<(), Failure> {
    let SignerAdd { name, key, issuer, identity, trusted_root, replace, review, common } = options;
    let trust = SignerTrust {
        key: read(key.as_deref())?,
        issuer: issuer.unwrap_or_default(),
        identity: identity.unwrap_or_default(),
        trusted_root: read(trusted_root.as_deref())?,
    };
    for text in [&trust.key, &trust.issuer, &trust.identity, &trust.trusted_root] {
        refuse_private_key(text).map_err(invalid)?;
    }
    // The node completes and checks a change of some settings.
    let trust = Some(if replace && key.is_none() { trust } else { normalize_trust(&trust).map_err(invalid)? });
    let keep = omitted::settings();
    change(SetSignerRequest { name, trust, replace, keep, ..SetSignerRequest::default() }, review, common).await
}

async fn change(request: SetSignerRequest, review: Review, common: CommonArgs) -> Result<(), Failure> {
    let CommonArgs { endpoints, output } = common;
    let request = SetSignerRequest { dry_run: review.dry_run, ..request };
    let response = endpoints.call(WRITE, &request, Client::set_signer).await?;
    warn(&response.warnings);
    if review.dry_run {
        return output.print(&response, |_| "dry run: nothing was changed\n".to_owned());
    }
    let name = &request.name;
    let revision = units::thousands(response.revision);
    output.print(&response, |_| match &request.trust {
        Some(trust) => {
            let issuer = if trust.issuer.is_empty() { &response.issuer } else { &trust.issuer };
            let identity = if trust.identity.is_empty() { &response.identity } else { &trust.identity };
            let description = describe(&response.fingerprint, issuer, identity);
            format!("signer {name} as of revision {revision}: {description}\n")
        }
        None => format!("signer {name} removed at revision {revision}\n"),
    })
}

fn describe(fingerprint: &str, issuer: &str, identity: &str) -> String {
    if issuer.is_empty() { fingerprint.to_owned() } else { format!("{identity} from {issuer}") }
}

fn render_list(response: &ListSignersResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|signer| {
        let root = match (signer.issuer.is_empty(), signer.has_trusted_root) {
            (true, _) => units::DASH,
            (false, true) => "own",
            (false, false) => "public",
        };
        let gates = signer.gates.iter().map(|prefix| if prefix.is_empty() { "(all)" } else { prefix.as_str() });
        vec![
            Cell::from(&signer.name),
            Cell::from(describe(&signer.fingerprint, &signer.issuer, &signer.identity)),
            Cell::from(root),
            Cell::from(listing::names(&gates.map(str::to_owned).collect_vec(), false)),
            Cell::from(listing::time(signer.changed_at_ms)),
        ]
    });
    let empty = "no signers found; add one with `cluster-cli signer create NAME --key-file cosign.pub`";
    table::render_or(empty, &["NAME", "KEY OR IDENTITY", "ROOT", "GATES", "CHANGED (UTC)"], rows, colour)
}
