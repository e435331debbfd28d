//! Replaces a reporter's list. Only the difference goes to the log.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use auth::Viewer;
use boxed::boxed;
use domain::reference::image_name;
use domain::site::is_site_name;
use domain::{Reference, RepositoryName, Role};
use futures_util::future::try_join_all;
use itertools::Itertools as _;
use runtime::clock;
use state::command::{Command, DeploymentReport, ImageName};
use state::rows::{Actions, Deployment};

use super::NAMED_MAX;
use super::names::{Resolved, Resolver};
use crate::types::{ImageNames, ReportDeploymentsRequest, ReportDeploymentsResponse, WarningCode};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Write};

/// 100,000 images, each with a tag and two names of its digest.
const IMAGES_MAX: usize = 300_000;
pub const REQUEST_BYTES_MAX: usize = 64 << 20;
const HOSTS_MAX: usize = 1_000;
/// The names of each kind in a response.
const LISTED_MAX: usize = 1_000;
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
    let mut found = Classifier::default();
    let mut resolver = Resolver::new(context, &request.hosts)?;
    for text in &request.images {
        found.add(context, text, resolver.resolve(text)?)?;
    }
    let stored = context.view().reported(&reporter, None, usize::MAX)?;
    let change = diff(reporter.clone(), stored, found.listed, context.view().cluster_time_ms()?);
    let mut warnings = Vec::new();
    if found.protected.count == 0 {
        warnings.push("the report protects no image".to_owned());
    }
    if found.trashed.count > 0 {
        let names = found.trashed.names.iter().take(NAMED_MAX).join(", ");
        warnings.push(format!("deployed images are in the trash, and expire unless you restore them: {names}"));
    }
    if !found.similar_hosts.is_empty() {
        let hosts = found.similar_hosts.iter().take(NAMED_MAX).join(", ");
        warnings.push(format!(
            "images at {hosts} are not protected, although repositories here have the same names; if that is an \
             address of this registry, pass it with --host"
        ));
    }
    let response = ReportDeploymentsResponse {
        protected: Some(found.protected),
        not_found: Some(found.not_found),
        skipped: Some(found.skipped),
        invalid: Some(found.invalid),
        added: change.added.len() as u64,
        released: change.released.len() as u64,
        reporter,
        ..ReportDeploymentsResponse::default()
    };
    let command = CliCommand::new("deployed report").arg(&request.name).flag("-f FILE");
    let mut plan = Plan::new(Action::Update, format!("the list of {}", response.reporter), command);
    plan.commands = split(change);
    if plan.commands.is_empty() {
        let heartbeat = DeploymentReport { reporter: response.reporter.clone(), ..DeploymentReport::default() };
        plan.commands.push(Command::ReportDeployments(Box::new(heartbeat)));
    }
    Ok(plan.warn(WarningCode::NoEffect, warnings).returning(response))
}

/// Sorts the names of a report by what becomes of them.
#[derive(Default)]
struct Classifier {
    /// The new list. It includes what a repository lacks so far, which is protected as soon as it arrives.
    listed: HashSet<ImageName>,
    seen: HashSet<ImageName>,
    protected: ImageNames,
    not_found: ImageNames,
    /// A part of `not_found`.
    trashed: ImageNames,
    skipped: ImageNames,
    invalid: ImageNames,
    /// Other hosts with a repository name that this registry has too.
    similar_hosts: BTreeSet<String>,
}

impl Classifier {
    fn add(&mut self, context: &Context, text: &str, resolved: Resolved) -> Result<(), Error> {
        match resolved {
            Resolved::Invalid => note(&mut self.invalid, text),
            Resolved::Foreign(host, path) => {
                note(&mut self.skipped, text);
                self.similar_hosts.extend(is_reportable(context, &path)?.then_some(host));
            }
            Resolved::Local(repository, references) => {
                let is_reportable = is_reportable(context, &repository)?;
                for image in references.into_iter().map(|reference| (repository.clone(), reference)) {
                    if self.seen.insert(image.clone()) {
                        let is_stored = is_reportable && context.view().contains(&repository, &image.1)?;
                        let names = if is_stored { &mut self.protected } else { &mut self.not_found };
                        let name = image_name(repository.as_str(), &image.1.to_string());
                        note(names, &name);
                        if !is_stored && is_trashed(context, &image)? {
                            note(&mut self.trashed, &name);
                        }
                        self.listed.extend(is_reportable.then_some(image));
                    }
                }
            }
        }
        Ok(())
    }
}

