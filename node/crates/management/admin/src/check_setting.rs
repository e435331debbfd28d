//! Dry runs of changes to settings, so that `cluster-cli apply` can validate a whole file before it changes anything.

use std::collections::BTreeSet;

use boxed::boxed;
use itertools::Itertools as _;
use state::Resource;
use state::outcome::{GateError, InvalidCommand};
use state::rows::Gate;
use state::rows::RemoteKind;

use crate::error::VERSION_HINT;
use crate::paging::{page_after, page_limit};
use crate::registries::remotes;
use crate::runner::{Intent, Mutation as _, WarningCode};
use crate::types::change_webhook_request::Change as WebhookChange;
use crate::types::check_setting_request::Setting;
use crate::types::{
    CheckSettingRequest, CheckSettingResponse, ForeignSetting, ListForeignSettingsRequest, ListForeignSettingsResponse,
    SetGateRequest, SetPrincipalRequest,
};
use crate::{Change, Context, Error, Operation, Services};

/// The response confirms a guess of a resource's secrets, so the caller must have the right to replace them.
#[boxed]
pub async fn check(context: Context, request: CheckSettingRequest) -> Result<CheckSettingResponse, Error> {
    match &request.setting {
        Some(Setting::Principal(it)) => it.authorize(&context)?,
        Some(Setting::Webhook(it)) => it.authorize(&context)?,
        // These compare no secrets, and the runner authorizes them.
        Some(Setting::RemovePrincipal(_) | Setting::Group(_) | Setting::Grant(_)) => {}
        Some(Setting::Policy(_) | Setting::Gate(_)) | None => {}
        Some(_) => context.authorize(Operation::CheckSetting)?,
    }
    let context = context.with_dry_run(true);
    let services = context.services();
    let unsupported = || Error::invalid("the request contains no change that can be checked", VERSION_HINT);
    let compare = |kind, name, given: &Option<_>| {
        remotes::stored::compare(services, kind, name, given.clone().unwrap_or_default())
    };
    let mut response = CheckSettingResponse::default();
    let compares = request.compare_only;
    let change = match request.setting.as_ref().ok_or_else(unsupported)? {
        Setting::Principal(it) if compares => {
            return Ok(CheckSettingResponse { changed_secrets: compare_robot(services, it)?, ..response });
        }
        Setting::Role(it) if compares => return it.authorize(&context).map(|()| response),
        Setting::Upstream(it) if compares => return compare(RemoteKind::Upstream, &it.name, &it.connection).await,
        Setting::Mirror(it) if compares => return compare(RemoteKind::Mirror, &it.name, &it.connection).await,
        Setting::Principal(request) => context.run(request).await?.map(drop),
        Setting::RemovePrincipal(request) => context.run(request).await?,
        Setting::Role(request) => context.run(request).await?,
        Setting::Upstream(request) => context.run(request).await?,
        Setting::RemoveUpstream(request) => context.run(request).await?,
        Setting::Mirror(request) => context.run(request).await?,
        Setting::ChangeMirror(request) => context.run(request).await?,
        // The client previews all policies of its file together.
        Setting::Policy(request) => {
            context.clone().with_intent(Intent { skip_preview: true, ..context.intent }).run(request).await?
        }
        Setting::Group(request) => context.run(request).await?,
        Setting::Grant(request) => context.run(request).await?,
        Setting::Namespace(request) => context.run(request).await?,
        Setting::RemoveNamespace(request) => context.run(request).await?,
        Setting::RateLimit(request) => context.run(request).await?.map(drop),
        Setting::Signer(request) => context.run(request).await?.map(drop),
        Setting::ScanDatabase(request) => context.run(request).await?,
        Setting::ScanExceptions(request) => context.run(request).await?,
        Setting::Gate(request) => check_gate(&context, request).await?,
        Setting::Webhook(request) => {
            if let Some(WebhookChange::Add(add)) = &request.change {
                let changed =
                    services.events.compare_destination(&request.name, &add.url, &add.headers, &add.authorities)?;
                response.changed_secrets = changed.into_iter().map(str::to_owned).collect();
            }
            context.run(request).await?.map(drop)
        }
    };
    let warnings = change.warnings.iter().map(ToString::to_string).collect();
    Ok(CheckSettingResponse { warnings, planned: Some(change.to_message()), ..response })
}

