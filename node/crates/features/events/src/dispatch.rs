//! Delivers events for the webhooks that this node owns. A webhook that is bound to a region is owned by one of its
//! members, see [`crate::assignment`]. The leader owns all unbound webhooks.
//!
//! One task holds all queues, so webhooks that are caught up share event reads and progress reports. A node delivers
//! only after it has applied its own claim, so it has seen every report from earlier owners.

mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::{Origin, QuorumStatus, ReadConsistency, WatchTopic};
use domain::event::Position;
use domain::injected::{Bug, is_active};
use domain::{NodeId, RegionId, Revision};
use runtime::clock::{self, Instant};
use state::command::{Command, EventsChange, WebhookChange};
use state::rows::{Node, Region, Subscription, Webhook};
use state::view;
use state::view::ownership::keeps_bound_work;
use tokio::task::JoinSet;

use self::worker::{CompletedDelivery, DeliveryWorker};
use crate::assignment::{Assigner, is_worker, sole_member};
use crate::format::RegistryInfo;
use crate::notice::Notice;
use crate::{rows, secrets, sender};

/// How often an idle node checks whether it has become the leader.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum interval between progress reports. If the owner crashes, events delivered since its last report are
/// delivered again.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Each batching webhook that just got events delays the next read by this much, which yields fewer and larger
/// requests.
const BATCH_DELAY_PER_WEBHOOK: Duration = Duration::from_millis(5);
/// Caps the batching delay so that half of all events are still sent within 50 ms.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(50);
const EVENTS_PER_PAGE: usize = 250;
/// Pages that one tick reads for teams. Their replays must not hold up the other webhooks.
const TEAM_PAGES_MAX: usize = 8;
/// Webhooks in one claim or report. `apply` refuses more.
const WEBHOOKS_PER_COMMAND: usize = 100;

type CommitError = Box<dyn std::error::Error + Send + Sync>;

/// Webhook and region settings, read from one view of the state.
struct DispatchSettings {
    hooks: BTreeMap<String, Webhook>,
    regions: Vec<Region>,
    nodes: Vec<Node>,
    registry: Arc<RegistryInfo>,
}

impl DispatchSettings {
    /// Returns the region that a webhook is bound to, unless it is leaving or removed.
    fn bound_region(&self, region: Option<RegionId>) -> Option<&Region> {
        self.regions.iter().find(|row| Some(row.id) == region && keeps_bound_work(row))
    }

    /// The region of a webhook whose owner the leader chooses.
    fn assigned_region(&self, hook: &Webhook) -> Option<&Region> {
        self.bound_region(hook.subscription.region).filter(|region| sole_member(region).is_none())
    }
}

struct Dispatcher {
    metadata: consensus::Handle,
    /// `None` when the settings must be reloaded.
    settings: Option<Arc<DispatchSettings>>,
    assigner: Assigner,
    /// The revision at which this task claimed each webhook.
    claims: BTreeMap<String, Revision>,
    /// The webhooks that this node should claim.
    unclaimed: Vec<String>,
    /// Whether this node had a quorum and was the leader when it last compared its workers with the settings and the
    /// claims. `None` once either of those has changed.
    compared_as: Option<(bool, bool)>,
    workers: BTreeMap<String, DeliveryWorker>,
    requests: JoinSet<CompletedDelivery>,
    /// Holds at most one proposal.
    proposals: JoinSet<(EventsChange, Result<Revision, CommitError>)>,
    proposed_at: Instant,
    /// There may be unread events that a worker has capacity for.
    has_unread_events: bool,
    /// Extra delay before the next read, to let batches fill.
    batch_delay: Duration,
    /// Some secrets may still be sealed with a key that was rotated out.
    should_check_seals: bool,
}

