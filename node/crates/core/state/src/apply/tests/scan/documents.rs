//! Tests that scan documents follow their image.

use domain::{MemberId, Reference};

use super::{FINDINGS, PACKAGES, SBOM, Scans, WORKER, match_job};
use crate::apply::tests::fixture::{digest, policy, repo, tag};
use crate::apply::tests::placement::regions;
use crate::command::{Command, SetPolicy, TrashChange};
use crate::rows::{Quota, ScanStatus, TrashAction};

const DOCUMENTS: [u8; 3] = [SBOM, PACKAGES, FINDINGS];

pub(super) fn trash(action: TrashAction, repository: &str, image: u8) -> Command {
    let reference = Reference::Tag(tag(&format!("v{image}")));
    Command::Trash(TrashChange::Image { action, repository: repo(repository), reference, since: None })
}

#[test]
fn documents_follow_the_trash_and_go_with_a_purge() {
    let mut scans = Scans::new();
    scans.set(SetPolicy { trash_ms: Some(3_600_000), ..policy("") });
    scans.push("team/a", 101);
    scans.catalog(WORKER, "team/a", 101);
    scans.run(trash(TrashAction::Delete, "team/a", 101));
    scans.activate(2);
    assert_eq!(scans.collect(DOCUMENTS), [true; 3]);
    assert_eq!(scans.0.view().scan_counts().unwrap().statuses, [0; 6]);
    assert!(scans.queue().is_empty());

    scans.run(trash(TrashAction::Restore, "team/a", 101));
    assert_eq!(scans.status("team/a", 101), Some(ScanStatus::Scanned));
    assert_eq!(scans.queue(), [match_job("team/a", PACKAGES)]);

    scans.run(trash(TrashAction::Delete, "team/a", 101));
    scans.run(trash(TrashAction::Purge, "team/a", 101));
    assert!(DOCUMENTS.iter().all(|blob| scans.0.view().blob(&digest(*blob)).unwrap().is_none()));
}

#[test]
fn documents_follow_the_placement_and_count_for_no_quota() {
    let mut scans = Scans::new();
    scans.set(SetPolicy { placement: Some(regions(&[1])), ..policy("team") });
    scans.push("team/a", 101);
    scans.set(SetPolicy { quota: Some(Quota { bytes: Some(1), ..Quota::default() }), ..policy("team") });
    let is_wanted = |scans: &Scans, member| scans.0.view().is_wanted(MemberId(member), &digest(SBOM)).unwrap();
    scans.store_documents("team/a", &[SBOM]);
    assert!(!is_wanted(&scans, 2), "the placement applies before a result names the document");
    scans.catalog(WORKER, "team/a", 101);
    assert!(!scans.0.view().contains_blob(&repo("team/a"), &digest(SBOM)).unwrap());
    scans.0.set_placement("team", regions(&[1, 2]));
    assert_eq!([2, 3].map(|member| is_wanted(&scans, member)), [true, false]);
}

#[test]
fn document_without_a_result_is_collected() {
    let mut scans = Scans::new();
    scans.store_documents("team/a", &[SBOM]);
    assert_eq!(scans.0.view().repository(&repo("team/a")).unwrap(), None);
    assert_eq!(scans.collect([SBOM]), [false]);
}