/// The settings that the other party owns: the operators' for a team, and the teams' for everyone else.
#[boxed]
pub async fn list_foreign(
    context: &Context,
    request: ListForeignSettingsRequest,
) -> Result<ListForeignSettingsResponse, Error> {
    let scan = move |context: &Context| {
        let acts_for_team = context.acts_for_team() || !request.teams.is_empty();
        let named = BTreeSet::from_iter(request.teams.iter().cloned());
        let everything = BTreeSet::from([String::new()]);
        let prefixes = if acts_for_team {
            named.iter().try_for_each(|team| context.authorize_namespace(team, Operation::ListForeignSettings))?;
            if named.is_empty() { context.administered_prefixes() } else { &named }
        } else {
            context.authorize(Operation::ListForeignSettings)?;
            &everything
        };
        let mut settings = BTreeSet::new();
        for prefix in prefixes {
            settings.extend(foreign_under(context, &request, prefix, acts_for_team)?);
        }
        let (page, next) = page_after(settings, &request.after, request.limit, |key| key.join(" "))?;
        let items = page.into_iter().map(|[prefix, kind, name]| ForeignSetting { kind, prefix, name }).collect();
        Ok(ListForeignSettingsResponse { items, next, acts_for_team })
    };
    context.blocking(scan).await
}

/// The foreign settings under a prefix that follow the request's cursor: one more than a page, if there are so many.
fn foreign_under(
    context: &Context,
    request: &ListForeignSettingsRequest,
    prefix: &str,
    acts_for_team: bool,
) -> Result<Vec<[String; 3]>, Error> {
    let limit = page_limit(request.limit)?;
    let cursor: (&str, &str, &str) = request.after.splitn(3, ' ').collect_tuple().unwrap_or_default();
    let first = <[&str; 3]>::from(cursor);
    let mut settings = Vec::new();
    for owner in context.view().setting_owners(prefix, first)? {
        let (setting, is_team) = owner?;
        if is_team == acts_for_team || context.owner_of(&setting[2]).is_some() || setting == first {
            continue;
        }
        let is_listed = match team_only_resource(&setting).filter(|_| !acts_for_team) {
            Some(resource) => request.all_kinds && context.etag(&resource)?.is_some(),
            None => true,
        };
        settings.extend(is_listed.then_some(setting));
        if settings.len() > limit {
            break;
        }
    }
    Ok(settings)
}

/// `None` for the kinds that the operators' file can declare for a team.
fn team_only_resource([prefix, kind, name]: &[String; 3]) -> Option<Resource> {
    Some(match kind.as_str() {
        "group" => Resource::TeamGroup(name.clone()),
        "webhook" => Resource::Webhook(name.clone()),
        "policy" => Resource::TeamPolicy(prefix.clone()),
        "gate" => Resource::Gate(Gate::id(prefix, true)),
        _ => return None,
    })
}

/// A settings file may add the gate's signers first.
async fn check_gate(context: &Context, request: &SetGateRequest) -> Result<Change, Error> {
    match context.run(request).await {
        Ok(mut change) => {
            let failing = change.result.preview.take().filter(|preview| !preview.failing.is_empty());
            change.warn(WarningCode::Gate, failing.map(|preview| preview.summary));
            Ok(change.map(drop))
        }
        Err(error) if request.team || context.acts_for_team() => Err(error),
        // `apply` checks the signers after all other settings.
        Err(error)
            if matches!(error.invalid_command(), Some(InvalidCommand::Gate(GateError::MissingSigner { .. }))) =>
        {
            Ok(request.plan(context).await?.change.map(drop))
        }
        Err(error) => Err(error),
    }
}

/// Names the secret if a robot has another credential. It says nothing about a user's password.
fn compare_robot(services: &Services, request: &SetPrincipalRequest) -> Result<Vec<String>, Error> {
    let access = services.metadata.access()?;
    let differs = access.account(&request.name).is_some_and(|it| !it.is_user() && it.credential != request.kept);
    Ok(Vec::from_iter(differs.then(|| "secret".to_owned())))
}
