//! The gates over an image or a namespace, for the console's pages.

use std::time::Duration;

use boxed::boxed;
use domain::{Digest, RepositoryName};
use state::rows::GateRow;
use state::view::GateExemption;

use crate::{Context, Error, Operation};
pub use gates::Explanation;

/// `None` unless a gate covers the repository. What cannot be examined within `wait` is among the problems.
#[boxed]
pub async fn explain(
    context: &Context,
    repository: &RepositoryName,
    digest: Digest,
    wait: Duration,
) -> Result<Option<Explanation>, Error> {
    context.visible_repository(repository.as_str())?;
    if context.view().gates_of(repository)?.is_empty() {
        return Ok(None);
    }
    let mut explanation =
        context.services().gates.explain(context.view(), repository, digest, None, None, wait).await?;
    for verdict in [&mut explanation.promotion, &mut explanation.pull] {
        if let Some(GateExemption::Override(row)) = &mut verdict.exemption {
            row.changed.actor = context.visibility().actor(&row.changed.actor).to_stored();
        }
    }
    Ok(Some(explanation))
}

/// The gates on a namespace, on its parents and under it, sorted by their id.
#[boxed]
pub async fn gates_in(context: &Context, namespace: &str) -> Result<Vec<(String, GateRow)>, Error> {
    context.authorize_namespace(namespace, Operation::ShowAccess)?;
    let namespace = namespace.to_owned();
    context.blocking(move |context| Ok(Vec::from_iter(context.view().related_gates(&namespace)?))).await
}
