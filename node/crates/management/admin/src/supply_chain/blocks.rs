//! Blocks a manifest in every repository, and says where it is stored and who has not heard of the block.

use std::collections::BTreeSet;
use std::time::Duration;

use boxed::boxed;
use domain::{Digest, Reference, RepositoryName, Revision, image_name};
use events::SiteLag;
use runtime::clock::{self, Instant};
use state::View;
use state::command::{Command, GateChange};

use super::scan::find::usage;
use super::signers::author;
use crate::paging::page_after;
use crate::policies::preview::collect_pulls;
use crate::revocation::{CONFIRMATION_WAIT, Recipients};
use crate::runner::RiskKind;
use crate::types::{Block, ListBlocksRequest, ListBlocksResponse, SetBlockRequest, SetBlockResponse, WarningCode};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Services, Write};

const STORED_MAX: usize = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn list(context: &Context, request: ListBlocksRequest) -> Result<ListBlocksResponse, Error> {
    let blocks = context.view().blocks()?.into_iter().map(|((digest, import), row)| Block {
        digest: digest.to_string(),
        parts: row.parts.iter().map(Digest::to_string).collect(),
        author: author(&row.changed),
        created_at_ms: row.changed.at_ms,
        reason: row.reason,
        import,
    });
    let cursor = |block: &Block| format!("{} {}", block.digest, block.import);
    let (items, next) = page_after(blocks.collect(), &request.after, request.limit, cursor)?;
    Ok(ListBlocksResponse { items, next })
}

#[boxed]
impl Mutation<SetBlockResponse> for SetBlockRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetBlock)
    }

    async fn plan(&self, context: &Context) -> Result<Plan<SetBlockResponse>, Error> {
        collect_pulls(context.services()).await?;
        let request = self.clone();
        context.refreshed()?.blocking(move |context| plan(context.view(), request)).await
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<SetBlockResponse>) -> Result<u64, Error> {
        let revision = write.propose(&plan.commands).await?;
        let (awaited, wait) = if write.is_dry_run() {
            (write.view().blocks_revision()?, Duration::ZERO)
        } else {
            (Revision(revision), CONFIRMATION_WAIT)
        };
        let deadline = clock::now() + wait;
        let services = write.services();
        (plan.change.result.pending_members, plan.change.result.pending_sites) =
            tokio::try_join!(await_members(services, awaited, deadline), await_sites(services, awaited, deadline))?;
        Ok(revision)
    }
}

fn resolve(view: &View, image: &str) -> Result<Digest, Error> {
    let hint = "name a complete digest, REPOSITORY:TAG or REPOSITORY@DIGEST";
    if !image.contains('/') && ["sha256:", "sha512:"].iter().any(|start| image.starts_with(start)) {
        return Digest::parse(image).map_err(|error| Error::invalid(error, hint));
    }
    let unknown = || Error::not_found(format!("there is no image `{image}`"), "check the name, or name its digest");
    match image_name::parse(image).map_err(|error| Error::invalid(error, hint))? {
        (_, Some(Reference::Digest(digest))) => Ok(digest),
        (repository, Some(Reference::Tag(tag))) => Ok(view.tag(&repository, &tag)?.ok_or_else(unknown)?.digest),
        (_, None) => Err(Error::invalid("the tag or digest is missing", hint)),
    }
}

