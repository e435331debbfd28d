//! Signers. A response shows a key only by its fingerprint.

use admin::operation::Operation;
use admin::signers;
use admin::types::{self, SetSignerRequest, SetSignerResponse, SignerTrust};
use boxed::boxed;
use domain::Algorithm;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::rows::{self, GateRow};

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::settings::Settings;
use crate::syntax::NAME;

pub(crate) fn routes() -> Vec<Route> {
    let path = "/signers/{signer}";
    vec![
        Route::get("/signers", "listSigners", "List signers", list).needs(Operation::ListSigners),
        Route::get(path, "getSigner", "Show a signer", get).needs(Operation::ListSigners),
        Route::put(path, "putSigner", "Create or replace a signer", put).needs(Operation::SetSigner),
        Route::delete(path, "deleteSigner", "Remove a signer", delete).needs(Operation::SetSigner),
    ]
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "TrustedSigner")]
pub struct Signer {
    pub name: String,
    /// The key's algorithm and digest. Null for a keyless signer.
    pub fingerprint: Option<String>,
    pub issuer: Option<String>,
    pub identity: Option<String>,
    /// It does not use the root of the public Sigstore instance.
    pub has_trusted_root: bool,
    /// That root. Listings leave it out.
    pub trusted_root: Option<String>,
    /// The prefixes of the gates that name it.
    pub gates: Vec<String>,
    pub changed_by: String,
    pub changed_at_ms: u64,
    pub etag: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct SignerName {
    #[schemars(pattern(NAME.pattern))]
    pub signer: String,
}

/// Needs either `key`, or `issuer` and `identity`.
#[derive(Clone, Deserialize, JsonSchema)]
pub struct PutSigner {
    #[schemars(pattern(NAME.pattern))]
    pub signer: String,
    /// A public key in PEM format.
    pub key: Option<String>,
    /// The exact URL of the OIDC issuer that the signing certificate names.
    pub issuer: Option<String>,
    /// The URL or email address in that certificate. `*` matches any text.
    pub identity: Option<String>,
    /// A Sigstore trusted root, as JSON text. The default is that of the public Sigstore instance.
    pub trusted_root: Option<String>,
}

pub fn refuse_private_key(text: &str) -> Result<(), Error> {
    Ok(policy::gates::refuse_private_key(text).map_err(admin::error::Error::from)?)
}

fn present(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn find(context: &Context, name: &str) -> Result<rows::Signer, Error> {
    NAME.check(name)?;
    let unknown = || Error::not_found(format!("there is no signer `{name}`"), "list the signers to check the name");
    context.view().signer(name)?.ok_or_else(unknown)
}

fn describe(context: &Context, signer: types::Signer) -> Result<Signer, Error> {
    Ok(Signer {
        etag: context.etag(&Resource::Signer(signer.name.clone()))?,
        name: signer.name,
        fingerprint: present(signer.fingerprint),
        issuer: present(signer.issuer),
        identity: present(signer.identity),
        has_trusted_root: signer.has_trusted_root,
        trusted_root: signer.trust.and_then(|trust| present(trust.trusted_root)),
        gates: signer.gates,
        changed_by: signer.changed_by,
        changed_at_ms: signer.changed_at_ms,
    })
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Signer>, Error> {
    context.authorize(Operation::ListSigners)?;
    let scan = move |context: &Context| {
        let gates = context.view().gates()?;
        let page = input.page(context.view().signers()?, |signer| signer.name.clone());
        page.try_map(|signer| describe(context, signers::describe(signer, &gates, false)))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, SignerName { signer }: SignerName) -> Result<Signer, Error> {
    context.authorize(Operation::ListSigners)?;
    let stored = find(context, &signer)?;
    let gates: Vec<(String, GateRow)> = context.blocking(|context| Ok(context.view().gates()?)).await?;
    describe(context, signers::describe(stored, &gates, true))
}

/// A key and a trusted root appear as digests.
fn settings(trust: &rows::SignerTrust) -> Settings {
    let SignerTrust { issuer, identity, trusted_root, .. } = signers::to_message(trust.clone());
    Settings::default()
        .with("key", present(signers::fingerprint(trust)))
        .with("issuer", present(issuer))
        .with("identity", present(identity))
        .with("trusted-root", present(trusted_root).map(|root| Algorithm::Sha256.digest(root.as_bytes())))
}

fn add_command(name: &str, trust: &rows::SignerTrust) -> CliCommand {
    let command = CliCommand::new("signer add").arg(name);
    match trust {
        rows::SignerTrust::Key(_) => command.option("--key", "cosign.pub"),
        rows::SignerTrust::Keyless { issuer, identity, trusted_root } => command
            .option("--issuer", issuer)
            .option("--identity", identity)
            .options("--trusted-root", trusted_root.as_ref().map(|_| "trusted_root.json")),
    }
}

async fn begin(context: &Context, name: &str) -> Result<Write, Error> {
    context.authorize(Operation::SetSigner)?;
    refuse_private_key(name)?;
    NAME.check(name)?;
    context.begin(Some(Resource::Signer(name.to_owned()))).await
}

/// `None` removes the signer.
async fn store(write: &Write, name: &str, trust: Option<SignerTrust>) -> Result<SetSignerResponse, Error> {
    let remove = trust.is_none();
    let request = SetSignerRequest { name: name.to_owned(), trust, replace: true, remove, dry_run: false };
    signers::set(write.services(), write.origin(), request).await.map_err(|error| write.refused(error))
}

#[boxed]
pub async fn put(context: &Context, input: PutSigner) -> Result<Change, Error> {
    let PutSigner { signer, key, issuer, identity, trusted_root } = input;
    let write = begin(context, &signer).await?;
    let texts = [key, issuer, identity, trusted_root].map(Option::unwrap_or_default);
    texts.iter().try_for_each(|text| refuse_private_key(text))?;
    let [key, issuer, identity, trusted_root] = texts;
    let trust = SignerTrust { key, issuer, identity, trusted_root };
    let new = signers::parse_trust(&trust).map_err(|error| write.refused(error))?;
    let old = write.view().signer(&signer)?.map(|stored| stored.trust);
    let details = settings(&new).diff(old.as_ref().map(settings).as_ref());
    let command = add_command(&signer, &new);
    let subject = format!("the signer {signer}");
    if details.is_empty() {
        return Ok(write.kept(&subject, command));
    }
    let SetSignerResponse { revision, warnings, .. } = store(&write, &signer, Some(trust)).await?;
    let command = command.flag_if(old.is_some(), "--replace");
    Ok(write.stored(revision, &subject, command)?.with_details(details).with_warnings(warnings))
}

#[boxed]
pub async fn delete(context: &Context, SignerName { signer }: SignerName) -> Result<Change, Error> {
    let write = begin(context, &signer).await?;
    find(&write, &signer)?;
    let SetSignerResponse { revision, warnings, .. } = store(&write, &signer, None).await?;
    let command = CliCommand::new("signer remove").arg(&signer);
    Ok(write.changed(revision, format!("Remove the signer {signer}"), command)?.with_warnings(warnings))
}
