//! Tests conditional commands and dry runs.

use domain::RegionId;

use super::fixture::{Fixture, policy, put, repo, tag};
use crate::command::{Command, SetPolicy};
use crate::level::{MANAGEMENT_LEVEL, SAFEGUARDS_LEVEL};
use crate::outcome::{Outcome, Refusal};
use crate::rows::Quota;
use crate::{Condition, Resource, Version};

const CHANGED: Outcome = Outcome::Refused(Refusal::Precondition { current: None });

fn team() -> Resource {
    Resource::Policy("team".to_owned())
}

fn limit_tags(tags: u64) -> Command {
    Command::SetPolicy(SetPolicy { quota: Some(Quota { tags: Some(tags), ..Quota::default() }), ..policy("team") })
}

fn version(fixture: &Fixture, resource: &Resource) -> Option<Version> {
    fixture.view().resource_version(resource).unwrap()
}

fn run_if(fixture: &mut Fixture, version: Option<Version>, command: Command) -> Outcome {
    let mut proposal = fixture.proposal(command);
    proposal.source.condition = Some(Condition { resource: team(), version });
    fixture.propose(&proposal).outcome
}

#[test]
fn only_the_first_of_two_changes_to_one_version_applies() {
    let mut fixture = Fixture::one_region();
    for tags in [1, 2] {
        let read = version(&fixture, &team());
        assert_eq!(run_if(&mut fixture, read, limit_tags(tags)), Outcome::Done);
        assert_eq!(run_if(&mut fixture, read, limit_tags(9)), CHANGED);
    }
}

#[test]
fn usage_does_not_change_the_version_of_a_policy() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(limit_tags(5));
    let before = version(&fixture, &team());
    fixture.put_ok(put("team/app", 100, &[], &["t"]));
    assert_eq!(version(&fixture, &team()), Some(before.unwrap()));
}

#[test]
fn condition_needs_its_format_level() {
    let outcome = run_if(&mut Fixture::three_regions_at(SAFEGUARDS_LEVEL), None, limit_tags(1));
    assert_eq!(
        outcome,
        Outcome::Refused(Refusal::LevelNotActive { needed: MANAGEMENT_LEVEL, active: SAFEGUARDS_LEVEL })
    );
}

#[test]
fn dry_run_has_the_outcome_but_not_the_effect() {
    let mut fixture = Fixture::one_region();
    let unknown_tag = Command::DeleteTag { repository: repo("r"), tag: tag("t"), precondition: None };
    for command in [unknown_tag, limit_tags(1)] {
        let proposal = fixture.proposal(command);
        let predicted = fixture.view().dry_run(&proposal).unwrap();
        assert_eq!(version(&fixture, &team()), None);
        assert_eq!(predicted, fixture.propose(&proposal).outcome);
    }
}

/// Two releases that computed different versions would diverge.
#[test]
fn versions_are_pinned() {
    let mut fixture = Fixture::three_regions_at(MANAGEMENT_LEVEL);
    fixture.run_ok(limit_tags(5));
    fixture.put_ok(put("r", 100, &[], &["t"]));
    let resources =
        [team(), Resource::Region(RegionId(1)), Resource::Repository(repo("r")), Resource::Tag(repo("r"), tag("t"))];
    let expected = [
        "5fd286b02dfe65b72f1b80cc85d0c7e4",
        "fc27043546a1ab140ab31be7c524d6b6",
        "324aa2c5c0fae08c7e7d4e97c463aabc",
        "cdb941d971fa73519f3dba2655936b3b",
    ];
    assert_eq!(resources.map(|resource| version(&fixture, &resource).unwrap().to_string()), expected);
}
