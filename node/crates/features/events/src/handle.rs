//! The crate's public API: webhook management and status.

use std::collections::BTreeSet;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ProposeError, ReadConsistency, ReadError};
use credentials::WebhookKey;
use domain::Revision;
use domain::event::Position;
use runtime::{Tasks, clock, random};
use state::command::{Command, EventsChange, WebhookChange};
use state::outcome::{InvalidCommand, Refusal};
use state::rows::{Deliveries, Subscription, Webhook};
use state::view::{self, View};

use crate::egress::as_egress_error;
use crate::feed::Feed;
use crate::notice::Notice;
use crate::refusals::Refusals;
use crate::secrets::Secrets;
use crate::sender::{self, DeliveryOutcome, Sender};
use crate::sites::Sites;
use crate::status::DeliveryStatus;
use crate::{arrivals, dispatch, format, rows};

/// Timeout for resolving a new receiver. A name that does not resolve yet is accepted, and checked on each connection.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Lower bound of both the timeout and the backoff.
const TIME_MS_MIN: u64 = 10;
const TIMEOUT_MS_MAX: u64 = 30_000;
const BACKOFF_MS_MAX: u64 = 3_600_000;
/// Events that are read to count the backlog of a team's webhook.
const TEAM_BACKLOG_SCAN_MAX: usize = 500;

/// A failed webhook operation. Only [`ProposeError::Unknown`] may have had an effect.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is invalid. Not retryable.
    #[error("{0}")]
    InvalidRequest(String),
    /// The receiver is not allowed, or this node cannot use the webhook's secrets. Not retryable.
    #[error("{}", .0.detail)]
    Undeliverable(DeliveryOutcome),
    /// The state could not be read. Retryable.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The cluster rejected the change, or did not commit it in time.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl From<view::Error> for Error {
    fn from(error: view::Error) -> Self {
        Error::Read(error.into())
    }
}

/// The operator's settings for a new webhook.
pub struct NewWebhook {
    /// Empty keeps the URL, headers and CA bundle of the webhook that is replaced.
    pub url: String,
    /// Custom request headers, as name and value.
    pub headers: Vec<(String, String)>,
    /// CA bundle (PEM) for verifying the receiver. Empty means the system trust store.
    pub ca_bundle: String,
    /// The remaining settings. `receiver` and `sealed` are derived from the fields above.
    pub subscription: Subscription,
    /// Replace an existing webhook of the same name, keeping its cursor and signing secrets.
    pub replace: bool,
}

/// The encrypted settings of a webhook.
pub struct Destination {
    pub url: String,
    pub headers: Vec<(String, String)>,
    pub ca_bundle: String,
}

/// A webhook's settings and delivery progress, as recorded in the replicated state.
#[derive(Clone, Debug)]
pub struct WebhookStatus {
    pub name: String,
    pub hook: Webhook,
    pub deliveries: Deliveries,
    /// The number of events after the cursor, including those that the webhook filters out. For a team's webhook, a
    /// lower bound of the events that wait because it is paused or failing.
    pub backlog: u64,
}

impl WebhookStatus {
    pub fn read(view: &View, name: String, hook: Webhook) -> Result<WebhookStatus, view::Error> {
        let deliveries = view.deliveries(&name)?;
        let cursor = deliveries.progress.cursor;
        let mut status = WebhookStatus { name, hook, deliveries, backlog: 0 };
        let subscription = &status.hook.subscription;
        if subscription.namespace(&status.name).is_none() {
            status.backlog = view.count_events(cursor)?;
        } else if status.hook.is_paused || status.failure().is_some() {
            // The number of all events would tell a team how busy the others are.
            let events = view.events(cursor, TEAM_BACKLOG_SCAN_MAX)?;
            status.backlog = events.iter().filter(|event| subscription.matches(&event.data)).count() as u64;
        }
        Ok(status)
    }

    /// Reads the status of the operators' webhooks, for metrics and warnings. A team's receiver is the team's concern.
    pub fn list(view: &View) -> Result<Vec<WebhookStatus>, view::Error> {
        let hooks = view.webhooks()?.into_iter().filter(|(name, hook)| hook.subscription.namespace(name).is_none());
        hooks.map(|(name, hook)| WebhookStatus::read(view, name, hook)).collect()
    }

    /// Returns the status of the latest attempt, if it failed.
    pub fn failure(&self) -> Option<DeliveryStatus> {
        let status = DeliveryStatus(self.deliveries.attempts.last()?.result);
        (!status.is_success()).then_some(status)
    }
}

