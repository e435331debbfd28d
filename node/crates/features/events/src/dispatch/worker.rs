//! The delivery worker for one webhook. It holds the queue, the HTTP sender and unreported progress for the duration of
//! one claim.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use domain::Revision;
use domain::event::Position;
use domain::injected::{Bug, is_active};
use runtime::clock::{self, Instant};
use state::command::DeliveryReport;
use state::rows::{Attempt, Deliveries, DeliveryProgress, Region, Subscription, Webhook};
use state::view::{self, View};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::format::{self, Message, RegistryInfo};
use crate::notice::Notice;
use crate::queue::{Delivery, DeliveryPolicy, Queue};
use crate::rows;
use crate::sender::{DeliveryOutcome, Sender};
use crate::status::DeliveryStatus;

/// Maximum attempts per report, which equals the length of the stored history.
const ATTEMPTS_MAX: usize = 100;
/// How often to report a cursor that has advanced only over filtered-out events.
const CURSOR_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The same for a team's webhook. There can be thousands, and every event in the registry advances them all.
const TEAM_CURSOR_REPORT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct CompletedDelivery {
    pub(super) name: String,
    pub(super) fence: Revision,
    delivery: Delivery,
    reply: DeliveryOutcome,
    elapsed_ms: u64,
}

/// State shared by all requests of one webhook.
struct DeliveryContext {
    metadata: consensus::Handle,
    name: String,
    subscription: Subscription,
    /// Set for a team's webhook.
    namespace: Option<String>,
    /// Initialized on first use. If that fails, the next request tries again.
    sender: OnceCell<Sender>,
}

impl DeliveryContext {
    /// Without notices, the message is a ping.
    fn message(&self, registry: &RegistryInfo, notices: &[Notice]) -> Message {
        let notices: Vec<Notice> = notices.iter().filter_map(|notice| self.disclose(notice)).collect();
        match notices.split_first() {
            Some((first, more)) => format::message(self.subscription.format, registry, first, more),
            None => format::ping(self.subscription.format, registry, clock::wall_ms()),
        }
    }

    /// What the receiver may know of a notice.
    fn disclose(&self, notice: &Notice) -> Option<Notice> {
        match &self.namespace {
            Some(namespace) => notice.confined_to(namespace),
            None => Some(notice.clone()),
        }
    }
}

pub(super) struct DeliveryWorker {
    pub(super) fence: Revision,
    /// The receiver returned 410 Gone, and the webhook has not been paused yet.
    pub(super) is_unsubscribed: bool,
    context: Arc<DeliveryContext>,
    registry: Arc<RegistryInfo>,
    bound_region: Option<String>,
    may_send: bool,
    queue: Queue,
    started: Instant,
    /// The last progress that was committed.
    reported: DeliveryProgress,
    reported_at: Instant,
    unreported_attempts: VecDeque<Attempt>,
}

/// Returns the event at `position`, or a gap if the event has expired.
fn notice_at(view: &View, position: Position) -> Result<Option<Notice>, view::Error> {
    Ok(Notice::read_after(view, position.previous(), 1)?.pop().and_then(|notice| match notice {
        Notice::Gap { after, incarnation, .. } => Some(Notice::Gap { after, through: position, incarnation }),
        event => (event.position() == position).then_some(event),
    }))
}

impl DeliveryWorker {
    /// Resumes from the last committed progress report.
    pub(super) async fn new(
        metadata: &consensus::Handle,
        name: &str,
        hook: &Webhook,
        registry: Arc<RegistryInfo>,
    ) -> Result<DeliveryWorker, view::Error> {
        let (name, subscription) = (name.to_owned(), hook.subscription.clone());
        let Subscription { threshold, backoff_ms, format, .. } = subscription;
        let policy = DeliveryPolicy { threshold, backoff_ms, batch_max: format::batch_max(format) };
        let sender = OnceCell::new();
        let namespace = subscription.namespace(&name).map(str::to_owned);
        let context =
            DeliveryContext { metadata: metadata.clone(), name: name.clone(), subscription, namespace, sender };
        let (reported, redeliveries) = rows::read(metadata.reads.local_view()?, move |view| {
            let mut progress = view.deliveries(&name)?.progress;
            if is_active(Bug::ForgetOutbox) {
                progress.cursor = view.event_log()?.newest;
            }
            let redeliveries = progress.redeliver.iter().filter_map(|position| notice_at(view, *position).transpose());
            redeliveries.collect::<Result<Vec<_>, _>>().map(|redeliveries| (progress, redeliveries))
        })
        .await?;
        // They may have been requested before the webhook became a team's.
        let redeliveries = redeliveries.iter().filter_map(|notice| context.disclose(notice)).collect();
        Ok(DeliveryWorker {
            fence: hook.fence,
            is_unsubscribed: false,
            context: Arc::new(context),
            registry,
            bound_region: None,
            may_send: false,
            queue: Queue::new(policy, reported.clone(), redeliveries),
            started: clock::now(),
            reported,
            reported_at: clock::now(),
            unreported_attempts: VecDeque::new(),
        })
    }

    /// Refreshes the settings that can change without a new claim.
    pub(super) fn update_settings(
        &mut self,
        is_owner: bool,
        hook: &Webhook,
        bound_region: Option<&Region>,
        registry: &Arc<RegistryInfo>,
    ) {
        self.is_unsubscribed &= !hook.is_paused;
        self.may_send = is_owner && !hook.is_paused;
        self.bound_region = bound_region.map(|region| region.name.to_string());
        self.registry = registry.clone();
    }