/// The same for a repository that is missing and one that the caller may not report.
fn is_reportable(context: &Context, repository: &RepositoryName) -> Result<bool, Error> {
    let viewer = context.viewer();
    // Security control: report-scope
    let is_allowed = context.may(Operation::ReportDeployments)
        || viewer.is_registry_open()
        || viewer.permissions(repository).actions.includes(Actions::REPORT);
    Ok(is_allowed && context.view().repository(repository)?.is_some())
}

/// False if the caller may not see the repository's whole trash.
fn is_trashed(context: &Context, (repository, reference): &ImageName) -> Result<bool, Error> {
    let (view, visibility) = (context.view(), context.visibility());
    let is_trashed = match reference {
        Reference::Tag(tag) => view.trashed_tag(repository, tag)?.is_some(),
        Reference::Digest(digest) => view.is_in_trash(repository, digest)?,
    };
    Ok(is_trashed && visibility.includes(repository) && visibility.trash_start(view, repository)?.is_none())
}

fn note(names: &mut ImageNames, name: &str) {
    names.count += 1;
    if names.names.len() < LISTED_MAX {
        names.names.push(format!("{name:.500}"));
    }
}

/// The changes that turn the `stored` list into `listed`. `now_ms` is cluster time.
fn diff(
    reporter: String,
    stored: Vec<(ImageName, Deployment)>,
    mut listed: HashSet<ImageName>,
    now_ms: u64,
) -> DeploymentReport {
    let mut change = DeploymentReport { reporter, ..DeploymentReport::default() };
    for (image, row) in stored {
        match (row.until_ms, listed.contains(&image)) {
            (None, true) => _ = listed.remove(&image),
            (None, false) => change.released.push(image),
            (Some(_), false) if !row.is_active(now_ms) => change.removed.push(image),
            (Some(_), _) => {}
        }
    }
    change.added =
        listed.into_iter().sorted_by_cached_key(|(name, reference)| (name.clone(), reference.to_string())).collect();
    change
}

/// Additions come first, so that a report that is cut short protects as much as it can.
pub(super) fn split(change: DeploymentReport) -> Vec<Command> {
    let DeploymentReport { reporter, added, released, removed, is_removal } = change;
    let empty = DeploymentReport { reporter, is_removal, ..DeploymentReport::default() };
    let [added, released, removed] = [&added, &released, &removed].map(|all| all.chunks(DeploymentReport::CHANGES_MAX));
    let added = added.map(|part| DeploymentReport { added: part.to_vec(), ..empty.clone() });
    let released = released.map(|part| DeploymentReport { released: part.to_vec(), ..empty.clone() });
    let removed = removed.map(|part| DeploymentReport { removed: part.to_vec(), ..empty.clone() });
    added.chain(released).chain(removed).map(|part| Command::ReportDeployments(Box::new(part))).collect()
}

/// Returns the last revision, and the number of commands that are left. The last command follows all others.
pub(super) async fn propose(write: &Write, commands: &[Command]) -> Result<(u64, u64), Error> {
    let deadline = clock::now() + DURATION_MAX;
    let (others, last) = commands.split_at(commands.len().saturating_sub(1));
    for (number, batch) in others.chunks(CONCURRENCY).enumerate().filter(|_| !write.is_dry_run()) {
        if clock::now() > deadline {
            return Ok((write.applied_revision(), (commands.len() - number * CONCURRENCY) as u64));
        }
        try_join_all(batch.iter().map(|command| write.services().execute(write.origin(), command.clone()))).await?;
    }
    Ok((write.propose(last).await?, 0))
}
