//! Overrides, with which an operator lets one digest pass every gate for a limited time.

use boxed::boxed;
use consensus::ReadConsistency;
use domain::units::exact_duration;
use domain::{Digest, RepositoryName};
use itertools::Itertools as _;
use state::access::covers;
use state::command::{Command, GateChange};
use state::view::Error as StateError;
use state::{Resource, View, rows};

use crate::images::inventory::parse_prefix;
use crate::paging::page_after;
use crate::parse::parse_repository;
use crate::runner::RiskKind;
use crate::supply_chain::signers::author;
use crate::types::{
    GateOverride, ListGateOverridesRequest, ListGateOverridesResponse, SetGateOverrideRequest, WarningCode,
};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Services, Settings};

pub fn parse_image(repository: &str, digest: &str) -> Result<(RepositoryName, Digest), Error> {
    let hint = "name the image by its complete digest. A tag can move, so it cannot have an override";
    Ok((parse_repository(repository)?, Digest::parse(digest).map_err(|error| Error::invalid(error, hint))?))
}

/// `now_ms` is cluster time.
pub(super) fn describe(
    repository: &RepositoryName,
    digest: &Digest,
    row: &rows::GateOverride,
    now_ms: u64,
) -> GateOverride {
    GateOverride {
        repository: repository.to_string(),
        digest: digest.to_string(),
        reason: row.reason.clone(),
        author: author(&row.changed),
        created_at_ms: row.changed.at_ms,
        expires_in_ms: row.expires_ms.saturating_sub(now_ms),
    }
}

/// An override's position in a listing.
pub fn cursor(item: &GateOverride) -> String {
    format!("{}@{}", item.repository, item.digest)
}

/// The overrides under a prefix that have not expired and follow the [`cursor`] `after`, sorted by repository and
/// digest. They are read lazily, so use `spawn_blocking`.
pub(crate) fn following<'a>(
    view: &View,
    prefix: &'a str,
    after: &'a str,
) -> Result<impl Iterator<Item = Result<GateOverride, StateError>> + use<'a>, Error> {
    let now_ms = view.cluster_time_ms()?;
    let (repository, digest) = after.split_once('@').unwrap_or((after, ""));
    let digest = Digest::parse(digest).ok();
    let stored = view.gate_overrides_from((repository, digest.as_ref()).max((prefix, None)))?;
    let items = stored.map_ok(move |((name, digest), row)| describe(&name, &digest, &row, now_ms));
    let nearby = items.take_while(move |item| !matches!(item, Ok(item) if !item.repository.starts_with(prefix)));
    Ok(nearby.filter_ok(move |item| covers(prefix, &item.repository) && cursor(item) != after))
}

#[boxed]
pub async fn list(services: &Services, request: ListGateOverridesRequest) -> Result<ListGateOverridesResponse, Error> {
    let prefix = parse_prefix(&request.prefix)?;
    let view = services.metadata.view(ReadConsistency::Pull, None).await?;
    let read = move || {
        following(&view, &prefix, &request.after)?.process_results(|all| page_after(all, "", request.limit, cursor))?
    };
    let (items, next) = runtime::spawn_blocking(read).await??;
    Ok(ListGateOverridesResponse { items, next })
}

#[boxed]
impl Mutation for SetGateOverrideRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetGateOverride)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        parse_image(&self.repository, &self.digest).ok().map(|(name, digest)| Resource::GateOverride(name, digest))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let (repository, digest) = parse_image(&self.repository, &self.digest)?;
        let image = format!("{repository}@{digest}");
        let subject = format!("the override for {image}");
        if self.remove {
            let plan = Plan::new(Action::Revoke, subject, CliCommand::new("gate revoke").arg(image));
            return Ok(plan.proposing(Command::Gate(GateChange::RemoveOverride { repository, digest })));
        }
        let view = context.view();
        let mut warnings = Vec::new();
        if view.manifest(&repository, &digest)?.is_none() {
            warnings.push(format!("`{repository}` does not have this image; the override applies once it is pushed"));
        }
        if view.gates_of(&repository)?.is_empty() {
            warnings.push(format!("no gate covers `{repository}`"));
        }
        let settings = Settings::default().with("ttl", [exact_duration(self.ttl_ms)]).with("reason", [&self.reason]);
        let is_guarded = view.gates_of(&repository)?.iter().any(|(_, row)| !row.gate.observe);
        let lost = is_guarded.then(|| format!("{image} passes every gate for {}", exact_duration(self.ttl_ms)));
        let exists = context.etag(&Resource::GateOverride(repository.clone(), digest))?.is_some();
        let command = settings.append_to(CliCommand::new("gate override").arg(image));
        let change = GateChange::SetOverride { repository, digest, reason: self.reason.clone(), ttl_ms: self.ttl_ms };
        let plan = Plan::put(exists, &subject, settings.diff(None), command).risk(RiskKind::EndsProtection, lost);
        Ok(plan.warn(WarningCode::NoEffect, warnings).proposing(Command::Gate(change)))
    }
}