    /// A team's receiver causes no warnings, and its backlog yields to the others.
    pub(super) fn belongs_to_team(&self) -> bool {
        self.context.namespace.is_some()
    }

    /// True if the worker has events to deliver or attempts to report.
    pub(super) fn is_busy(&self) -> bool {
        self.may_send && !(self.queue.is_idle() && self.unreported_attempts.is_empty())
    }

    /// True if events are queued and the webhook's format supports batching.
    pub(super) fn has_batches(&self) -> bool {
        format::batch_max(self.context.subscription.format) > 1 && !self.queue.is_idle()
    }

    pub(super) fn next_read_position(&self) -> Option<Position> {
        self.queue.next_read_position().filter(|_| self.may_send)
    }

    pub(super) fn enqueue(&mut self, page: &[Notice]) {
        if let Some(Notice::Gap { after, through, .. }) = page.first()
            && !self.belongs_to_team()
        {
            warn!(
                code = "webhook_events_expired",
                webhook = self.context.name,
                %after,
                %through,
                "events expired before they were delivered to the webhook"
            );
        }
        self.queue.enqueue(page, |notice| {
            format::should_deliver(&self.context.subscription, self.bound_region.as_deref(), notice)
        });
    }

    pub(super) fn start_due_deliveries(&mut self, requests: &mut JoinSet<CompletedDelivery>) {
        while self.may_send
            && !self.is_unsubscribed
            && let Some(delivery) = self.queue.start_next(clock::elapsed_ms(self.started))
        {
            let (context, registry, fence) = (self.context.clone(), self.registry.clone(), self.fence);
            requests.spawn(async move {
                let DeliveryContext { metadata, name, subscription, sender, .. } = &*context;
                let started = clock::now();
                let message = context.message(&registry, &delivery.notices);
                let reply =
                    match sender.get_or_try_init(|| Sender::from_sealed(metadata, name, &subscription.sealed)).await {
                        Ok(sender) => sender.send(message, Duration::from_millis(subscription.timeout_ms)).await,
                        Err(reply) => reply,
                    };
                CompletedDelivery { name: name.clone(), fence, delivery, reply, elapsed_ms: clock::elapsed_ms(started) }
            });
        }
    }

    pub(super) fn complete(&mut self, completed: CompletedDelivery) {
        let CompletedDelivery { name: webhook, fence: _, delivery, reply, elapsed_ms } = completed;
        let (DeliveryOutcome { status, detail, retry_after_ms, .. }, was_down) = (reply, self.queue.is_down());
        let should_warn = !self.belongs_to_team();
        let dead_letter = self.queue.complete(&delivery, status, retry_after_ms, clock::elapsed_ms(self.started));
        if let Some(event) = dead_letter.filter(|_| should_warn) {
            warn!(
                code = "webhook_event_parked",
                webhook,
                %event,
                %status,
                "webhook event dead-lettered after repeated failures"
            );
        }
        match (was_down, self.queue.is_down()) {
            (false, true) if should_warn => {
                warn!(code = "webhook_receiver_down", webhook, %status, detail, "webhook receiver is down")
            }
            (false, true) => info!(webhook, %status, detail, "receiver of a team's webhook is down"),
            (true, false) => info!(webhook, "webhook receiver recovered"),
            _ => {}
        }
        let Some(first) = delivery.notices.first() else { return };
        if status == DeliveryStatus::GONE && !std::mem::replace(&mut self.is_unsubscribed, true) && should_warn {
            warn!(code = "webhook_receiver_gone", webhook, "webhook receiver returned 410 Gone; pausing the webhook");
        }
        if self.unreported_attempts.len() == ATTEMPTS_MAX {
            self.unreported_attempts.pop_front();
        }
        let took_ms = u32::try_from(elapsed_ms).unwrap_or(u32::MAX);
        let attempt = Attempt { position: first.position(), at_ms: clock::wall_ms(), took_ms, result: status.0 };
        self.unreported_attempts.push_back(attempt);
    }

    /// Sorts the operators' webhooks first, and then those that have waited longest.
    pub(super) fn report_priority(&self) -> (bool, Instant) {
        (self.belongs_to_team(), self.reported_at)
    }

    pub(super) fn is_report_due(&self, now: Instant) -> bool {
        let interval = if self.belongs_to_team() { TEAM_CURSOR_REPORT_INTERVAL } else { CURSOR_REPORT_INTERVAL };
        !self.unreported_attempts.is_empty() || now.duration_since(self.reported_at) >= interval
    }

    /// Returns a progress report if the progress has changed.
    pub(super) fn report(&self) -> Option<DeliveryReport> {
        let progress = self.queue.progress();
        if progress == self.reported {
            return None;
        }
        let deliveries = Deliveries { progress, attempts: self.unreported_attempts.iter().copied().collect() };
        Some(DeliveryReport { name: self.context.name.clone(), fence: self.fence, deliveries })
    }

    pub(super) fn on_report_committed(&mut self, DeliveryReport { name: _, fence, deliveries }: DeliveryReport) {
        if fence == self.fence {
            self.unreported_attempts.retain(|attempt| !deliveries.attempts.contains(attempt));
            (self.reported, self.reported_at) = (deliveries.progress, clock::now());
        }
    }
}
