//! The workload: clients that write and read through random nodes, record the responses and check them for consistency.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use consensus::command_generator::{self, ClusterModel, random_command};
use consensus::{Handle, Origin, ProposeError, ReadConsistency};
use domain::{Digest, RepositoryName, Revision, Tag};
use state::command::PutManifest;
use state::outcome::Outcome;
use state::{Command, View};
use tokio::time::Instant;

use crate::host::Host;
use crate::rng::SeededRng;
use crate::trace::Trace;
use crate::verdict::Verdict;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// How long clients send at a higher rate after a write pause.
const BURST_DURATION: Duration = Duration::from_millis(500);
/// The length of a tag's stored history. No run moves a tag this often.
const TAG_HISTORY_MAX: usize = 1_000;
const TAGS: [&str; 4] = ["latest", "v1", "v2", "edge"];

/// The responses that the clients received.
#[derive(Default)]
pub struct History {
    /// Digest, tag index and revision of each acknowledged write.
    pub acknowledged: Vec<(Digest, usize, Revision)>,
    /// Manifests whose write definitely failed.
    pub rejected: Vec<Digest>,
    /// Completed linearizable reads.
    pub reads: u64,
    /// Newest acknowledged revision of each tag.
    newest: BTreeMap<usize, Revision>,
    /// Results of earlier random commands, used to generate later ones.
    generator_state: ClusterModel,
    pub attempted_writes: u64,
}

/// All clients of a run.
pub struct Clients<'a> {
    pub hosts: &'a [Host],
    pub trace: &'a Trace,
    pub verdict: &'a Verdict,
    pub write_percent: u64,
    /// Writes pause until this time. A burst of requests follows.
    pub writes_paused_until: Cell<Option<Instant>>,
    /// Also propose random commands of every kind.
    pub random_commands: bool,
    pub rng: SeededRng,
    pub history: RefCell<History>,
}

fn repository() -> RepositoryName {
    RepositoryName::parse("own/api").expect("valid repository name")
}

fn tag(number: usize) -> Tag {
    Tag::parse(TAGS[number]).expect("valid tag")
}

fn put(number: u64, tag_number: usize, bytes: usize) -> PutManifest {
    let mut raw = [0; 32];
    raw[..8].copy_from_slice(&number.to_be_bytes());
    PutManifest {
        repository: repository(),
        digest: Digest::Sha256(raw),
        media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
        body: Bytes::from(vec![b'x'; bytes]),
        children: Vec::new(),
        subject: None,
        artifact_type: None,
        annotations: None,
        tags: vec![tag(tag_number)],
        precondition: None,
    }
}

