//! Golden bytes for the commands and refusals of teams.

use domain::digest::encode_hex;
use domain::{MemberId, RepositoryName, RequestId, Revision};

use crate::command::{Command, Proposal, ProposalSource, TeamChange};
use crate::outcome::{Outcome, TeamRefusal};
use crate::rows::{RefusedPush, Retention, TeamPolicy};
use crate::wire::{decode_outcome, decode_proposal, encode_outcome, encode_proposal};

fn changes() -> [(&'static str, TeamChange); 10] {
    let text = str::to_owned;
    let repository = RepositoryName::parse("a").unwrap();
    let retention = Some(Retention { last: Some(2), size_bytes: Some(7), ..Retention::default() });
    let policy = TeamPolicy { immutable_tags: vec![text("v*")], trash_ms: Some(5), retention, ..TeamPolicy::default() };
    let push = RefusedPush {
        repository: repository.clone(),
        reference: text("t"),
        account: text("u"),
        cause_name: text("d"),
        region: text("eu"),
        status: 403,
        code: text("C"),
        reason: text("r"),
        at_ms: 8,
        count: 2,
    };
    [
        ("create-namespace", TeamChange::CreateNamespace { name: repository.clone(), keeps_trash: true }),
        ("remove-namespace", TeamChange::RemoveNamespace { name: repository.clone(), trash_ms: 5 }),
        ("advance-removal", TeamChange::AdvanceRemoval(repository.clone())),
        ("set-group", TeamChange::SetGroup { name: text("a/g"), members: [text("u")].into() }),
        ("set-policy", TeamChange::SetPolicy { prefix: text("a"), policy }),
        ("set-description", TeamChange::SetDescription { repository, text: text("t") }),
        ("approve-issuer", TeamChange::ApproveIssuer { url: text("i"), prefix: text("a"), is_approved: true }),
        ("set-disabled", TeamChange::SetDisabled { name: text("u"), is_disabled: true }),
        ("change-password", TeamChange::ChangePassword { name: text("u"), before: text("b"), after: text("n") }),
        ("record-refusals", TeamChange::RecordRefusals(vec![push])),
    ]
}

fn refusals() -> [(&'static str, TeamRefusal); 10] {
    let name = || "x".to_owned();
    [
        ("name", TeamRefusal::Name),
        ("outside-namespace", TeamRefusal::OutsideNamespace { namespace: name() }),
        ("member", TeamRefusal::Member { name: name() }),
        ("removed", TeamRefusal::Removed { namespace: name() }),
        ("operator-group", TeamRefusal::OperatorGroup),
        ("issuer-not-approved", TeamRefusal::IssuerNotApproved),
        ("issuer-url", TeamRefusal::IssuerUrl),
        ("not-user", TeamRefusal::NotUser),
        ("no-password", TeamRefusal::NoPassword),
        ("password-conflict", TeamRefusal::PasswordConflict),
    ]
}

/// Lines may be added to `golden.txt`, but never changed.
#[test]
fn team_encodings_match_golden_bytes() {
    let commands = changes().map(|(name, change)| {
        let proposal = Proposal {
            request: RequestId([9; 16]),
            as_of: Revision(0),
            wall_ms: 0,
            actor: String::new(),
            member: MemberId(0),
            source: ProposalSource::default(),
            command: Command::Team(change),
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
