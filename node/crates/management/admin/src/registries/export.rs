//! Streams the images under a prefix as the files of an OCI layout.
//!
//! ```text
//! tar        frames the files as a tar stream
//! send       reads and sends the files
//! plan       selects the files at one revision
//! options    the validated request
//! ```

mod options;
mod plan;
mod send;
mod tar;

use std::sync::Arc;

use boxed::boxed;
use consensus::Origin;
use futures_util::stream::{self, BoxStream};
use runtime::TaskKind;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use self::plan::Plan;
use self::send::{Sender, Stop};
use crate::activity::audit::record_action;
use crate::local::export_activity::RUNNING_MAX;
use crate::parse::check_prefix;
use crate::policies::residency::check_export;
use crate::{Error, ErrorKind, Services};
pub use proto::admin::{ExportPart, ExportRequest};

pub use self::options::Options;
pub use self::tar::to_tar;

const QUEUED_PARTS_MAX: usize = 8;

pub type ExportStream = BoxStream<'static, Result<ExportPart, Error>>;

#[boxed]
pub async fn export(services: &Services, origin: Origin, options: Options) -> Result<ExportStream, Error> {
    check_prefix(&options.prefix)?;
    let options = Arc::new(options);
    if !options.sends_content() {
        let (plan, _slot) = plan(services, &options).await?;
        return Ok(Box::pin(stream::iter(send::without_content(&plan, &options).into_iter().map(Ok))));
    }
    check_export(services, &options.prefix, options.allow_incomplete, options.allow_incomplete_syntax).await?;
    let run = services.exports.activity.start(&options.prefix, !options.base.is_empty(), &origin.actor);
    let (plan, slot) = plan(services, &options).await.inspect_err(|error| run.fail(error))?;
    run.set_plan(&plan.summary);
    let target = if options.prefix.is_empty() { "*" } else { &options.prefix };
    record_action(services, origin, "export.start", target.to_owned()).await;
    let (queue, mut parts) = mpsc::channel(QUEUED_PARTS_MAX);
    let sender = Sender { replication: services.replication.clone(), options, queue, run };
    let shutdown = services.exports.tasks.token();
    let sending = async move {
        let _slot = slot;
        if let Err(Stop::Failed(error)) = sender.send_layout(plan).await {
            sender.run.fail(&error);
            drop(sender.send(Err(error)).await);
        }
    };
    services.exports.tasks.spawn(TaskKind::Transfer, "export", async move {
        shutdown.run_until_cancelled(Box::pin(sending)).await;
    });
    Ok(Box::pin(stream::poll_fn(move |context| parts.poll_recv(context))))
}

async fn plan(services: &Services, options: &Arc<Options>) -> Result<(Plan, OwnedSemaphorePermit), Error> {
    let slot = Arc::clone(&services.exports.slots).try_acquire_owned().map_err(|_| {
        let message = format!("this node is already serving {RUNNING_MAX} exports");
        Error::new(ErrorKind::ResourceExhausted, message, "wait for one to end, or use another region")
    })?;
    let view = crate::newest_state::view(services).await?;
    let (options, directory) = (Arc::clone(options), services.exports.directory.clone());
    runtime::spawn_blocking(move || Ok((Plan::build(&view, &options, &directory)?, slot))).await?
}
