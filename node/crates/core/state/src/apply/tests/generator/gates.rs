//! Generates commands for signers, gates and overrides, and evidence for them.

use domain::{Revision, Severity};

use super::CommandGenerator;
use crate::apply::tests::fixture::{digest, repo};
use crate::apply::tests::gates::{set_gate, set_signer};
use crate::command::{Command, Evidence, GateChange, ScanChange, VerifiedSignature};
use crate::rows::{Gate, SignatureFact};
use crate::view::View;

const SIGNER: &str = "ci";
const PREFIXES: [&str; 3] = ["", "team", "team/api"];

impl CommandGenerator {
    pub(super) fn gates(&mut self, view: &View) -> Command {
        let prefix = PREFIXES[self.rng.below(3)];
        let prefix = Gate::id(prefix, !prefix.is_empty() && self.rng.one_in(4));
        let repository = repo(self.rng.name());
        let digest = digest(100 + self.rng.below(20) as u8);
        let seen = Revision(view.revision().0.saturating_sub(self.rng.below(50) as u64));
        Command::Gate(match self.rng.below(12) {
            0 => return Command::Scan(ScanChange::AdvanceBackfill),
            1 | 2 => return set_signer(SIGNER, [None, Some("a"), Some("a"), Some("b")][self.rng.below(4)]),
            3 | 4 => return set_gate(&prefix, self.gate()),
            5 | 6 => GateChange::SetGate { prefix, gate: None },
            7 => {
                let ttl_ms = self.rng.below(600_000) as u64;
                GateChange::SetOverride { repository, digest, reason: "outage".to_owned(), ttl_ms }
            }
            8 => match view.gate_overrides_from(("", None)).unwrap().last().map(Result::unwrap) {
                Some(((repository, digest), _)) => GateChange::RemoveOverride { repository, digest },
                None => GateChange::RemoveOverride { repository, digest },
            },
            9 => GateChange::FinishPass { prefix, seen, is_settled: self.rng.one_in(3) },
            _ => {
                let checked = view.manifests(&repository, None, 9).unwrap();
                let evidence = self.evidence(view);
                GateChange::RecordFacts { repository, evidence, checked, deferred: vec![digest], seen }
            }
        })
    }

    /// Guards one tag only, so that most pushes succeed.
    fn gate(&mut self) -> Gate {
        Gate {
            tags: vec!["v2".to_owned()],
            signed_by: vec![SIGNER.to_owned()],
            deny: self.rng.one_in(4).then_some(Severity::High),
            pulls: self.rng.one_in(2),
            observe: self.rng.one_in(4),
            ..Gate::default()
        }
    }

    /// Names the referrers that `put` can push as the signatures of their subjects.
    pub(super) fn evidence(&mut self, view: &View) -> Evidence {
        let Some(signer) = view.signer(SIGNER).unwrap() else { return Evidence::default() };
        let signer_revision = if self.rng.one_in(8) { Revision(1) } else { signer.changed.revision };
        let signature = |number: u8| VerifiedSignature {
            image: digest(number - 3),
            signer: SIGNER.to_owned(),
            fact: SignatureFact { signer_revision, manifest: digest(number) },
        };
        Evidence { signatures: [105, 110, 115].map(signature).into(), assessments: Vec::new() }
    }
}
