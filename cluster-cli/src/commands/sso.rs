//! `sso`: configures single sign-on for registry users.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use proto::admin::change_sso_request::Change;
use proto::admin::{
    AddSsoIssuerRequest, ChangeSsoRequest, LinkSsoUserRequest, ListSsoIssuersRequest, SsoClaim, SsoGroupMapping,
    SsoIssuer,
};
use serde_json::{Map, Value, json};

use crate::client::{older_node, omitted};
use crate::options::{read_ca, read_text, warn_about_secret};
use crate::output::{errln, outln, table, units};
use crate::value_parsers::{claim, duration_ms};
use crate::{Client, CommonArgs, Endpoints, Failure, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum SsoCommand {
    /// List the identity providers, and the claims that they sent at recent logins
    List(CommonArgs),
    /// Let users log in through an OpenID Connect identity provider
    Create(Box<SsoAdd>),
    /// Remove an identity provider and log out its users. Their accounts and grants remain
    Remove {
        /// Name of the identity provider
        name: String,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Replace a user's password with an account at an identity provider, or create the user
    Link {
        #[command(flatten)]
        user: SsoUser,
        /// Name of the identity provider
        #[arg(long, value_name = "NAME")]
        issuer: String,
        /// The account's `sub` claim. A refused login shows it
        #[arg(long, allow_hyphen_values = true)]
        subject: String,
    },
    /// Detach a user from their identity provider, so that they can be given a password
    Unlink(SsoUser),
    /// End all of a user's logins, and suspend their robots until the next login
    Logout(SsoUser),
}

#[derive(Args, Debug)]
pub(crate) struct SsoUser {
    /// User name
    #[arg(value_name = "USER")]
    name: String,
    #[command(flatten)]
    endpoints: Endpoints,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  cluster-cli sso create corp --issuer https://id.example.com --client-id longshore --claim groups=staff")]
pub(crate) struct SsoAdd {
    /// Short name for the identity provider, such as corp
    name: String,
    /// Issuer URL, exactly as in its ID tokens
    #[arg(long, value_name = "URL", required_unless_present = "replace")]
    issuer: Option<String>,
    /// Client id registered at the identity provider
    #[arg(long, value_name = "ID", required_unless_present = "replace")]
    client_id: Option<String>,
    /// File with the client secret. Omit for a public client
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// PEM file with the identity provider's private CA
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Who may log in. Repeatable: a user needs one value of each claim
    #[arg(long = "claim", value_name = "NAME=VALUE", value_parser = claim)]
    #[arg(required_unless_present_any = ["allow_anyone", "replace"])]
    require_claim: Vec<(String, String)>,
    /// Let anyone with an account at the identity provider log in
    #[arg(long, conflicts_with = "require_claim")]
    allow_anyone: bool,
    /// Put users whose groups claim has VALUE into GROUP. Repeatable
    #[arg(long, value_name = "VALUE=GROUP", value_parser = group_mapping)]
    map_group: Vec<SsoGroupMapping>,
    /// Claim that names a new user
    #[arg(long, value_name = "CLAIM", default_value = "preferred_username")]
    username_claim: String,
    /// Claim that lists a user's groups
    #[arg(long, value_name = "CLAIM", default_value = "groups")]
    groups_claim: String,
    /// Additional scope to request. Repeatable
    #[arg(long)]
    scope: Vec<String>,
    /// Request only openid and each --scope, and no other scope that the identity provider offers
    #[arg(long)]
    exact_scopes: bool,
    /// Name on the login page. Default: NAME
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// How long a login lasts before the identity provider is asked again
    #[arg(long, value_name = "DURATION", value_parser = duration_ms, default_value = "12h")]
    login_ttl: u64,
    /// How long a user's robots work after the user's last login
    #[arg(long, value_name = "DURATION", value_parser = duration_ms, default_value = "30d")]
    robot_grace: u64,
    /// Change an existing identity provider. Omitted settings are kept, but a new --issuer drops the client secret, the
    /// CA and --allow-anyone
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// Splits at the last `=`, because LDAP names contain that character.
fn group_mapping(text: &str) -> Result<SsoGroupMapping, String> {
    let (value, group) = text.rsplit_once('=').ok_or("expected VALUE=GROUP, such as engineering=dev")?;
    Ok(SsoGroupMapping { claim_value: value.to_owned(), group: group.trim_start_matches('@').to_owned() })
}

pub(crate) async fn run(command: SsoCommand) -> Result<(), Failure> {
    let (result, endpoints, change) = match command {
        SsoCommand::List(options) => return list(options).await,
        SsoCommand::Create(options) => (
            format!("identity provider {} saved", options.name),
            options.endpoints.clone(),
            Change::Add(add_request(*options)?),
        ),
        SsoCommand::Remove { name, endpoints } => {
            (format!("identity provider {name} removed and its users logged out"), endpoints, Change::Remove(name))
        }
        SsoCommand::Link { user: SsoUser { name, endpoints }, issuer, subject } => (
            format!("{name} linked to {issuer}"),
            endpoints,
            Change::Link(LinkSsoUserRequest { name, issuer, subject }),
        ),
        SsoCommand::Unlink(SsoUser { name, endpoints }) => {
            (format!("{name} unlinked"), endpoints, Change::Unlink(name))
        }
        SsoCommand::Logout(SsoUser { name, endpoints }) => {
            (format!("{name} logged out"), endpoints, Change::LogOut(name))
        }
    };
    let replaced = match &change {
        Change::Add(request) if request.replace => request.issuer.as_ref().map(|issuer| issuer.name.clone()),
        _ => None,
    };
    let before = read_settings(&endpoints, replaced.as_deref()).await?;
    let send = async |client: &Client, request| {
        if replaced.is_some() {
            older_node::require_kept_settings(client).await?;
        }
        client.change_sso(request).await
    };
    let response = endpoints.call(WRITE, &ChangeSsoRequest { change: Some(change) }, send).await?;
    // The change has been made, so a failed read only costs this report.
    let after = read_settings(&endpoints, replaced.as_deref()).await.unwrap_or_default();
    for (key, new) in &after {
        if let Some(old) = before.get(key).filter(|old| *old != new) {
            errln!("changed {key}: {old} -> {new}");
        }
    }
    outln!("{result} at revision {}", units::thousands(response.revision));
    if !response.redirect_uris.is_empty() {
        outln!("register these redirect URIs at the identity provider, and one for any other name that browsers use:");
    }
    for uri in response.redirect_uris {
        outln!("  {uri}");
    }
    for warning in response.warnings {
        errln!("warning: {warning}");
    }
    Ok(())
}

/// Empty unless an identity provider has this name.
async fn read_settings(endpoints: &Endpoints, name: Option<&str>) -> Result<Map<String, Value>, Failure> {
    let Some(name) = name else { return Ok(Map::new()) };
    let all = endpoints.call(READ, &ListSsoIssuersRequest {}, Client::list_sso_issuers).await?.issuers;
    let issuer = all.into_iter().find(|issuer| issuer.name == name);
    let settings = json!(issuer.map(|issuer| SsoIssuer { users: 0, recent_logins: Vec::new(), ..issuer }));
    Ok(settings.as_object().cloned().unwrap_or_default())
}

fn add_request(options: SsoAdd) -> Result<AddSsoIssuerRequest, Failure> {
    let secret = options.client_secret_file.as_deref().map(read_text).transpose()?;
    let secret = secret.as_deref().map(domain::text::first_line);
    if secret == Some("") {
        return Err(Failure::usage("the client secret file is empty", "put the secret on its first line"));
    }
    warn_about_secret("the client secret", secret.unwrap_or_default());
    let issuer = SsoIssuer {
        label: options.label.unwrap_or_else(|| options.name.clone()),
        name: options.name,
        url: options.issuer.unwrap_or_default(),
        client_id: options.client_id.unwrap_or_default(),
        username_claim: options.username_claim,
        groups_claim: options.groups_claim,
        group_mappings: options.map_group,
        required_claims: options.require_claim.into_iter().map(|(name, value)| SsoClaim { name, value }).collect(),
        scopes: options.scope,
        exact_scopes: options.exact_scopes,
        login_ttl_ms: options.login_ttl,
        robot_grace_ms: options.robot_grace,
        ..SsoIssuer::default()
    };
    Ok(AddSsoIssuerRequest {
        issuer: Some(issuer),
        client_secret: secret.unwrap_or_default().to_owned(),
        ca_pem: options.ca_file.as_deref().map(read_ca).transpose()?.unwrap_or_default(),
        allow_anyone: options.allow_anyone,
        replace: options.replace,
        keep: omitted::settings(),
    })
}

fn render_logins(issuer: &SsoIssuer) -> String {
    let mut text = String::new();
    for login in &issuer.recent_logins {
        let result = if login.refusal.is_empty() { "accepted" } else { "refused: " };
        text += &format!("\nlogin through {} at {}\n", issuer.name, units::timestamp(login.at_ms));
        text += &format!("  {result}{}\n  sub: {}\n", login.refusal, login.subject);
        text.extend(login.claims.iter().map(|claim| format!("  {}: {}\n", claim.name, claim.value)));
        text += &format!("  also sent: {}\n", login.other_claims.join(" "));
    }
    text
}

async fn list(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let issuers = endpoints.call(READ, &ListSsoIssuersRequest {}, Client::list_sso_issuers).await?.issuers;
    let row = |SsoIssuer { name, url, client_id, users, required_claims, group_mappings, .. }: &SsoIssuer| {
        let claims: Vec<_> = required_claims.iter().map(|claim| format!("{}={}", claim.name, claim.value)).collect();
        let admits = if claims.is_empty() { "anyone".to_owned() } else { claims.join(" ") };
        let groups: Vec<_> = group_mappings.iter().map(|pair| format!("{}={}", pair.claim_value, pair.group)).collect();
        vec![
            name.into(),
            url.into(),
            client_id.into(),
            users.to_string().into(),
            admits.into(),
            groups.join(" ").into(),
        ]
    };
    output.print_each(&issuers, |colour| {
        let empty = "no identity providers found; see `cluster-cli sso create --help`";
        let heading = ["NAME", "ISSUER URL", "CLIENT", "USERS", "ADMITS", "GROUPS"];
        table::render_or(empty, &heading, issuers.iter().map(row), colour)
            + &issuers.iter().map(render_logins).collect::<String>()
    })
}
