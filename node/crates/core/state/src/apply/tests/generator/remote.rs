//! Generates the commands of format level 13. The cache is under `hub`, and the import covers `team/web`.

use domain::media_type::DOCKER_SCHEMA_1_SIGNED;
use domain::{NodeId, Reference, Revision};

use super::{CommandGenerator, NAMES};
use crate::apply::tests::fixture::{digest, put, repo, tag};
use crate::command::{
    AuthChange, Command, ImportReport, Ingest, MirrorReport, PassSummary, PutManifest, RemoteChange, SentBatch,
    SentItem, SentReport, SetPrincipal, WorkerChange,
};
use crate::level::{SAFE_DEFAULTS_LEVEL, SAFETY_LEVEL};
use crate::rows::{Actions, EvictionLimits, Grant, ImportJob, ImportPhase, NameMap, PushMirror, RemoteKind, Upstream};
use crate::view::View;

impl CommandGenerator {
    pub(super) fn remote(&mut self, view: &View) -> Command {
        let mut command = match self.rng.below(22) {
            0..=3 => self.put(),
            4..=6 => self.record(view),
            7 => Command::RecordPulls { manifests: vec![(repo("hub/a"), digest(100 + self.rng.below(20) as u8))] },
            8 => return self.legacy_content(),
            9..=14 => Command::Remote(self.cache_change(view)),
            15..=19 => Command::Remote(self.import_change(view)),
            _ => Command::Remote(self.mirror_change(view)),
        };
        let cached = repo(["hub/a", "hub/b"][self.rng.below(2)]);
        match &mut command {
            Command::PutManifest(put) => put.repository = cached,
            Command::RecordBlob { repository, .. } => *repository = cached,
            _ => {}
        }
        command
    }

    pub(super) fn ingest(&mut self, view: &View, command: &Command) -> Option<Ingest> {
        let repository = match command {
            Command::PutManifest(put) => &put.repository,
            Command::RecordBlob { repository, .. }
            | Command::MountBlob { to: repository, .. }
            | Command::DeleteTag { repository, .. }
            | Command::DeleteManifest { repository, .. } => repository,
            _ => return None,
        };
        if repository.as_str().starts_with("hub/") {
            // A successful push would take the prefix for the rest of the log.
            let is_push = view.upstream("hub").unwrap().is_some() && self.rng.one_in(10);
            return (!is_push).then(|| Ingest::Cache { upstream: "hub".into() });
        }
        let job = view.import("old").unwrap().filter(|_| repository.as_str() == "team/web" || self.rng.one_in(20))?;
        match self.rng.below(5) {
            draw @ (0 | 1) => {
                let is_announced = draw == 1 && view.meta().unwrap().unwrap().format_level >= SAFETY_LEVEL;
                let is_edge_site = is_announced && view.meta().unwrap().unwrap().format_level >= SAFE_DEFAULTS_LEVEL;
                let claim = job.claim.fence;
                Some(Ingest::Import { job: job.name, claim, source_ms: Some(5), is_announced, is_edge_site })
            }
            2 => Some(Ingest::Fallback { job: job.name }),
            _ => None,
        }
    }

    fn legacy_content(&mut self) -> Command {
        let (name, before) = (NAMES[self.rng.below(2)].to_owned(), "$2y$05$hash".to_owned());
        Command::Auth(match self.rng.below(5) {
            0 => AuthChange::SetPrincipal(SetPrincipal { name, credential: Some(before), ..SetPrincipal::default() }),
            1 => AuthChange::RehashPassword { name, before, after: "$argon2id$hash".into() },
            2 => {
                let grant = Grant { actions: [Actions::PULL, Actions::PUSH][self.rng.below(2)], tags: Vec::new() };
                AuthChange::Grant { prefix: "hub".into(), grantee: "net:192.0.2.0/24".into(), grant: Some(grant) }
            }
            _ => {
                let (media_type, body) = (DOCKER_SCHEMA_1_SIGNED.into(), vec![self.rng.number(); 10].into());
                return Command::PutManifest(Box::new(PutManifest { media_type, body, ..put("a", 121, &[], &[]) }));
            }
        })
    }

