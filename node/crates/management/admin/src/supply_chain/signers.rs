//! Signers: the keys and keyless identities whose signatures gates accept.

use boxed::boxed;
use consensus::ReadConsistency;
use domain::Algorithm;
use domain::actor::{self, Actor};
use domain::role::is_operator_name;
use itertools::Itertools as _;
use signatures::SignerError;
use state::command::{Command, GateChange};
use state::rows::{self, Gate, GateRow, LastChange};
use state::{Resource, View};

use crate::paging::page_after;
use crate::runner::{RiskKind, WarningCode, non_empty};
use crate::types::{ListSignersRequest, ListSignersResponse, SetSignerRequest, SetSignerResponse, Signer, SignerTrust};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Services, Settings};

/// The gates that a change's warnings name.
const GATES_LISTED_MAX: usize = 20;

/// Validates a signer, and returns it as it is stored.
pub fn parse_trust(trust: &SignerTrust) -> Result<rows::SignerTrust, Error> {
    let SignerTrust { key, issuer, identity, trusted_root } = policy::gates::normalize_trust(trust)?;
    let invalid = |error: SignerError| error.rejection();
    if !key.is_empty() {
        let signer = signatures::Signer::key(&key).map_err(invalid)?;
        return Ok(rows::SignerTrust::Key(signer.public_key().unwrap_or(key)));
    }
    let trusted_root = Some(trusted_root).filter(|root| !root.is_empty());
    signatures::Signer::keyless(&issuer, &identity, trusted_root.as_deref()).map_err(invalid)?;
    Ok(rows::SignerTrust::Keyless { issuer, identity, trusted_root })
}

/// Empty for a keyless signer.
pub fn fingerprint(trust: &rows::SignerTrust) -> String {
    let rows::SignerTrust::Key(pem) = trust else { return String::new() };
    signatures::Signer::key(pem).ok().and_then(|signer| signer.fingerprint()).unwrap_or_default()
}

pub fn to_message(trust: rows::SignerTrust) -> SignerTrust {
    match trust {
        rows::SignerTrust::Key(key) => SignerTrust { key, ..SignerTrust::default() },
        rows::SignerTrust::Keyless { issuer, identity, trusted_root } => {
            SignerTrust { key: String::new(), issuer, identity, trusted_root: trusted_root.unwrap_or_default() }
        }
    }
}

pub(crate) fn author(change: &LastChange) -> String {
    let author = Actor::parse(&change.actor);
    actor::label(author.name, author.type_name())
}

pub fn describe(view: &View, signer: rows::Signer, with_trust: bool) -> Result<Signer, Error> {
    let rows::Signer { name, trust, changed } = signer;
    let fingerprint = fingerprint(&trust);
    let trust = to_message(trust);
    let gates = view.gates_naming(&name)?.iter().map(|id| Gate::prefix_of(id).to_owned()).collect();
    Ok(Signer {
        name,
        fingerprint,
        issuer: trust.issuer.clone(),
        identity: trust.identity.clone(),
        has_trusted_root: !trust.trusted_root.is_empty(),
        gates,
        changed_by: author(&changed),
        changed_at_ms: changed.at_ms,
        trust: with_trust.then_some(trust),
    })
}

#[boxed]
pub async fn list(services: &Services, request: ListSignersRequest) -> Result<ListSignersResponse, Error> {
    let view = services.metadata.view(ReadConsistency::Pull, None).await?;
    let read = move || -> Result<ListSignersResponse, Error> {
        let cursor = |signer: &rows::Signer| signer.name.clone();
        let signers = view.signers_from(&request.after)?;
        let (page, next) = signers.process_results(|all| page_after(all, &request.after, request.limit, cursor))??;
        let items =
            page.into_iter().map(|signer| describe(&view, signer, request.with_trust)).collect::<Result<_, _>>()?;
        Ok(ListSignersResponse { items, next })
    };
    runtime::spawn_blocking(read).await?
}

/// A key and a trusted root appear as digests.
fn settings(trust: &rows::SignerTrust) -> Settings {
    let SignerTrust { issuer, identity, trusted_root, .. } = to_message(trust.clone());
    Settings::default()
        .with("key", non_empty(&fingerprint(trust)))
        .with("issuer", non_empty(&issuer))
        .with("identity", non_empty(&identity))
        .with("trusted-root", non_empty(&trusted_root).map(|root| Algorithm::Sha256.digest(root.as_bytes())))
}

