//! Tests of soft delete, with helpers that check the invariants after every trash command.

mod default_period;
mod images;
mod jobs;
pub(super) mod large_images;
mod one_deletion;
mod permanent;
mod quota;
mod rules;
mod signatures;
mod undo;

use domain::{Reference, Revision};

use super::fixture::{Fixture, child, digest, policy, put, repo, subject, tag};
use crate::command::{Command, ManifestChild, PutManifest, SetPolicy, TrashChange};
use crate::outcome::Outcome;
use crate::rows::{TrashAction, TrashReport};
use crate::view::invariants;

const PERIOD_MS: u64 = 600_000;
const GRACE_MS: u64 = 60_000;
/// The manifests of `signed_image`: two platforms, their index, a referrer and a signature.
const SIGNED: [u8; 5] = [101, 102, 110, 120, 130];

fn with_trash(mut fixture: Fixture) -> Fixture {
    fixture.set_grace(GRACE_MS);
    fixture.set(SetPolicy { trash_ms: Some(PERIOD_MS), ..policy("") });
    fixture
}

fn index(number: u8, children: &[u8], tags: &[&str]) -> PutManifest {
    let children = children.iter().map(|number| ManifestChild { may_be_manifest: true, ..child(*number) }).collect();
    PutManifest { children, ..put("r", number, &[], tags) }
}

fn signature_tag() -> String {
    format!("{}.sig", digest(110)).replace(':', "-")
}

/// A signed multi-platform image `r:v1` with the blobs 1 to 4.
fn signed_image() -> Fixture {
    let mut fixture = with_trash(Fixture::one_region());
    (1..=4).for_each(|blob| fixture.record("r", blob, 1));
    fixture.put_ok(put("r", 101, &[1], &[]));
    fixture.put_ok(put("r", 102, &[2], &[]));
    fixture.put_ok(index(110, &[101, 102], &["v1"]));
    fixture.put_ok(PutManifest { subject: subject(110), annotations: Some(0..2), ..put("r", 120, &[3], &[]) });
    fixture.put_ok(put("r", 130, &[4], &[&signature_tag()]));
    fixture
}

fn image(action: TrashAction, name: &str) -> Command {
    Command::Trash(TrashChange::Image {
        action,
        repository: repo("r"),
        reference: Reference::Tag(tag(name)),
        since: None,
    })
}

fn whole(action: TrashAction) -> Command {
    Command::Trash(TrashChange::Repository { action, repository: repo("r"), since: None })
}

fn delete_manifest(number: u8) -> Command {
    Command::DeleteManifest { repository: repo("r"), digest: digest(number) }
}

impl Fixture {
    fn set(&mut self, change: SetPolicy) {
        self.run_ok(Command::SetPolicy(change));
    }

    fn assert_invariants(&self) {
        invariants::check(self.database.read().unwrap(), false);
    }

    fn trash_report(&mut self, command: Command) -> TrashReport {
        let outcome = self.run(command);
        let Outcome::Trash(report) = outcome else { panic!("{outcome:?}") };
        self.assert_invariants();
        *report
    }

    /// Advances time, then expires the trash and collects garbage.
    fn age(&mut self, elapsed_ms: u64) {
        self.advance_time(elapsed_ms);
        self.run_ok(Command::Trash(TrashChange::Expire { period_ms: PERIOD_MS }));
        let candidates = self.view().gc_candidates(u64::MAX, 99).unwrap();
        self.run_ok(Command::CollectGarbage { blob_entries: candidates.blob_entries, blobs: candidates.blobs });
        self.assert_invariants();
    }

    fn live_manifests(&self) -> Vec<u8> {
        self.view().manifests(&repo("r"), None, 999).unwrap().iter().map(|digest| digest.raw()[0]).collect()
    }

    fn stored_blobs(&self) -> Vec<u8> {
        self.view().blobs(None, 99).unwrap().iter().map(|(digest, _)| digest.raw()[0]).collect()
    }

    fn target_of(&self, name: &str) -> Option<u8> {
        self.view().tag(&repo("r"), &tag(name)).unwrap().map(|row| row.digest.raw()[0])
    }

    /// The listed digests, each with its number of manifests.
    fn listed_trash(&self) -> Vec<(u8, u64)> {
        let next = |position: &[u8]| self.view().scan_trash(&repo("r"), Revision(0), position).unwrap();
        let images = std::iter::successors(next(&[]), |step| next(&step.position)).filter_map(|step| step.image);
        images.map(|image| (image.digest.raw()[0], image.manifests)).collect()
    }
}