    fn cache_change(&mut self, view: &View) -> RemoteChange {
        let before = view.upstream("hub").unwrap();
        let rules = view.eviction_rules().unwrap();
        let evictions: Vec<_> = rules.iter().flat_map(|rule| view.plan_eviction(rule).unwrap()).collect();
        match (self.rng.below(if before.is_some() { 20 } else { 1 }), self.rng.pick(&evictions)) {
            (1, _) => RemoteChange::RemoveUpstream { name: "hub".into(), purge: self.rng.one_in(2) },
            (2, _) => RemoteChange::ReportGone { repository: repo("hub/a"), tag: tag("v1") },
            (3, _) => RemoteChange::AdvancePurge,
            (4.., Some(eviction)) => RemoteChange::Evict(Box::new(eviction.clone())),
            _ => RemoteChange::SetUpstream(Box::new(Upstream {
                name: "hub".into(),
                prefix: "hub".into(),
                limits: EvictionLimits {
                    size_bytes: self.rng.one_in(2).then_some([100, 9_000][self.rng.below(2)]),
                    unused_ms: self.rng.one_in(3).then_some(400_000),
                },
                ..before.unwrap_or_default()
            })),
        }
    }

    fn worker_change(&mut self, view: &View, replaces: Revision) -> WorkerChange {
        match self.rng.below(16) {
            0 => WorkerChange::Remove,
            1..=5 => WorkerChange::Pause(self.rng.one_in(5)),
            6 => WorkerChange::RequestPass,
            7 => WorkerChange::Claim { node: NodeId(1), replaces: Revision(1) },
            _ => WorkerChange::Claim { node: self.claim(view).node, replaces },
        }
    }

    fn import_change(&mut self, view: &View) -> RemoteChange {
        let job = view.import("old").unwrap().filter(|job| job.phase != ImportPhase::Finished).unwrap_or_default();
        let (name, fence) = ("old".to_owned(), job.claim.fence);
        match self.rng.below(if job.name.is_empty() { 1 } else { 20 }) {
            0 => {
                let names = NameMap { prefix: "team".into(), include: vec!["w*".into()], ..NameMap::default() };
                let job = Box::new(ImportJob { name, names, overwrites: self.rng.one_in(2), ..job });
                if self.rng.one_in(4) { RemoteChange::SetRestoringImport(job) } else { RemoteChange::SetImport(job) }
            }
            1 => RemoteChange::SetImportPhase { name, phase: ImportPhase::Finished },
            2..=4 => RemoteChange::SetImportPhase { name, phase: ImportPhase::Cutover },
            5 => RemoteChange::AdvanceCleanup,
            6 => RemoteChange::Reseal { kind: RemoteKind::Import, name, before: Vec::new(), sealed: vec![1] },
            7..=10 => RemoteChange::ReportImport(Box::new(ImportReport {
                name,
                fence,
                progress: vec![self.rng.number()],
                problems: vec![(self.rng.name().into(), self.rng.one_in(2).then(|| vec![1]))],
                pass: self.rng.one_in(2).then_some(PassSummary { serves: 2, tags: 1, ..PassSummary::default() }),
            })),
            _ => RemoteChange::Import(name, self.worker_change(view, fence)),
        }
    }

    fn mirror_change(&mut self, view: &View) -> RemoteChange {
        let row = view.mirror("copy").unwrap().unwrap_or_default();
        let (name, fence, cursor) = ("copy".to_owned(), row.claim.fence, view.event_log().unwrap().newest);
        match self.rng.below(8) {
            0 => RemoteChange::SetMirror(Box::new(PushMirror { name, ..row })),
            1 | 2 => RemoteChange::ReportMirror(MirrorReport { name, fence, cursor, progress: vec![1] }),
            3 => {
                let reference =
                    if self.rng.one_in(2) { Reference::Tag(tag("v1")) } else { Reference::Digest(digest(100)) };
                let item = SentItem { repository: repo("a"), target: self.rng.below(2) as u64, reference };
                let digests = vec![digest(100); self.rng.below(4)];
                if item.target == 1 && view.meta().unwrap().unwrap().format_level >= SAFE_DEFAULTS_LEVEL {
                    let other = (SentItem { target: 0, ..item.clone() }, vec![digest(101)]);
                    let records = vec![other, (item, digests)];
                    return RemoteChange::ReportSentBatch(SentBatch { name, fence, records });
                }
                RemoteChange::ReportSent(Box::new(SentReport { name, fence, item, digests }))
            }
            _ => RemoteChange::Mirror(name, self.worker_change(view, fence)),
        }
    }
}
