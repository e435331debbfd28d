//! Admin operations for the history, rollback and expiry of a tag.

use std::collections::BTreeMap;

use boxed::boxed;
use consensus::Origin;
use domain::limits::TAG_HISTORY_MAX;
use domain::{Reference, RegionId, RepositoryName, Revision, Tag};
use health::images::image_name;
use registry::WriteFault;
use registry::history::{self, HistoryEntry, NoTarget, Rollback};
use registry::manifest::PutError;
use state::rows::Actions;
use state::view::TagExpiry;
use state::{Resource, View};

use super::marks::BlockMark;
use crate::parse::{parse_repository, parse_tag};
use crate::policies::preview;
use crate::types::{RollbackTagRequest, RollbackTagResponse, TagChange, TagHistoryRequest, TagHistoryResponse};
use crate::{Action, CliCommand, Context, Error, ErrorKind, Mutation, Operation, Plan, Write};

/// The `expiry` and `expires_at_ms` of a tag in a response.
pub fn describe_expiry(expiry: TagExpiry) -> (&'static str, Option<u64>) {
    let now_ms = runtime::clock::wall_ms();
    match expiry {
        TagExpiry::Never => ("never", None),
        TagExpiry::NextRun => ("due", Some(now_ms)),
        TagExpiry::After { remaining_ms } => ("scheduled", Some(now_ms.saturating_add(remaining_ms))),
        TagExpiry::WhenDisplaced => ("when_displaced", None),
        TagExpiry::Unknown => ("unknown", None),
    }
}

fn history_limit(requested: u32) -> usize {
    if requested == 0 { TAG_HISTORY_MAX } else { TAG_HISTORY_MAX.min(requested as usize) }
}

#[boxed]
pub async fn history(context: &Context, request: TagHistoryRequest) -> Result<TagHistoryResponse, Error> {
    let services = context.services();
    let TagHistoryRequest { repository, tag, limit } = request;
    let (repository, tag) = (parse_repository(&repository)?, parse_tag(&tag)?);
    let (mut moves, as_of) = services.registry.metadata().tag_history(&repository, &tag, history_limit(limit)).await?;
    let view = services.metadata.local_view()?;
    let visible = context.visibility().count_moves(&view, &repository, moves.iter().map(|entry| &entry.change))?;
    if visible == 0 {
        return Err(history::Error::Unknown { repository, tag }.into());
    }
    moves.truncate(visible);
    let moves = context.blocking(move |context| describe(context, &view, &repository, moves)).await?;
    Ok(TagHistoryResponse { revision: as_of.revision.0, moves })
}

/// The history that the caller sees in the local state. It is empty for an unknown tag.
pub fn history_in(
    context: &Context,
    repository: &RepositoryName,
    tag: &Tag,
    limit: u32,
) -> Result<TagHistoryResponse, Error> {
    let view = context.view();
    let all = view.tag_history(repository, tag, history_limit(limit))?;
    let visible = context.visibility().count_moves(view, repository, &all)?;
    let mut moves = Vec::new();
    for change in all.into_iter().take(visible) {
        let stored = change.digest.map(|digest| view.manifest(repository, &digest)).transpose()?.flatten();
        moves.push(HistoryEntry { change, is_stored: stored.is_some() });
    }
    Ok(TagHistoryResponse { revision: view.revision().0, moves: describe(context, view, repository, moves)? })
}

fn describe(
    context: &Context,
    view: &View,
    repository: &RepositoryName,
    moves: Vec<HistoryEntry>,
) -> Result<Vec<TagChange>, Error> {
    let regions = view.regions()?;
    let names: BTreeMap<RegionId, String> = regions.into_iter().map(|row| (row.id, row.name.to_string())).collect();
    let name_of = |region: RegionId| {
        let region = view.successor_of(region).unwrap_or(region);
        names.get(&region).cloned().unwrap_or_else(|| region.to_string())
    };
    let to_api = |HistoryEntry { change, is_stored }: HistoryEntry| {
        let block =
            change.digest.map(|digest| BlockMark::of(view, repository, digest)).transpose()?.unwrap_or_default();
        Ok(TagChange {
            revision: change.revision.0,
            digest: change.digest.map(|digest| digest.to_string()).unwrap_or_default(),
            stored: is_stored,
            at_ms: change.at_ms,
            actor: context.visibility().actor(&change.actor).name.to_owned(),
            actor_type: context.visibility().actor(&change.actor).type_name().to_owned(),
            region: name_of(change.region),
            blocked: block.reason,
            partly_blocked: block.is_partial,
        })
    };
    moves.into_iter().map(to_api).collect()
}

