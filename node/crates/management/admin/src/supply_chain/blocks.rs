//! Blocks an image or a layer in every repository, and says what that covers and who has not heard of it.
//!
//! ```text
//! plan               the creation and the removal of a block
//! coverage, layers   the stored images that a block covers; the layers that it refuses
//! ```

mod coverage;
mod layers;
mod plan;

use std::time::Duration;

use boxed::boxed;
use domain::{Digest, Revision};
use events::SiteLag;
use itertools::Itertools as _;
use runtime::clock::{self, Instant};
use state::view::BlockId;
use state::{View, rows};

use self::coverage::Coverage;
use self::plan::Target;
use super::signers::author;
use crate::paging::page_after;
use crate::policies::preview::collect_pulls;
use crate::revocation::{CONFIRMATION_WAIT, Recipients};
use crate::types::{Block, ListBlocksRequest, ListBlocksResponse, SetBlockRequest, SetBlockResponse};
use crate::{Context, Error, Mutation, Operation, Plan, Services, Write};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn list(context: &Context, request: ListBlocksRequest) -> Result<ListBlocksResponse, Error> {
    let view = context.view();
    let cursor = |((digest, import), _): &(BlockId, rows::Block)| format!("{digest} {import}");
    let first = request.after.split(' ').next().and_then(|digest| Digest::parse(digest).ok());
    let blocks = view.blocks_from(first.as_ref())?;
    let (page, next) = blocks.process_results(|blocks| page_after(blocks, &request.after, request.limit, cursor))??;
    let items = page.into_iter().map(|(id, row)| describe(view, id, row)).collect::<Result<_, _>>()?;
    Ok(ListBlocksResponse { items, next })
}

/// The block of a digest, and the stored images that it covers. The cluster's own block precedes an import's.
pub(crate) fn show(view: &View, digest: Digest) -> Result<(Block, SetBlockResponse), Error> {
    let unknown = || Error::not_found(format!("{digest} has no block of its own"), "see `cluster-cli block list`");
    let (id, row) = view.first_block(&digest)?.ok_or_else(unknown)?;
    let parts = row.parts.iter().copied().collect();
    let layers = row.layers.iter().copied().collect();
    Ok((describe(view, id, row)?, Coverage::find(view, digest, &parts, &layers)?.describe(view)?))
}

fn describe(view: &View, (digest, import): BlockId, row: rows::Block) -> Result<Block, Error> {
    Ok(Block {
        digest: digest.to_string(),
        parts: row.parts.iter().map(Digest::to_string).collect(),
        layers: plan::known_layers(view, &digest, &row.layers)?,
        author: author(&row.changed),
        created_at_ms: row.changed.at_ms,
        reason: row.reason,
        image: row.image,
        import,
    })
}

#[boxed]
impl Mutation<SetBlockResponse> for SetBlockRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetBlock)
    }

    async fn plan(&self, context: &Context) -> Result<Plan<SetBlockResponse>, Error> {
        collect_pulls(context.services()).await?;
        let context = context.refreshed()?;
        let target = Target::resolve(context.view(), &self.image)?;
        if self.remove {
            return context.blocking(move |context| plan::remove(context.view(), target)).await;
        }
        plan_creation(&context, self.clone(), target).await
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

async fn plan_creation(
    context: &Context,
    request: SetBlockRequest,
    target: Target,
) -> Result<Plan<SetBlockResponse>, Error> {
    let digest = target.digest;
    let layers = match &target.name {
        _ if !request.derived => layers::of_digest(context, digest).await?,
        Some((repository, _)) => layers::of_base(context, repository, digest).await?,
        None => {
            let found = context.blocking(move |context| Ok(context.view().repository_keeping(&digest)?)).await?;
            let message = format!("no repository has the manifest {digest}, so its layers are unknown");
            let repository = found.ok_or_else(|| Error::not_found(message, "block it without --derived"))?;
            layers::of_base(context, &repository, digest).await?
        }
    };
    context.blocking(move |context| plan::create(context.view(), request, target, layers)).await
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
