//! Sends for the webhooks that this node owns: those that are bound to its region, and all others while it leads.
//!
//! One task has all queues, so that webhooks which keep up share each read of the rows and each report. A node sends only under
//! a claim of its own that it has applied, and so knows every report of the owners before it.

mod courier;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::{Applied, Origin, ProposeError, Watched};
use domain::planted::{Mistake, makes};
use domain::{RegionId, Revision};
use runtime::clock::{self, Instant};
use state::command::{Command, Events, HookChange};
use state::rows::{Region, RegionState, Subscription, Webhook};
use state::view;
use tokio::task::JoinSet;

use self::courier::{Courier, Landed};
use crate::format::Registry;
use crate::notice::Notice;
use crate::{rows, secrets, sender};

/// How often an idle node looks whether it leads.
const IDLE: Duration = Duration::from_millis(200);
/// Shortest time between two reports. What was delivered within it comes twice when its owner dies.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// For each webhook that was just given events to send in batches, the next read waits so much longer: fewer, fuller requests.
const GATHER_EACH: Duration = Duration::from_millis(5);
/// With it half of all events still leave within 50 ms.
const GATHER_MAX: Duration = Duration::from_millis(50);
/// Events in one read.
const PAGE: usize = 250;

/// What one state says of webhooks.
struct Known {
    hooks: BTreeMap<String, Webhook>,
    regions: Vec<Region>,
    registry: Arc<Registry>,
}

impl Known {
    /// The region that a webhook is bound to, while there is one.
    fn bound(&self, region: Option<RegionId>) -> Option<&Region> {
        self.regions.iter().find(|row| Some(row.id) == region && row.state != RegionState::Leaving)
    }
}

struct Dispatcher {
    metadata: consensus::Handle,
    /// None when it has to be read again.
    known: Option<Arc<Known>>,
    /// Revisions of this task's own claims.
    claims: BTreeMap<String, Revision>,
    couriers: BTreeMap<String, Courier>,
    requests: JoinSet<Landed>,
    /// One at a time.
    proposals: JoinSet<(Events, Result<Applied, ProposeError>)>,
    proposed_at: Instant,
    /// The rows may have events that a courier has room for.
    has_news: bool,
    /// For how long news gather before they are read, beyond the usual pace.
    gather: Duration,
    /// Secrets may be sealed with a key that was replaced.
    checks_seals: bool,
}

/// Runs until it is dropped.
pub(crate) async fn run(metadata: consensus::Handle) {
    let (mut cluster, mut applied) = (metadata.watch(Watched::Cluster), metadata.watch(Watched::Applied));
    let mut own = Dispatcher {
        metadata,
        known: None,
        claims: BTreeMap::new(),
        couriers: BTreeMap::new(),
        requests: JoinSet::new(),
        proposals: JoinSet::new(),
        proposed_at: clock::now(),
        has_news: false,
        gather: Duration::ZERO,
        checks_seals: false,
    };
    let mut turned_at = clock::now();
    loop {
        let is_busy = own.has_news || own.couriers.values().any(Courier::is_busy);
        let has_hooks = own.known.as_ref().is_none_or(|known| !known.hooks.is_empty());
        tokio::select! {
            Ok(()) = cluster.changed() => (own.known, own.has_news) = (None, true),
            Ok(()) = applied.changed(), if !own.has_news && !own.couriers.is_empty() => own.has_news = true,
            Some(landed) = own.requests.join_next() => own.land(landed.expect("a request does not panic")),
            Some(ended) = own.proposals.join_next() => own.settle(ended.expect("a proposal does not panic")),
            () = tokio::time::sleep_until(turned_at + if is_busy { rows::PACE + own.gather } else { IDLE }), if has_hooks => {
                turned_at = clock::now();
                if let Err(error) = own.turn().await {
                    tracing::debug!(%error, "webhooks wait for the state");
                    (turned_at, own.has_news) = (turned_at + IDLE, true);
                }
            }
            else => return,
        }
    }
}

impl Dispatcher {
    /// Takes up and gives up webhooks, reads what is new, sends what is due, and says how far all have come.
    async fn turn(&mut self) -> Result<(), view::Error> {
        let known = self.known().await?;
        self.claims.retain(|name, claim| known.hooks.get(name).is_some_and(|hook| hook.fence <= *claim));
        self.couriers.retain(|name, courier| self.claims.get(name) == Some(&courier.fence));
        let (quorum, here) = (self.metadata.quorum(), self.metadata.identity().region);
        let mut unclaimed = Vec::new();
        for (name, hook) in &known.hooks {
            let bound = known.bound(hook.subscription.region);
            let is_own = quorum.heard && bound.map_or(quorum.is_leader, |region| region.id == here);
            match self.claims.get(name) {
                None if is_own => unclaimed.push(name.clone()),
                Some(claim) if *claim == hook.fence && !self.couriers.contains_key(name) => {
                    let courier = Courier::new(&self.metadata, name, hook, known.registry.clone()).await?;
                    self.couriers.insert(name.clone(), courier);
                    self.has_news = true;
                }
                _ => {}
            }
            if let Some(courier) = self.couriers.get_mut(name) {
                courier.follow(is_own, hook, bound, &known.registry);
            }
        }
        self.gather = Duration::ZERO;
        if std::mem::take(&mut self.has_news) {
            self.read().await?;
        }
        self.couriers.values_mut().for_each(|courier| courier.launch(&mut self.requests));
        let may_propose = quorum.heard && self.proposals.is_empty() && self.proposed_at.elapsed() >= REPORT_EVERY;
        if may_propose && let Some(change) = self.next_change(unclaimed, &known, quorum.is_leader) {
            let metadata = self.metadata.clone();
            self.proposed_at = clock::now();
            self.proposals.spawn(async move {
                (change.clone(), metadata.propose(Origin::system(), Command::Events(change)).await)
            });
        }
        Ok(())
    }