pub(crate) fn unknown_tag(context: &Context, repository: &RepositoryName, tag: &Tag) -> Error {
    match context.view().repository(repository) {
        Ok(Some(_)) => Error::not_found(format!("there is no tag `{tag}` in `{repository}`"), "check the list of tags"),
        Ok(None) => Error::unknown_repository(repository),
        Err(error) => error.into(),
    }
}

#[boxed]
impl Mutation<RollbackTagResponse> for RollbackTagRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        parse_tag(&self.tag)?;
        // An operator's key with the role `view` may preview a rollback.
        let is_preview = caller.is_dry_run() && caller.viewer().is_operator();
        let operation = if is_preview { Operation::PreviewRollback } else { Operation::RollbackTag };
        caller.authorize_repository(&self.repository, Actions::PUSH, operation)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Tag(parse_repository(&self.repository).ok()?, parse_tag(&self.tag).ok()?))
    }

    async fn plan(&self, context: &Context) -> Result<Plan<RollbackTagResponse>, Error> {
        let trial = Origin { is_dry_run: true, ..context.viewer().origin("") };
        let rollback = roll_back(context, self, trial).await?;
        let repository = parse_repository(&self.repository)?;
        let image = image_name(&self.repository, &self.tag);
        let command =
            CliCommand::new("tags rollback").arg(format!("{repository}:{}", self.tag)).options("--to", self.to);
        let response = to_response(&rollback);
        let mut plan = match (response.from.as_str(), &response.to) {
            ("", to) => Plan::new(Action::Restore, format!("the deleted tag {image} to {to:.19}"), command),
            (from, to) if from == to => Plan::new(Action::Leave, format!("{image} at {to:.19}"), command),
            (from, to) => Plan::new(Action::Roll, format!("{image} back from {from:.19} to {to:.19}"), command),
        };
        plan.change.changed = rollback.from != Some(rollback.to);
        let tag = parse_tag(&self.tag)?;
        let reference = Reference::Digest(rollback.to);
        let retag = registry::retag::Request { source: repository.clone(), reference, target: repository, tag };
        Ok(plan.deleting(&preview::of_retag(context, retag).await?).returning(response))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<RollbackTagResponse>) -> Result<u64, Error> {
        plan.change.result = to_response(&roll_back(write, self, write.origin()).await?);
        Ok(plan.change.result.revision)
    }
}

fn to_response(Rollback { from, to, revision }: &Rollback) -> RollbackTagResponse {
    let from = from.map(|digest| digest.to_string()).unwrap_or_default();
    RollbackTagResponse { revision: revision.0, from, to: to.to_string() }
}

/// Answers a rollback into the hidden part of a history as if that part did not exist.
fn check_target_visible(
    context: &Context,
    repository: &RepositoryName,
    tag: &Tag,
    to: Option<u64>,
) -> Result<(), Error> {
    let all = context.view().tag_history(repository, tag, TAG_HISTORY_MAX)?;
    let (visible, hidden) = all.split_at(context.visibility().count_moves(context.view(), repository, &all)?);
    if hidden.is_empty() {
        return Ok(());
    }
    let current = visible.first().ok_or_else(|| unknown_tag(context, repository, tag))?.digest;
    let cause = match to.map(Revision) {
        Some(at) if visible.iter().all(|change| change.revision > at) => NoTarget::TooOld(at),
        None if visible.iter().all(|change| change.digest.is_none() || change.digest == current) => {
            NoTarget::NoOtherManifest
        }
        _ => return Ok(()),
    };
    Err(history::Error::NoTarget(cause).into())
}

async fn roll_back(context: &Context, request: &RollbackTagRequest, origin: Origin) -> Result<Rollback, Error> {
    let repository = parse_repository(&request.repository)?;
    let tag = parse_tag(&request.tag)?;
    check_target_visible(context, &repository, &tag, request.to)?;
    let manifests = context.services().registry.manifests();
    manifests.roll_back_tag(&repository, &tag, request.to.map(Revision), origin).await.map_err(|error| match error {
        // The rest keeps hidden repositories and the usage of quotas from an account.
        _ if context.viewer().is_operator() => error.into(),
        history::Error::Unknown { .. } => unknown_tag(context, &repository, &tag),
        history::Error::Put(PutError::Write(fault @ WriteFault::Denied)) => {
            context.explain_denial(&repository, Actions::PUSH, fault.into())
        }
        history::Error::Put(PutError::Write(fault)) => fault.into(),
        history::Error::Put(PutError::Precondition { .. }) => {
            // A conflict is not retried automatically, which would undo the push that caused it.
            let kind = if context.precondition.is_empty() { ErrorKind::Aborted } else { ErrorKind::PreconditionFailed };
            Error::new(kind, "the tag was changed concurrently", "check its history before you repeat the rollback")
        }
        other => other.into(),
    })
}
