//! The state of one seed's run: the testbed, the model and the violations found so far.

use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use tests::cluster::WAIT_TIMEOUT;
use tests::content::Random;
use tests::layout::Member;
use tokio::time::{Instant, sleep};

use crate::accident::Accident;
use crate::artifact::Artifact;
use crate::model::{Metadata, Model, Stored};
use crate::swarm::{Feature, Swarm};
use crate::testbed::{Output, TEMPORARY, Testbed};

const POLL_PAUSE_MIN: Duration = Duration::from_millis(50);
const POLL_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The stores count as settled once no file has come or gone for this long.
const QUIET: Duration = Duration::from_millis(700);
const ATTEMPTS_MAX: usize = 5;

pub(crate) enum Stop {
    /// The operation does not fit the current state, and has changed nothing.
    NotApplicable,
    /// The model no longer knows the cluster's state.
    Inconclusive(String),
}

pub(crate) type Step<T = ()> = Result<T, Stop>;

pub(crate) fn require(is_applicable: bool) -> Step {
    if is_applicable { Ok(()) } else { Err(Stop::NotApplicable) }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    KeepBytes,
    NoSurprise,
    ExactUndo,
    TrueHealth,
    OtherRegistries,
    Inheritance,
    Residency,
    Durability,
    Runbooks,
    OldState,
    MassDeletion,
    FalseAlarm,
    Readiness,
    Routing,
    Advice,
    Ownership,
    EarlyLimits,
    HarmlessEvents,
}

pub(crate) struct Violation {
    rule: Rule,
    claim: &'static str,
    step: u64,
    detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { rule, claim, step, detail } = self;
        write!(formatter, "{rule:?}: expected that {claim}; step {step}: {detail}")
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// The member is not part of the cluster.
    Outside,
    Running,
    Stopped,
    /// A node whose disk is gone.
    Wiped,
    /// The member is part of the cluster, but a restore or recovery has removed its node.
    Detached,
}

/// A backup or an export, with the state that it holds.
#[derive(Clone)]
pub(crate) struct Archive {
    pub(crate) path: String,
    pub(crate) step: u64,
    pub(crate) metadata: Metadata,
    pub(crate) members: Vec<usize>,
    /// The region of each member of the layout.
    pub(crate) regions: Vec<&'static str>,
    /// No other blob existed yet.
    pub(crate) blobs: BTreeSet<String>,
    /// A restore needs a member that had a node.
    pub(crate) running: Vec<usize>,
}

/// What a command applies to: one member, or a whole region.
pub(crate) struct Scope {
    /// The region, and `--member` if it selects one.
    pub(crate) arguments: String,
    pub(crate) members: Vec<usize>,
}

pub(crate) struct World {
    pub(crate) swarm: Swarm,
    pub(crate) random: Random,
    pub(crate) testbed: Testbed,
    pub(crate) model: Model,
    /// In the order of the layout.
    pub(crate) nodes: Vec<NodeState>,
    pub(crate) backups: Vec<Archive>,
    /// A full export, followed by incremental ones.
    pub(crate) exports: Vec<Archive>,
    /// The accidents that have happened.
    pub(crate) accidents: Vec<Accident>,
    pub(crate) violations: Vec<Violation>,
    pub(crate) timeout: Duration,
}

/// Repeats `attempt` with growing pauses, until it succeeds or the time is over. It never cancels an attempt.
pub(crate) async fn poll<T>(timeout: Duration, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + timeout;
    let mut pause = POLL_PAUSE_MIN;
    loop {
        let is_last = Instant::now() >= deadline;
        let result = attempt().await;
        if result.is_ok() || is_last {
            return result;
        }
        sleep(pause).await;
        pause = POLL_PAUSE_MAX.min(pause * 2);
    }
}

impl World {
    pub(crate) async fn new(swarm: Swarm, timeout: Duration, is_verbose: bool) -> World {
        World {
            testbed: Testbed::new(&swarm, is_verbose).await,
            nodes: vec![NodeState::Outside; swarm.layout.len()],
            swarm,
            random: Random::new(0),
            model: Model::default(),
            backups: Vec::new(),
            exports: Vec::new(),
            accidents: Vec::new(),
            violations: Vec::new(),
            timeout,
        }
    }

    pub(crate) fn pick<T>(&mut self, choices: impl Into<Vec<T>>) -> Step<T> {
        let mut choices = choices.into();
        require(!choices.is_empty())?;
        Ok(choices.swap_remove(self.random.below(choices.len() as u64) as usize))
    }

    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    /// Builds an artifact from an unused id.
    pub(crate) fn generate(&mut self, build: impl FnOnce(u64) -> Rc<Artifact>) -> Rc<Artifact> {
        let artifact = build(self.model.artifacts.len() as u64 + 1);
        self.model.artifacts.insert(artifact.digest().to_owned(), artifact.clone());
        artifact
    }

