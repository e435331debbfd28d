//! Pins the encodings of format levels 13, 14 and 21.

use domain::digest::encode_hex;
use domain::event::Position;
use domain::{Digest, RepositoryName, Tag};
use prost::Message;

use super::*;
use crate::rows::Egress;

fn rows() -> [RemoteChange; 3] {
    let [url, realm, username, credential_helper] = ["u", "r", "n", "h"].map(String::from);
    let egress = Egress { networks: vec!["192.0.2.0/24".parse().unwrap()], ports: vec![5000], plain: true };
    let remote = Remote { url, realm, username, credential_helper, egress, sealed: vec![1] };
    let (changed, claim) = (Revision(3), WorkerClaim { owner: Some(NodeId(4)), fence: Revision(5) });
    let limits = EvictionLimits { size_bytes: Some(6), unused_ms: Some(7) };
    let upstream =
        Upstream { name: "a".into(), prefix: "p".into(), remote: remote.clone(), settings: vec![2], limits, changed };
    let (renames, include, exclude) = (vec![("f".into(), "t".into())], vec!["i".into()], vec!["e".into()]);
    let job = ImportJob {
        name: "a".into(),
        remote: remote.clone(),
        names: NameMap { prefix: "p".into(), renames, include, exclude },
        moves_imported_tags: true,
        overwrites: false,
        settings: vec![2],
        changed,
        created: Revision(6),
        created_at_ms: 7,
        phase: ImportPhase::Cutover,
        is_paused: true,
        claim,
        passes_requested: 8,
        passes_served: 9,
        problems: 10,
        progress: vec![11],
    };
    let (name, prefix, settings, cursor) = ("a".into(), "p".into(), vec![2], Position::before(Revision(6)));
    let mirror = PushMirror {
        name,
        prefix,
        remote,
        settings,
        changed,
        is_paused: true,
        claim,
        cursor,
        resyncs: 7,
        progress: vec![8],
    };
    [
        RemoteChange::SetUpstream(upstream.into()),
        RemoteChange::SetImport(job.into()),
        RemoteChange::SetMirror(mirror.into()),
    ]
}

fn changes() -> [RemoteChange; 13] {
    let (name, repository, fence) = (|| "a".to_owned(), || RepositoryName::parse("p/r").unwrap(), Revision(1));
    let pass = Some(PassSummary { serves: 1, manifests: 2, tags: 3, pruned: 4, bytes: 5 });
    let problems = vec![("k".into(), Some(vec![3])), ("l".into(), None)];
    let rule = EvictionRule { prefix: "p".into(), limits: EvictionLimits { size_bytes: Some(1), unused_ms: None } };
    let (manifests, blobs, cursor) = (vec![Digest::Sha256([3; 32])], Vec::new(), Position::before(Revision(2)));
    [
        RemoteChange::RemoveUpstream { name: name(), purge: false },
        RemoteChange::ReportGone { repository: repository(), tag: Tag::parse("t").unwrap() },
        RemoteChange::SetImportPhase { name: name(), phase: ImportPhase::Finished },
        RemoteChange::Import(name(), WorkerChange::Remove),
        RemoteChange::Import(name(), WorkerChange::Pause(false)),
        RemoteChange::Mirror(name(), WorkerChange::RequestPass),
        RemoteChange::Mirror(name(), WorkerChange::Claim { node: NodeId(2), replaces: fence }),
        RemoteChange::ReportImport(Box::new(ImportReport { name: name(), fence, progress: vec![2], problems, pass })),
        RemoteChange::ReportMirror(MirrorReport { name: name(), fence, cursor, progress: vec![3] }),
        RemoteChange::Reseal { kind: RemoteKind::Mirror, name: name(), before: vec![1], sealed: vec![2] },
        RemoteChange::Evict(Box::new(Eviction { repository: repository(), rule, last_use: 2, manifests, blobs })),
        RemoteChange::AdvancePurge,
        RemoteChange::AdvanceCleanup,
    ]
}

fn later_changes() -> [RemoteChange; 3] {
    let reference = Reference::parse("t").unwrap();
    let item = SentItem { repository: RepositoryName::parse("p/r").unwrap(), target: 2, reference };
    let report = SentReport { name: "a".into(), fence: Revision(1), item, digests: vec![Digest::Sha256([3; 32])] };
    let records = vec![(report.item.clone(), report.digests.clone())];
    let batch = RemoteChange::ReportSentBatch(SentBatch { name: "a".into(), fence: Revision(1), records });
    [RemoteChange::ReportSent(report.into()), batch, RemoteChange::SetRestoringImport(Box::default())]
}

fn line(name: &str, message: &impl Message) -> String {
    format!("{name} {}\n", encode_hex(&message.encode_to_vec()))
}

/// A line of `golden.txt` never changes; new lines may be added.
#[test]
fn commands_and_refusals_match_golden_bytes() {
    let mut lines = String::new();
    for value in rows().into_iter().chain(changes()).chain(later_changes()) {
        lines += &line(&value.describe().0, &change(&value));
        assert_eq!(read_change(change(&value)), Ok(value));
    }
    let worker = Ingest::Import {
        job: "a".into(),
        claim: Revision(1),
        source_ms: Some(2),
        is_announced: false,
        is_edge_site: false,
    };
    for value in [Ingest::Cache { upstream: "a".into() }, worker, Ingest::Fallback { job: "a".into() }] {
        lines += &line(&value.actor(), &ingest(value.clone()));
        assert_eq!(read_ingest(ingest(value.clone())), Ok(value));
    }
    let announced = Ingest::Import {
        job: "a".into(),
        claim: Revision(1),
        source_ms: None,
        is_announced: true,
        is_edge_site: false,
    };
    assert_eq!(read_ingest(ingest(announced.clone())), Ok(announced));
    let read = |code| read_refusal(log::RemoteRefusal { code, kind: 2, name: "n".into(), prefix: "p".into() }).ok();
    for value in (1..100).filter_map(read) {
        lines += &line(&format!("{value:?}"), &refusal(value.clone()));
        assert_eq!(read_refusal(refusal(value.clone())), Ok(value));
    }
    assert_eq!(lines, include_str!("golden.txt"), "\n{lines}");
}
