//! Golden bytes for the keys and rows of scanning.

use domain::digest::encode_hex;
use domain::{RegionId, Revision};

use super::{AnnouncedRow, BackfillRow, Outdated, TotalsRow};
use crate::codec::Row;
use crate::rows::scan_samples::{CANDIDATE, DOCUMENTS, digest, exception_key, findings, report, repository, source};
use crate::rows::{
    ActiveDatabase, DatabaseArtifact, DatabaseSource, ImageScan, PackageSet, RejectedDatabase, ScanCounts,
    ScanDatabase, ScanException, ScanJob, ScanJobId, ScanJobKind, ScanLease, ScanOrigin, ScanPriority, ScanStatus,
    ScanWorker,
};

fn line<R: Row + PartialEq + std::fmt::Debug>(name: &str, row: R) -> String {
    let value = row.encode();
    assert_eq!(R::decode(&value), Ok(row), "{name}");
    format!("{name} {}\n", encode_hex(&value))
}

fn job() -> ScanJob {
    ScanJob {
        priority: ScanPriority::Used,
        position: Revision(7),
        queued_ms: 8,
        attempts: 1,
        generation: 2,
        problem: "p".into(),
        not_before: Revision(3),
    }
}

fn keys() -> String {
    let id = ScanJobId { kind: ScanJobKind::Match, digest: digest(1), repository: repository() };
    let keys = [
        ("setting", super::setting_key("a")),
        ("image", super::image_key(&id.repository, &id.digest)),
        ("package-set", super::set_key(&id.repository, &id.digest)),
        ("set-images", super::set_images_prefix(&id.repository, &id.digest).build()),
        ("due", super::due_key(5, b"k")),
        ("link", super::entry_key(&id.repository, &id.digest)),
        ("job", super::job_key(&id)),
        ("queue", super::queue_key(&id, &job())),
        ("lease", super::lease_key(&id)),
        ("worker", super::worker_key(Some("w"), "n")),
    ];
    keys.map(|(name, key)| format!("{name}-key {}\n", encode_hex(&key))).concat()
}

fn database() -> ScanDatabase {
    let advisories = DatabaseArtifact { repository: repository(), manifest: digest(1), layer: digest(2) };
    ScanDatabase {
        source: Some(source()),
        generation: 2,
        active: Some(ActiveDatabase { java: Some(advisories.clone()), advisories, built_ms: 5, activated_ms: 6 }),
        rejected: Some(RejectedDatabase { candidate: CANDIDATE, reason: "r".into(), at_ms: 7 }),
    }
}

fn rows() -> String {
    let origin = ScanOrigin { scanner: "t".into(), account: Some("w".into()), revision: Revision(3), at_ms: 4 };
    let image = ImageScan {
        status: ScanStatus::Incomplete,
        reason: "r".into(),
        documents: Some(DOCUMENTS),
        origin: Some(origin.clone()),
        is_trashed: true,
    };
    let lease = ScanLease {
        repository: repository(),
        fence: Revision(7),
        account: None,
        generation: 2,
        since_ms: 8,
        until_ms: 9,
    };
    let exception = ScanException {
        key: exception_key(),
        reason: "r".into(),
        author: "o".into(),
        created_at_ms: 1,
        expires_at_ms: 2,
        until_ms: 3,
    };
    let outdated = Outdated { all: Revision(3), failed: Revision(4) };
    let lines = [
        line("image", image),
        line("package-set", PackageSet { findings: findings(), generation: 2, origin, images: 5, is_announced: true }),
        line("counts", ScanCounts { statuses: [1, 2, 3, 4, 5, 6], worst: [7, 8, 9, 10, 11], changed: Revision(12) }),
        line("job", job()),
        line("lease", lease),
        line("worker", ScanWorker { report: report(), account: Some("w".into()), region: RegionId(2), seen_ms: 8 }),
        line("database", database()),
        line("accepted-source", DatabaseSource { accepted: Some(CANDIDATE), ..source() }),
        line("exception", exception),
        line("backfill", BackfillRow { cursor: Some((repository(), Some(digest(1)))), outdated }),
        line("totals", TotalsRow { jobs: [1, 2], exceptions: 3 }),
        line("announced", AnnouncedRow(vec![[7; 8]])),
    ];
    lines.concat()
}

/// Lines may be added to `golden.txt`, but never changed.
#[test]
fn scan_rows_match_golden_bytes() {
    let lines = [keys(), rows()].concat();
    assert_eq!(lines, include_str!("golden.txt"), "\n{lines}");
}
