//! `gate override`, `gate overrides` and `gate revoke`.

use clap::Args;
use domain::Digest;
use proto::admin::{ListGateOverridesRequest, ListGateOverridesResponse, SetGateOverrideRequest};

use crate::commands::image::{Image, image};
use crate::commands::listing::ListOptions;
use crate::output::{Cell, table, units, warn};
use crate::value_parsers::duration_ms;
use crate::{Client, CommonArgs, Failure, WRITE};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli gate override team/api@sha256:… --ttl 4h --reason 'rollback for incident 212'

Tags that move to the image stay there when the override ends.")]
pub(crate) struct GateOverride {
    /// Image reference, by digest
    #[arg(value_name = "REPOSITORY@DIGEST", value_parser = pinned_image)]
    image: Image,
    /// How long it applies, such as 4h. At most 90d
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    ttl: u64,
    /// Why the image may pass. Everyone who may see the image can read it
    #[arg(long, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct GateRevoke {
    /// Image reference, by digest
    #[arg(value_name = "REPOSITORY@DIGEST", value_parser = pinned_image)]
    image: Image,
    #[command(flatten)]
    common: CommonArgs,
}

fn pinned_image(text: &str) -> Result<Image, String> {
    let is_pinned = text.split_once('@').is_some_and(|(_, digest)| Digest::parse(digest).is_ok());
    if !is_pinned {
        return Err("expected REPOSITORY@DIGEST, because a tag can move; `cluster-cli gate check` prints it".to_owned());
    }
    image(text)
}

fn request(image: &Image) -> SetGateOverrideRequest {
    let repository = image.repository.to_string();
    SetGateOverrideRequest { repository, digest: image.reference.clone(), ..SetGateOverrideRequest::default() }
}

pub(super) async fn add(GateOverride { image, ttl, reason, common }: GateOverride) -> Result<(), Failure> {
    let done = format!("{image} passes every gate for {}", units::duration_ms(ttl));
    change(SetGateOverrideRequest { reason, ttl_ms: ttl, ..request(&image) }, &done, common).await
}

pub(super) async fn revoke(GateRevoke { image, common }: GateRevoke) -> Result<(), Failure> {
    let done = format!("the override for {image} is revoked");
    change(SetGateOverrideRequest { remove: true, ..request(&image) }, &done, common).await
}

async fn change(request: SetGateOverrideRequest, done: &str, common: CommonArgs) -> Result<(), Failure> {
    let response = common.endpoints.call(WRITE, &request, Client::set_gate_override).await?;
    warn(&response.warnings);
    common.output.print(&response, |_| format!("{done}, as of revision {}\n", units::thousands(response.revision)))
}

pub(super) async fn list(prefix: String, options: ListOptions) -> Result<(), Failure> {
    let query = |after, limit| ListGateOverridesRequest { prefix: prefix.clone(), after, limit };
    options.print(query, Client::list_gate_overrides, render_list).await
}

fn render_list(response: &ListGateOverridesResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|item| {
        vec![
            Cell::from(format!("{}@{}", item.repository, item.digest)),
            Cell::from(units::duration_ms(item.expires_in_ms)),
            Cell::from(&item.author),
            Cell::from(&item.reason),
        ]
    });
    table::render_or("no overrides found", &["IMAGE", "EXPIRES IN", "AUTHOR", "REASON"], rows, colour)
}
