//! Admin operations for single sign-on: issuers, and the links between their accounts and registry users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use auth::oidc::OidcVerifier;
use auth::sso::{CALLBACK_PATH, Settings, check_issuer, sealing_context};
use boxed::boxed;
use consensus::{Origin, WatchTopic};
use domain::text::is_unprintable;
use policy::omitted::{Keep as _, contains, drop_if};
use state::command::{AuthChange, IdentityChange, SsoLink};
use state::outcome::{InvalidCommand, Refusal};
use state::rows;
use tokio_util::sync::CancellationToken;

use crate::error::VERSION_HINT;
use crate::types::change_sso_request::Change;
use crate::types::{
    AddSsoIssuerRequest, ChangeSsoRequest, ChangeSsoResponse, LinkSsoUserRequest, ListSsoIssuersResponse, SsoClaim,
    SsoGroupMapping, SsoIssuer, SsoLogin,
};
use crate::{Error, Services, revocation};

const DAY_MS: u64 = 86_400_000;
const TEXT_BYTES_MAX: usize = 255;
const SECRET_BYTES_MAX: usize = 1024;
const CA_BYTES_MAX: usize = 32 * 1024;
const MAPPINGS_MAX: usize = 1000;
/// For required claim values, and for scopes.
const LIST_ITEMS_MAX: usize = 64;
const RESEAL_RETRY_DELAY: Duration = Duration::from_secs(5);
const HELP_HINT: &str = "see `cluster-cli sso create --help`";

#[boxed]
pub async fn change(
    services: &Services,
    verifier: &OidcVerifier,
    origin: Origin,
    request: ChangeSsoRequest,
) -> Result<ChangeSsoResponse, Error> {
    let change = match request.change.ok_or_else(|| Error::invalid("unknown single sign-on change", VERSION_HINT))? {
        Change::Add(request) => return add(services, verifier, origin, request).await,
        Change::Remove(name) => IdentityChange::RemoveIssuer { name },
        Change::Link(LinkSsoUserRequest { name, issuer, subject }) => {
            check_text("the subject", &subject)?;
            IdentityChange::Link(SsoLink { name, issuer, subject })
        }
        Change::Unlink(name) => IdentityChange::Unlink { name },
        Change::LogOut(name) => IdentityChange::LogOut { name },
    };
    match revocation::change_auth(services, origin, AuthChange::Identity(change)).await {
        Err(error) if error == Refusal::Invalid(InvalidCommand::UnknownPrincipal).into() => {
            Err(Error::invalid("no user of that name logs in through single sign-on", "run `cluster-cli user list`"))
        }
        result => result.map(|(revision, unapplied)| ChangeSsoResponse { revision, unapplied, ..Default::default() }),
    }
}

async fn add(
    services: &Services,
    verifier: &OidcVerifier,
    origin: Origin,
    mut request: AddSsoIssuerRequest,
) -> Result<ChangeSsoResponse, Error> {
    let name = request.issuer.as_ref().map(|issuer| issuer.name.clone()).unwrap_or_default();
    let sealer = services.metadata.sealer().ok_or_else(|| {
        Error::precondition("single sign-on needs a cluster with mTLS", "create a cluster without peer.insecure")
    })?;
    let access = services.registry.access_linearizable().await.map_or_else(|| services.metadata.access(), Ok)?;
    let before = access.issuers.get(&name);
    if before.is_some() && !request.replace {
        let message = format!("the identity provider `{name}` already exists");
        return Err(Error::precondition(message, "add --replace to replace it"));
    }
    if let Some(before) = before {
        let secret = sealer.open(&sealing_context(&name), &before.sealed_secret);
        keep_omitted(&mut request, before, secret.as_ref().map(|secret| secret.as_slice()))?;
    }
    let (mut row, settings) = parse_issuer(&request)?;
    row.changed = before.map(|before| before.changed).unwrap_or_default();
    if !settings.ca_pem.is_empty() {
        tls::Client::trusting(settings.ca_pem.as_bytes(), tls::Protocol::Http1)
            .map_err(|error| Error::invalid(format!("invalid CA file: {error}"), "pass certificates in PEM format"))?;
    }
    let mut warnings = Vec::new();
    if !request.client_secret.is_empty() {
        let sealed = sealer.seal(&sealing_context(&name), request.client_secret.as_bytes());
        row.sealed_secret =
            sealed.ok_or_else(|| Error::unavailable("the cluster's keys are being rotated", "retry"))?;
    }
    warnings.extend(check_issuer(verifier, &row, &settings).await);
    let change = AuthChange::Identity(IdentityChange::SetIssuer { name, issuer: row });
    let (revision, unapplied) = revocation::change_auth(services, origin, change).await?;
    let redirect_uris = registry_urls(services)?.iter().map(|url| format!("{url}{CALLBACK_PATH}")).collect();
    Ok(ChangeSsoResponse { revision, warnings, redirect_uris, unapplied })
}

