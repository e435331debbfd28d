//! Tests deployed images, blocks, and what counts as a use.

use domain::Reference;
use domain::site::SiteId;

use super::access::{grant, is_denied, robot, run_as};
use super::fixture::{Fixture, digest, policy, put, repo, subject, tag};
use crate::command::{
    AuthChange, Command, DeploymentReport, EventsChange, GateChange, ImageName, ManifestChild, PutManifest, SetPolicy,
    TrashChange,
};
use crate::level::IN_USE_LEVEL;
use crate::outcome::{Outcome, Refusal};
use crate::rows::{Deployment, Retention, SiteUse, TrashAction};
use crate::view::Extent;

const APP: &str = "team/app";
const HOUR: u64 = 3_600_000;

fn by_tag(name: &str) -> ImageName {
    (repo(APP), Reference::Tag(tag(name)))
}

fn by_digest(number: u8) -> ImageName {
    (repo(APP), Reference::Digest(digest(number)))
}

fn report(reporter: &str, added: &[ImageName], released: &[ImageName]) -> Command {
    let report = DeploymentReport {
        reporter: reporter.to_owned(),
        added: added.to_vec(),
        released: released.to_vec(),
        ..Default::default()
    };
    Command::ReportDeployments(Box::new(report))
}

fn block(number: u8, parts: &[u8], reason: Option<&str>) -> Command {
    let parts = parts.iter().copied().map(digest).collect();
    Command::Gate(GateChange::SetBlock {
        digest: digest(number),
        import: String::new(),
        reason: reason.map(str::to_owned),
        parts,
        details: Box::default(),
    })
}

fn index(number: u8, platforms: &[u8], tags: &[&str]) -> PutManifest {
    let child = |number: &u8| ManifestChild { digest: digest(*number), size: 10, exempt: false, may_be_manifest: true };
    PutManifest { children: platforms.iter().map(child).collect(), ..put(APP, number, &[], tags) }
}

fn use_of(number: u8) -> Command {
    Command::RecordPulls { manifests: vec![(repo(APP), digest(number))] }
}

impl Fixture {
    fn remaining(&self) -> Vec<u8> {
        let view = self.view();
        (101..120).filter(|number| view.manifest(&repo(APP), &digest(*number)).unwrap().is_some()).collect()
    }

    /// Runs retention once an hour.
    fn pass_hours(&mut self, hours: u64) {
        for _ in 0..hours {
            self.advance_time(HOUR);
            self.expire(APP);
        }
    }
}

/// `v1` is an index with a platform, a referrer and a signature tag. 105 has no tag, and nothing protects 106.
fn deployed() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.image(APP, 101, &[]);
    fixture.put_ok(index(102, &[101], &["v1"]));
    let artifact_type = Some("application/vnd.cncf.notary.signature".to_owned());
    fixture.put_ok(PutManifest { subject: subject(102), artifact_type, ..put(APP, 103, &[], &[]) });
    fixture.image(APP, 104, &[&format!("{}.sig", digest(102).to_string().replace(':', "-"))]);
    fixture.image(APP, 105, &[]);
    fixture.image(APP, 106, &["old"]);
    fixture.run_ok(report("prod", &[by_tag("v1"), by_digest(105)], &[]));
    fixture
}

#[test]
fn retention_keeps_deployed_images_until_a_week_after_their_release() {
    let mut fixture = deployed();
    fixture.set_retention(APP, Retention { pushed_ms: Some(HOUR), untagged_ms: Some(HOUR), ..Retention::default() });
    fixture.pass_hours(6);
    assert_eq!(fixture.remaining(), [101, 102, 103, 104, 105]);
    fixture.run_ok(report("prod", &[], &[by_tag("v1"), by_digest(105)]));
    fixture.advance_time(Deployment::GRACE_MS - 7 * HOUR);
    fixture.run_ok(report("prod", &[], &[by_tag("v1")]));
    fixture.pass_hours(6);
    assert_eq!(fixture.remaining(), [101, 102, 103, 104, 105]);
    fixture.pass_hours(16);
    assert_eq!(fixture.remaining(), [0_u8; 0], "a repeated release does not extend the period");
}

#[test]
fn deployed_images_are_deleted_by_hand_only_with_force() {
    let repository = repo(APP);
    let image =
        |reference| TrashChange::Image { action: TrashAction::Delete, repository: repo(APP), reference, since: None };
    let manifests =
        [102, 103, 104, 105].map(|number| Command::DeleteManifest { repository: repo(APP), digest: digest(number) });
    let others = [
        TrashChange::DeleteTags { repository: repo(APP), tags: vec![tag("old"), tag("v1")] },
        image(by_tag("v1").1),
        image(by_digest(105).1),
        TrashChange::Repository { action: TrashAction::Delete, repository, since: None },
    ];
    for command in manifests.into_iter().chain(others.map(Command::Trash)) {
        let mut fixture = deployed();
        fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(HOUR), ..policy("") }));
        let refusal = fixture.run_refused(command.clone());
        assert!(
            matches!(&refusal, Refusal::Deployed { reporters, .. } if reporters == &["prod"]),
            "{command:?}: {refusal}"
        );
        let mut forced = fixture.proposal(command);
        forced.source.is_forced = true;
        assert!(!matches!(fixture.propose(&forced).outcome, Outcome::Refused(_)), "{forced:?}");
        fixture.check_invariants();
    }
}

