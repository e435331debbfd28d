//! Starts and changes imports.

use boxed::boxed;
use domain::Role;
use domain::units::exact_duration;
use state::Resource;
use state::access::{covers, is_anonymous_grantee};
use state::rows::RemoteKind::Import;

use super::allowlist;
use super::changes::{check_address, explain, put, report, unknown, url, with_next_pass, with_preview};
use crate::runner::{RiskKind, non_empty};
use crate::types::change_import_request::Change;
use crate::types::{
    ChangeImportRequest, CutoverImport, ImportSettings, ImportStatus, PlanImportResponse, PreviewChangeRequest,
    RemoteConnection, StartImportRequest,
};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Settings, Write};

/// The status fills these in, so they count as not set when settings are compared.
const CONCURRENCY_DEFAULT: u32 = 32;

const PRUNE_PERCENT_DEFAULT: u32 = 25;

pub(crate) fn find(context: &Context, name: &str) -> Result<Option<ImportStatus>, Error> {
    Ok(context.services().imports.statuses(context.view(), Some(name))?.pop())
}

fn options(settings: &ImportSettings) -> Settings {
    let prune_max = settings.prune_max_percent.filter(|percent| settings.prune && *percent != PRUNE_PERCENT_DEFAULT);
    Settings::default()
        .with("prefix", non_empty(&settings.prefix))
        .with("map", &settings.map)
        .with("include", &settings.include)
        .with("exclude", &settings.exclude)
        .with("tags", &settings.tags)
        .with_flag("no-tags", settings.no_tags)
        .with("repository", &settings.repositories)
        .with("gitlab-api", non_empty(&settings.gitlab_api))
        .with("gitlab-path", non_empty(&settings.gitlab_path))
        .with("every", (settings.every_ms > 0).then(|| exact_duration(settings.every_ms)))
        .with_flag("follow", settings.follow)
        .with("site", non_empty(&settings.site))
        .with("bandwidth", non_empty(&settings.bandwidth))
        .with("bandwidth-hours", non_empty(&settings.bandwidth_hours))
        .with_flag("prune", settings.prune)
        .with("prune-max", prune_max)
        .with_flag("overwrite", settings.overwrite)
        .with_flag("link-existing", settings.link_existing)
        .with_flag("restore", settings.restore)
        .with("base", &settings.bases)
        .with("via", non_empty(&settings.via))
        .with("concurrency", Some(settings.concurrency).filter(|count| ![0, CONCURRENCY_DEFAULT].contains(count)))
}

/// What new settings let an import do to the tags that are already stored.
fn describe_losses(
    context: &Context,
    old: Option<&ImportSettings>,
    new: &ImportSettings,
) -> Result<Vec<&'static str>, Error> {
    let mut losses = Vec::new();
    if new.prune && old.is_some_and(|old| !old.prune) {
        losses.push("the import deletes the imported tags that its source no longer has, and their images");
    }
    // A mapping can lead anywhere.
    let prefix = if new.map.is_empty() { new.prefix.trim_end_matches('/') } else { "" };
    let is_new = old.is_none_or(|old| !old.overwrite || old.prefix != new.prefix || old.map != new.map);
    let is_valid = prefix.is_empty() || domain::RepositoryName::parse(prefix).is_ok();
    if new.overwrite && is_new && is_valid && context.view().next_repository_under(prefix, None)?.is_some() {
        losses.push("the import replaces the images of existing tags with those of its source");
    }
    Ok(losses)
}

/// Images that need a login at their source may need none here. A mapping can lead anywhere.
fn describe_exposure(context: &Context, given: Option<&RemoteConnection>, settings: &ImportSettings) -> Option<String> {
    let has_login = given.is_some_and(|given| !given.username.is_empty() || !given.credential_helper.is_empty());
    let prefix = settings.prefix.trim_end_matches('/');
    let mut grants = context.access().grants().into_iter();
    let is_open = |on: &str| covers(on, prefix) || covers(prefix, on) || !settings.map.is_empty();
    let (on, to, _) = grants.find(|(on, to, grant)| is_anonymous_grantee(to) && grant.actions.pull && is_open(on))?;
    let scope = policy::describe_prefix(on);
    has_login.then(|| format!("the import logs in at its source, but {to} may pull from {scope} without a login"))
}