fn validate(subscription: &Subscription) -> Result<(), String> {
    let Subscription { format, kinds, timeout_ms, threshold, backoff_ms, .. } = *subscription;
    if let Some(kind) = kinds.iter().find(|kind| !format.kinds().contains(*kind)) {
        let (format, kind) = (format.name(), kind.name());
        return Err(format!("the {format} format does not support {kind} events; use the cloudevents format"));
    }
    let checks = [
        (kinds.iter().next().is_none(), "a webhook must subscribe to at least one event kind"),
        (!(TIME_MS_MIN..=TIMEOUT_MS_MAX).contains(&timeout_ms), "the timeout must be between 10 ms and 30 s"),
        (!(TIME_MS_MIN..=BACKOFF_MS_MAX).contains(&backoff_ms), "the backoff must be between 10 ms and 1 h"),
        (threshold == 0, "the threshold must be at least 1"),
    ];
    checks.into_iter().find(|(is_invalid, _)| *is_invalid).map_or(Ok(()), |(_, message)| Err(message.to_owned()))
}

/// Manages webhooks and gives access to the event feed, to edge sites and to refused pushes. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    metadata: consensus::Handle,
    sites: Sites,
    refusals: Refusals,
}

impl Handle {
    /// Starts the background task that delivers webhooks, and reports replicated images and refused pushes.
    pub fn start(metadata: consensus::Handle, tasks: &Tasks) -> Handle {
        let (task_metadata, token) = (metadata.clone(), tasks.token());
        let refusals = Refusals::default();
        let task_refusals = refusals.clone();
        tasks.supervise("events", move || {
            let (metadata, token) = (task_metadata.clone(), token.clone());
            let refusals = task_refusals.clone();
            async move {
                tokio::select! {
                    biased;
                    () = token.cancelled() => {}
                    _ = metadata.reads.wait_for_removal() => {}
                    () = dispatch::run(metadata.clone()) => {}
                    () = arrivals::run(metadata.clone()) => {}
                    () = refusals.run(&metadata) => {}
                }
            }
        });
        Handle { sites: Sites::start(metadata.clone(), tasks), metadata, refusals }
    }

    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    pub fn feed(&self) -> Feed {
        Feed::new(self.metadata.reads.clone())
    }

    /// Adds a webhook. Returns the revision, and the signing secret if one was generated. The secret is never shown
    /// again.
    #[boxed]
    pub async fn add(&self, origin: Origin, name: &str, new: NewWebhook) -> Result<(Revision, Option<String>), Error> {
        let NewWebhook { url, headers, ca_bundle, subscription, replace } = new;
        validate(&subscription).map_err(Error::InvalidRequest)?;
        let consensus::Handle { reads, security, .. } = &self.metadata;
        let existing = reads.view(consistency_for(&origin), None).await?.webhook(name)?.filter(|_| replace);
        let old_secrets = existing.as_ref().and_then(|hook| Secrets::unseal(security, name, &hook.subscription.sealed));
        let secret = old_secrets.is_none().then(|| WebhookKey::encode_secret(&random::bytes()));
        let secrets = match old_secrets {
            Some(old) if url.is_empty() && headers.is_empty() && ca_bundle.is_empty() => old,
            Some(old) => Secrets { url, headers, keys: old.keys, authorities: ca_bundle },
            None => Secrets { url, headers, keys: secret.iter().cloned().collect(), authorities: ca_bundle },
        };
        let target = Sender::new(&self.metadata, &secrets).await.map_err(Error::Undeliverable)?.target;
        let belongs_to_team = existing.as_ref().map_or(&subscription, |hook| &hook.subscription).belongs_to_team;
        let subscription = Subscription { receiver: target.origin.clone(), belongs_to_team, ..subscription };
        let lookup = sender::resolve(self.metadata.clone(), target, tls::Route::Direct);
        if let Ok(Err(error)) = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await
            && let Some(reason) = as_egress_error(&error)
        {
            return Err(Error::Undeliverable(DeliveryOutcome::forbidden(reason)));
        }
        Ok((self.save(origin, name, subscription, &secrets, existing.map(|hook| hook.changed)).await?, secret))
    }

    /// `None` if the webhook does not exist, or its secrets cannot be decrypted.
    pub fn destination(&self, view: &state::View, name: &str) -> Result<Option<Destination>, view::Error> {
        let hook = view.webhook(name)?;
        let secrets = hook.and_then(|hook| Secrets::unseal(&self.metadata.security, name, &hook.subscription.sealed));
        Ok(secrets.map(|Secrets { url, headers, authorities, .. }| Destination {
            url,
            headers,
            ca_bundle: authorities,
        }))
    }