fn add_command(name: &str, trust: &rows::SignerTrust) -> CliCommand {
    let command = CliCommand::new("signer create").arg(name);
    match trust {
        rows::SignerTrust::Key(_) => command.option("--key-file", "cosign.pub"),
        rows::SignerTrust::Keyless { issuer, identity, trusted_root } => command
            .option("--issuer", issuer)
            .option("--identity", identity)
            .options("--trusted-root", trusted_root.as_ref().map(|_| "trusted_root.json")),
    }
}

#[boxed]
impl Mutation<SetSignerResponse> for SetSignerRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetSigner)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Signer(self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan<SetSignerResponse>, Error> {
        let SetSignerRequest { name, trust, replace, remove, .. } = self.clone();
        if !is_operator_name(&name) {
            return Err(Error::invalid("the signer's name is invalid", "use up to 64 letters, digits and . _ - @"));
        }
        let trust = if remove { None } else { Some(parse_trust(&trust.unwrap_or_default())?) };
        let old = context.view().signer(&name)?.map(|stored| stored.trust);
        let is_replaced = !remove && old.is_some() && old != trust;
        if is_replaced && !replace {
            let hint = "choose another name. With --replace, the signatures of the existing signer stop counting";
            return Err(Error::precondition(format!("the signer `{name}` exists, with another key or identity"), hint));
        }
        let fingerprint = trust.as_ref().map(fingerprint).unwrap_or_default();
        let subject = format!("the signer {name}");
        let mut plan = match &trust {
            Some(new) => {
                let differences = settings(new).diff(old.as_ref().map(settings).as_ref());
                let mut cleared = settings(new).cleared(old.as_ref().map(settings).as_ref());
                cleared.retain(|setting| *setting == "trusted-root");
                let command = add_command(&name, new).flag_if(is_replaced, "--replace").clearing(&cleared);
                Plan::put(old.is_some(), &subject, differences, command)
            }
            None => Plan::new(Action::Remove, subject, CliCommand::new("signer remove").arg(&name)),
        };
        if remove || is_replaced {
            let name = name.clone();
            let effects = context.blocking(move |context| effects(context.view(), &name, remove)).await?;
            // Another key or identity can also let images pass that did not before.
            let kind = if remove { RiskKind::LocksOut } else { RiskKind::EndsProtection };
            plan = plan.warn(WarningCode::Gate, &effects).risk(kind, effects);
        }
        let SignerTrust { issuer, identity, .. } = trust.clone().map(to_message).unwrap_or_default();
        let response = SetSignerResponse { fingerprint, issuer, identity, ..Default::default() };
        Ok(plan.proposing(Command::Gate(GateChange::SetSigner { name, trust })).returning(response))
    }
}

/// What the removal or replacement of a signer does to each gate that names it.
fn effects(view: &View, name: &str, is_removed: bool) -> Result<Vec<String>, Error> {
    let gates = view.gates_naming(name)?;
    let mut warnings = Vec::new();
    for id in gates.iter().take(GATES_LISTED_MAX) {
        let Some(GateRow { gate, .. }) = view.gate(id)? else { continue };
        let mut has_other_signer = false;
        for other in gate.signed_by.iter().filter(|other| *other != name) {
            has_other_signer = has_other_signer || view.signer(other)?.is_some();
        }
        let images = match (is_removed, has_other_signer) {
            (true, false) => "every image, because it names no other signer".to_owned(),
            (true, true) => format!("the images that only `{name}` has signed"),
            (false, _) => format!("the images that only `{name}` has signed, unless they verify with its new settings"),
        };
        warnings.push(format!("the {} {} of {images}", Gate::label(id), describe_refusals(&gate)));
    }
    if gates.len() > GATES_LISTED_MAX {
        warnings.push(format!("{} more gates name `{name}`", gates.len() - GATES_LISTED_MAX));
    }
    Ok(warnings)
}

fn describe_refusals(gate: &Gate) -> String {
    let requests = match (gate.tags.is_empty(), gate.pulls) {
        (true, _) => "pulls",
        (false, true) => "promotions and pulls",
        (false, false) => "promotions",
    };
    format!("will {} {requests}", if gate.observe { "report, but allow," } else { "refuse" })
}