/// Delivers events until the future is dropped.
pub(crate) async fn run(metadata: consensus::Handle) {
    let (mut cluster, mut applied) =
        (metadata.reads.watch(WatchTopic::Cluster), metadata.reads.watch(WatchTopic::Applied));
    let mut dispatcher = Dispatcher {
        assigner: Assigner::new(metadata.reads.identity().node, metadata.peers.clone()),
        metadata,
        settings: None,
        claims: BTreeMap::new(),
        unclaimed: Vec::new(),
        compared_as: None,
        workers: BTreeMap::new(),
        requests: JoinSet::new(),
        proposals: JoinSet::new(),
        proposed_at: clock::now(),
        has_unread_events: false,
        batch_delay: Duration::ZERO,
        should_check_seals: false,
    };
    let mut last_tick = clock::now();
    loop {
        let is_busy = dispatcher.has_unread_events || dispatcher.workers.values().any(DeliveryWorker::is_busy);
        let has_hooks = dispatcher.settings.as_ref().is_none_or(|settings| !settings.hooks.is_empty());
        let awaits_events = !dispatcher.has_unread_events && !dispatcher.workers.is_empty();
        let interval = if is_busy { rows::POLL_INTERVAL + dispatcher.batch_delay } else { IDLE_INTERVAL };
        tokio::select! {
            Ok(()) = cluster.changed() => (dispatcher.settings, dispatcher.has_unread_events) = (None, true),
            Ok(()) = applied.changed(), if awaits_events => dispatcher.has_unread_events = true,
            Some(completed) = dispatcher.requests.join_next() => {
                dispatcher.on_delivery_completed(completed.expect("delivery task panicked"));
            }
            Some(outcome) = dispatcher.proposals.join_next() => {
                dispatcher.on_proposal_completed(outcome.expect("proposal task panicked"));
            }
            () = tokio::time::sleep_until(last_tick + interval), if has_hooks => {
                last_tick = clock::now();
                if let Err(error) = dispatcher.tick().await {
                    tracing::debug!(%error, "webhook dispatcher failed to read metadata; will retry");
                    (last_tick, dispatcher.has_unread_events) = (last_tick + IDLE_INTERVAL, true);
                }
            }
            else => return,
        }
    }
}

impl Dispatcher {
    /// Updates webhook ownership, reads new events, starts due deliveries and reports progress.
    async fn tick(&mut self) -> Result<(), view::Error> {
        let settings = self.load_settings().await?;
        let quorum = self.metadata.reads.quorum();
        let role = Some((quorum.has_quorum, quorum.is_leader));
        if self.compared_as != role {
            self.compared_as = None;
            self.update_workers(&settings, &quorum).await?;
            self.compared_as = role;
        }
        let node = self.metadata.reads.identity().node;
        let own_claim = (!self.unclaimed.is_empty()).then(|| EventsChange::Claim(node, self.unclaimed.clone()));
        let claim = self.next_assignment(&settings, &quorum).or(own_claim);
        self.batch_delay = Duration::ZERO;
        if std::mem::take(&mut self.has_unread_events) {
            self.read_events().await?;
        }
        self.workers.values_mut().for_each(|worker| worker.start_due_deliveries(&mut self.requests));
        let may_propose =
            quorum.has_quorum && self.proposals.is_empty() && self.proposed_at.elapsed() >= REPORT_INTERVAL;
        if may_propose && let Some(change) = claim.or_else(|| self.next_change(&settings, quorum.is_leader)) {
            let metadata = self.metadata.clone();
            self.proposed_at = clock::now();
            self.proposals.spawn(async move { (change.clone(), commit(&metadata, change, &settings).await) });
        }
        Ok(())
    }

