//! Lists a namespace's webhooks. They are changed under `/webhooks/{webhook}`, by their full name.

use boxed::boxed;

use super::NamespaceListing;
use crate::resources::webhooks::{Webhook, describe};
use crate::{Context, Error, Operation, Page};

#[boxed]
pub async fn list(context: &Context, input: NamespaceListing) -> Result<Page<Webhook>, Error> {
    let NamespaceListing { namespace, listing } = input;
    context.authorize_namespace(&namespace, Operation::ShowWebhooks)?;
    let scan = move |context: &Context| {
        let hooks = context.view().team_webhooks(&namespace)?;
        listing.page(hooks, |(name, _)| name.clone()).try_map(|(name, _)| describe(context, &name))
    };
    context.blocking(scan).await
}
