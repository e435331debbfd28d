//! Replaces a reporter's list. Only the difference goes to the log.

use std::time::Duration;

use auth::Viewer;
use boxed::boxed;
use domain::Role;
use domain::site::is_site_name;
use itertools::Itertools as _;
use runtime::{clock, pipeline};
use state::SAFE_DEFAULTS_LEVEL;
use state::command::{Command, DeploymentReport};

use super::NAMED_MAX;
use super::difference::Difference;
use super::kinds::Kinds;
use super::matching::{self, Matches, note};
use crate::types::{ImageNames, ReportDeploymentsRequest, ReportDeploymentsResponse, WarningCode};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Write};

/// 100,000 images, each with a tag and two names of its digest.
const IMAGES_MAX: usize = 300_000;
pub const REQUEST_BYTES_MAX: usize = 64 << 20;
const HOSTS_MAX: usize = 1_000;
/// Commands in flight. More would delay pushes.
const CONCURRENCY: usize = 4;
/// A request leaves the remaining commands to the next one after this time.
const DURATION_MAX: Duration = Duration::from_secs(10);

/// True if the viewer may report images of some repository.
pub fn may_report(viewer: &Viewer) -> bool {
    viewer.has_role(Role::Operate) || viewer.name().is_some_and(|name| viewer.access().may_report(name))
}

#[boxed]
impl Mutation<ReportDeploymentsResponse> for ReportDeploymentsRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        if caller.viewer().is_operator() {
            return caller.authorize(Operation::ReportDeployments);
        } else if may_report(caller.viewer()) {
            return Ok(());
        }
        let hint = "ask an admin of the namespace to run `cluster-cli grant ACCOUNT report PREFIX`";
        Err(caller.denied("this needs the permission `report`", hint))
    }

    async fn plan(&self, context: &Context) -> Result<Plan<ReportDeploymentsResponse>, Error> {
        if !is_site_name(&self.name) {
            return Err(Error::invalid("the reporter's name is not valid", "use a name such as prod-eu"));
        }
        if !(1..=IMAGES_MAX).contains(&self.images.len()) || self.hosts.len() > HOSTS_MAX {
            let message = format!("a report needs 1 to {IMAGES_MAX} image names, and at most {HOSTS_MAX} hosts");
            return Err(Error::invalid(message, "split a larger one between several reporters"));
        }
        context.count_change()?;
        let request = self.clone();
        context.blocking(move |context| plan(context, &request)).await
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<ReportDeploymentsResponse>) -> Result<u64, Error> {
        let (revision, remaining) = propose(write, &plan.commands).await?;
        plan.change.result.remaining = remaining;
        Ok(revision)
    }
}

fn plan(context: &Context, request: &ReportDeploymentsRequest) -> Result<Plan<ReportDeploymentsResponse>, Error> {
    let account = context.viewer().name().filter(|_| !context.may(Operation::ReportDeployments));
    let reporter = account.into_iter().chain([request.name.as_str()]).join("/");
    let view = context.view();
    let has_safe_defaults = view.meta()?.is_some_and(|meta| meta.format_level >= SAFE_DEFAULTS_LEVEL);
    let kinds = Kinds::parse(request, has_safe_defaults)?;
    let stored = view.reported_entries(&reporter, None, usize::MAX)?;
    let images = stored.iter().map(|(image, _)| image).collect();
    let mut found = matching::find(context, &request.images, &request.hosts, &images)?;
    require_match(&found)?;
    let listed = std::mem::take(&mut found.listed);
    let change = Difference::between(stored, listed, &kinds, &found.denied, view.cluster_time_ms()?);
    let problem = describe_problem(&found, &change);
    let warnings = warnings(&found, &change, has_safe_defaults);
    let mut denied = ImageNames::default();
    found.denied.iter().for_each(|repository| note(&mut denied, repository.as_str()));
    let response = ReportDeploymentsResponse {
        protected: Some(found.protected),
        trashed: Some(found.trashed),
        not_found: Some(found.not_found),
        skipped: Some(found.skipped),
        invalid: Some(found.invalid),
        denied: Some(denied),
        missed_kinds: change.missed_kinds.iter().cloned().collect(),
        added: change.added,
        released: change.released.len() as u64,
        reporter: reporter.clone(),
        ..ReportDeploymentsResponse::default()
    };
    let command = CliCommand::new("deployed report").arg(&request.name).flag("-f FILE");
    let mut plan = Plan::new(Action::Update, format!("the list of {reporter}"), command);
    plan.commands = change.into_commands(&reporter);
    let is_new_problem = view.reporter(&reporter)?.unwrap_or_default().problem != problem;
    let problem = (has_safe_defaults && is_new_problem).then_some(problem);
    // Without changes, this shows that the reporter is alive.
    if plan.commands.is_empty() || problem.is_some() {
        let last = DeploymentReport { reporter, problem, ..DeploymentReport::default() };
        plan.commands.push(Command::ReportDeployments(Box::new(last)));
    }
    Ok(plan.warn(WarningCode::NoEffect, warnings).returning(response))
}