/// Fills in the settings that the request keeps. `secret` is the stored client secret, if it can be decrypted.
fn keep_omitted(
    request: &mut AddSsoIssuerRequest,
    before: &rows::SsoIssuer,
    secret: Option<&[u8]>,
) -> Result<(), Error> {
    let mut names = request.keep.clone();
    let issuer = request.issuer.get_or_insert_default();
    issuer.keep(&to_message(&issuer.name, before), &names);
    let is_new = issuer.url != before.url;
    // Anyone at one provider does not mean anyone at another.
    request.allow_anyone |= !is_new && contains(&names, "claim") && issuer.required_claims.is_empty();
    drop_if(is_new, &mut names, AddSsoIssuerRequest::NAMES);
    if secret.is_none() && !before.sealed_secret.is_empty() && contains(&names, "client-secret-file") {
        return Err(Error::invalid("the stored client secret cannot be decrypted", "pass --client-secret-file"));
    }
    let client_secret = String::from_utf8_lossy(secret.unwrap_or_default()).into_owned();
    let ca_pem = Settings::decode(before).unwrap_or_default().ca_pem;
    request.keep(&AddSsoIssuerRequest { client_secret, ca_pem, ..AddSsoIssuerRequest::default() }, &names);
    Ok(())
}

fn check_text(what: &str, text: &str) -> Result<(), Error> {
    if (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(is_unprintable) {
        return Ok(());
    }
    Err(Error::invalid(format!("{what} must be 1 to {TEXT_BYTES_MAX} bytes of printable text"), "check the value"))
}

fn parse_issuer(request: &AddSsoIssuerRequest) -> Result<(rows::SsoIssuer, Settings), Error> {
    let issuer = request.issuer.clone().unwrap_or_default();
    let SsoIssuer { url, group_mappings, required_claims: claims, scopes, login_ttl_ms, robot_grace_ms, .. } = issuer;
    for (what, text) in [("the URL", &url), ("the label", &issuer.label), ("the client id", &issuer.client_id)] {
        check_text(what, text)?;
    }
    let texts = claims.iter().flat_map(|claim| [&claim.name, &claim.value]);
    let texts = texts.chain([&issuer.username_claim, &issuer.groups_claim]);
    let texts = texts.chain(group_mappings.iter().map(|mapping| &mapping.claim_value));
    texts.chain(&scopes).try_for_each(|text| check_text("each claim, value and scope", text))?;
    let is_address = |rest: &str| !rest.is_empty() && !rest.starts_with('/') && !rest.contains(['@', '?', '#', ' ']);
    let checks = [
        (url.strip_prefix("https://").is_some_and(is_address), "the issuer URL must use https:// and have no query"),
        (claims.is_empty() == request.allow_anyone, "pass either --claim or --allow-anyone"),
        ((1000..=30 * DAY_MS).contains(&login_ttl_ms), "--login-ttl must be between 1s and 30d"),
        ((1000..=366 * DAY_MS).contains(&robot_grace_ms), "--robot-grace must be between 1s and 366d"),
        (group_mappings.len() <= MAPPINGS_MAX, "an identity provider has at most 1,000 group mappings"),
        (
            claims.len().max(scopes.len()) <= LIST_ITEMS_MAX,
            "an identity provider has at most 64 required claims and 64 scopes",
        ),
        (request.client_secret.len() <= SECRET_BYTES_MAX, "the client secret is longer than 1024 bytes"),
        (request.ca_pem.len() <= CA_BYTES_MAX, "the CA file is larger than 32 KiB"),
        (!request.ca_pem.contains("PRIVATE KEY"), "the CA file contains a private key"),
    ];
    if let Some((_, message)) = checks.iter().find(|(is_valid, _)| !is_valid) {
        return Err(Error::invalid(message, HELP_HINT));
    }
    if !request.allow_anyone {
        super::trust::check_claims(&url, claims.iter().map(|claim| &claim.name))?;
    }
    let mut required_claims = BTreeMap::<_, Vec<_>>::new();
    claims.into_iter().for_each(|SsoClaim { name, value }| required_claims.entry(name).or_default().push(value));
    let settings = Settings {
        label: issuer.label,
        client_id: issuer.client_id,
        ca_pem: request.ca_pem.clone(),
        username_claim: issuer.username_claim,
        groups_claim: issuer.groups_claim,
        required_claims,
        scopes,
        has_exact_scopes: issuer.exact_scopes,
        login_ttl_ms,
    };
    let group_mappings = group_mappings.into_iter().map(|mapping| (mapping.claim_value, mapping.group)).collect();
    let row =
        rows::SsoIssuer { url, settings: settings.encode(), group_mappings, robot_grace_ms, ..Default::default() };
    Ok((row, settings))
}

/// The URLs under which clients reach the cluster: those of its members, and its DNS names on the same ports.
pub fn registry_urls(services: &Services) -> Result<BTreeSet<String>, Error> {
    let view = services.metadata.local_view()?;
    let names = view.dns_names()?;
    let mut urls = BTreeSet::new();
    for member in view.members()? {
        let Some((scheme, host)) = member.public_url.trim_end_matches('/').split_once("://") else { continue };
        let port = host.rfind(':').map(|at| &host[at..]).filter(|port| !port.ends_with(']')).unwrap_or_default();
        urls.insert(format!("{scheme}://{host}"));
        urls.extend(names.iter().map(|name| format!("{scheme}://{name}{port}")));
    }
    Ok(urls)
}

fn describe_login(rows::SsoAttempt { at_ms, subject, refusal, claims }: rows::SsoAttempt) -> SsoLogin {
    let claims = claims.into_iter().map(|(name, value)| SsoClaim { name, value });
    let (others, claims): (Vec<_>, Vec<_>) = claims.partition(|claim| claim.value.is_empty());
    SsoLogin { at_ms, subject, refusal, claims, other_claims: others.into_iter().map(|claim| claim.name).collect() }
}

/// The settings of an identity provider.
fn to_message(name: &str, row: &rows::SsoIssuer) -> SsoIssuer {
    let settings = Settings::decode(row).unwrap_or_default();
    let claims = settings
        .required_claims
        .iter()
        .flat_map(|(name, values)| values.iter().map(|value| SsoClaim { name: name.clone(), value: value.clone() }));
    let mappings = row.group_mappings.iter().cloned();
    SsoIssuer {
        name: name.to_owned(),
        url: row.url.clone(),
        required_claims: claims.collect(),
        group_mappings: mappings.map(|(claim_value, group)| SsoGroupMapping { claim_value, group }).collect(),
        label: settings.label,
        client_id: settings.client_id,
        username_claim: settings.username_claim,
        groups_claim: settings.groups_claim,
        scopes: settings.scopes,
        exact_scopes: settings.has_exact_scopes,
        login_ttl_ms: settings.login_ttl_ms,
        robot_grace_ms: row.robot_grace_ms,
        has_client_secret: !row.sealed_secret.is_empty(),
        has_private_ca: !settings.ca_pem.is_empty(),
        ..SsoIssuer::default()
    }
}

pub fn show(services: &Services) -> Result<ListSsoIssuersResponse, Error> {
    let view = services.metadata.local_view()?;
    let access = services.metadata.access()?;
    let accounts = access.principals();
    let describe = |(name, row): (&String, &rows::SsoIssuer)| -> Result<SsoIssuer, Error> {
        let users = accounts.iter().filter(|user| user.sso.as_ref().is_some_and(|sso| sso.url == row.url));
        Ok(SsoIssuer {
            users: users.count() as u64,
            recent_logins: view.sso_attempts(name)?.into_iter().map(describe_login).collect(),
            ..to_message(name, row)
        })
    };
    Ok(ListSsoIssuersResponse { issuers: access.issuers.iter().map(describe).collect::<Result<_, _>>()? })
}

fn next_reseal(services: &Services) -> Option<IdentityChange> {
    services.metadata.local_view().ok()?.sso_issuers().ok()?.into_iter().find_map(|(name, row)| {
        let sealed_secret = services.metadata.sealer()?.reseal(&sealing_context(&name), &row.sealed_secret)?;
        Some(IdentityChange::ResealIssuer { name, changed: row.changed, sealed_secret })
    })
}

/// Reseals client secrets after each key rotation, because nodes discard old cluster keys.
#[boxed]
pub async fn reseal_secrets(services: Arc<Services>, shutdown: CancellationToken) {
    shutdown.run_until_cancelled(reseal_on_change(&services)).await;
}

async fn reseal_on_change(services: &Services) {
    let mut changes = services.metadata.watch(WatchTopic::Cluster);
    loop {
        if let Some(change) = next_reseal(services) {
            if services.change_auth(Origin::system(), AuthChange::Identity(change)).await.is_err() {
                tokio::time::sleep(RESEAL_RETRY_DELAY).await;
            }
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}