impl Clients<'_> {
    /// Runs one client until the future is dropped.
    pub async fn run(&self) {
        loop {
            let now = Instant::now();
            let (pause_ms, write_percent) = match self.writes_paused_until.get() {
                Some(until) if now < until => (150, 0),
                Some(until) if now < until + BURST_DURATION => (20, 30),
                _ => (150, self.write_percent),
            };
            tokio::time::sleep(self.rng.millis(1..pause_ms)).await;
            let Some((handle, tasks)) = self.rng.pick(self.hosts).process() else { continue };
            let request = async {
                if self.rng.percent(write_percent) {
                    self.write(&handle).await;
                } else if write_percent > 0 && self.random_commands && self.rng.percent(50) {
                    self.propose_random_command(&handle).await;
                } else {
                    self.read(&handle).await;
                }
            };
            // If the node crashes or the request times out, the outcome stays unknown.
            tokio::select! {
                biased;
                () = tasks.cancelled() => {}
                () = tokio::time::sleep(REQUEST_TIMEOUT) => {}
                () = request => {}
            }
        }
    }

    /// The command may be invalid, so any rejection is acceptable.
    async fn propose_random_command(&self, handle: &Handle) {
        let command = random_command(
            &mut command_generator::SeededRng(self.rng.next_u64()),
            &self.history.borrow().generator_state,
        );
        let origin = Origin::new("clients");
        if let Ok(applied) = handle.propose(origin, command.clone()).await {
            self.history.borrow_mut().generator_state.observe(&command, &applied.outcome);
        }
    }

    /// Moves a tag to a new manifest. Returns true if the write was acknowledged.
    pub async fn write(&self, handle: &Handle) -> bool {
        let number = {
            let mut history = self.history.borrow_mut();
            history.attempted_writes += 1;
            history.attempted_writes
        };
        let tag = self.pick_tag();
        let put = put(number, tag, usize::try_from(self.rng.in_range(1..600)).expect("size fits in usize"));
        let digest = put.digest;
        let origin = Origin::new("client");
        let response = handle.propose(origin, Command::PutManifest(Box::new(put))).await;
        let node = handle.identity().node;
        if let Ok(applied) = &response
            && self.rng.percent(3)
        {
            self.check_durability(handle, applied.revision).await;
        }
        let mut history = self.history.borrow_mut();
        match response {
            Ok(applied) => {
                let Outcome::ManifestPut { revision } = applied.outcome else {
                    self.verdict.fail(self.trace, format!("unexpected outcome of PutManifest: {:?}", applied.outcome));
                    return false;
                };
                self.trace.log(&format!("manifest {number} through node {node}: stored at revision {revision}"));
                let newest = history.newest.entry(tag).or_default();
                *newest = revision.max(*newest);
                history.acknowledged.push((digest, tag, revision));
                true
            }
            Err(ProposeError::Unknown) => {
                self.trace.log(&format!("manifest {number} through node {node}: outcome unknown"));
                false
            }
            Err(error) => {
                self.trace.log(&format!("manifest {number} through node {node}: {error}"));
                history.rejected.push(digest);
                false
            }
        }
    }

    /// During a write pause and the following burst, all clients use the same tag.
    fn pick_tag(&self) -> usize {
        let is_burst = self.writes_paused_until.get().is_some_and(|until| Instant::now() < until + BURST_DURATION);
        let tags = if is_burst { 1 } else { TAGS.len() as u64 };
        usize::try_from(self.rng.in_range(0..tags)).expect("tag index fits in usize")
    }

    /// Checks that a log entry reported as durable in all regions is on that many disks.
    async fn check_durability(&self, handle: &Handle, revision: Revision) {
        let Ok(regions) = handle.region_count() else { return };
        let required = u32::try_from(regions).expect("region count fits in u32");
        if handle.writes.wait_for_log_replicas(revision, required, Instant::now() + REQUEST_TIMEOUT / 4).await.is_err()
            || self.hosts.iter().any(Host::was_wiped)
        {
            return;
        }
        let disks = self.hosts.iter().filter(|host| host.has_durable_entry(revision.0)).count();
        if disks < regions {
            let violation =
                format!("entry {revision} was reported durable in {regions} regions, but is on only {disks} disks");
            self.verdict.fail(self.trace, violation);
        }
    }

    /// Checks that a linearizable read sees every write acknowledged before it started.
    async fn read(&self, handle: &Handle) {
        let number = self.pick_tag();
        let acknowledged = self.history.borrow().newest.get(&number).copied().unwrap_or_default();
        let Ok(view) = handle.view(ReadConsistency::Linearizable, None).await else { return };
        let Ok(row) = view.tag(&repository(), &tag(number)) else { return };
        let seen = row.map_or(Revision(0), |row| row.revision);
        self.history.borrow_mut().reads += 1;
        if seen < acknowledged {
            let node = handle.identity().node;
            let tag = TAGS[number];
            let violation = format!(
                "stale linearizable read: node {node} returned tag {tag} at revision {seen} after {acknowledged} was \
                 acknowledged"
            );
            self.verdict.fail(self.trace, violation);
        }
    }

    /// Checks the final state: acknowledged writes are present, rejected writes are absent, and none was applied twice.
    pub fn check(&self, view: &View) {
        let history = self.history.borrow();
        let exists = |digest: &Digest| view.manifest(&repository(), digest).map(|row| row.is_some());
        for (digest, _, revision) in &history.acknowledged {
            if !matches!(exists(digest), Ok(true)) {
                self.verdict.fail(
                    self.trace,
                    format!("manifest {digest} was acknowledged at revision {revision}, but is missing"),
                );
            }
        }
        for digest in &history.rejected {
            if !matches!(exists(digest), Ok(false)) {
                self.verdict.fail(self.trace, format!("manifest {digest} was rejected, but exists"));
            }
        }
        for (tag_number, newest) in &history.newest {
            let row = view.tag(&repository(), &tag(*tag_number)).ok().flatten();
            if row.is_none_or(|row| row.revision < *newest) {
                self.verdict
                    .fail(self.trace, format!("tag {} lost its update at revision {newest}", TAGS[*tag_number]));
            }
        }
        for (number, name) in TAGS.iter().enumerate() {
            let moves = view.tag_history(&repository(), &tag(number), TAG_HISTORY_MAX).unwrap_or_default();
            let digests: BTreeSet<_> = moves.iter().map(|entry| entry.digest).collect();
            if digests.len() < moves.len() {
                self.verdict.fail(self.trace, format!("a write moved tag {name} twice"));
            }
        }
    }

    pub fn retry_delay(&self) -> Duration {
        self.rng.millis(20..200)
    }
}
