//! Tests the merging of two regions.

use domain::{Durability, MemberId, RegionId};

use super::admission::{bucket_region, in_bucket};
use super::events::{last_events, subscription};
use super::fixture::{Fixture, admit, digest, new_node, policy, put, repo, sibling, store_id};
use super::placement::regions;
use super::siblings::{durability, last_audit};
use crate::command::{Command, ConsensusChange, DnsChange, EventsChange, PullReport, SetPolicy, WebhookChange};
use crate::outcome::{GroupingRefusal, InvalidCommand, Refusal};
use crate::rows::{LeaderPlacement, MemberState, Pulls};

fn merge(source: u32, target: u32) -> Command {
    Command::MergeRegion { source: RegionId(source), target: RegionId(target) }
}

#[test]
fn merged_members_keep_their_names_and_count_as_one_region() {
    let mut fixture = Fixture::three_regions();
    fixture.run_ok(merge(1, 2));
    assert_eq!(last_events(&fixture), ["region-left a"]);
    assert_eq!(last_audit(&fixture), "region.merge a into=b");
    let region = fixture.view().region(RegionId(2)).unwrap().unwrap();
    let members = region.members.iter().map(|member| (member.name.as_str(), member.state));
    assert_eq!(members.collect::<Vec<_>>(), [("a", MemberState::Ready), ("b", MemberState::Ready)]);
    assert_eq!(fixture.view().region(RegionId(1)).unwrap(), None);
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    let refusal = fixture.put_refused(put("r", 100, &[1], &[]));
    assert_eq!(refusal, Refusal::NotYetDurable { digests: vec![digest(1)], have: 1, need: 2 });
    let taken = GroupingRefusal::NameTaken { name: "a".to_owned(), region: "b".to_owned() };
    assert_eq!(fixture.run_refused(admit("a", Some(1), 50)), taken.into());
    fixture.check_invariants();
}

#[test]
fn merged_members_fetch_the_blobs_placed_in_their_new_region() {
    let mut fixture = Fixture::three_regions();
    fixture.set_placement("eu", regions(&[1]));
    fixture.record("eu", 1, 1);
    fixture.record("eu", 2, 2);
    assert_eq!(fixture.view().surplus(store_id(2), None, 9).unwrap().len(), 1);
    fixture.run_ok(merge(2, 1));
    fixture.finish_backfill(2);
    assert_eq!(fixture.backlog_members(1), [2]);
    assert!(fixture.view().surplus(store_id(2), None, 9).unwrap().is_empty());
    fixture.check_invariants();
}

#[test]
fn merge_is_refused_while_a_setting_names_the_source() {
    let region = || "c".to_owned();
    let network: domain::Network = "10.0.0.0/8".parse().unwrap();
    let hook = WebhookChange::Set { subscription: Box::new(subscription()), replaces: None };
    for (setting, refusal) in [
        (
            Command::SetPolicy(SetPolicy { placement: Some(regions(&[1, 3])), ..policy("eu") }),
            GroupingRefusal::NamedByPlacement { region: region(), prefix: "eu".to_owned() },
        ),
        (
            Command::Dns(DnsChange::MapNetworks { networks: vec![network], region: Some(RegionId(3)) }),
            GroupingRefusal::NamedByDns { region: region(), network: network.to_string() },
        ),
        (
            Command::Events(EventsChange::Webhook("ci".to_owned(), hook)),
            GroupingRefusal::NamedByWebhook { region: region(), webhook: "ci".to_owned() },
        ),
        (
            Command::Consensus(ConsensusChange::SetLeader(LeaderPlacement::Pinned(RegionId(3)))),
            GroupingRefusal::NamedByLeader { region: region() },
        ),
    ] {
        let mut fixture = Fixture::three_regions();
        fixture.run_ok(setting);
        assert_eq!(fixture.run_refused(merge(3, 1)), refusal.into());
        fixture.run_ok(merge(2, 3));
    }
}

#[test]
fn merge_keeps_every_durability_attainable() {
    let mut fixture = Fixture::three_regions();
    fixture.run_ok(durability(Durability::AtLeast(2)));
    fixture.run_ok(merge(2, 1));
    assert_eq!(fixture.run_refused(merge(3, 1)), InvalidCommand::NotEnoughRegions { replicas: 2, regions: 1 }.into());
}

#[test]
fn merge_follows_the_rules_for_siblings() {
    let region = || "a".to_owned();
    let mut fixture = Fixture::three_siblings();
    for name in ["b", "b-2", "b-3"] {
        fixture.add_member(sibling("b", name));
    }
    assert_eq!(fixture.run_refused(merge(1, 1)), GroupingRefusal::SameRegion { region: region() }.into());
    assert_eq!(fixture.run_refused(merge(5, 1)), InvalidCommand::UnknownRegion(RegionId(5)).into());
    let full = GroupingRefusal::TooManyMembers { region: region(), allowed: 5 };
    assert_eq!(fixture.run_refused(merge(4, 1)), full.into());
    fixture.run_ok(Command::RemoveMember { member: MemberId(6), force: false });
    assert_eq!(fixture.run_refused(merge(4, 1)), InvalidCommand::Leaving(MemberId(6)).into());

    let mut fixture = bucket_region();
    fixture.add_member(new_node("b"));
    fixture.add_member(in_bucket(new_node("c"), 1));
    assert_eq!(fixture.run_refused(merge(2, 1)), GroupingRefusal::NeedsSameBucket { region: region() }.into());
    assert_eq!(fixture.run_refused(merge(1, 2)), GroupingRefusal::NeedsDisk { region: "b".to_owned() }.into());
    fixture.run_ok(merge(3, 1));
}

#[test]
fn pulls_of_a_merged_region_count_for_its_successor() {
    let mut fixture = Fixture::three_regions();
    fixture.put_ok(put("r", 100, &[], &["t"]));
    for member in [1, 2] {
        fixture.member = MemberId(member);
        let images = vec![(repo("r"), digest(100), Pulls { count: 1, ..Pulls::default() })];
        fixture.run_ok(Command::CountPulls(PullReport { session: 1, sequence: 1, is_counting: true, images }));
    }
    fixture.run_ok(merge(2, 1));
    let pulls = fixture.view().repository_pulls(&repo("r")).unwrap();
    assert_eq!(pulls.regions.0, [(RegionId(1), Pulls { count: 2, ..Pulls::default() })]);
}
