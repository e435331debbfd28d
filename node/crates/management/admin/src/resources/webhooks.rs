//! Webhooks: their settings, their deliveries, and the actions that repair them. The admins of a namespace manage
//! their team's, which are named `NAMESPACE/NAME`.

mod model;

use std::collections::BTreeMap;

use boxed::boxed;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;

pub use self::model::{Delivery, Webhook, WebhookSettings};
use crate::activity::webhooks::belongs_to_operators;
use crate::omitted::Partial;
use crate::syntax::{EVENT, REPOSITORY};
use crate::types::change_webhook_request::Change as Action;
use crate::types::{AddWebhook, ChangeWebhookRequest, ChangeWebhookResponse, RedeliverEvents};
use crate::{Change, Context, Error, ErrorKind, Listing, Operation, Page, Secret};
pub use policy::webhooks::is_repository_kind;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct WebhookName {
    pub webhook: String,
}

/// Replaces all settings. The webhook keeps its signing secret and its position in the feed.
#[derive(Clone, Default, Deserialize, JsonSchema)]
pub struct PutWebhook {
    pub webhook: String,
    /// Required for a new webhook. Absent keeps the URL, the headers and the CA bundle.
    pub url: Option<String>,
    /// Extra request headers, by name.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// PEM certificates that verify the receiver. Empty uses the system's trust store.
    #[serde(default)]
    pub ca_bundle: String,
    #[serde(flatten)]
    pub settings: WebhookSettings,
    /// Set by a namespace's page in the console, where operators also create webhooks for the team.
    #[serde(skip)]
    pub for_team: bool,
    /// Set by the console, whose form does not show all settings.
    #[serde(skip)]
    pub keep: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct Redeliver {
    pub webhook: String,
    /// Event ids, or their ends such as 128/2. Empty means all dead-lettered events.
    #[serde(default)]
    #[schemars(length(max = 1000), inner(pattern(EVENT.pattern)))]
    pub events: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct Replay {
    pub webhook: String,
    /// The first revision to deliver. An earlier one sends events again, and a later one skips events.
    pub from: u64,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct Rotate {
    pub webhook: String,
    /// Stop signing with the old secret, instead of creating a new one.
    #[serde(default)]
    pub finish: bool,
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct TestResult {
    /// False in a dry run, which sends nothing.
    pub delivered: bool,
    /// The receiver's answer, or why there was none.
    pub message: String,
}

fn find(context: &Context, name: &str) -> Result<crate::types::Webhook, Error> {
    REPOSITORY.check(name)?;
    let unknown = || Error::not_found(format!("there is no webhook `{name}`"), "list the webhooks to check the name");
    // Security control: operator-webhook-hidden
    if !context.may(Operation::ShowWebhooks) && belongs_to_operators(context, name)? {
        return Err(unknown());
    }
    crate::activity::events::webhook(context.view(), name)?.ok_or_else(unknown)
}

pub(super) fn describe(context: &Context, name: &str) -> Result<Webhook, Error> {
    Ok(Webhook::new(find(context, name)?, context.etag(&Resource::Webhook(name.to_owned()))?))
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Webhook>, Error> {
    context.authorize(Operation::ShowWebhooks)?;
    let scan = move |context: &Context| {
        input.page(context.view().webhooks()?, |(name, _)| name.clone()).try_map(|(name, _)| describe(context, &name))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Webhook, Error> {
    context.authorize_team(&webhook, Operation::ShowWebhooks)?;
    describe(context, &webhook)
}

/// Newest first. The state keeps so few attempts that they always fit on one page.
#[boxed]
pub async fn deliveries(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Page<Delivery>, Error> {
    context.authorize_team(&webhook, Operation::ShowWebhooks)?;
    Ok(Page { items: find(context, &webhook)?.attempts.into_iter().rev().collect(), next: None })
}

#[boxed]
pub async fn put(context: &Context, input: PutWebhook) -> Result<Change<Secret>, Error> {
    let PutWebhook { webhook, url, headers, ca_bundle: authorities, settings, for_team, keep } = input;
    let headers = headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
    let settings = Some(settings.into());
    let add =
        AddWebhook { url: url.unwrap_or_default(), headers, authorities, settings, replace: true, for_team, keep };
    Ok(act(context, &webhook, Action::Add(add)).await?.map(to_secret))
}

async fn act(context: &Context, name: &str, action: Action) -> Result<Change<ChangeWebhookResponse>, Error> {
    REPOSITORY.check(name)?;
    context.run(&Partial(ChangeWebhookRequest { name: name.to_owned(), change: Some(action) })).await
}

fn to_secret(response: ChangeWebhookResponse) -> Secret {
    Secret { secret: Some(response.secret).filter(|secret| !secret.is_empty()) }
}

#[boxed]
pub async fn rotate(context: &Context, Rotate { webhook, finish }: Rotate) -> Result<Change<Secret>, Error> {
    Ok(act(context, &webhook, Action::FinishRotation(finish)).await?.map(to_secret))
}

/// A receiver that fails is a result of the test, not an error.
#[boxed]
pub async fn test(context: &Context, WebhookName { webhook }: WebhookName) -> Result<Change<TestResult>, Error> {
    match act(context, &webhook, Action::Ping(true)).await {
        Err(error) if error.kind == ErrorKind::Aborted => {
            let planned = act(&context.clone().with_dry_run(true), &webhook, Action::Ping(true)).await?;
            let message = error.for_viewer(context.viewer()).message;
            Ok(Change { dry_run: false, ..planned }.map(|_| TestResult { delivered: false, message }))
        }
        sent => Ok(sent?.map(|response| TestResult { delivered: !context.is_dry_run(), message: response.pinged })),
    }
}

crate::resources::actions! {
    delete(WebhookName { webhook }) = Action::Remove(true);
    pause(WebhookName { webhook }) = Action::Pause(true);
    resume(WebhookName { webhook }) = Action::Pause(false);
    discard(WebhookName { webhook }) = Action::Discard(true);
    replay(Replay { webhook, from }) = Action::ReplayFrom(from);
    redeliver(Redeliver { webhook, events }) = Action::Redeliver(RedeliverEvents { events });
}