/// Such a report is almost always a mistake, and would release every image.
fn require_match(found: &Matches) -> Result<(), Error> {
    if found.protected.count + found.trashed.count + found.awaited.count > 0 || !found.denied.is_empty() {
        return Ok(());
    }
    let names = [&found.not_found, &found.skipped, &found.invalid].into_iter().flat_map(|names| &names.names);
    Err(Error::precondition(
        format!("the report matches no image that you may report here, so nothing was changed: {}", sample(names)),
        "check the input and the account's permission `report`; if the cluster no longer runs images of this registry, \
         run `cluster-cli deployed remove NAME`",
    ))
}

fn sample<T: std::fmt::Display>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let first = names.by_ref().take(NAMED_MAX).join(", ");
    if names.next().is_some() { format!("{first}, …") } else { first }
}

/// What `status` says after the reporter's name. Empty if the report is complete.
fn describe_problem(found: &Matches, change: &Difference) -> String {
    let denied = (!found.denied.is_empty()).then(|| format!("may no longer report {}", sample(&found.denied)));
    let kinds = (!change.missed_kinds.is_empty()).then(|| format!("cannot list {}", sample(&change.missed_kinds)));
    denied.into_iter().chain(kinds).join(" and ")
}

fn warnings(found: &Matches, change: &Difference, has_safe_defaults: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    if found.trashed.count > 0 {
        let effect = if has_safe_defaults { "cannot be pulled until" } else { "expire unless" };
        let names = sample(&found.trashed.names);
        warnings.push(format!("deployed images are in the trash, and {effect} you restore them: {names}"));
    }
    if found.awaited.count > 0 {
        let names = sample(&found.awaited.names);
        warnings.push(format!("deployed images are missing until the next pass of their import: {names}"));
    }
    if !found.whole.is_empty() {
        warnings.push(format!(
            "a name without a tag can mean any image, so all images of {} are protected; report tags, digests or ids",
            sample(&found.whole)
        ));
    }
    if !change.missed_kinds.is_empty() {
        warnings.push(format!(
            "these kinds were not listed, so they keep their entries, and their new images are not protected: {}",
            sample(&change.missed_kinds)
        ));
    }
    warnings
}

/// Returns the last revision, and the number of commands that are left. The last command follows all others.
pub(super) async fn propose(write: &Write, commands: &[Command]) -> Result<(u64, u64), Error> {
    let deadline = clock::now() + DURATION_MAX;
    let (others, last) = commands.split_at(commands.len().saturating_sub(1));
    // Additions wait for the removals, which make space for them.
    let has_additions = |command: &Command| matches!(command, Command::ReportDeployments(it) if !it.added.is_empty());
    let phases = others.chunk_by(|one, other| has_additions(one) == has_additions(other));
    let batches = Vec::from_iter(phases.flat_map(|phase| phase.chunks(CONCURRENCY)));
    let mut remaining = commands.len();
    for batch in if write.is_dry_run() { Vec::new() } else { batches } {
        if clock::now() > deadline {
            return Ok((write.applied_revision(), remaining as u64));
        }
        let proposals = Vec::from_iter(batch.iter().map(|it| write.services().execute(write.origin(), it.clone())));
        pipeline::try_run_all(proposals).await?;
        remaining -= batch.len();
    }
    Ok((write.propose(last).await?, 0))
}
