//! The omitted settings of a webhook.

use itertools::Itertools as _;
use policy::omitted::{Keep as _, contains};
use policy::webhooks::{default_kinds, is_repository_kind};

use super::Complete;
use crate::types::change_webhook_request::Change;
use crate::types::{AddWebhook, ChangeWebhookRequest, WebhookSettings};
use crate::{Context, Error};

impl Complete for ChangeWebhookRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let Some(Change::Add(add)) = &mut self.change else { return Ok(()) };
        let hook = crate::activity::events::webhook(context.view(), &self.name)?;
        let Some(hook) = hook.filter(|_| add.replace && !add.keep.is_empty()) else { return Ok(()) };
        let names = add.keep.clone();
        let mut stored = hook.settings.unwrap_or_default();
        // The default kinds follow the format and the region.
        if has_default_kinds(&stored, !hook.namespace.is_empty()) {
            stored.kinds.clear();
        }
        add.settings.get_or_insert_default().keep(&stored, &names);
        if add.url.is_empty() && contains(&names, "header") && contains(&names, "ca-file") {
            return Ok(());
        }
        let destination = context.services().events.destination(context.view(), &self.name)?;
        let Some(events::Destination { url, headers, ca_bundle }) = destination else { return Ok(()) };
        // The headers may hold a token, which no other address may receive.
        if add.url.is_empty() || add.url == url {
            let headers = headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
            add.keep(&AddWebhook { headers, authorities: ca_bundle, ..AddWebhook::default() }, &names);
            add.url = url;
        }
        Ok(())
    }
}

fn has_default_kinds(settings: &WebhookSettings, belongs_to_team: bool) -> bool {
    let Ok(format) = settings.format.parse() else { return false };
    let defaults = default_kinds(format, !settings.region.is_empty()).into_iter();
    let defaults = defaults.filter(|kind| !belongs_to_team || is_repository_kind(*kind)).map(|kind| kind.name());
    defaults.sorted().eq(settings.kinds.iter().map(String::as_str).sorted())
}
