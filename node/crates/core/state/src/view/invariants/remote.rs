//! Checks the indexes and records of upstreams, imports and eviction.

use std::collections::BTreeMap;

use domain::{Digest, RepositoryName, Revision};

use super::Rows;
use crate::access::covers;
use crate::command::Ingest;
use crate::rows::{ImportJob, ImportPhase, Manifest, Upstream};
use crate::table::cluster::Marker;
use crate::table::read::{ReadState, parse_key};
use crate::table::remote::{ActiveImport, LastUse, ReadRemotes as _, Section};
use crate::table::space::Space;

pub(super) fn check(rows: &Rows<'_>) {
    check_caches(rows);
    check_imports(rows);
    check_mirrors(rows);
    let newest = rows.0.newest_use().unwrap();
    for ((repository, digest), used) in rows.map::<(RepositoryName, Digest), LastUse>(Space::LastUses) {
        assert!(rows.0.manifest(&repository, &digest).unwrap().is_some(), "last use of a deleted manifest");
        assert!(used.number <= newest.number && used.at_ms <= newest.at_ms, "a use is newer than the newest");
    }
}

fn check_caches(rows: &Rows<'_>) {
    let caches = rows.0.caches().unwrap();
    for (prefix, _) in &caches {
        assert_eq!(caches.iter().filter(|(other, _)| covers(prefix, other)).count(), 1, "cache prefixes overlap");
    }
    let indexed = caches.into_iter().filter_map(|(prefix, row)| Some((row.upstream?, (prefix, row.limits))));
    let upstreams = rows.map::<String, Upstream>(Space::Upstreams).into_values();
    let expected: BTreeMap<_, _> = upstreams.map(|row| (row.name, (row.prefix, row.limits))).collect();
    assert_eq!(BTreeMap::from_iter(indexed), expected, "index of cache prefixes");
    for ((repository, digest), row) in rows.map::<(RepositoryName, Digest), Manifest>(Space::Manifests) {
        if rows.0.cache_of(repository.as_str()).unwrap().is_some() {
            let is_cached = Ingest::is_actor(&row.actor) && Ingest::job_of(&row.actor).is_none();
            assert!(is_cached, "{} wrote {repository}@{digest}, which is in a cache", row.actor);
        }
    }
}

fn check_imports(rows: &Rows<'_>) {
    let jobs = rows.map::<String, ImportJob>(Space::Imports);
    let restoring = rows.map::<String, Marker>(Space::RestoringImports);
    assert!(restoring.keys().all(|name| jobs.contains_key(name)), "a removed import is still restoring");
    let unfinished = jobs.values().filter(|job| job.phase != ImportPhase::Finished);
    let active = unfinished.map(|job| (job.name.clone(), ActiveImport { created: job.created, phase: job.phase }));
    assert_eq!(rows.0.active_imports().unwrap(), Vec::from_iter(active), "index of unfinished imports");
    let (records, cleanup) = (rows.in_space(Space::ImportRecords), rows.in_space(Space::ImportCleanup));
    let is_problem = |job: &ImportJob, key: &[u8]| key.starts_with(&Section::Problems.key(job.created).build());
    for job in jobs.values() {
        assert_eq!(records.iter().filter(|(key, _)| is_problem(job, key)).count() as u64, job.problems, "problems");
        assert!(job.claim.owner.is_none() || !job.is_paused, "a paused job has a worker");
    }
    for (key, _) in &records {
        let job = jobs.values().find(|job| job.created == parse_key::<Revision>(key, 1).unwrap());
        let is_needed = job.is_some_and(|job| job.phase != ImportPhase::Finished || is_problem(job, key));
        let is_queued = cleanup.iter().any(|(task, _)| key[1..].starts_with(&task[1..]));
        let is_of_earlier_source =
            is_queued && job.is_some_and(|job| key.starts_with(&Section::Blobs.key(job.created).build()));
        assert_ne!(
            is_needed && !is_of_earlier_source,
            is_queued,
            "an import's record must be either needed or queued for deletion"
        );
    }
}

fn check_mirrors(rows: &Rows<'_>) {
    let ledgers = rows.map::<String, Revision>(Space::MirrorLedgers);
    assert!(ledgers.keys().all(|name| rows.0.mirror(name).unwrap().is_some()), "a removed mirror has a ledger");
    let cleanup = rows.in_space(Space::ImportCleanup);
    for (key, _) in &rows.in_space(Space::MirrorRecords) {
        let is_needed = ledgers.values().any(|ledger| *ledger == parse_key::<Revision>(key, 1).unwrap());
        let is_queued = cleanup.iter().any(|(task, _)| key[1..].starts_with(&task[1..]));
        assert_ne!(is_needed, is_queued, "a mirror's record must be either needed or queued for deletion");
    }
}
