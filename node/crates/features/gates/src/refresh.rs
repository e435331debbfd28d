//! Keeps the facts under gates complete, in bounded steps.
//!
//! `apply` queues single images, and asks for a pass over all images of a gate. The leader serves both. It hands what a
//! pass cannot finish at once to the queue. Under strict residency the leader may not read an image's blobs, so there
//! every node inside the placement serves the queue. Recording a fact twice is harmless.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::{Digest, RepositoryName, Revision};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use registry::ReadFault;
use registry::read::blocking;
use runtime::clock::{self, Instant};
use state::access::covers;
use state::command::{Command, Evidence, GateChange};
use state::rows::Gate;
use state::view::{self, View};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Gates;
use crate::evidence::Gathered;
use crate::image::Image;
use crate::layers::Position;

const IMAGES_PER_STEP: usize = 200;
/// For images, and for proposals.
const CONCURRENCY: usize = 16;
const GATHER_TIMEOUT: Duration = Duration::from_secs(5);
/// For an image whose signatures or findings could not be read.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The shortest and the longest time between two reads of the queue.
const QUEUE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const QUEUE_INTERVAL_MAX: Duration = Duration::from_secs(1);
const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// How long a first pass waits for the images that it has queued. No pusher must be able to delay a gate for longer.
const DEFERRED_WAIT_MAX: Duration = Duration::from_mins(5);
/// Queued images that are remembered or searched.
const QUEUED_MAX: usize = 100_000;

type ImageKey = (RepositoryName, Digest);
/// It is only logged.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// How far the check of one image has come.
#[derive(Clone, Copy)]
struct Progress {
    /// The revision at which it began. A later change of the image's signatures keeps the image in the queue.
    seen: Revision,
    position: Position,
    due: Instant,
}

impl Progress {
    fn start(view: &View) -> Progress {
        Progress { seen: view.revision(), position: Position::default(), due: clock::now() }
    }

    /// `None` once the check is complete.
    fn after(self, gathered: &Gathered) -> Option<Progress> {
        if gathered.problems.is_empty() {
            gathered.next.map(|position| Progress { position, ..self })
        } else {
            Some(Progress { due: clock::now() + RETRY_DELAY, ..self })
        }
    }
}

struct Check {
    image: ImageKey,
    progress: Progress,
    gathered: Gathered,
}

struct Pass {
    /// The revision at which it began.
    seen: Revision,
    last: Option<ImageKey>,
    /// It has handed images to the queue.
    has_deferred: bool,
    /// When it reached the last image.
    ended: Option<Instant>,
}

/// The next images under a prefix. The last page is not full.
fn next_images(view: &View, prefix: &str, last: Option<ImageKey>) -> Result<Vec<ImageKey>, view::Error> {
    let (repository, mut after) = last.unzip();
    let mut repository = if repository.is_some() { repository } else { view.next_repository_under(prefix, None)? };
    let mut images = Vec::new();
    while images.len() < IMAGES_PER_STEP
        && let Some(name) = repository.take()
    {
        let digests = view.manifests(&name, after.take().as_ref(), IMAGES_PER_STEP - images.len())?;
        images.extend(digests.into_iter().map(|digest| (name.clone(), digest)));
        repository = view.next_repository_under(prefix, Some(name.as_str()))?;
    }
    Ok(images)
}

/// The commands that store the results of `checks`, which are sorted by repository. Those of the queue take finished
/// images off it, and those of a pass add unfinished ones.
fn fact_commands(checks: &[Check], is_pass: bool) -> Vec<GateChange> {
    let mut commands = Vec::new();
    for in_repository in checks.chunk_by(|one, other| one.image.0 == other.image.0) {
        let facts_max = in_repository.iter().map(|check| check.gathered.evidence.len()).max().unwrap_or(0);
        for batch in in_repository.chunks((Evidence::ITEMS_MAX / facts_max.max(1)).max(1)) {
            let mut evidence = Evidence::default();
            let mut checked = Vec::new();
            let mut deferred = Vec::new();
            let mut seen = batch.iter().map(|check| check.progress.seen).max().unwrap_or_default();
            for Check { image: (_, digest), progress, gathered } in batch {
                evidence.signatures.extend_from_slice(&gathered.evidence.signatures);
                evidence.assessments.extend_from_slice(&gathered.evidence.assessments);
                checked.extend((!is_pass && gathered.is_complete()).then_some(*digest));
                deferred.extend((is_pass && !gathered.is_complete()).then_some(*digest));
                if gathered.is_complete() {
                    seen = seen.min(progress.seen);
                }
            }
            if evidence.len() + checked.len() + deferred.len() > 0 {
                let repository = batch[0].image.0.clone();
                commands.push(GateChange::RecordFacts { repository, evidence, checked, deferred, seen });
            }
        }
    }
    commands
}

