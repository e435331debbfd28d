//! Tests blocks of layers, what blocks keep and record, and the index of digests.

use domain::Reference;

use super::events::last_events;
use super::fixture::{Fixture, digest, policy, put, repo, tag};
use crate::command::{BlockDetails, Command, GateChange, ManifestChild, PutManifest, SetPolicy};
use crate::level::{IN_USE_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::{Block, ExpiryRule, ImageParts, Retention};
use crate::view::TagExpiry;

const APP: &str = "team/app";
const HOUR: u64 = 3_600_000;

fn set_block(number: u8, reason: Option<&str>, details: BlockDetails) -> Command {
    Command::Gate(GateChange::SetBlock {
        digest: digest(number),
        import: String::new(),
        reason: reason.map(str::to_owned),
        parts: Vec::new(),
        details: Box::new(details),
    })
}

pub(super) fn block(number: u8) -> Command {
    set_block(number, Some("incident"), BlockDetails::default())
}

pub(super) fn unblock(number: u8) -> Command {
    set_block(number, None, BlockDetails::default())
}

fn block_layer(number: u8) -> Command {
    set_block(number, Some("incident"), BlockDetails { layers: vec![digest(number)], ..BlockDetails::default() })
}

fn index(number: u8, platforms: &[u8], tags: &[&str]) -> PutManifest {
    let child = |number: &u8| ManifestChild { digest: digest(*number), size: 10, exempt: false, may_be_manifest: true };
    PutManifest { children: platforms.iter().map(child).collect(), ..put(APP, number, &[], tags) }
}

fn before_the_upgrade() -> Fixture {
    let mut fixture = Fixture::initialized_at(IN_USE_LEVEL);
    fixture.open(1, 1, 1);
    fixture
}

fn is_blocked(fixture: &Fixture, number: u8) -> bool {
    fixture.view().block_of(&repo(APP), &digest(number)).unwrap().is_some()
}

#[test]
fn blocked_layer_refuses_its_images_their_indexes_and_later_pushes() {
    let mut fixture = Fixture::one_region();
    fixture.image(APP, 101, &[]);
    fixture.image(APP, 102, &[]);
    fixture.put_ok(index(103, &[101, 102], &["both"]));
    fixture.put_ok(index(104, &[102], &["clean"]));
    fixture.run_ok(block_layer(1));
    assert_eq!([101, 102, 103, 104].map(|number| is_blocked(&fixture, number)), [true, false, true, false]);
    for later in [put(APP, 105, &[2, 1], &["later"]), index(106, &[103], &[])] {
        let refusal = fixture.put_refused(later);
        assert!(matches!(&refusal, Refusal::Blocked(denial) if denial.layer == Some(digest(1))), "{refusal:?}");
    }
    fixture.check_invariants();
    fixture.run_ok(unblock(1));
    fixture.put_ok(put(APP, 105, &[2, 1], &["later"]));
    fixture.check_invariants();
}

#[test]
fn block_of_a_layer_from_before_the_upgrade_refuses_no_image() {
    let mut fixture = before_the_upgrade();
    fixture.image(APP, 101, &[]);
    fixture.image(APP, 102, &[]);
    assert!(matches!(fixture.run_refused(block_layer(1)), Refusal::LevelNotActive { .. }));
    fixture.run_ok(block(1));
    fixture.run_ok(block(102));
    fixture.run_ok(Command::RaiseFormat { level: SAFE_DEFAULTS_LEVEL });
    assert_eq!([101, 102].map(|number| is_blocked(&fixture, number)), [false, true]);
    let view = fixture.view();
    assert_eq!([1, 2].map(|blob| view.block_of_blob(&repo(APP), &digest(blob)).unwrap().is_some()), [false, true]);
}

#[test]
fn block_holds_the_largest_index_from_level_21() {
    let part = |number: usize| domain::Algorithm::Sha256.digest(&number.to_be_bytes());
    let command = Command::Gate(GateChange::SetBlock {
        digest: digest(101),
        import: String::new(),
        reason: Some("incident".to_owned()),
        parts: (0..domain::limits::MANIFEST_CHILDREN_MAX).map(part).collect(),
        details: Box::default(),
    });
    let mut fixture = before_the_upgrade();
    assert!(matches!(fixture.run_refused(command.clone()), Refusal::Invalid(InvalidCommand::TooMany { .. })));
    fixture.run_ok(Command::RaiseFormat { level: SAFE_DEFAULTS_LEVEL });
    fixture.run_ok(command);
    assert!(fixture.view().block_of(&repo(APP), &part(4_095)).unwrap().is_some());
    let site = fixture.view().site_blocks(None).unwrap().remove(0);
    assert_eq!([site.parts.len(), site.more_parts.len()], [Block::PARTS_MAX, 3_096]);
}

#[test]
fn extension_lasts_as_long_as_its_block() {
    let mut fixture = Fixture::one_region();
    fixture.image(APP, 101, &[]);
    let parts = ImageParts::of([(digest(101), true)]);
    let extension = |fixture: &Fixture| fixture.view().block_extension(&repo(APP), digest(102), parts.clone()).unwrap();
    assert_eq!(extension(&fixture), None);
    fixture.run_ok(block(102));
    let extend = Command::Gate(extension(&fixture).unwrap());
    fixture.run_ok(extend.clone());
    fixture.run_ok(block(102));
    assert!(is_blocked(&fixture, 101), "repeating the block keeps its parts");
    assert_eq!(extension(&fixture), None);
    assert_eq!(fixture.view().blocks().unwrap()[0].1.blobs, [digest(1)]);
    fixture.run_ok(unblock(102));
    fixture.run_ok(extend);
    assert!(!is_blocked(&fixture, 101) && !fixture.view().has_blocks().unwrap());
    fixture.check_invariants();
}

#[test]
fn rules_keep_a_blocked_image_until_it_is_unblocked() {
    let retention = Retention { pushed_ms: Some(HOUR), untagged_ms: Some(HOUR), ..Retention::default() };
    let expire = vec![ExpiryRule { pattern: "*".to_owned(), age_ms: HOUR }];
    let policies =
        [SetPolicy { retention: Some(retention), ..policy(APP) }, SetPolicy { expire: Some(expire), ..policy(APP) }];
    for rules in policies {
        let mut fixture = Fixture::one_region();
        fixture.run_ok(Command::SetPolicy(rules));
        [(101, "blocked"), (102, "derived"), (103, "other")]
            .into_iter()
            .for_each(|(number, name)| fixture.image(APP, number, &[name]));
        fixture.run_ok(block(101));
        fixture.run_ok(block_layer(2));
        let remaining = |fixture: &mut Fixture| {
            for _ in 0..5 {
                fixture.advance_time(HOUR);
                fixture.expire(APP);
            }
            [101, 102, 103].map(|number| fixture.view().manifest(&repo(APP), &digest(number)).unwrap().is_some())
        };
        assert_eq!(remaining(&mut fixture), [true, true, false]);
        let tags = fixture.view().tags(&repo(APP), None, 10).unwrap();
        let outlooks = fixture.view().tag_outlooks(&repo(APP), &tags).unwrap();
        assert_eq!(Vec::from_iter(outlooks.iter().map(|outlook| outlook.expiry)), [TagExpiry::Never; 2]);
        fixture.run_ok(unblock(101));
        assert_eq!(remaining(&mut fixture), [false, true, false]);
    }
}

#[test]
fn retention_keeps_a_blocked_platform_from_level_21() {
    for (level, is_kept) in [(IN_USE_LEVEL, false), (SAFE_DEFAULTS_LEVEL, true)] {
        let mut fixture = Fixture::initialized_at(level);
        fixture.open(1, 1, 1);
        let retention = Retention { pushed_ms: Some(HOUR), untagged_ms: Some(HOUR), ..Retention::default() };
        fixture.run_ok(Command::SetPolicy(SetPolicy { retention: Some(retention), ..policy(APP) }));
        fixture.image(APP, 101, &[]);
        fixture.image(APP, 102, &[]);
        fixture.put_ok(index(103, &[101, 102], &["both"]));
        fixture.run_ok(block(101));
        for _ in 0..8 {
            fixture.advance_time(HOUR);
            fixture.expire(APP);
        }
        let is_stored = |number| fixture.view().manifest(&repo(APP), &digest(number)).unwrap().is_some();
        assert_eq!([101, 102, 103].map(is_stored), [is_kept, false, false], "level {level}");
    }
}

#[test]
fn events_and_audit_records_name_the_image() {
    let mut fixture = Fixture::one_region();
    let images = vec![(repo(APP), Reference::Tag(tag("v7"))), (repo("other"), Reference::Digest(digest(101)))];
    let details = BlockDetails { images, ..BlockDetails::default() };
    for (reason, kind) in [(Some("incident"), "image-blocked"), (None, "image-unblocked")] {
        fixture.run_ok(set_block(101, reason, details.clone()));
        assert_eq!(last_events(&fixture), [format!("{kind} v7 incident"), format!("{kind} incident")]);
        let record = fixture.view().audit_entries_after(domain::Revision(0), usize::MAX).unwrap().pop().unwrap().record;
        assert_eq!(record.target, format!("{APP}@{}", digest(101)));
        assert_eq!(record.details[0], ("image".to_owned(), "team/app:v7".to_owned()));
        fixture.run_ok(set_block(101, reason, details.clone()));
        assert_eq!(last_events(&fixture), [""; 0], "nothing has changed");
    }
}

#[test]
fn removal_is_later_than_its_block_although_the_clock_goes_back() {
    let mut fixture = Fixture::one_region();
    let mut times = Vec::new();
    for _ in 0..2 {
        fixture.run_ok(block(101));
        times.push(fixture.view().site_blocks(None).unwrap()[0].since_ms);
        let mut removal = fixture.proposal(unblock(101));
        removal.wall_ms = 0;
        fixture.propose(&removal);
        times.push(fixture.view().lifted_blocks().unwrap()[&digest(101).to_string()]);
    }
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
}

#[test]
fn index_of_digests_answers_completely_while_an_upgrade_fills_it() {
    let mut fixture = before_the_upgrade();
    let names = ["a", "b", "c"];
    let layers = Vec::from_iter(1..=20);
    for name in names {
        layers.iter().for_each(|layer| fixture.record(name, *layer, 1));
        (100..130).for_each(|number| _ = fixture.put_ok(put(name, number, &layers, &[])));
    }
    let users = |fixture: &Fixture| fixture.view().manifests_with(&digest(7)).unwrap().len();
    assert_eq!(users(&fixture), 90);
    fixture.run_ok(Command::RaiseFormat { level: SAFE_DEFAULTS_LEVEL });
    assert!(fixture.view().is_indexing_digests().unwrap());
    for number in 100..130 {
        fixture.run_ok(Command::DeleteManifest { repository: repo("a"), digest: digest(number) });
    }
    fixture.record("a/new", 7, 1);
    fixture.put_ok(put("a/new", 100, &[7], &[]));
    assert_eq!(users(&fixture), 61);
    fixture.run_ok(Command::Gate(GateChange::AdvanceDigestIndex));
    assert!(!fixture.view().is_indexing_digests().unwrap());
    assert_eq!(fixture.view().repositories_with(&digest(7)).unwrap(), ["a/new", "b", "c"].map(repo));
    assert_eq!(users(&fixture), 61);
    fixture.check_invariants();
}
