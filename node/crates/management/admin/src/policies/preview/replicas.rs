//! Finds the repositories that changed policies govern, and the blobs that regions would copy and drop.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use domain::{Digest, RepositoryName};
use policy::{Policies, RetentionRules, Setting, ancestors};
use proto::admin::PrefixEffect;
use state::View;

use super::scan::{Findings, PAGE_SIZE, outermost};
use crate::error::Error;
use crate::policies::policy::model::parse_placement;
use crate::policies::policy::survey::{ScanTotals, Storage};
use crate::types::PreviewPolicyResponse;

const BLOB_ENTRIES_MAX: usize = 200_000;
const REPOSITORIES_MAX: usize = 100_000;

/// Adds one effect for each prefix that holds something and gets other retention rules, placement or durability.
pub(super) fn add_effects(findings: &mut Findings, view: &View, old: &Policies, new: &Policies) -> Result<(), Error> {
    let prefixes: BTreeSet<&str> = old.prefixes_with(new).collect();
    let changed = |settings: &[Setting]| -> BTreeSet<&str> {
        let differs = |prefix: &&str| old.resolved(prefix).differs(&new.resolved(prefix), settings);
        prefixes.iter().copied().filter(differs).collect()
    };
    let scope_of = |name: &RepositoryName| {
        ancestors(name.as_str()).find_map(|above| prefixes.get(above).copied()).unwrap_or_default()
    };
    findings.targets.extend(changed(&[Setting::Placement]).iter().flat_map(|prefix| new.effective(prefix).placement));
    let moved = changed(&[Setting::Placement, Setting::Durability]);
    let retained = changed(&[Setting::Retention, Setting::Expire]);
    let mut counts = BTreeMap::<&str, u64>::new();
    let mut blob_entries = Vec::new();
    for repository in list_repositories(findings, view, &outermost(&(&moved | &retained)))? {
        *counts.entry(scope_of(&repository)).or_default() += 1;
        if moved.contains(scope_of(&repository)) && findings.may_continue(blob_entries.len() < BLOB_ENTRIES_MAX) {
            let policy = new.effective(repository.as_str());
            let placement = parse_placement(view, &policy.placement)?;
            let storage = Rc::new(Storage { repository, placement, durability: policy.durability() });
            add_blob_entries(findings, view, &storage, &mut blob_entries)?;
        }
    }
    // A region drops a shared blob only if none of its entries needs it, so all of them must change together.
    blob_entries.sort_by_key(|(digest, _)| *digest);
    let mut totals = BTreeMap::<&str, ScanTotals>::new();
    for shared in blob_entries.chunk_by(|left, right| left.0 == right.0).take_while(|_| findings.may_continue(true)) {
        let (digest, first) = &shared[0];
        let storages: Vec<&Storage> = shared.iter().map(|(_, storage)| &**storage).collect();
        totals.entry(scope_of(&first.repository)).or_default().add_blob(view, digest, &storages)?;
    }
    let regions = view.regions()?;
    let revision = findings.revision;
    for (prefix, repositories) in counts {
        let finish = |totals: ScanTotals| PreviewPolicyResponse { revision, repositories, ..totals.finish(&regions) };
        let replicas = totals.remove(prefix).map(finish);
        let rules = new.effective(prefix);
        let has_rules = rules.retention != RetentionRules::default() || !rules.expire.is_empty();
        let new_retention = retained.contains(prefix) && has_rules;
        if new_retention || replicas.is_some() {
            findings.effects.push(PrefixEffect { prefix: prefix.to_owned(), repositories, new_retention, replicas });
        }
    }
    Ok(())
}

/// Includes repositories that have only trash, whose blobs move too.
fn list_repositories(
    findings: &mut Findings,
    view: &View,
    prefixes: &[&str],
) -> Result<BTreeSet<RepositoryName>, Error> {
    let mut names = BTreeSet::new();
    for prefix in prefixes {
        for next_under in [View::next_repository_under, View::next_trash_under] {
            let mut next = next_under(view, prefix, None)?;
            while let Some(name) = next.filter(|_| findings.may_continue(names.len() < REPOSITORIES_MAX)) {
                next = next_under(view, prefix, Some(name.as_str()))?;
                names.insert(name);
            }
        }
    }
    Ok(names)
}

fn add_blob_entries(
    findings: &mut Findings,
    view: &View,
    storage: &Rc<Storage>,
    blob_entries: &mut Vec<(Digest, Rc<Storage>)>,
) -> Result<(), Error> {
    let mut page = view.blob_entries(&storage.repository, None, PAGE_SIZE)?;
    while let Some((last, _)) = page.last().filter(|_| findings.may_continue(blob_entries.len() < BLOB_ENTRIES_MAX)) {
        blob_entries
            .extend(page.iter().filter(|(_, entry)| entry.present).map(|(digest, _)| (*digest, Rc::clone(storage))));
        page = view.blob_entries(&storage.repository, Some(last), PAGE_SIZE)?;
    }
    let mut page = view.trashed_blobs(&storage.repository, None, PAGE_SIZE)?;
    while let Some(last) = page.last().filter(|_| findings.may_continue(blob_entries.len() < BLOB_ENTRIES_MAX)) {
        blob_entries.extend(page.iter().map(|digest| (*digest, Rc::clone(storage))));
        page = view.trashed_blobs(&storage.repository, Some(last), PAGE_SIZE)?;
    }
    Ok(())
}
