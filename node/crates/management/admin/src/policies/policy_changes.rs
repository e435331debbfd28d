//! Sets and removes the policies of operators and of teams.

use boxed::boxed;
use policy::{PolicySettings, QuotaLimits, Setting, TeamSettings};
use schemars::JsonSchema;
use serde::Deserialize;
use state::{Command, Resource, View};

use crate::policies::policy::{explain_refusal, model, team};
use crate::policies::preview;
use crate::syntax::{REPOSITORY, describe_prefix};
use crate::types::{PreviewChangeRequest, SetPolicyRequest};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Settings, Write};

/// Points the admins of a namespace to the route that they may use.
pub(crate) fn authorize(context: &Context, prefix: &str, operation: Operation) -> Result<(), Error> {
    if context.may(operation) || !context.administers(prefix) || !(REPOSITORY.is_valid)(prefix) {
        return context.authorize(operation);
    }
    let hint = format!("use /api/v1/namespaces/{prefix}/policy for retention, immutable tags and the trash period");
    Err(context.denied(format!("the operators' policies need the role `{}`", operation.role()), &hint))
}

#[boxed]
impl Mutation for SetPolicyRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        let falls_back = caller.intent.fall_back_to_team_policy && !caller.may(Operation::SetPolicy);
        if team::is_target(caller, self) || falls_back {
            return team::authorize(caller, self, Operation::SetPolicy);
        }
        authorize(caller, &self.prefix, Operation::SetPolicy)
    }

    fn resource(&self, context: &Context) -> Option<Resource> {
        let prefix = self.prefix.clone();
        Some(if team::is_target(context, self) { Resource::TeamPolicy(prefix) } else { Resource::Policy(prefix) })
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        if team::is_target(context, self) {
            if self.remove {
                team::check_removable(context, &self.prefix)?;
            }
            let mut settings = team::own(context.view(), &self.prefix)?;
            settings.apply(self);
            return PutTeamPolicy { namespace: self.prefix.clone(), settings }.plan(context).await;
        }
        let request = self.clone();
        let plan = context.blocking(move |context| describe(context.view(), &request)).await?;
        if context.intent.skip_preview && context.consent.is_none() {
            return Ok(plan);
        }
        let change = PreviewChangeRequest { policies: vec![self.clone()], ..Default::default() };
        let preview = preview::local(context.services(), change).await?;
        Ok(plan.deleting(&preview).effects(preview.details))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        write.propose(&plan.commands).await.map_err(|error| match (error.cause.clone(), plan.commands.first()) {
            (Some(refusal), Some(Command::SetPolicy(change))) => {
                explain_refusal(write.services(), (*refusal).into(), change)
            }
            _ => error,
        })
    }
}

fn describe(view: &View, request: &SetPolicyRequest) -> Result<Plan, Error> {
    let prefix = &request.prefix;
    let mut policies = model::read(view, &[prefix.as_str()])?;
    let old = policies.own.get(prefix).map(to_options);
    let change = model::to_command(view, &mut policies, request)?;
    let plan = if let Some(new) = policies.own.get(prefix) {
        let action = if old.is_some() { Action::Update } else { Action::Create };
        Plan::new(action, subject(prefix), to_command(request)).details(to_options(new).diff(old.as_ref()))
    } else {
        let parent = policy::ancestors(prefix).find(|above| policies.own.contains_key(*above));
        Plan::new(Action::Remove, subject(prefix), CliCommand::new("policy remove").prefix(prefix))
            .effects([format!("The policy of {} applies instead", describe_prefix(parent.unwrap_or_default()))])
    };
    Ok(plan.proposing(Command::SetPolicy(change)))
}

pub(crate) fn subject(prefix: &str) -> String {
    format!("the policy of {}", describe_prefix(prefix))
}

fn to_options(settings: &PolicySettings) -> Settings {
    let add = |options: Settings, setting: Setting| options.with(setting.name(), settings.values(setting));
    Setting::ALL.into_iter().fold(Settings::default(), add)
}

pub(crate) fn to_command(request: &SetPolicyRequest) -> CliCommand {
    let mut named = PolicySettings::from_request(request);
    if request.inherit.is_empty() && !Setting::ALL.into_iter().any(|setting| named.has(setting)) {
        // The command needs an option, and this one sets nothing.
        named.quota = Some(QuotaLimits::default());
    }
    let options = to_options(&named).with("inherit", &request.inherit);
    options.append_to(CliCommand::new("policy set").prefix(&request.prefix))
}

/// Replaces all settings of the team. An absent field counts as not set.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct PutTeamPolicy {
    pub namespace: String,
    #[serde(flatten)]
    pub settings: TeamSettings,
}

#[boxed]
impl Mutation for PutTeamPolicy {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize_namespace(&self.namespace, Operation::SetPolicy)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::TeamPolicy(self.namespace.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let PutTeamPolicy { namespace, settings } = self;
        let subject = format!("the team policy of {namespace}");
        let stored = team::own(context.view(), namespace)?;
        let [old, new] = [&stored, settings].map(|settings| to_options(&PolicySettings::from(settings.clone())));
        let exists = stored != TeamSettings::default();
        let action = match exists {
            _ if *settings == TeamSettings::default() => Action::Remove,
            true => Action::Update,
            false => Action::Create,
        };
        let request = PolicySettings::from(stored.clone()).request_to(&settings.clone().into(), namespace);
        let differs = !new.diff(Some(&old)).is_empty();
        let command = if differs { to_command(&request).flag("--team") } else { CliCommand::default() };
        let plan = Plan::new(action, &subject, command).details(new.diff(exists.then_some(&old))).pinned();
        if !differs {
            return Ok(plan.unchanged_if(true, &subject).proposing(team::to_command(namespace, stored)).rate_limited());
        }
        team::check(context, namespace, settings)?;
        context.count_change()?;
        let plan = plan.proposing(team::to_command(namespace, settings.clone()));
        if context.intent.skip_preview && context.consent.is_none() {
            return Ok(plan);
        }
        let preview = preview::team_policies(context, [(namespace.clone(), settings.clone())].into()).await?;
        Ok(plan.deleting(&preview).effects(preview.details))
    }
}