    /// Names the encrypted settings that replacing a webhook would change. Headers have the form `Name: value`.
    pub fn compare_destination(
        &self,
        name: &str,
        url: &str,
        headers: &[String],
        ca_bundle: &str,
    ) -> Result<Vec<&'static str>, view::Error> {
        let hook = self.metadata.reads.local_view()?.webhook(name)?;
        let Some(hook) = hook.filter(|_| !url.is_empty()) else { return Ok(Vec::new()) };
        let Some(stored) = Secrets::unseal(&self.metadata.security, name, &hook.subscription.sealed) else {
            return Ok(vec!["url"]);
        };
        let normalize = |(name, value): (&str, &str)| (name.to_ascii_lowercase(), value.trim().to_owned());
        let before: BTreeSet<_> = stored.headers.iter().map(|(name, value)| normalize((name, value))).collect();
        let after: BTreeSet<_> = headers.iter().filter_map(|line| line.split_once(':')).map(normalize).collect();
        let parts = [
            ("url", stored.url != url),
            ("headers", before != after),
            ("ca_file", stored.authorities.lines().ne(ca_bundle.lines())),
        ];
        Ok(parts.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part).collect())
    }

    /// Generates and returns a signing secret. Requests are signed with both the old and the new secret until a call
    /// with `finish` removes the old one.
    #[boxed]
    pub async fn rotate(&self, origin: Origin, name: &str, finish: bool) -> Result<(Revision, Option<String>), Error> {
        let (Webhook { subscription, changed, .. }, _) = self.find(name, consistency_for(&origin)).await?;
        let secrets = Secrets::unseal(&self.metadata.security, name, &subscription.sealed);
        let mut secrets = secrets.ok_or_else(|| Error::Undeliverable(DeliveryOutcome::missing_key()))?;
        let secret = (!finish).then(|| WebhookKey::encode_secret(&random::bytes()));
        // If a rotation is started twice, keep the oldest secret, because the receiver still uses it.
        let retained_key = if finish { secrets.keys.first() } else { secrets.keys.last() };
        secrets.keys = secret.iter().chain(retained_key).cloned().collect();
        Ok((self.save(origin, name, subscription, &secrets, Some(changed)).await?, secret))
    }

    async fn save(
        &self,
        origin: Origin,
        name: &str,
        subscription: Subscription,
        secrets: &Secrets,
        replaces: Option<Revision>,
    ) -> Result<Revision, Error> {
        let reason = "cannot encrypt the webhook's secrets: this node has no encryption key (clusters without \
             certificates have none)";
        let sealed =
            secrets.seal(&self.metadata.security, name).ok_or_else(|| Error::InvalidRequest(reason.to_owned()))?;
        let subscription = Box::new(Subscription { sealed, ..subscription });
        self.change(origin, name, WebhookChange::Set { subscription, replaces }).await
    }

    /// Queues events for redelivery. Each must pass the webhook's filters. An empty list means all dead-lettered
    /// events.
    #[boxed]
    pub async fn redeliver(&self, origin: Origin, name: &str, events: Vec<Position>) -> Result<Revision, Error> {
        let ((Webhook { subscription, .. }, view), positions) =
            (self.find(name, consistency_for(&origin)).await?, events.clone());
        let first_invalid = rows::read(view, move |view| {
            let bound_region = subscription.region.map(|region| view.region(region)).transpose()?.flatten();
            let should_deliver = |notice: &Notice| {
                format::should_deliver(&subscription, bound_region.as_ref().map(|row| row.name.as_str()), notice)
            };
            for position in positions {
                let found = Notice::read_after(view, position.previous(), 1)?.pop().filter(should_deliver);
                if !matches!(found, Some(Notice::Event(event)) if event.position == position) {
                    return Ok(Some(position));
                }
            }
            Ok(None)
        });
        if let Some(position) = first_invalid.await? {
            let reason = format!("there is no event {position} for this webhook, or the event has expired");
            return Err(Error::InvalidRequest(reason));
        }
        self.change(origin, name, WebhookChange::Redeliver(events)).await
    }

    #[boxed]
    pub async fn change(&self, origin: Origin, name: &str, change: WebhookChange) -> Result<Revision, Error> {
        let command = Command::Events(EventsChange::Webhook(name.to_owned(), change));
        Ok(self.metadata.writes.propose(origin, command).await?.revision)
    }

    /// Sends a ping from this node, even if the webhook is paused.
    #[boxed]
    pub async fn ping(&self, name: &str) -> Result<DeliveryOutcome, Error> {
        let (Webhook { subscription, .. }, view) = self.find(name, ReadConsistency::Pull).await?;
        let message =
            format::ping(subscription.format, &sender::registry_info(&self.metadata, &view)?, clock::wall_ms());
        drop(view);
        Ok(match Sender::from_sealed(&self.metadata, name, &subscription.sealed).await {
            Ok(sender) => sender.send(message, Duration::from_millis(subscription.timeout_ms)).await,
            Err(reply) => reply,
        })
    }

    async fn find(&self, name: &str, consistency: ReadConsistency) -> Result<(Webhook, View), Error> {
        let view = self.metadata.reads.view(consistency, None).await?;
        let unknown = || ProposeError::from(Refusal::from(InvalidCommand::UnknownWebhook));
        Ok((view.webhook(name)?.ok_or_else(unknown)?, view))
    }
}

/// A dry run is decided on the local state, so it needs no leader.
fn consistency_for(origin: &Origin) -> ReadConsistency {
    if origin.is_dry_run { ReadConsistency::Local } else { ReadConsistency::Linearizable }
}
