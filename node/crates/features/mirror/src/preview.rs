//! Says what a full sync would overwrite or delete at the target, and changes nothing.

use std::time::Duration;

use domain::{Reference, RepositoryName};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use state::rows::PushMirror;

use crate::context::{Context, Error};
use crate::item::Item;
use crate::progress::{ScanPosition, bounded_reason};
use crate::scan::{self, PAGE_ITEMS_MAX, Page, Scope};
use crate::target::{Effect, Target};

const LISTED_MAX: usize = 100;
const CONCURRENT_ITEMS: usize = 64;

#[derive(Default)]
struct Preview {
    lines: Vec<String>,
    created: u64,
    moved: u64,
    deleted: u64,
    kept: u64,
}

impl Preview {
    fn add(&mut self, name: &RepositoryName, effect: Effect) {
        let (count, line) = match effect {
            Effect::Create => (&mut self.created, None),
            Effect::Move { tag, from, to } => {
                (&mut self.moved, Some(format!("moves {name}:{tag} from {from} to {to}")))
            }
            Effect::Overwrite { tag, to } => {
                (&mut self.moved, Some(format!("sets {name}:{tag} to {to}; the target withholds its current value")))
            }
            Effect::Delete(Reference::Tag(tag)) => (&mut self.deleted, Some(format!("deletes {name}:{tag}"))),
            Effect::Delete(digest) => (&mut self.deleted, Some(format!("deletes {name}@{digest}"))),
            Effect::Keep(tag) => (&mut self.kept, Some(format!("leaves {name}:{tag}, whose image is not stored here"))),
        };
        *count += 1;
        if self.lines.len() < LISTED_MAX {
            self.lines.extend(line.map(|line| format!("at the target, the mirror {line}")));
        }
    }
}

/// One line for each of the first changes, and then the totals.
pub(crate) async fn describe(context: &Context, row: PushMirror, time_limit: Duration) -> Vec<String> {
    let target = Target::new(context.clone(), row);
    let preview = Mutex::default();
    let gap = match tokio::time::timeout(time_limit, compare(&target, &preview).boxed()).await {
        Ok(result) => result.err().as_ref().map(bounded_reason),
        Err(_) => Some(format!("it stopped after {} s", time_limit.as_secs())),
    };
    let Preview { mut lines, created, moved, deleted, kept } = preview.into_inner();
    lines.sort();
    lines.push(format!("changes at the target: {created} to create, {moved} to overwrite, {deleted} to delete"));
    lines.extend((kept > 0).then(|| format!("tags that the mirror leaves, and lists as failed: {kept}")));
    lines.extend(gap.map(|gap| format!("more may change, because the comparison is incomplete: {gap}")));
    lines
}

async fn compare(target: &Target, preview: &Mutex<Preview>) -> Result<(), Error> {
    let mut position = ScanPosition::Start;
    loop {
        let row = target.row.clone();
        let page =
            target.context.read(move |view| Ok(scan::page(view, &row, &Scope::Prefix, position, PAGE_ITEMS_MAX)?));
        let Page { tags, deletions, next, .. } = page.await?;
        let items = [tags, deletions].concat();
        target.usage.lock().clear();
        let results = stream::iter(items).map(|item| compare_item(target, item, preview).boxed());
        let mut results = results.buffer_unordered(CONCURRENT_ITEMS);
        while results.next().await.transpose()?.is_some() {}
        let Some(next) = next else { return Ok(()) };
        position = next;
    }
}

async fn compare_item(target: &Target, item: Item, preview: &Mutex<Preview>) -> Result<(), Error> {
    match target.preview(&item, &|effect| preview.lock().add(&item.repository, effect)).await {
        // The worker would list the image as failed, and leave the target as it is.
        Err(Error::Image(_)) => Ok(()),
        other => other,
    }
}