#[test]
fn trash_keeps_a_deployed_image_until_its_protection_ends() {
    let mut fixture = deployed();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(HOUR), ..policy("") }));
    let whole = |action| Command::Trash(TrashChange::Repository { action, repository: repo(APP), since: None });
    let mut forced = fixture.proposal(whole(TrashAction::Delete));
    forced.source.is_forced = true;
    fixture.propose(&forced);
    let trashed_after = |fixture: &mut Fixture, hours: u64| {
        for _ in 0..hours {
            fixture.advance_time(HOUR);
            let mut last_ms = 0;
            while let Some(period_ms) = fixture.view().next_trash_period(last_ms).unwrap() {
                fixture.run_ok(Command::Trash(TrashChange::Expire { period_ms }));
                last_ms = period_ms;
            }
        }
        fixture.check_invariants();
        Vec::from_iter((101..120).filter(|number| fixture.view().is_in_trash(&repo(APP), &digest(*number)).unwrap()))
    };
    assert_eq!(trashed_after(&mut fixture, 10), [101, 102, 103, 104, 105]);
    assert_eq!(fixture.view().trashed_tag(&repo(APP), &tag("v1")).unwrap(), Some(digest(102)));
    assert!(matches!(fixture.run_refused(whole(TrashAction::Purge)), Refusal::Deployed { .. }));
    assert!(fixture.view().deployment_refusal("team").unwrap().is_some());
    for image in [Some(&digest(102)), None] {
        assert_eq!(fixture.view().keep_reason(&repo(APP), image).unwrap(), Some(crate::view::KeepReason::Deployed));
    }

    let removed = vec![by_tag("v1"), by_digest(105)];
    let removal = DeploymentReport { reporter: "prod".to_owned(), removed, is_removal: true, ..Default::default() };
    fixture.run_ok(Command::ReportDeployments(Box::new(removal)));
    assert_eq!(trashed_after(&mut fixture, 24), [0_u8; 0]);
}

#[test]
fn platform_under_too_many_indexes_counts_as_deployed() {
    let mut fixture = Fixture::one_region();
    fixture.image(APP, 101, &[]);
    let numbered = |number: u16| domain::Algorithm::Sha256.digest(&number.to_be_bytes());
    for number in 0..1_100 {
        fixture.put_ok(PutManifest { digest: numbered(number), ..index(102, &[101], &[]) });
    }
    let last = (0..1_100).map(numbered).max().unwrap();
    fixture.run_ok(report("prod", &[(repo(APP), Reference::Digest(last))], &[]));
    let refusal = fixture.run_refused(Command::DeleteManifest { repository: repo(APP), digest: digest(101) });
    assert!(matches!(refusal, Refusal::Deployed { .. }), "{refusal}");
}

#[test]
fn empty_image_cannot_replace_a_deployed_tag_from_level_21() {
    for (level, is_refused) in [(IN_USE_LEVEL, false), (crate::SAFE_DEFAULTS_LEVEL, true)] {
        let mut fixture = Fixture::three_regions_at(level);
        fixture.put_ok(put(APP, 101, &[], &[]));
        fixture.put_ok(index(102, &[101], &["v1"]));
        fixture.run_ok(report("prod", &[by_tag("v1")], &[]));
        fixture.put_ok(index(103, &[101], &["v1"]));
        let outcome = fixture.put(put(APP, 104, &[], &["v1"]));
        assert_eq!(matches!(outcome, Outcome::Refused(Refusal::Deployed { .. })), is_refused, "{outcome:?}");
    }
}

#[test]
fn account_reports_only_its_own_list_and_repositories() {
    let mut fixture = deployed();
    fixture.run_ok(robot("k8s"));
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    fixture.run_ok(grant("team", "k8s", "pull,push,delete", &[]));
    fixture.run_ok(grant("other", "k8s", "report", &[]));
    assert!(is_denied(&run_as(&mut fixture, "k8s", report("k8s/prod", &[by_tag("old")], &[]))));
    fixture.run_ok(grant("team", "k8s", "report", &[]));
    assert!(is_denied(&run_as(&mut fixture, "k8s", report("prod", &[], &[by_tag("v1")]))));
    assert_eq!(run_as(&mut fixture, "k8s", report("k8s/prod", &[by_tag("old")], &[])), Outcome::Done);
}

#[test]
fn use_restarts_the_untagged_period_from_level_20() {
    for (level, expected) in [(IN_USE_LEVEL - 1, vec![]), (IN_USE_LEVEL, vec![101])] {
        let mut fixture = Fixture::three_regions_at(level);
        fixture.put_ok(put(APP, 101, &[], &[]));
        fixture.put_ok(put(APP, 102, &[], &[]));
        fixture.set_retention(APP, Retention { untagged_ms: Some(3 * HOUR), ..Retention::default() });
        for _ in 0..5 {
            fixture.run_ok(use_of(101));
            fixture.pass_hours(2);
        }
        assert_eq!(fixture.remaining(), expected);
        fixture.pass_hours(3);
        assert_eq!(fixture.remaining(), [0_u8; 0]);
    }
}