impl Gates {
    /// Runs until shutdown.
    pub(crate) async fn refresh_facts(self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = Box::pin(self.serve_queue()) => {}
            () = Box::pin(self.run_passes()) => {}
        }
    }

    async fn serve_queue(&self) {
        let mut changes = self.metadata.reads.watch(WatchTopic::Applied);
        let mut unfinished = HashMap::new();
        loop {
            match self.check_queue(&unfinished).await {
                Ok(remaining) => unfinished = remaining,
                Err(error) => tracing::debug!(%error, "failed to check the images in the gate queue; will retry"),
            }
            sleep(QUEUE_INTERVAL_MIN).await;
            if unfinished.values().all(|progress| progress.due > clock::now()) {
                let _timed_out = timeout(QUEUE_INTERVAL_MAX, changes.changed()).await;
            }
        }
    }

    /// Takes one step with each queued image that this node is responsible for. Returns the unfinished ones.
    async fn check_queue(&self, earlier: &HashMap<ImageKey, Progress>) -> Result<HashMap<ImageKey, Progress>, Error> {
        let reads = &self.metadata.reads;
        let mut unfinished = HashMap::new();
        let mut last = None;
        loop {
            let quorum = reads.quorum();
            let zones = reads.zones()?;
            if !quorum.has_quorum || !(quorum.is_leader || zones.has_strict()) {
                return Ok(unfinished);
            }
            let view = reads.local_view()?;
            let queued = view.gate_queue(last.as_ref(), IMAGES_PER_STEP)?;
            last = queued.last().cloned();
            if last.is_none() || unfinished.len() >= QUEUED_MAX {
                return Ok(unfinished);
            }
            let mut due = Vec::new();
            for image in queued {
                let zone = zones.of(image.0.as_str());
                let is_responsible = if zone.is_strict { zone.permits(reads.region()) } else { quorum.is_leader };
                let progress = earlier.get(&image).copied().unwrap_or_else(|| Progress::start(&view));
                if progress.due > clock::now() {
                    unfinished.insert(image, progress);
                } else if is_responsible {
                    due.push((image, progress));
                }
            }
            for Check { image, progress, gathered } in self.check_images(view, due, false).await? {
                unfinished.extend(progress.after(&gathered).map(|progress| (image, progress)));
            }
            tokio::task::yield_now().await;
        }
    }

    async fn run_passes(&self) {
        let mut passes = BTreeMap::new();
        loop {
            let started = clock::now();
            let pause = self.advance_passes(&mut passes).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to check the images under a gate; will retry");
                Some(PASS_INTERVAL)
            });
            // A repeated pass takes at most half of the time.
            sleep(pause.unwrap_or_else(|| started.elapsed())).await;
        }
    }

    /// Takes one step of each pass that is due, so that a long one delays no other. Returns the pause before the next
    /// step, or `None` if only repeated passes are running.
    async fn advance_passes(&self, passes: &mut BTreeMap<String, Pass>) -> Result<Option<Duration>, Error> {
        let reads = &self.metadata.reads;
        if !reads.quorum().is_leader {
            passes.clear();
            return Ok(Some(PASS_INTERVAL));
        }
        let view = reads.local_view()?;
        let seen = view.revision();
        let mut gates = blocking(move || view.gates()).await??;
        gates.retain(|(_, row)| row.pass_due.is_some());
        passes.retain(|prefix, _| gates.binary_search_by(|(due, _)| due.cmp(prefix)).is_ok());
        let mut is_running = false;
        let mut is_urgent = false;
        for (prefix, row) in gates {
            let pass =
                passes.entry(prefix.clone()).or_insert(Pass { seen, last: None, has_deferred: false, ended: None });
            if pass.ended.is_none() {
                self.advance(Gate::prefix_of(&prefix), pass).await?;
            }
            if pass.ended.is_none() {
                is_running = true;
                is_urgent |= !row.is_settled();
            } else if row.is_settled() || !self.awaits_queue(Gate::prefix_of(&prefix), pass).await? {
                let is_settled = row.is_settled();
                self.propose(GateChange::FinishPass { prefix: prefix.clone(), seen: pass.seen, is_settled }).await?;
                passes.remove(&prefix);
            }
        }
        Ok(if is_running { is_urgent.then_some(Duration::ZERO) } else { Some(PASS_INTERVAL) })
    }

    async fn advance(&self, prefix: &str, pass: &mut Pass) -> Result<(), Error> {
        let view = self.metadata.reads.local_view()?;
        let list = {
            let view = view.clone();
            let prefix = prefix.to_owned();
            let last = pass.last.clone();
            move || next_images(&view, &prefix, last)
        };
        let images = blocking(list).await??;
        let progress = Progress::start(&view);
        let images = Vec::from_iter(images.into_iter().map(|image| (image, progress)));
        let checks = self.check_images(view, images, true).await?;
        pass.has_deferred |= checks.iter().any(|check| !check.gathered.is_complete());
        pass.last = checks.last().map(|check| check.image.clone());
        pass.ended = (checks.len() < IMAGES_PER_STEP).then(clock::now);
        Ok(())
    }

    /// True while the images that a pass has queued may still be unchecked.
    async fn awaits_queue(&self, prefix: &str, pass: &Pass) -> Result<bool, Error> {
        if !pass.has_deferred || pass.ended.is_some_and(|ended| ended.elapsed() > DEFERRED_WAIT_MAX) {
            return Ok(false);
        }
        let view = self.metadata.reads.local_view()?;
        let queued = blocking(move || view.gate_queue(None, QUEUED_MAX)).await??;
        Ok(queued.iter().any(|(repository, _)| covers(prefix, repository.as_str())))
    }

    /// Gathers the missing facts of the images, and records them.
    async fn check_images(
        &self,
        view: View,
        images: Vec<(ImageKey, Progress)>,
        is_pass: bool,
    ) -> Result<Vec<Check>, Error> {
        let checks = stream::iter(images).map(|(image, progress)| self.check_image(view.clone(), image, progress));
        let checks: Vec<Check> = checks.buffered(CONCURRENCY).try_collect().await?;
        let proposals = stream::iter(fact_commands(&checks, is_pass)).map(|change| self.propose(change));
        proposals.buffer_unordered(CONCURRENCY).try_collect::<Vec<()>>().await?;
        Ok(checks)
    }

    async fn check_image(&self, view: View, key: ImageKey, progress: Progress) -> Result<Check, ReadFault> {
        let image = Image::stored(view, &key.0, key.1);
        let mut missing = image.read(Image::missing_facts).await?;
        // The children of an index get their own checks.
        missing.assessments.retain(|(platform, _)| *platform == image.digest);
        let gathered = self.gather(&image, missing, progress.position, clock::now() + GATHER_TIMEOUT).await?;
        Ok(Check { image: key, progress, gathered })
    }

    async fn propose(&self, change: GateChange) -> Result<(), Error> {
        self.metadata.writes.propose(Origin::system(), Command::Gate(change)).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(repository: &str, number: u8, seen: u64, is_complete: bool) -> Check {
        Check {
            image: (RepositoryName::parse(repository).expect("a name"), Digest::Sha256([number; 32])),
            progress: Progress { seen: Revision(seen), position: Position::default(), due: clock::now() },
            gathered: Gathered { next: (!is_complete).then(Position::default), ..Gathered::default() },
        }
    }

    fn command(repository: &str, checked: &[u8], deferred: &[u8], seen: u64) -> GateChange {
        let digests = |numbers: &[u8]| Vec::from_iter(numbers.iter().map(|number| Digest::Sha256([*number; 32])));
        GateChange::RecordFacts {
            repository: RepositoryName::parse(repository).expect("a name"),
            evidence: Evidence::default(),
            checked: digests(checked),
            deferred: digests(deferred),
            seen: Revision(seen),
        }
    }

    #[test]
    fn unfinished_images_stay_in_the_queue_or_join_it() {
        let checks = [check("a", 1, 9, true), check("a", 2, 4, true), check("a", 3, 9, false), check("b", 4, 9, true)];
        assert_eq!(fact_commands(&checks, false), [command("a", &[1, 2], &[], 4), command("b", &[4], &[], 9)]);
        assert_eq!(fact_commands(&checks, true), [command("a", &[], &[3], 4)]);
    }
}