/// GitLab's API also receives the password, so changing its URL counts as a new address.
fn authorize_import(context: &Context, request: &StartImportRequest) -> Result<(), Error> {
    let gitlab_api = request.settings.as_ref().map_or("", |settings| &settings.gitlab_api);
    match &request.connection {
        _ if context.has_role(Role::Own) => {}
        // A URL alone may keep the stored connection.
        Some(connection) if *connection != (RemoteConnection { url: connection.url.clone(), ..Default::default() }) => {
            allowlist::check_helper_recipient(connection, gitlab_api)?;
        }
        _ => authorize_address(context, &request.name, gitlab_api)?,
    }
    check_address(context, &request.connection)
}

/// Checks that a caller who is not an owner may use the stored connection of an import for `url`.
fn authorize_address(context: &Context, name: &str, url: &str) -> Result<(), Error> {
    let view = context.view();
    let Some(import) = find(context, name)? else { return Ok(()) };
    let remote = import.remote.unwrap_or_default();
    if ["", &remote.url, &import.settings.unwrap_or_default().gitlab_api].contains(&url) {
        return Ok(());
    }
    allowlist::check_reuse(&view.egress()?, remote)
}

#[boxed]
impl Mutation for StartImportRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::StartImport)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Remote(Import, self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        authorize_import(context, self)?;
        let before = find(context, &self.name)?.filter(|status| self.replace && status.state != "finished");
        let before = before.and_then(|status| status.settings);
        let command = CliCommand::new("import start").arg(&self.name).options("--from", url(&self.connection));
        let new = self.settings.clone().unwrap_or_default();
        let losses = describe_losses(context, before.as_ref(), &new)?;
        let settings = options(&new);
        let plan =
            put(context, (Import, &self.name), command, &self.connection, &settings, before.as_ref().map(options));
        let exposure = describe_exposure(context, self.connection.as_ref(), &new);
        Ok(plan.risk(RiskKind::DeletesImages, losses).risk(RiskKind::OpensAccess, exposure))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        report(plan, write, "import", write.services().imports.start(write.origin(), self.clone()).await)
    }
}

/// Reads the source, and reports what an import would copy.
#[boxed]
pub async fn survey(context: &Context, request: StartImportRequest) -> Result<PlanImportResponse, Error> {
    context.authorize(Operation::PlanImport)?;
    authorize_import(&context.caught_up().await?, &request)?;
    context.services().imports.plan(request).await.map_err(|error| explain(context.services(), "import", error))
}

#[boxed]
impl Mutation for ChangeImportRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::ChangeImport)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Remote(Import, self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let name = &self.name;
        let change = self.change.as_ref().ok_or_else(Error::no_change)?;
        let before = find(context, name)?.ok_or_else(|| unknown(Import, name))?;
        let command = |action| CliCommand::new("import").flag(action).arg(name);
        let (action, what, command) = match change {
            Change::Pause(true) => (Action::Pause, "", command("pause")),
            Change::Pause(false) => (Action::Resume, "", command("resume")),
            Change::PreviewResume(_) => (Action::Preview, "", command("resume").flag("--dry-run")),
            Change::Cancel(_) => (Action::Remove, "", command("cancel")),
            Change::Sync(_) => (Action::Start, "another pass of ", command("sync")),
            Change::Verify(_) => (Action::Start, "the verification of ", command("verify")),
            Change::Finish(finish) => {
                let command = command("finish").flag_if(finish.force, "--force").options("--waive", &finish.waive);
                (Action::Start, "to finish ", command)
            }
            Change::Cutover(CutoverImport { source_url }) => {
                if !context.has_role(Role::Own) {
                    authorize_address(context, name, source_url)?;
                }
                (Action::Start, "the cutover of ", command("cutover").options("--source-url", non_empty(source_url)))
            }
        };
        let subject = format!("{what}the import {name}");
        let plan = Plan::new(action, &subject, command)
            .unchanged_if(*change == Change::Pause(before.state == "paused"), &subject);
        if *change == Change::Pause(false) {
            let prunes = before.settings.is_some_and(|settings| settings.prune);
            let request = Self { name: name.clone(), change: Some(Change::PreviewResume(true)) };
            let preview = Box::pin(context.services().imports.change(context.viewer().origin(""), request));
            return Ok(with_next_pass(plan, context, prunes, preview).await);
        }
        let end_import = matches!(change, Change::Finish(_) | Change::Cancel(true)).then(|| name.clone());
        Ok(with_preview(plan, context, PreviewChangeRequest { end_import, ..Default::default() }).await)
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        report(plan, write, "import", write.services().imports.change(write.origin(), self.clone()).await)
    }
}