fn plan(
    view: &View,
    SetBlockRequest { image, reason, remove, .. }: SetBlockRequest,
) -> Result<Plan<SetBlockResponse>, Error> {
    let digest = resolve(view, &image)?;
    let repositories = view.repositories(None, usize::MAX)?;
    let mut others = view.blocks()?;
    let own = others.iter().position(|(key, _)| *key == (digest, String::new())).map(|at| others.remove(at).1);
    let mut parts = find_parts(view, &repositories, digest)?;
    // The index may have been deleted since it was first blocked.
    parts.extend(own.iter().flat_map(|row| &row.parts));
    let mut response = find_places(view, &repositories, digest, &parts)?;
    let other = others.iter().find(|((blocked, _), row)| *blocked == digest || row.parts.contains(&digest));
    let other = other.map(|((blocked, import), _)| match import.as_str() {
        "" => format!("it is also blocked as a part of {blocked}"),
        _ => format!("it is also blocked at the source of the import `{import}`"),
    });
    let subject = format!("the block of {digest}");
    let plan = if !remove {
        let command = CliCommand::new("block create").arg(digest.to_string()).option("--reason", &reason);
        let unknown = "no repository has this manifest; if it is an index, block its platform images too";
        Plan::new(if own.is_some() { Action::Update } else { Action::Create }, subject, command)
            .warn(WarningCode::NoEffect, (response.stored_count == 0).then_some(unknown))
    } else if own.is_some() {
        Plan::new(Action::Remove, subject, CliCommand::new("block remove").arg(digest.to_string()))
            .risk(RiskKind::EndsProtection, [format!("this block no longer stops pulls and pushes of {digest}")])
            .warn(WarningCode::NoEffect, other)
    } else {
        let hint = other.map_or("see `cluster-cli block list`".to_owned(), |other| other.replace("also ", ""));
        return Err(Error::not_found(format!("{digest} has no block of its own"), hint));
    };
    response.parts = parts.iter().map(Digest::to_string).collect();
    let reason = (!remove).then_some(reason);
    let change = GateChange::SetBlock { digest, import: String::new(), reason, parts: parts.into_iter().collect() };
    Ok(plan.proposing(Command::Gate(change)).returning(response))
}

/// The manifests that an index lists, directly or through others, in any repository.
fn find_parts(view: &View, repositories: &[RepositoryName], root: Digest) -> Result<BTreeSet<Digest>, Error> {
    let mut parts = BTreeSet::new();
    for repository in repositories {
        let mut pending = vec![root];
        while let Some(digest) = pending.pop() {
            let children = view.children(repository, &digest)?.into_iter();
            let manifests = children.filter(|child| child.manifest || child.missing).map(|child| child.digest);
            pending.extend(manifests.filter(|child| parts.insert(*child)));
        }
    }
    Ok(parts)
}

/// Lists a part only where its index is missing.
fn find_places(
    view: &View,
    repositories: &[RepositoryName],
    root: Digest,
    parts: &BTreeSet<Digest>,
) -> Result<SetBlockResponse, Error> {
    let mut response = SetBlockResponse { digest: root.to_string(), ..SetBlockResponse::default() };
    for repository in repositories {
        let has_root = view.manifest(repository, &root)?.is_some();
        for digest in parts.iter().filter(|_| !has_root).chain([&root]) {
            if view.manifest(repository, digest)?.is_some() {
                response.stored_count += 1;
                if response.stored.len() < STORED_MAX {
                    response.stored.push(usage::describe(view, repository, *digest)?);
                }
            }
        }
    }
    Ok(response)
}

/// The members that have not applied `revision` by the deadline.
async fn await_members(services: &Services, revision: Revision, deadline: Instant) -> Result<Vec<String>, Error> {
    let recipients = Recipients::all(&services.metadata.local_view()?)?;
    let unapplied = recipients.confirm_by(&services.metadata, revision.0, deadline).await;
    Ok(unapplied.map(|unapplied| unapplied.members).unwrap_or_default())
}

/// The sites that lack the blocks of `revision` by the deadline, and those that are silent.
async fn await_sites(services: &Services, revision: Revision, deadline: Instant) -> Result<Vec<String>, Error> {
    let mut pending = services.events.sites().list().await?.to_vec();
    loop {
        let mut may_answer = false;
        let view = services.metadata.local_view()?;
        pending.retain(|lag| {
            let is_silent = SiteLag::is_silent(&lag.contact, clock::wall_ms());
            let reported = view.site_use(&lag.site).ok().flatten().filter(|_| !is_silent);
            may_answer |= reported.as_ref().is_some_and(|row| row.blocks < revision);
            reported.is_none_or(|row| row.blocks < revision)
        });
        drop(view);
        if !may_answer || clock::now() >= deadline {
            return Ok(pending.iter().map(|lag| lag.site.to_string()).collect());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