    pub(crate) fn members_in(&self, states: &[NodeState]) -> Vec<usize> {
        (0..self.nodes.len()).filter(|member| states.contains(&self.nodes[*member])).collect()
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        self.members_in(&[NodeState::Running])
    }

    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|member| self.nodes[*member] != NodeState::Outside).collect()
    }

    pub(crate) fn identity(&self, member: usize) -> Member {
        self.testbed.cluster.regions[member].member
    }

    pub(crate) fn name(&self, member: usize) -> &'static str {
        self.identity(member).name
    }

    pub(crate) fn region(&self, member: usize) -> &'static str {
        self.identity(member).region
    }

    /// Records the effect of a merge, or of a restore that undoes one.
    pub(crate) fn set_region(&mut self, member: usize, region: &'static str) {
        self.testbed.cluster.regions[member].member.region = region;
    }

    /// The members of a region that are part of the cluster.
    pub(crate) fn members_of(&self, region: &str) -> Vec<usize> {
        self.members().into_iter().filter(|member| self.region(*member) == region).collect()
    }

    /// The flags that select a member in `init`, `join` and `restore`.
    pub(crate) fn member_flags(&self, member: usize) -> String {
        let Member { region, name, .. } = self.identity(member);
        if name == region { format!("--region {region}") } else { format!("--region {region} --member {name}") }
    }

    /// Mostly the member itself, and sometimes its whole region.
    pub(crate) fn draw_scope(&mut self, member: usize) -> Scope {
        let Member { region, name, .. } = self.identity(member);
        if self.swarm.has(Feature::Siblings) && !self.one_in(4) {
            Scope { arguments: format!("{region} --member {name}"), members: vec![member] }
        } else {
            Scope { arguments: region.to_owned(), members: self.members_of(region) }
        }
    }

    /// The running members that may handle the layers of a repository.
    pub(crate) fn serving(&self, repository: &str) -> Vec<usize> {
        let policies = &self.model.metadata.policies;
        self.running().into_iter().filter(|member| !policies.excludes(repository, self.region(*member))).collect()
    }

    /// The member that receives this step's commands.
    pub(crate) fn entry(&self) -> usize {
        let running = self.running();
        running[self.model.step as usize % running.len()]
    }

    pub(crate) async fn query(&self, arguments: &str) -> Output {
        self.testbed.query(self.entry(), arguments).await
    }

    /// Runs a command once. The model must allow for any outcome.
    pub(crate) async fn attempt(&self, arguments: &str) -> Output {
        self.testbed.cli(self.entry(), arguments).await
    }

    /// Runs a command until it has clearly succeeded or clearly been refused.
    pub(crate) async fn command(&self, arguments: &str) -> Step<Output> {
        for attempt in 0..ATTEMPTS_MAX {
            let output = self.attempt(arguments).await;
            match output.code {
                // Only the durability of the change is pending.
                TEMPORARY if output.text.contains("the change is applied") => return Ok(Output { code: 0, ..output }),
                // A member that is down has not applied a revocation.
                TEMPORARY if output.text.contains("the change is made") => return Ok(Output { code: 0, ..output }),
                TEMPORARY => sleep(POLL_PAUSE_MAX).await,
                // The cause of this refusal may be that an earlier attempt took effect.
                1.. if attempt > 0 => break,
                _ => return Ok(output),
            }
            self.await_quorum().await?;
        }
        Err(Stop::Inconclusive(format!("the outcome of `{arguments}` is unknown")))
    }

    /// Waits until every running node answers with the cluster's current state.
    pub(crate) async fn await_quorum(&self) -> Step {
        for member in self.running() {
            poll(WAIT_TIMEOUT, async || self.check_current(member).await).await.map_err(Stop::Inconclusive)?;
        }
        Ok(())
    }

    pub(crate) async fn check_current(&self, member: usize) -> Result<(), String> {
        let request = tests::client::HttpRequest::new(http::Method::GET, "/v2/_catalog");
        match self.testbed.cluster.at(member).send(request).await {
            Ok(response) if response.status.is_success() && !response.is_marked_stale() => Ok(()),
            other => Err(format!("{} has no quorum: {other:?}", self.name(member))),
        }
    }

    pub(crate) fn stored(&self) -> Stored {
        let blobs = |members: Vec<usize>| members.into_iter().flat_map(|index| self.testbed.replicas(index)).collect();
        Stored { anywhere: blobs(self.members()), reachable: blobs(self.running()) }
    }

    /// Gives background work time to move or delete files.
    pub(crate) async fn settle(&self) {
        let list = || Vec::from_iter((0..self.nodes.len()).map(|member| self.testbed.replicas(member)));
        let deadline = Instant::now() + self.timeout;
        while Instant::now() < deadline {
            let before = list();
            sleep(QUIET).await;
            if list() == before {
                return;
            }
        }
    }

    /// Records the first violation of each claim. The run continues, so that one fault does not hide another.
    pub(crate) fn violate(&mut self, rule: Rule, claim: &'static str, detail: String) {
        if !self.has_violated(claim) {
            self.testbed.note(format!("# FAILED: expected that {claim}"));
            self.violations.push(Violation { rule, claim, step: self.model.step, detail });
        }
    }

    fn has_violated(&self, claim: &str) -> bool {
        self.violations.iter().any(|violation| violation.claim == claim)
    }

    /// Records a violation unless `check` passes in time.
    pub(crate) async fn expect(
        &mut self,
        rule: Rule,
        claim: &'static str,
        check: impl AsyncFn(&World) -> Result<(), String>,
    ) {
        if !self.has_violated(claim)
            && let Err(detail) = poll(self.timeout, async || check(self).await).await
        {
            self.violate(rule, claim, detail);
        }
    }
}