    async fn known(&mut self) -> Result<Arc<Known>, view::Error> {
        if let Some(known) = &self.known {
            return Ok(known.clone());
        }
        let metadata = self.metadata.clone();
        let known = rows::read(self.metadata.local()?, move |view| {
            let (hooks, registry) = (view.webhooks()?.into_iter().collect(), sender::registry(&metadata, view)?);
            Ok(Arc::new(Known { hooks, regions: view.regions()?, registry: Arc::new(registry) }))
        });
        self.checks_seals = true;
        Ok(self.known.insert(known.await?).clone())
    }

    /// One page for all couriers that stand at the same place.
    async fn read(&mut self) -> Result<(), view::Error> {
        let places: BTreeSet<_> = self.couriers.values().filter_map(Courier::wants).collect();
        if places.is_empty() {
            return Ok(());
        }
        let unseen = if makes(Mistake::TellOnNews) { self.metadata.log_purged() } else { Revision(0) };
        let pages: BTreeMap<_, _> = rows::read(self.metadata.local()?, move |view| {
            let page = |after| Notice::after(view, domain::event::Position::before(unseen).max(after), PAGE);
            places.into_iter().map(|after| Ok((after, page(after)?))).collect()
        })
        .await?;
        for courier in self.couriers.values_mut() {
            if let Some(page) = courier.wants().and_then(|after| pages.get(&after)) {
                courier.offer(page);
                self.has_news |= page.len() == PAGE;
                self.gather += GATHER_EACH * u32::from(courier.has_batches());
            }
        }
        // Who is behind does not wait.
        self.gather = self.gather.min(if self.has_news { Duration::ZERO } else { GATHER_MAX });
        Ok(())
    }

    fn next_change(&mut self, unclaimed: Vec<String>, known: &Known, leads: bool) -> Option<Events> {
        if !unclaimed.is_empty() {
            return Some(Events::Claim(self.metadata.identity().node, unclaimed));
        }
        if let Some((name, _)) = self.couriers.iter().find(|(_, courier)| courier.is_dismissed) {
            return Some(Events::Hook(name.clone(), HookChange::Pause(true)));
        }
        if leads && self.checks_seals {
            match self.seal_anew(known) {
                None => self.checks_seals = false,
                change => return change,
            }
        }
        let reports: Vec<_> = self.couriers.values().filter_map(Courier::report).collect();
        (!reports.is_empty()).then_some(Events::Report(reports))
    }

    /// Nodes do not keep replaced keys for ever, and who was taken out has them.
    fn seal_anew(&self, known: &Known) -> Option<Events> {
        let sealer = self.metadata.sealer()?;
        known.hooks.iter().find_map(|(name, hook)| {
            let sealed = sealer.seal_anew(&secrets::place(name), &hook.subscription.sealed)?;
            let subscription = Box::new(Subscription { sealed, ..hook.subscription.clone() });
            Some(Events::Hook(name.clone(), HookChange::Set { subscription, replaces: Some(hook.changed) }))
        })
    }

    fn land(&mut self, landed: Landed) {
        let Some(courier) = self.couriers.get_mut(&landed.name).filter(|courier| courier.fence == landed.fence) else {
            return;
        };
        let was_full = courier.wants().is_none();
        courier.land(landed);
        courier.launch(&mut self.requests);
        self.has_news |= was_full;
    }

    /// A proposal has ended. One that failed is made anew from how things stand then.
    fn settle(&mut self, ended: (Events, Result<Applied, ProposeError>)) {
        match ended {
            (_, Err(error)) => tracing::debug!(%error, "webhooks are reported later"),
            (Events::Claim(_, names), Ok(applied)) => {
                self.claims.extend(names.into_iter().map(|name| (name, applied.revision)));
                self.has_news = true;
            }
            (Events::Report(reports), Ok(_)) => {
                for report in reports {
                    if let Some(courier) = self.couriers.get_mut(&report.name) {
                        courier.reported(report);
                    }
                }
            }
            (_, Ok(_)) => {}
        }
    }
}
