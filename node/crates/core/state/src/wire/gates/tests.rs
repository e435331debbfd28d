//! Golden bytes for the commands, evidence and refusals of gates.

use domain::digest::encode_hex;
use domain::{Digest, MemberId, Reference, RepositoryName, RequestId, Revision, Severity, Tag};

use crate::command::{BlockDetails, Command, Evidence, GateChange, Proposal, ProposalSource, VerifiedSignature};
use crate::outcome::{BlockDenial, GateCause, GateDenial, GateError, InvalidCommand, Outcome, Refusal};
use crate::rows::{Assessment, Gate, SignatureFact, SignerTrust};
use crate::wire::{decode_outcome, decode_proposal, encode_outcome, encode_proposal};

const IMAGE: Digest = Digest::Sha256([1; 32]);

fn repository() -> RepositoryName {
    RepositoryName::parse("a").unwrap()
}

fn evidence() -> Evidence {
    let fact = SignatureFact { signer_revision: Revision(2), manifest: IMAGE };
    let assessment = Assessment { findings: IMAGE, exceptions: Revision(3), expires_ms: None, open: Vec::new() };
    let signature = VerifiedSignature { image: IMAGE, signer: "s".to_owned(), fact };
    Evidence { signatures: vec![signature], assessments: vec![(IMAGE, assessment)] }
}

fn changes() -> [(&'static str, GateChange); 10] {
    let text = str::to_owned;
    let gate = Some(Gate { deny: Some(Severity::High), pulls: true, ..Gate::default() });
    let repository = repository();
    let facts = GateChange::RecordFacts {
        repository: repository.clone(),
        evidence: evidence(),
        checked: vec![IMAGE],
        deferred: vec![IMAGE],
        seen: Revision(4),
    };
    let images = vec![(repository.clone(), Reference::Tag(Tag::parse("t").unwrap()))];
    let block = GateChange::SetBlock {
        digest: IMAGE,
        import: text("i"),
        reason: Some(text("r")),
        parts: vec![IMAGE],
        details: Box::new(BlockDetails { layers: vec![IMAGE], blobs: vec![IMAGE], images, since_ms: 5 }),
    };
    let set_override =
        GateChange::SetOverride { repository: repository.clone(), digest: IMAGE, reason: text("r"), ttl_ms: 5 };
    [
        ("set-signer", GateChange::SetSigner { name: text("s"), trust: Some(SignerTrust::Key(text("k"))) }),
        ("remove-signer", GateChange::SetSigner { name: text("s"), trust: None }),
        ("set-gate", GateChange::SetGate { prefix: text("a"), gate }),
        ("set-override", set_override),
        ("remove-override", GateChange::RemoveOverride { repository, digest: IMAGE }),
        ("record-facts", facts),
        ("finish-pass", GateChange::FinishPass { prefix: text("a"), seen: Revision(4), is_settled: false }),
        ("set-block", block),
        ("extend-blocks", GateChange::ExtendBlocks { manifest: IMAGE, parts: vec![IMAGE], blobs: vec![IMAGE] }),
        ("advance-digest-index", GateChange::AdvanceDigestIndex),
    ]
}

fn refusals() -> Vec<(&'static str, Refusal)> {
    let text = str::to_owned;
    let errors = [
        ("unknown-signer", GateError::UnknownSigner { name: text("s") }),
        ("unknown-gate", GateError::UnknownGate),
        ("unknown-override", GateError::UnknownOverride),
        ("missing-signer", GateError::MissingSigner { name: text("s") }),
        ("no-requirement", GateError::NoRequirement),
        ("no-target", GateError::NoTarget),
        ("no-severity", GateError::NoSeverity),
        ("reason", GateError::Reason),
    ];
    let causes = [
        GateCause::Unsigned { signers: vec![text("s")] },
        GateCause::ScanningOff,
        GateCause::ScanPending { image: IMAGE },
        GateCause::NotScanned { image: IMAGE, status: text("failed") },
        GateCause::DatabaseStale,
        GateCause::Unassessed { image: IMAGE },
        GateCause::Vulnerable { image: IMAGE, severity: Severity::High, count: 2, advisory: text("C") },
        GateCause::MissingImage { image: IMAGE },
        GateCause::TooManyImages,
    ];
    let reasons = causes.map(|cause| (text("a"), cause)).into();
    let denial = GateDenial { repository: repository(), digest: IMAGE, tag: Tag::parse("t").ok(), reasons };
    let errors = errors.into_iter().map(|(name, error)| (name, Refusal::Invalid(InvalidCommand::Gate(error))));
    let blocked = |layer| {
        Refusal::Blocked(Box::new(BlockDenial {
            repository: repository(),
            digest: IMAGE,
            tag: None,
            layer,
            reason: text("r"),
        }))
    };
    let denials = [
        ("gated", Refusal::Gated(Box::new(denial))),
        ("blocked", blocked(None)),
        ("blocked-layer", blocked(Some(IMAGE))),
    ];
    errors.chain(denials).collect()
}

/// Lines may be added to `golden.txt`, but never changed.
#[test]
fn gate_encodings_match_golden_bytes() {
    let commands = changes().map(|(name, change)| (name, Command::Gate(change), Evidence::default()));
    let with_evidence = ("evidence", Command::RaiseFormat { level: 14 }, evidence());
    let mut lines = String::new();
    for (name, command, evidence) in commands.into_iter().chain([with_evidence]) {
        let proposal = Proposal {
            request: RequestId([9; 16]),
            as_of: Revision(0),
            wall_ms: 0,
            actor: String::new(),
            member: MemberId(0),
            source: ProposalSource { evidence, ..ProposalSource::default() },
            command,
        };
        let bytes = encode_proposal(&proposal);
        assert_eq!(decode_proposal(bytes.clone()), Ok(proposal));
        lines += &format!("{name} {}\n", encode_hex(&bytes));
    }
    for (name, refusal) in refusals() {
        let outcome = Outcome::Refused(refusal);
        let bytes = encode_outcome(&outcome);
        assert_eq!(decode_outcome(bytes.clone()), Ok(outcome));
        lines += &format!("{name} {}\n", encode_hex(&bytes));
    }
    assert_eq!(lines, include_str!("golden.txt"), "\n{lines}");
}
