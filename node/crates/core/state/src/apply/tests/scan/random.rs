//! Mixes scanning with deletions, the trash and placements at random, and checks the invariants after each step.

use super::documents::trash;
use super::{FINDINGS, PACKAGES, SBOM, Scans, WORKER, failure, findings, scanned};
use crate::apply::tests::fixture::{digest, policy, repo};
use crate::apply::tests::placement::regions;
use crate::command::{Command, JobOutcome, ScanChange, SetPolicy};
use crate::outcome::Outcome;
use crate::rows::{ScanJobKind, ScanStatus, TrashAction};

/// Runs the next job, if a claim wins one.
fn work(scans: &mut Scans, dice: u8) {
    let Some(job) = scans.claimable(1).into_iter().next() else { return };
    let Some(fence) = scans.claim(WORKER, &job) else { return };
    let packages = PACKAGES + dice % 2;
    let document = FINDINGS + dice % 3;
    scans.store_documents(job.repository.as_str(), &[SBOM, packages, document]);
    let outcome = match job.kind {
        _ if dice > 200 => failure(),
        ScanJobKind::Catalog => scanned(packages, findings(document, None)),
        ScanJobKind::Match => JobOutcome::Matched(Box::new(findings(document, Some(FINDINGS)))),
    };
    assert_eq!(scans.submit(WORKER, &job, fence, outcome), Outcome::Done);
}

fn step(scans: &mut Scans, [action, name, image, dice, ..]: [u8; 32]) {
    let name = ["team/a", "team/b"][usize::from(name % 2)];
    let image = 101 + image % 3;
    let command = match action % 16 {
        0..=2 => return scans.push(name, image),
        3..=7 => return work(scans, dice),
        8 if scans.generation() < 19 => return scans.activate(scans.generation() as u8 + 1),
        8 | 9 => return scans.pull(name, image),
        10 | 11 => {
            trash([TrashAction::Delete, TrashAction::Restore, TrashAction::Purge][usize::from(dice % 3)], name, image)
        }
        12 => Command::Scan(ScanChange::RescanImage { repository: repo(name), digest: digest(image) }),
        13 => Command::SetPolicy(SetPolicy { scan: Some(dice > 50), ..policy(name) }),
        14 => Command::SetPolicy(SetPolicy { placement: Some(regions(&[1, u32::from(dice % 3) + 1])), ..policy(name) }),
        _ => Command::SetPolicy(SetPolicy { trash_ms: Some(u64::from(dice % 4) * 3_600_000), ..policy("") }),
    };
    scans.0.run(command);
    scans.check();
}

#[test]
#[ignore = "runs by area"]
fn random_scans_keep_the_invariants_and_leave_no_image_pending() {
    let mut scans = Scans::new();
    scans.set(SetPolicy { trash_ms: Some(3_600_000), ..policy("") });
    for number in 0..200_u8 {
        step(&mut scans, blake3::hash(&[number]).into());
    }
    (0..30).for_each(|_| work(&mut scans, 0));
    assert!(scans.queue().is_empty());
    assert_eq!(scans.0.view().scan_counts().unwrap().statuses[ScanStatus::Pending as usize], 0);
}
