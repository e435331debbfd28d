//! `tags copy`: gives an image another tag, or promotes it to another repository.

use clap::Args;
use domain::{RepositoryName, Tag};
use proto::admin::RetagImageRequest;

use crate::output::warn;
use crate::{Client, CommonArgs, Failure, WRITE, value_parsers};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli tags copy team/api:v1.4 team/api:stable
  cluster-cli tags copy staging/api:v1.4 prod/api:v1.4 --dry-run

Another repository also gets the image's platforms, referrers and signatures. No layer is uploaded again. The tag moves
last, so a failure leaves it unchanged, and the command is safe to repeat.")]
pub(crate) struct TagsCopy {
    /// REPOSITORY:TAG or REPOSITORY@DIGEST
    #[arg(value_name = "IMAGE", value_parser = value_parsers::image_target)]
    image: (RepositoryName, String),
    /// The tag to set, as REPOSITORY:TAG
    #[arg(value_name = "TARGET", value_parser = value_parsers::tagged_image)]
    target: (RepositoryName, Tag),
    /// Show what would change, without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn copy(TagsCopy { image, target, dry_run, common }: TagsCopy) -> Result<(), Failure> {
    let request = RetagImageRequest {
        repository: image.0.to_string(),
        reference: image.1,
        target_repository: target.0.to_string(),
        tag: target.1.to_string(),
        dry_run,
    };
    let response = common.endpoints.call(WRITE, &request, Client::retag_image).await?;
    warn(&response.warnings);
    common.output.print(&response, |_| format!("{}\n", response.summary))
}
