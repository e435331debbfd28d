//! Lists and removes the reporters of deployed images, and says where an image runs.

mod difference;
mod kinds;
mod matching;
mod names;
mod report;

use boxed::boxed;
use domain::reference::image_name;
use domain::role::team_name;
use domain::{Digest, Reference, RepositoryName};
use health::units::count;
use itertools::Itertools as _;
use runtime::clock;
use state::command::{Command, DeploymentReport, ImageName};
use state::rows;
use state::view::{self, View};

pub use self::report::{REQUEST_BYTES_MAX, may_report};
use super::marks::BlockMark;
use crate::paging::{page_after, page_limit, unknown_cursor};
use crate::runner::RiskKind;
use crate::types::{
    DeployedImage, Deployment, ListDeploymentsRequest, ListDeploymentsResponse, ListReportersRequest,
    ListReportersResponse, Problem, RemoveReporterRequest, RemoveReporterResponse, Reporter, WarningCode,
};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, ProblemCode, Write};

const SILENCE_MS_MAX: u64 = 86_400_000;
/// Reporters that a message names.
const NAMED_MAX: usize = 10;
/// Reporters in the description of one image.
const SHOWN_MAX: usize = 100;

fn is_silent(row: &rows::Reporter) -> bool {
    clock::wall_ms().saturating_sub(row.at_ms) > SILENCE_MS_MAX
}

pub(crate) fn problems(view: &View) -> Result<Vec<Problem>, Error> {
    let (silent, mut incomplete): (Vec<_>, Vec<_>) = view.reporters()?.into_iter().partition(|(_, row)| is_silent(row));
    incomplete.retain(|(_, row)| !row.problem.is_empty());
    let mut problems = Vec::new();
    if !silent.is_empty() {
        let names = silent.iter().take(NAMED_MAX).map(|(id, _)| id).join(", ");
        let reporters = count(silent.len() as u64, "reporter");
        problems.push(ProblemCode::ReporterSilent.with(format!(
            "{reporters} sent no list of deployed images for a day, so newer images are not protected: {names}"
        )));
    }
    if !incomplete.is_empty() {
        let causes = incomplete.iter().take(NAMED_MAX).map(|(id, row)| format!("{id} {}", row.problem)).join("; ");
        let reporters = count(incomplete.len() as u64, "reporter");
        let message = format!("{reporters} cannot protect all newly deployed images: {causes}");
        problems.push(ProblemCode::ReportIncomplete.with(message));
    }
    Ok(problems)
}

