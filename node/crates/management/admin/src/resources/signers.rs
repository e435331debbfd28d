//! Signers. A response shows a key only by its fingerprint.

use boxed::boxed;
use health::wire::non_empty;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::rows;

use crate::supply_chain::signers;
use crate::syntax::NAME;
use crate::types::{self, SetSignerRequest, SignerTrust};
use crate::{Change, Context, Error, Listing, Operation, Page};

pub use policy::gates::refuse_private_key;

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
    /// The exact issuer URL that the signing certificate names.
    pub issuer: Option<String>,
    /// The URL or email address in that certificate. `*` matches any text.
    pub identity: Option<String>,
    /// A Sigstore trusted root, as JSON text. The default is that of the public Sigstore instance.
    pub trusted_root: Option<String>,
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
        fingerprint: non_empty(signer.fingerprint),
        issuer: non_empty(signer.issuer),
        identity: non_empty(signer.identity),
        has_trusted_root: signer.has_trusted_root,
        trusted_root: signer.trust.and_then(|trust| non_empty(trust.trusted_root)),
        gates: signer.gates,
        changed_by: signer.changed_by,
        changed_at_ms: signer.changed_at_ms,
    })
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Signer>, Error> {
    context.authorize(Operation::ListSigners)?;
    let scan = move |context: &Context| {
        let view = context.view();
        let page = view.signers_from(input.start())?.process_results(|all| input.page(all, |it| it.name.clone()))?;
        page.try_map(|signer| describe(context, signers::describe(view, signer, false)?))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, SignerName { signer }: SignerName) -> Result<Signer, Error> {
    context.authorize(Operation::ListSigners)?;
    let stored = find(context, &signer)?;
    context.blocking(move |context| describe(context, signers::describe(context.view(), stored, true)?)).await
}

#[boxed]
pub async fn put(context: &Context, input: PutSigner) -> Result<Change, Error> {
    let PutSigner { signer: name, key, issuer, identity, trusted_root } = input;
    let texts = [key, issuer, identity, trusted_root].map(Option::unwrap_or_default);
    texts.iter().chain([&name]).try_for_each(|text| refuse_private_key(text))?;
    NAME.check(&name)?;
    let [key, issuer, identity, trusted_root] = texts;
    let trust = Some(SignerTrust { key, issuer, identity, trusted_root });
    Ok(context.run(&SetSignerRequest { name, trust, replace: true, ..Default::default() }).await?.map(drop))
}

#[boxed]
pub async fn delete(context: &Context, SignerName { signer }: SignerName) -> Result<Change, Error> {
    Ok(context.run(&SetSignerRequest { name: signer, remove: true, ..Default::default() }).await?.map(drop))
}