    /// Starts and stops workers, and finds the webhooks to claim next.
    async fn update_workers(&mut self, settings: &DispatchSettings, quorum: &QuorumStatus) -> Result<(), view::Error> {
        self.claims.retain(|name, claim| settings.hooks.get(name).is_some_and(|hook| hook.fence <= *claim));
        self.workers.retain(|name, worker| self.claims.get(name) == Some(&worker.fence));
        let own = self.metadata.reads.identity();
        let mut unclaimed = Vec::new();
        for (name, hook) in &settings.hooks {
            let bound_region = settings.bound_region(hook.subscription.region);
            let is_owner = quorum.has_quorum
                && bound_region.map_or(quorum.is_leader, |region| is_worker(region, hook.owner, own.member, own.node));
            match self.claims.get(name) {
                None if is_owner => unclaimed.push((hook.subscription.namespace(name).is_some(), name)),
                Some(claim) if *claim == hook.fence && !self.workers.contains_key(name) => {
                    let worker = DeliveryWorker::new(&self.metadata, name, hook, settings.registry.clone()).await?;
                    self.workers.insert(name.clone(), worker);
                    self.has_unread_events = true;
                }
                _ => {}
            }
            if let Some(worker) = self.workers.get_mut(name) {
                worker.update_settings(is_owner, hook, bound_region, &settings.registry);
            }
        }
        // The operators' webhooks come first.
        unclaimed.sort();
        self.unclaimed = unclaimed.into_iter().take(WEBHOOKS_PER_COMMAND).map(|(_, name)| name.clone()).collect();
        Ok(())
    }

    /// On the leader, a claim for one node of the webhooks that it should take over in a region with siblings.
    fn next_assignment(&mut self, settings: &DispatchSettings, quorum: &QuorumStatus) -> Option<EventsChange> {
        let mut moved: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        for (name, hook) in settings.hooks.iter().filter(|_| quorum.is_leader && quorum.has_quorum) {
            if let Some(region) = settings.assigned_region(hook)
                && let Some(node) = self.assigner.choose(region, &settings.nodes, hook.owner)
                && hook.owner != Some(node)
            {
                moved.entry(node).or_default().push(name.clone());
            }
        }
        let (node, mut names) = moved.pop_first()?;
        names.truncate(WEBHOOKS_PER_COMMAND);
        Some(EventsChange::Claim(node, names))
    }

    async fn load_settings(&mut self) -> Result<Arc<DispatchSettings>, view::Error> {
        if let Some(settings) = &self.settings {
            return Ok(settings.clone());
        }
        let metadata = self.metadata.clone();
        let settings = rows::read(self.metadata.reads.local_view()?, move |view| {
            let (hooks, registry) = (view.webhooks()?.into_iter().collect(), sender::registry_info(&metadata, view)?);
            Ok(Arc::new(DispatchSettings {
                hooks,
                regions: view.regions()?,
                nodes: view.nodes()?,
                registry: Arc::new(registry),
            }))
        });
        self.should_check_seals = true;
        self.compared_as = None;
        Ok(self.settings.insert(settings.await?).clone())
    }

    /// Reads one page of events per distinct position. Workers at the same position share the page.
    async fn read_events(&mut self) -> Result<(), view::Error> {
        let positions_of = |is_team: bool| -> BTreeSet<Position> {
            let workers = self.workers.values().filter(|worker| worker.belongs_to_team() == is_team);
            workers.filter_map(DeliveryWorker::next_read_position).collect()
        };
        let (mut positions, of_teams) = (positions_of(false), positions_of(true));
        // The newest positions go first, so a webhook that has caught up never waits for one that has not.
        positions.extend(of_teams.iter().rev().take(TEAM_PAGES_MAX));
        self.has_unread_events |= of_teams.len() > TEAM_PAGES_MAX;
        if positions.is_empty() {
            return Ok(());
        }
        let unseen = if is_active(Bug::TellOnNews) { self.metadata.reads.log_purged() } else { Revision(0) };
        let pages: BTreeMap<_, _> = rows::read(self.metadata.reads.local_view()?, move |view| {
            let page = |after| Notice::read_after(view, Position::before(unseen).max(after), EVENTS_PER_PAGE);
            positions.into_iter().map(|after| Ok((after, page(after)?))).collect()
        })
        .await?;
        for worker in self.workers.values_mut() {
            if let Some(page) = worker.next_read_position().and_then(|after| pages.get(&after)) {
                worker.enqueue(page);
                self.has_unread_events |= page.len() == EVENTS_PER_PAGE;
                self.batch_delay += BATCH_DELAY_PER_WEBHOOK * u32::from(worker.has_batches());
            }
        }
        // Skip the batching delay while any worker has a backlog.
        self.batch_delay = self.batch_delay.min(if self.has_unread_events { Duration::ZERO } else { BATCH_DELAY_MAX });
        Ok(())
    }

