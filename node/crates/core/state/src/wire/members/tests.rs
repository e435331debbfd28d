//! Golden bytes for the commands and refusals that concern members.

use domain::digest::encode_hex;
use domain::{
    AvailabilityZone, Coordinates, InvitationId, JoinAttemptId, MemberId, MemberName, NodeId, RegionId, RegionName,
    RequestId, Revision, StorageKind, StoreId,
};

use crate::command::{AuthChange, Command, MemberFlag, NewNode, Proposal, ProposalSource};
use crate::outcome::{GroupingRefusal, Outcome};
use crate::rows::TokenPurpose;
use crate::wire::fields::new_node;
use crate::wire::{decode_outcome, decode_proposal, encode_outcome, encode_proposal};

fn node(member: &str, zone: Option<&str>, storage: StorageKind) -> NewNode {
    NewNode {
        region: RegionName::parse("eu").unwrap(),
        member: MemberName::parse(member).unwrap(),
        zone: zone.map(|zone| AvailabilityZone::parse(zone).unwrap()),
        storage,
        location: Coordinates::default(),
        public_url: String::new(),
        peer_address: String::new(),
        certificate: Vec::new(),
    }
}

fn commands() -> [(&'static str, Command); 8] {
    let join = |node| Command::AdmitNode {
        node,
        replace: None,
        format_level_max: 14,
        join_attempt: JoinAttemptId([5; 16]),
        witness: false,
        token: None,
    };
    let set = |flag, is_set| Command::SetRegionFlag { region: RegionId(3), flag, is_set };
    let purpose = TokenPurpose::JoinMany { region: RegionName::parse("eu").unwrap(), uses: 3 };
    [
        ("join-sibling", join(node("eu-2", Some("z"), StorageKind::Disk))),
        ("join-empty-bucket", join(node("eu", None, StorageKind::Bucket { root: None }))),
        ("join-bucket", join(node("eu", None, StorageKind::Bucket { root: Some(StoreId([3; 16])) }))),
        ("cordon-region", set(MemberFlag::Cordoned, true)),
        ("resume-region", set(MemberFlag::Paused, false)),
        ("exclude-region", set(MemberFlag::LeaseExcluded, true)),
        ("merge-region", Command::MergeRegion { source: RegionId(3), target: RegionId(1) }),
        ("invite-many", Command::Auth(AuthChange::CreateToken { token: InvitationId([7; 32]), purpose, ttl_ms: 60 })),
    ]
}

fn refusals() -> [(&'static str, GroupingRefusal); 15] {
    let region = || "eu".to_owned();
    let name = || "x".to_owned();
    [
        ("duplicate-member", GroupingRefusal::DuplicateMember { member: name(), node: NodeId(2) }),
        ("name-taken", GroupingRefusal::NameTaken { name: name(), region: region() }),
        ("node-of-sibling", GroupingRefusal::NodeOfSibling { node: NodeId(2), member: name() }),
        ("too-many-members", GroupingRefusal::TooManyMembers { region: region(), allowed: 5 }),
        ("needs-same-bucket", GroupingRefusal::NeedsSameBucket { region: region() }),
        ("needs-disk", GroupingRefusal::NeedsDisk { region: region() }),
        ("witness-with-siblings", GroupingRefusal::WitnessWithSiblings { region: region() }),
        ("only-ready-member", GroupingRefusal::OnlyReadyMember { member: name(), region: region() }),
        ("token-uses", GroupingRefusal::TokenUses { allowed: 5 }),
        ("same-region", GroupingRefusal::SameRegion { region: region() }),
        ("merges-witness", GroupingRefusal::MergesWitness { region: region() }),
        ("named-by-placement", GroupingRefusal::NamedByPlacement { region: region(), prefix: name() }),
        ("named-by-dns", GroupingRefusal::NamedByDns { region: region(), network: name() }),
        ("named-by-webhook", GroupingRefusal::NamedByWebhook { region: region(), webhook: name() }),
        ("named-by-leader", GroupingRefusal::NamedByLeader { region: region() }),
    ]
}

/// Lines may be added to `golden.txt`, but never changed.
#[test]
fn member_encodings_match_golden_bytes() {
    let commands = commands().map(|(name, command)| {
        let proposal = Proposal {
            request: RequestId([9; 16]),
            as_of: Revision(0),
            wall_ms: 0,
            actor: String::new(),
            member: MemberId(0),
            source: ProposalSource::default(),
            command,
        };
        let bytes = encode_proposal(&proposal);
        assert_eq!(decode_proposal(bytes.clone()), Ok(proposal));
        format!("{name} {}\n", encode_hex(&bytes))
    });
    let refusals = refusals().map(|(name, refusal)| {
        let outcome = Outcome::Refused(refusal.into());
        let bytes = encode_outcome(&outcome);
        assert_eq!(decode_outcome(bytes.clone()), Ok(outcome));
        format!("{name} {}\n", encode_hex(&bytes))
    });
    let lines = [commands.concat(), refusals.concat()].concat();
    assert_eq!(lines, include_str!("golden.txt"), "\n{lines}");
}

/// Such a release reads only `region`, and would admit the node under the region's name.
#[test]
fn release_without_members_cannot_decode_a_name_or_zone() {
    for named in [node("eu-2", None, StorageKind::Disk), node("eu", Some("z"), StorageKind::Disk)] {
        assert!(RegionName::parse(&new_node(&named).region).is_err());
    }
}