#[test]
fn images_do_not_age_while_their_site_is_silent() {
    let mut fixture = Fixture::one_region();
    let site = SiteId::new("ship", "one").unwrap();
    let contact = |prefix: &str| {
        let row = SiteUse { prefixes: vec![prefix.to_owned()], ..SiteUse::default() };
        Command::Events(EventsChange::ReportSiteUse(site.clone(), row))
    };
    fixture.image(APP, 101, &["used"]);
    fixture.image(APP, 102, &["unused"]);
    fixture.set_retention(APP, Retention { pulled_ms: Some(3 * HOUR), ..Retention::default() });
    fixture.run_ok(contact("team"));
    fixture.pass_hours(10);
    assert_eq!(fixture.tags_of(APP), ["unused", "used"]);
    fixture.run_ok(use_of(101));
    fixture.run_ok(contact("team"));
    fixture.pass_hours(10);
    assert_eq!(fixture.tags_of(APP), ["used"]);
    fixture.run_ok(Command::Events(EventsChange::RemoveSite(site.clone())));
    fixture.pass_hours(1);
    assert_eq!(fixture.tags_of(APP), [""; 0]);
}

#[test]
fn shared_layer_keeps_all_of_its_images_only_if_it_is_read_in_ranges() {
    let mut fixture = Fixture::one_region();
    fixture.image(APP, 101, &[]);
    fixture.put_ok(put(APP, 102, &[1], &[]));
    fixture.put_ok(index(103, &[101], &["v1"]));
    let owners = |extent, pulled: &[u8]| {
        let pulled = pulled.iter().map(|number| (repo(APP), digest(*number))).collect();
        let found = fixture.view().owners_in_use(&[((repo(APP), digest(1)), extent)], &pulled).unwrap();
        Vec::from_iter((101..104).filter(|number| found.iter().any(|((_, owner), _)| *owner == digest(*number))))
    };
    assert_eq!(owners(Extent::Ranges, &[102]), [101, 102, 103]);
    assert_eq!(owners(Extent::Whole, &[102]), [0_u8; 0]);
    assert_eq!(owners(Extent::Whole, &[]), [102]);
}

#[test]
fn layer_is_a_use_among_reads_of_manifests_that_no_index_lists() {
    let mut fixture = Fixture::one_region();
    fixture.image(APP, 101, &[]);
    fixture.put_ok(put(APP, 102, &[], &["polled"]));
    let reads = [102, 1, 102].map(|number| ((repo(APP), digest(number)), Extent::Whole));
    let pulled = [(repo(APP), digest(102))].into();
    assert_eq!(fixture.view().owners_in_use(&reads[..1], &pulled).unwrap(), []);
    assert_eq!(fixture.view().owners_in_use(&reads, &pulled).unwrap(), [((repo(APP), digest(101)), 1)]);
}

#[test]
fn each_pull_of_a_report_follows_the_rules_of_its_own_repository() {
    let mut fixture = Fixture::one_region();
    let images = [(APP, 101), ("other", 102), (APP, 103), ("other", 104)];
    for (name, number) in images {
        fixture.image(name, number, &[]);
    }
    fixture.set_retention(APP, Retention { pulled_ms: Some(HOUR), ..Retention::default() });
    let pulls = images.map(|(name, number)| (repo(name), digest(number)));
    assert_eq!(fixture.view().pulls_to_report(pulls.to_vec()).unwrap(), [pulls[0].clone(), pulls[2].clone()]);
}

#[test]
fn retention_deletes_an_image_that_is_tagged_with_its_own_digest() {
    let mut fixture = Fixture::one_region();
    fixture.image(APP, 101, &[&digest(101).to_string().replace(':', "-")]);
    fixture.set_retention(APP, Retention { pushed_ms: Some(HOUR), ..Retention::default() });
    fixture.pass_hours(3);
    assert_eq!(fixture.tags_of(APP), [""; 0]);
}

#[test]
fn block_refuses_an_index_and_its_parts_until_the_last_block_goes() {
    let mut fixture = Fixture::one_region();
    let is_blocked = |fixture: &mut Fixture, number| {
        let outcome = fixture.put(put("any/where", number, &[], &[]));
        matches!(outcome, Outcome::Refused(Refusal::Blocked(denial)) if denial.to_string().contains("incident"))
    };
    fixture.run_ok(block(102, &[101], Some("incident 1")));
    fixture.run_ok(block(103, &[101], Some("incident 2")));
    assert_eq!([101, 102, 103, 104].map(|number| is_blocked(&mut fixture, number)), [true, true, true, false]);
    fixture.run_ok(block(102, &[], None));
    assert_eq!([101, 102].map(|number| is_blocked(&mut fixture, number)), [true, false]);
    fixture.run_ok(block(103, &[], None));
    assert!(!is_blocked(&mut fixture, 101));
    fixture.check_invariants();
}
