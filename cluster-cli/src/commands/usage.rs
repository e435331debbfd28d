//! `usage` shows sizes and quotas by prefix. `usage --unused` lists the images that nothing pulls.

use clap::Args;
use proto::admin::{
    HeldBlobs, ListUnusedRequest, ListUnusedResponse, PrefixUsage, ShowUsageRequest, ShowUsageResponse,
};

use super::listing::{self, ListOptions, bytes, describe_quota, names, number, time};
use crate::output::{table, units};
use crate::value_parsers::duration_ms;
use crate::{Client, Failure};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli usage                      top-level prefixes, largest first
  cluster-cli usage team                 one level below `team`
  cluster-cli usage team --unused 90d    images that were not pushed, pulled or checked for 90 days

SIZE counts each layer once. EXCLUSIVE is the part that nothing else uses, which a deletion would free.
DELETED is the size of deleted layers that wait for garbage collection.")]
pub(crate) struct Usage {
    /// Only this repository and those under it
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: Option<String>,
    /// List the images that have not been used for this long
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    unused: Option<u64>,
    /// Order of the prefixes
    #[arg(long, value_name = "ORDER", value_parser = ["size", "name"], default_value = "size")]
    #[arg(conflicts_with = "unused")]
    sort: String,
    #[command(flatten)]
    list: ListOptions,
}

pub(crate) async fn usage(Usage { prefix, unused, sort, list }: Usage) -> Result<(), Failure> {
    let prefix = prefix.unwrap_or_default();
    if let Some(ms) = unused {
        let request =
            |after, limit| ListUnusedRequest { window: format!("{ms}ms"), prefix: prefix.clone(), after, limit };
        return list.print_and_check(request, Client::list_unused, render_unused, check_counted).await;
    }
    let request = |after, limit| ShowUsageRequest { prefix: prefix.clone(), sort: sort.clone(), after, limit };
    list.print(request, Client::show_usage, render).await
}

/// Uncounted pulls can only make the list too long, so an empty one is right.
fn check_counted(response: &ListUnusedResponse) -> Result<(), Failure> {
    match response.warning.as_ref().filter(|_| !response.items.is_empty()) {
        Some(cause) => Err(Failure::failed(format!("the list is unreliable: {cause}"), "")),
        None => Ok(()),
    }
}

fn render(response: &ShowUsageResponse, colour: bool) -> String {
    let row = |name: String, usage: &PrefixUsage| {
        let (size, quotas) = (usage.size.unwrap_or_default(), Vec::from_iter(usage.quotas.iter().map(describe_quota)));
        let counts = [number(usage.repositories), number(usage.tags), bytes(size.bytes), bytes(size.exclusive_bytes)];
        let deleted = [bytes(usage.trash_bytes), bytes(usage.deleted_bytes)];
        [&[name.into()], &counts[..], &deleted[..], &[names(&quotas, false).into()]].concat()
    };
    let rows =
        response.items.iter().map(|item| row(item.prefix.clone() + if item.has_children { "/" } else { "" }, item));
    let total = response.summary.iter().map(|summary| row("Total".to_owned(), summary));
    let heading = ["PREFIX", "REPOSITORIES", "TAGS", "SIZE", "EXCLUSIVE", "IN TRASH", "DELETED", "QUOTA"];
    let mut page = table::render(&heading, rows.chain(total), colour);
    for HeldBlobs { holder, owner, blobs, bytes } in &response.stand_ins {
        let line = format!("{holder} holds {} ({}) for {owner}", units::count(*blobs, "blob"), units::bytes(*bytes));
        page += &format!("{}\n", domain::text::escape(&line));
    }
    page
}

fn render_unused(response: &ListUnusedResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|item| {
        let (image, tags) = (format!("{}@{}", item.repository, item.digest), names(&item.tags, item.has_more_tags));
        let [pushed, used] =
            [item.pushed_at_ms, item.last_used_at_ms].map(|at_ms| format!("{:.10}", time(at_ms)).into());
        let size = item.size.unwrap_or_default();
        vec![image.into(), bytes(size.bytes), bytes(size.exclusive_bytes), pushed, used, tags.into()]
    });
    let heading = ["IMAGE", "SIZE", "EXCLUSIVE", "PUSHED", "LAST USE", "TAGS"];
    let mut page = table::render_or("No unused images.", &heading, rows, colour);
    if !response.items.is_empty() {
        let freed = response.items.iter().map(|item| item.size.unwrap_or_default().exclusive_bytes).sum();
        page += &format!(
            "\n{} unused since {} UTC. Deleting them would free at least {}.\n\
             Regions report pulls in batches, so the latest ones (by default, one minute) may be missing.\n",
            units::count(response.items.len() as u64, "image"),
            units::timestamp(response.window_start_ms),
            units::bytes(freed),
        );
    }
    page
}

#[cfg(test)]
mod tests {
    use proto::admin::UnusedImage;

    use super::*;

    #[test]
    fn images_are_called_unused_only_if_every_pull_was_counted() {
        let listed = ListUnusedResponse { items: vec![UnusedImage::default()], ..ListUnusedResponse::default() };
        assert_eq!(check_counted(&listed), Ok(()));
        let uncounted = ListUnusedResponse { warning: Some("pulls are not counted".to_owned()), ..listed };
        assert!(check_counted(&uncounted).is_err());
        assert_eq!(check_counted(&ListUnusedResponse { items: Vec::new(), ..uncounted }), Ok(()));
    }
}
