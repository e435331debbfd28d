//! Adds and removes the upstreams of the pull-through cache, and fills the cache.

use boxed::boxed;
use domain::units::{exact_duration, exact_size};
use health::images::image_name;
use state::Resource;
use state::access::{covers, is_anonymous_grantee};
use state::rows::RemoteKind::Upstream;

use super::changes::{check_address, explain, put, report, unknown, url, with_preview};
use crate::runner::{RiskKind, non_empty};
use crate::types::{
    AddUpstreamRequest, PreviewChangeRequest, RemoveUpstreamRequest, UpstreamSettings, UpstreamStatus,
    WarmUpstreamRequest, WarmUpstreamResponse,
};
use crate::{Action, CliCommand, Context, Detail, Error, Mutation, Operation, Plan, Settings, Write};

/// A default counts as not set, because the status fills the defaults in.
fn options(settings: &UpstreamSettings) -> Settings {
    let period = |ms: Option<u64>, default: &str| ms.map(exact_duration).filter(|text| text != default);
    Settings::default()
        .with("prefix", non_empty(&settings.prefix))
        .with("via", non_empty(&settings.via))
        .with("include", &settings.allow)
        .with("exclude", &settings.deny)
        .with("ttl", period(settings.ttl_ms, "5min"))
        .with("negative-ttl", period(settings.negative_ttl_ms, "30s"))
        .with("timeout", period(settings.timeout_ms, "2s"))
        .with("gone", non_empty(&settings.gone).filter(|gone| *gone != "keep"))
        .with("size", settings.size_bytes.map(exact_size))
        .with("unused", period(settings.unused_ms, "30d"))
        .with("reserve", settings.reserve)
        .with_flag("unverified-ranges", settings.unverified_ranges)
}

pub(crate) fn stored(context: &Context, name: &str) -> Result<Option<UpstreamStatus>, Error> {
    Ok(context.services().cache.statuses(context.view(), Some(name))?.pop())
}

/// Declares what the upstream starts to serve, and whether anonymous clients get private images.
fn with_exposure(plan: Plan, context: &Context, request: &AddUpstreamRequest) -> Result<Plan, Error> {
    let name = &request.name;
    let (before, after) = cache::Handle::planned_reach(context.view(), request)?;
    let gains = before.as_ref().map(|before| after.gains_over(before)).unwrap_or_default();
    let widening = gains.iter().map(|gain| format!("upstream `{name}` will also serve {gain}"));
    let plan = plan.risk(RiskKind::WidensUpstream, widening);
    if !after.has_new_login(before.as_ref()) {
        return Ok(plan);
    }
    let prefix = match before.as_ref().unwrap_or(&after).settings.prefix.trim_matches('/') {
        "" => name.replace(':', "-"),
        prefix => prefix.to_owned(),
    };
    let mut grants = context.access().grants();
    grants.retain(|(on, to, grant)| {
        is_anonymous_grantee(to) && grant.actions.pull && (covers(on, &prefix) || covers(&prefix, on))
    });
    let exposure = grants.first().map(|(on, to, _)| {
        let scope = policy::describe_prefix(on);
        format!("upstream `{name}` has a login, but {to} may pull from {scope} without one")
    });
    Ok(plan.risk(RiskKind::OpensAccess, exposure))
}

#[boxed]
impl Mutation for AddUpstreamRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::AddUpstream)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Remote(Upstream, self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        check_address(context, &self.connection)?;
        let status = stored(context, &self.name)?.filter(|_| self.replace);
        let before = status.and_then(|status| status.settings).as_ref().map(options);
        let command = CliCommand::new("upstream create").arg(&self.name).options("--url", url(&self.connection));
        let settings = options(&self.settings.clone().unwrap_or_default());
        let plan = put(context, (Upstream, &self.name), command, &self.connection, &settings, before);
        let plan = with_exposure(plan, context, self)?;
        let change = PreviewChangeRequest { add_upstream: Some(self.clone()), ..Default::default() };
        Ok(with_preview(plan, context, change).await)
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        report(plan, write, "upstream", write.services().cache.add(write.origin(), self.clone()).await)
    }
}

#[boxed]
impl Mutation for RemoveUpstreamRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::RemoveUpstream)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Remote(Upstream, self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        context.services().cache.refresh_usage().await;
        let before = stored(context, &self.name)?.ok_or_else(|| unknown(Upstream, &self.name))?;
        let prefix = context.view().upstream(&self.name)?.ok_or_else(|| unknown(Upstream, &self.name))?.prefix;
        let deployed = context.blocking(move |context| Ok(context.view().deployment_refusal(&prefix)?)).await?;
        if let Some(refusal) = deployed.filter(|_| !self.keep_images) {
            let hint = "add --keep-images; `cluster-cli repo delete --force` can then delete them";
            return Err(Error::precondition(format!("cannot delete the cache's images: {refusal}"), hint));
        }
        let fate = if self.keep_images { "kept" } else { "deleted" };
        let images = Detail::Value(fate, health::remotes::upstream_summary(&before));
        let command = CliCommand::new("upstream remove").arg(&self.name).flag_if(self.keep_images, "--keep-images");
        let plan = Plan::new(Action::Remove, format!("the upstream {}", self.name), command).details(vec![images]);
        let change = PreviewChangeRequest { remove_upstream: Some(self.clone()), ..Default::default() };
        Ok(with_preview(plan, context, change).await)
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        report(plan, write, "upstream", write.services().cache.remove(write.origin(), self.clone()).await)
    }
}

/// A dry run does not contact the upstream.
#[boxed]
impl Mutation<WarmUpstreamResponse> for WarmUpstreamRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::WarmUpstream)
    }

    async fn plan(&self, _: &Context) -> Result<Plan<WarmUpstreamResponse>, Error> {
        let image = image_name(&self.repository, &self.reference);
        let command = CliCommand::new("upstream warm").arg(&image).options("--platform", &self.platforms);
        Ok(Plan::new(Action::Cache, image, command).returning(WarmUpstreamResponse::default()))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<WarmUpstreamResponse>) -> Result<u64, Error> {
        let warmed = write.services().cache.warm(write.origin(), self.clone()).await;
        plan.change.result = warmed.map_err(|error| explain(write.services(), "upstream", error))?;
        Ok(0)
    }
}
