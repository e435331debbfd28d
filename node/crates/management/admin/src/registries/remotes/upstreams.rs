//! Adds and removes the upstreams of the pull-through cache, and fills the cache.

use boxed::boxed;
use domain::units::{exact_duration, exact_size};
use health::images::image_name;
use state::Resource;
use state::rows::RemoteKind::Upstream;

use super::changes::{check_address, explain, put, report, unknown, url, with_preview};
use crate::runner::non_empty;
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