/// The reporters that protect a manifest, the current ones first. Pass them to [`redact`] unless the caller has a role.
pub(crate) fn of_image(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Vec<Deployment>, view::Error> {
    let now_ms = view.cluster_time_ms()?;
    let reporters = view.reporters_of(repository, digest)?.into_iter().sorted_by_key(|(_, row)| row.until_ms);
    let describe = |(reporter, row)| Deployment { reporter, protected_for_ms: protected_for_ms(row, now_ms) };
    Ok(reporters.take(SHOWN_MAX).map(describe).collect())
}

fn protected_for_ms(row: rows::Deployment, now_ms: u64) -> Option<u64> {
    row.until_ms.map(|until_ms| until_ms.saturating_sub(now_ms))
}

/// False for an anonymous visitor, who must not learn where an image runs.
pub(crate) fn is_shown_to(caller: &Context) -> bool {
    caller.viewer().name().is_some() || caller.viewer().may_be_operator()
}

/// Hides the names of other teams, which may report an image that is shared with them.
pub(crate) fn redact(caller: &Context, deployed: &mut Vec<Deployment>) {
    deployed.retain(|_| is_shown_to(caller));
    // Security control: deployments-redacted
    for Deployment { reporter, .. } in deployed.iter_mut() {
        if team_name(rows::Reporter::split(reporter).0).is_some_and(|(team, _)| !caller.visibility().covers(team)) {
            "another team".clone_into(reporter);
        }
    }
    deployed.dedup();
}

/// True for the reporter's account, for the admins of that account's namespace, and for a role with the operation.
pub fn is_accessible(caller: &Context, id: &str, operation: Operation) -> bool {
    let (account, _) = rows::Reporter::split(id);
    // Security control: reporters-visibility
    caller.may(operation)
        || caller.viewer().name() == Some(account)
        || caller.namespace_of(account).is_some_and(|namespace| caller.administers(namespace))
}

/// The id of a reporter that the caller may see.
fn find(caller: &Context, name: &str) -> Result<String, Error> {
    if caller.view().reporter(name)?.is_some() && is_accessible(caller, name, Operation::ListReporters) {
        return Ok(name.to_owned());
    }
    let ids = caller.view().reporters()?.into_iter().map(|(id, _)| id);
    let mut ids = Vec::from_iter(ids.filter(|id| rows::Reporter::split(id).1 == name));
    ids.retain(|id| is_accessible(caller, id, Operation::ListReporters));
    match &ids[..] {
        [] => Err(Error::not_found(format!("there is no reporter `{name:.200}`"), "see `cluster-cli deployed list`")),
        [only] => Ok(only.clone()),
        _ => {
            let hint = format!("name one of {}", ids.iter().take(NAMED_MAX).join(", "));
            Err(Error::precondition(format!("several accounts have a reporter `{name}`"), hint))
        }
    }
}

pub fn reporters(caller: &Context, request: ListReportersRequest) -> Result<ListReportersResponse, Error> {
    let all = caller.view().reporters_from(&request.after)?;
    let visible = all.filter_ok(|(id, _)| is_accessible(caller, id, Operation::ListReporters));
    let cursor = |(id, _): &(String, rows::Reporter)| id.clone();
    let (page, next) = visible.process_results(|all| page_after(all, &request.after, request.limit, cursor))??;
    let describe = |(reporter, row): (String, rows::Reporter)| Reporter {
        reporter,
        images: row.entries.into(),
        reported_at_ms: row.at_ms,
        silent: is_silent(&row),
        problem: row.problem,
    };
    Ok(ListReportersResponse { items: page.into_iter().map(describe).collect(), next })
}

pub fn list(caller: &Context, request: ListDeploymentsRequest) -> Result<ListDeploymentsResponse, Error> {
    let view = caller.view();
    let now_ms = view.cluster_time_ms()?;
    let after = Some(&request.after).filter(|after| !after.is_empty());
    let after = after.map(|after| names::parse_cursor(after).ok_or_else(unknown_cursor)).transpose()?;
    let limit = page_limit(request.limit)?;
    let page = view.reported(&find(caller, &request.reporter)?, after.as_ref(), limit)?;
    let name = |(repository, reference): &ImageName| image_name(repository.as_str(), &reference.to_string());
    let shown = page.iter().filter(|(image, row)| row.is_active(now_ms) && caller.visibility().includes(&image.0));
    let mut items = Vec::new();
    for (image @ (repository, reference), row) in shown {
        let digest = match reference {
            Reference::Tag(tag) => view.tag(repository, tag)?.map(|row| row.digest),
            Reference::Digest(digest) => Some(*digest),
        };
        let block = digest.map(|digest| BlockMark::of(view, repository, digest)).transpose()?.unwrap_or_default();
        items.push(DeployedImage {
            image: name(image),
            protected_for_ms: protected_for_ms(*row, now_ms),
            blocked: block.reason,
            partly_blocked: block.is_partial,
        });
    }
    Ok(ListDeploymentsResponse { items, next: page.get(limit - 1).map(|(image, _)| name(image)) })
}

#[boxed]
impl Mutation<RemoveReporterResponse> for RemoveReporterRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        if caller.viewer().name().is_some() { Ok(()) } else { caller.authorize(Operation::RemoveReporter) }
    }

    async fn plan(&self, context: &Context) -> Result<Plan<RemoveReporterResponse>, Error> {
        let name = self.reporter.clone();
        context.blocking(move |context| plan_removal(context, find(context, &name)?)).await
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<RemoveReporterResponse>) -> Result<u64, Error> {
        let (revision, remaining) = report::propose(write, &plan.commands).await?;
        plan.change.result.remaining = remaining;
        Ok(revision)
    }
}

fn plan_removal(context: &Context, reporter: String) -> Result<Plan<RemoveReporterResponse>, Error> {
    if !is_accessible(context, &reporter, Operation::RemoveReporter) {
        context.authorize(Operation::RemoveReporter)?;
    }
    let listed = context.view().reported(&reporter, None, usize::MAX)?;
    let warning = format!("the reporter stops protecting {} immediately", count(listed.len() as u64, "image"));
    // A long list takes several requests, and consent to the first covers the others.
    let risk = (!listed.is_empty()).then(|| RiskKind::EndsProtection.of_each(&warning, [&reporter]));
    let last = DeploymentReport { reporter: reporter.clone(), is_removal: true, ..DeploymentReport::default() };
    let removed = Vec::from_iter(listed.into_iter().map(|(image, _)| image));
    let command = CliCommand::new("deployed remove").arg(&reporter);
    let mut plan = Plan::new(Action::Remove, format!("the reporter {reporter}"), command);
    plan.change.risks.extend(risk);
    plan.commands = difference::split(&removed, |removed| DeploymentReport { removed, ..last.clone() });
    // This one is audited.
    plan.commands.push(Command::ReportDeployments(Box::new(last)));
    let plan = plan.warn(WarningCode::DataLoss, [warning]).rate_limited();
    Ok(plan.returning(RemoveReporterResponse { reporter, ..RemoveReporterResponse::default() }))
}
