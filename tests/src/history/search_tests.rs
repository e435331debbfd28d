//! Tests the search on generated histories that have many writes with unknown outcome.

use std::sync::Arc;

use crate::content::Random;

use super::{
    Condition, Event, ManifestCatalog, ManifestRefs, Model, Name, Outcome, Put, Read, ReadConsistency, ReadTarget,
    RecordedResponse, Request, ResponseDetail, check,
};

const SEEDS: u64 = 20;
const TAGS: [&str; 4] = ["a", "b", "c", "d"];

/// Manifests over a few shared blobs; each is put once or twice.
fn contents() -> Arc<ManifestCatalog> {
    let blobs = |number: usize| vec![format!("blob{}", number % 5).into(), "base".into()];
    let content =
        |number| (Name::from(format!("m{number}")), ManifestRefs { blobs: blobs(number), ..ManifestRefs::default() });
    Arc::new((0..400).map(content).collect())
}

/// Generates a history of overlapping requests from the sequential model.
struct HistoryGenerator {
    random: Random,
    model: Model,
    revision: u64,
    puts: u64,
    events: Vec<Event>,
}

impl HistoryGenerator {
    fn new(seed: u64) -> HistoryGenerator {
        let mut generator = HistoryGenerator {
            random: Random::new(seed),
            model: Model::new(contents()),
            revision: 0,
            puts: 0,
            events: Vec::new(),
        };
        for blob in ["base", "blob0", "blob1", "blob2", "blob3", "blob4"] {
            generator.execute(Request::PushBlob { repository: "app".into(), digest: blob.into() }, 0);
        }
        generator
    }

    fn pick(&mut self, from: &[&str]) -> Name {
        let index = usize::try_from(self.random.below(from.len() as u64)).expect("the index fits in usize");
        from[index].into()
    }

    fn request(&mut self) -> Request {
        let (repository, tag) = (Name::from("app"), self.pick(&TAGS));
        let recent = Name::from(format!("m{}", self.puts.saturating_sub(self.random.below(6))));
        let read = |target| {
            Request::Read(Read {
                repository: "app".into(),
                target,
                consistency: ReadConsistency::Usual,
                min_revision: None,
            })
        };
        match self.random.below(20) {
            0..7 => {
                self.puts += self.random.below(8).min(1);
                let condition = match self.random.below(5) {
                    0 => Condition::Absent,
                    1 => Condition::Matches(vec![recent]),
                    _ => Condition::Always,
                };
                let digest = Name::from(format!("m{}", self.puts));
                let mut tags = vec![tag];
                if self.random.below(6) == 0 {
                    tags = vec!["a".into(), "c".into()];
                }
                Request::PutManifest(Put { repository, digest, tags, condition })
            }
            7 => Request::DeleteTag { repository, tag },
            8 => Request::DeleteManifest { repository, digest: recent },
            9 => Request::DeleteBlob { repository, digest: self.pick(&["blob0", "blob1"]) },
            10 => Request::PushBlob { repository, digest: self.pick(&["blob0", "blob1"]) },
            11 => read(ReadTarget::Manifest(recent)),
            12 => read(ReadTarget::Tags { rows: None, last: None, walk: self.events.len() as u64 }),
            _ => read(ReadTarget::Tag(tag)),
        }
    }

    /// Executes and records a request. `unknown_percent` of the writes lose their response, and half of those are not
    /// applied.
    fn execute(&mut self, request: Request, unknown_percent: u64) {
        let at = 1_000 + self.events.len() as u64 * 10;
        let (start, end) = (at - self.random.below(40), at + self.random.below(40));
        let is_unknown = !request.is_read() && self.random.below(100) < unknown_percent;
        let expected = self.model.predict(&request);
        let is_done = expected.status < 300 && !request.is_read();
        let mut revision = if request.is_read() { Some(self.revision) } else { None };
        if is_done && let Some(since) = expected.unchanged_since {
            revision = Some(since);
        } else if is_done && !(is_unknown && self.random.below(2) == 0) {
            self.revision += 1 + self.random.below(3);
            self.model.apply(&request, self.revision).expect("the model predicted success");
            revision = Some(self.revision);
        }
        let response = RecordedResponse { status: expected.status, revision, is_stale: false, detail: expected.detail };
        let outcome = if is_unknown { Outcome::Unknown } else { Outcome::Answered(response) };
        self.events.push(Event { client: self.events.len(), region_index: 0, start, end, node: 1, request, outcome });
    }

    fn run(mut self, requests: usize, unknown_percent: u64) -> Vec<Event> {
        for _ in 0..requests {
            let request = self.request();
            self.execute(request, unknown_percent);
        }
        self.events
    }
}

#[test]
fn correct_histories_pass_despite_unknown_outcomes() {
    let mut assumed = 0;
    for seed in 0..SEEDS {
        let events = HistoryGenerator::new(seed).run(400, 8);
        match check(&contents(), &events) {
            Ok(summary) => assumed += summary.assumed,
            Err(contradiction) => {
                panic!("seed {seed}, certain: {}:\n{}", contradiction.is_certain, contradiction.findings.join("\n"))
            }
        }
    }
    assert!(assumed > 50, "too few unknown writes were inferred: {assumed}");
}

#[test]
#[ignore = "runs by area"]
fn detects_stale_read_among_unknown_outcomes() {
    let mut certain = 0_u64;
    for seed in 0..SEEDS {
        let mut events = HistoryGenerator::new(seed).run(400, 8);
        let is_put = |event: &&Event| matches!(&event.request, Request::PutManifest(_)) && event.response().is_some();
        let old = events.iter().filter(is_put).nth(5).expect("the history has enough completed puts").request.clone();
        let Request::PutManifest(Put { digest: old, .. }) = old else { unreachable!("only puts were selected") };
        // Make a read return a value that was overwritten long before.
        let corrupted = events.iter_mut().skip(300).find_map(|event| match &mut event.outcome {
            Outcome::Answered(RecordedResponse { detail: ResponseDetail::Digest(digest), .. }) if *digest != old => {
                Some(digest)
            }
            _ => None,
        });
        *corrupted.expect("a tag was read") = old;
        let contradiction = check(&contents(), &events).expect_err("a lost write");
        certain += u64::from(contradiction.is_certain);
    }
    assert!(certain * 10 >= SEEDS * 9, "only {certain} of {SEEDS} were certain");
}
