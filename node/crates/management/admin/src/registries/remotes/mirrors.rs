//! Adds and changes mirrors.

use boxed::boxed;
use state::Resource;
use state::rows::RemoteKind::Mirror;

use super::changes::{check_address, put, report, unknown, url, with_next_pass};
use crate::runner::{RiskKind, non_empty};
use crate::syntax::describe_prefix;
use crate::types::change_mirror_request::Change;
use crate::types::{AddMirrorRequest, ChangeMirrorRequest, MirrorSettings, MirrorStatus};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Settings, Write};

pub(crate) fn find(context: &Context, name: &str) -> Result<Option<MirrorStatus>, Error> {
    Ok(context.services().mirrors.statuses(context.view(), Some(name))?.pop())
}

fn options(settings: &MirrorSettings) -> Settings {
    Settings::default()
        .with_argument("prefix", describe_prefix(&settings.prefix))
        .with_flag("strip-prefix", settings.strip_prefix)
        .with_flag("prune", settings.deletes)
        .with("via", non_empty(&settings.via))
}

#[boxed]
impl Mutation for AddMirrorRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::AddMirror)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Remote(Mirror, self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        check_address(context, &self.connection)?;
        let status = find(context, &self.name)?.filter(|_| self.replace);
        let old = status.and_then(|status| status.settings);
        let before = old.as_ref().map(options);
        let settings = self.settings.clone().unwrap_or_default();
        let starts_pruning = settings.deletes && old.is_some_and(|old| !old.deletes);
        let pruned = starts_pruning.then_some("the mirror deletes at its target what it has sent and is deleted here");
        let command = CliCommand::new("mirror create").prefix(&settings.prefix);
        let command = url(&self.connection).into_iter().fold(command, CliCommand::arg).option("--name", &self.name);
        let plan = put(context, (Mirror, &self.name), command, &self.connection, &options(&settings), before);
        Ok(plan.risk(RiskKind::DeletesImages, pruned))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        report(plan, write, "mirror", write.services().mirrors.add(write.origin(), self.clone()).await)
    }
}

#[boxed]
impl Mutation for ChangeMirrorRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::ChangeMirror)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Remote(Mirror, self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let before = find(context, &self.name)?.ok_or_else(|| unknown(Mirror, &self.name))?;
        let (action, what, command) = match self.change {
            Some(Change::Pause(true)) => (Action::Pause, "", "pause"),
            Some(Change::Pause(false)) => (Action::Resume, "", "resume"),
            Some(Change::PreviewResume(_)) => (Action::Preview, "", "resume --dry-run"),
            Some(Change::Sync(_)) => (Action::Start, "a full sync of ", "sync"),
            Some(Change::Remove(_)) => (Action::Remove, "", "remove"),
            None => return Err(Error::no_change()),
        };
        let subject = format!("{what}the mirror {}", self.name);
        let plan = Plan::new(action, &subject, CliCommand::new("mirror").flag(command).arg(&self.name));
        let plan = plan.unchanged_if(self.change == Some(Change::Pause(before.state == "paused")), &subject);
        if self.change == Some(Change::Sync(true)) {
            let tags = context.services().mirrors.foreign_tags(context.view(), &self.name)?;
            let loss = "the sync overwrites every tag at the target whose image is not stored here, including";
            return Ok(
                plan.risk(RiskKind::DeletesImages, (!tags.is_empty()).then(|| format!("{loss} {}", tags.join(", "))))
            );
        }
        if self.change != Some(Change::Pause(false)) {
            return Ok(plan);
        }
        let prunes = before.state == "paused" && before.settings.is_some_and(|settings| settings.deletes);
        let request = Self { name: self.name.clone(), change: Some(Change::PreviewResume(true)) };
        let preview = Box::pin(context.services().mirrors.change(context.viewer().origin(""), request));
        Ok(with_next_pass(plan, context, prunes, preview).await)
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        let mirrors = &write.services().mirrors;
        // Only a sync whose plan has named the loss may cause it.
        let result = if self.change == Some(Change::Sync(true)) && !plan.change.risks.is_empty() {
            mirrors.overwrite(write.origin(), &self.name).await
        } else {
            mirrors.change(write.origin(), self.clone()).await
        };
        report(plan, write, "mirror", result)
    }
}
