//! Says what the import of a backup would do to each tag.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, Tag};
use proto::admin::{PlannedRestore, RestoredTag};
use state::View;
use state::view::Error;

use crate::job::Job;
use crate::source::ENTRIES_MAX;
use crate::source::storage::{BackupSource, stored_repositories};

/// Tags of each kind that a plan names.
const LISTED_MAX: u64 = 100;

fn record(plan: &mut PlannedRestore, image: String, current: Option<&Digest>, backup: Option<&Digest>) {
    let count = match (current, backup) {
        _ if current == backup => return,
        (None, _) => &mut plan.restored_tags,
        (_, None) => &mut plan.later_tags,
        _ => &mut plan.moved_tags,
    };
    *count += 1;
    if *count <= LISTED_MAX {
        let [current_digest, backup_digest] = [current, backup].map(|it| it.map(Digest::to_string).unwrap_or_default());
        plan.tags.push(RestoredTag { image, current_digest, backup_digest });
    }
}

/// Blocks.
pub(super) fn compare(current: &View, backup: &BackupSource, job: &Job) -> Result<PlannedRestore, Error> {
    let earlier = backup.view()?;
    let names = &job.row.names;
    let mut sources = BTreeMap::new();
    for target in stored_repositories(current, &names.prefix)? {
        sources.extend(names.to_source(&target).map(|source| (target, source)));
    }
    for source in stored_repositories(&earlier, "")? {
        sources.extend(names.to_local(source.as_str()).map(|target| (target, source)));
    }
    let mut plan =
        PlannedRestore { backup: job.row.remote.url.clone(), taken_ms: backup.taken_ms(), ..Default::default() };
    for (target, source) in sources.iter().filter(|(_, source)| job.selects(source)) {
        let now = current.tags(target, None, ENTRIES_MAX)?.into_iter().map(|(tag, row)| (tag, row.digest));
        let now: BTreeMap<Tag, Digest> = now.collect();
        let then = backup.list_tags(source)?;
        let selected = now.keys().chain(then.keys()).filter(|tag| job.settings.options.selects_tag(tag.as_str()));
        for tag in selected.collect::<BTreeSet<_>>() {
            record(&mut plan, format!("{target}:{tag}"), now.get(tag), then.get(tag));
        }
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_restored_tags_do_not_hide_one_that_moves() {
        let [old, new] = [1, 2].map(|byte| Digest::Sha256([byte; 32]));
        let mut plan = PlannedRestore::default();
        (0..500).for_each(|number| record(&mut plan, format!("app:v{number}"), None, Some(&old)));
        record(&mut plan, "app:same".to_owned(), Some(&old), Some(&old));
        record(&mut plan, "app:later".to_owned(), Some(&new), None);
        record(&mut plan, "app:prod".to_owned(), Some(&new), Some(&old));
        assert_eq!((plan.restored_tags, plan.moved_tags, plan.later_tags, plan.tags.len()), (500, 1, 1, 102));
        assert_eq!(plan.tags[101].image, "app:prod");
    }
}
