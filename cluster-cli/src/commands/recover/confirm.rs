//! `recover --confirm`: lets nodes delete the files that they have kept since a restore, recovery or rejoin.

use policy::RiskKind;
use proto::admin::{ConfirmRestoreRequest, UnconfirmedStore};

use crate::client::consent;
use crate::output::{errln, units};
use crate::{Client, Endpoints, Failure, Output, WRITE};

pub(super) async fn run(endpoints: &Endpoints, output: Output, dry_run: bool) -> Result<(), Failure> {
    let should_ask = !consent::is_given();
    let request = ConfirmRestoreRequest { dry_run: dry_run || should_ask, nodes: Vec::new() };
    let mut response = endpoints.call(WRITE, &request, Client::confirm_restore).await?;
    let nodes: Vec<u64> = response.stores.iter().filter(|store| store.unconfirmed).map(|store| store.node).collect();
    if should_ask && !nodes.is_empty() {
        errln!("{}", render(&response.stores, true).trim_end());
        consent::obtain(&[RiskKind::Irreversible.of("another backup may need these files")])?;
        // Confirm only the nodes that the preview covered.
        let request = ConfirmRestoreRequest { dry_run: false, nodes };
        response.stores.retain(|store| !store.unconfirmed);
        response.stores.extend(endpoints.call(WRITE, &request, Client::confirm_restore).await?.stores);
    }
    output.print(&response, |_| render(&response.stores, dry_run))?;
    if response.stores.iter().all(|store| store.error.is_empty()) {
        return Ok(());
    }
    let is_named = |store: &UnconfirmedStore| store.member != store.region;
    let kind = if response.stores.iter().any(is_named) { "member" } else { "region" };
    let hint = "run `cluster-cli recover --confirm` again once they are up";
    Err(Failure::unavailable(format!("not every {kind} answered"), hint))
}

fn render(stores: &[UnconfirmedStore], is_preview: bool) -> String {
    let verb = if is_preview { "would delete" } else { "confirmed; deleting" };
    let files = |count, noun, bytes| format!("{} ({})", units::count(count, noun), units::bytes(bytes));
    let mut lines = Vec::new();
    for store in stores {
        let member = &store.member;
        if !store.error.is_empty() {
            lines.push(format!("{member}: not confirmed: {}", store.error));
        } else if store.unconfirmed {
            let unknown = files(store.unknown_files, "unknown file", store.unknown_bytes);
            let redundant = files(store.redundant_files, "surplus replica", store.redundant_bytes);
            lines.push(format!("{member}: {verb} {unknown} and {redundant}"));
            lines.extend(store.examples.iter().map(|digest| format!("  {digest}")));
            let unlisted = store.unknown_files.saturating_sub(store.examples.len() as u64);
            lines.extend((unlisted > 0).then(|| format!("  and {} more", units::thousands(unlisted))));
        } else {
            lines.push(format!("{member}: nothing to confirm"));
        }
    }
    if stores.iter().any(|store| store.unconfirmed) {
        lines
            .push("After the confirmation, garbage collection also deletes older files that no image uses.".to_owned());
    }
    lines.join("\n") + "\n"
}
