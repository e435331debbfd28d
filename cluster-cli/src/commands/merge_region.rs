//! `merge-region`: makes the members of one region siblings of the members of another.

use clap::Args;
use domain::RegionName;
use policy::RiskKind;
use proto::admin::{MergeRegionRequest, Risk};

use crate::client::consent;
use crate::output::{units, warn};
use crate::value_parsers::region_name;
use crate::{Client, CommonArgs, Failure, WRITE};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli merge-region paris-b --into paris --dry-run     check whether anything prevents the merge
  cluster-cli merge-region paris-b --into paris               make the members of paris-b members of paris

Use this for availability zones that were declared as regions. The members keep their names, nodes and stores, and the
source region ceases to exist. The merge cannot be undone.

It is refused (exit code 4) while a setting names the source, such as a placement, a DNS mapping, a webhook, --via or a
pinned leader. It is also refused if a durability could no longer be met, if the members use different storage, or if
the region would have more than five members.")]
pub(crate) struct MergeRegion {
    /// Region whose members move
    #[arg(value_name = "SOURCE", value_parser = region_name)]
    source: RegionName,
    /// Region that receives them
    #[arg(long = "into", value_name = "REGION", value_parser = region_name)]
    target: RegionName,
    /// Check the merge without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn merge(options: MergeRegion) -> Result<(), Failure> {
    let MergeRegion { source, target, dry_run, common: CommonArgs { endpoints, output } } = options;
    if source == target {
        return Err(Failure::usage(format!("cannot merge {source} into itself"), "name another region with --into"));
    }
    let request = MergeRegionRequest { source: source.to_string(), target: target.to_string(), dry_run: true };
    let preview = endpoints.call(WRITE, &request, Client::merge_region).await?;
    warn(&preview.warnings);
    let effect = format!("{} would move to {target}, and region {source} would cease to exist", list(&preview.members));
    if dry_run {
        return output.print(&preview, |_| effect + "\n");
    }
    consent::obtain(&[Risk { name_to_type: source.to_string(), ..RiskKind::Irreversible.of(effect) }])?;
    let request = MergeRegionRequest { dry_run: false, ..request };
    let merged = endpoints.call(WRITE, &request, Client::merge_region).await?;
    let revision = units::thousands(merged.revision);
    output.print(&merged, |_| {
        format!("{source} merged into {target} at revision {revision}: {}\n", list(&merged.members))
    })
}

fn list(members: &[String]) -> String {
    format!("{} {}", if members.len() == 1 { "member" } else { "members" }, members.join(", "))
}