    fn next_change(&mut self, settings: &DispatchSettings, is_leader: bool) -> Option<EventsChange> {
        if let Some((name, _)) = self.workers.iter().find(|(_, worker)| worker.is_unsubscribed) {
            return Some(EventsChange::Webhook(name.clone(), WebhookChange::Pause(true)));
        }
        if is_leader && self.should_check_seals {
            match self.reseal_secrets(settings) {
                None => self.should_check_seals = false,
                change => return change,
            }
        }
        let now = clock::now();
        let due = self.workers.values().filter(|worker| worker.is_report_due(now));
        let mut due: Vec<_> = due.filter_map(|worker| Some((worker.report_priority(), worker.report()?))).collect();
        due.sort_by_key(|(priority, _)| *priority);
        let reports: Vec<_> = due.into_iter().take(WEBHOOKS_PER_COMMAND).map(|(_, report)| report).collect();
        (!reports.is_empty()).then_some(EventsChange::Report(reports))
    }

    /// Re-encrypts one webhook's secrets with the current key. Nodes eventually discard old keys, and removed nodes
    /// still know them.
    fn reseal_secrets(&self, settings: &DispatchSettings) -> Option<EventsChange> {
        let sealer = self.metadata.security.sealer()?;
        settings.hooks.iter().find_map(|(name, hook)| {
            let sealed = sealer.reseal(&secrets::sealing_context(name), &hook.subscription.sealed)?;
            let subscription = Box::new(Subscription { sealed, ..hook.subscription.clone() });
            Some(EventsChange::Webhook(name.clone(), WebhookChange::Set { subscription, replaces: Some(hook.changed) }))
        })
    }

    fn on_delivery_completed(&mut self, completed: CompletedDelivery) {
        let worker = self.workers.get_mut(&completed.name);
        let Some(worker) = worker.filter(|worker| worker.fence == completed.fence) else { return };
        let was_full = worker.next_read_position().is_none();
        worker.complete(completed);
        worker.start_due_deliveries(&mut self.requests);
        self.has_unread_events |= was_full;
        if worker.is_unsubscribed {
            // The webhook may be paused already.
            self.compared_as = None;
        }
    }

    /// A failed proposal needs no handling: a later tick builds a new one from the current state.
    fn on_proposal_completed(&mut self, outcome: (EventsChange, Result<Revision, CommitError>)) {
        match outcome {
            (_, Err(error)) => tracing::debug!(%error, "failed to commit a webhook update; will retry"),
            (EventsChange::Claim(node, names), Ok(revision)) => {
                // Any other node repeats the claim itself, which fences the reports of its earlier processes.
                if node == self.metadata.reads.identity().node {
                    self.claims.extend(names.into_iter().map(|name| (name, revision)));
                    self.compared_as = None;
                }
                self.has_unread_events = true;
            }
            (EventsChange::Report(reports), Ok(_)) => {
                for report in reports {
                    if let Some(worker) = self.workers.get_mut(&report.name) {
                        worker.on_report_committed(report);
                    }
                }
            }
            (_, Ok(_)) => {}
        }
    }
}

/// `apply` accepts any claim. So a claim between siblings is first compared with the latest state, or a member that
/// restarts with an old one would take its webhooks back.
async fn commit(
    metadata: &consensus::Handle,
    change: EventsChange,
    settings: &DispatchSettings,
) -> Result<Revision, CommitError> {
    let mut fences = Vec::new();
    if let EventsChange::Claim(_, names) = &change {
        for (name, hook) in &settings.hooks {
            if names.contains(name) && settings.assigned_region(hook).is_some() {
                fences.push((name, hook.fence));
            }
        }
    }
    if !fences.is_empty() {
        let view = metadata.reads.view(ReadConsistency::Linearizable, None).await?;
        for (name, fence) in fences {
            if view.webhook(name)?.is_some_and(|hook| hook.fence != fence) {
                return Err(format!("the claim of webhook `{name}` has changed").into());
            }
        }
    }
    Ok(metadata.writes.propose(Origin::system(), Command::Events(change)).await?.revision)
}
