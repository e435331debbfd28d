//! What a registry account does through JSON routes: `refusals`, its own password, and the status without a role.

use clap::Args;
use domain::query::escape;
use serde_json::{Value, json};

use crate::client::registry::Registry;
use crate::client::{dry_run, endpoint_failure};
use crate::output::{Cell, outln, table, units};
use crate::{CommonArgs, Endpoints, Exit, Failure};

#[derive(Args, Clone, Debug)]
pub(crate) struct Refusals {
    /// List the refusals of all accounts in this namespace, which needs `admin` on it
    #[arg(value_name = "PREFIX", value_parser = super::listing::prefix)]
    namespace: Option<String>,
    /// Maximum number of entries to show
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) async fn refusals(Refusals { namespace, limit, common }: Refusals) -> Result<(), Failure> {
    let namespace = namespace.filter(|name| !name.is_empty());
    let scope = namespace.map(|name| format!("/namespaces/{}", escape(name.as_str()))).unwrap_or_default();
    let page = common.endpoints.get(&format!("{scope}/refusals?limit={limit}")).await?;
    let row = |push: &Value| {
        let time = units::timestamp(push["at_ms"].as_u64().unwrap_or_default());
        let fields = ["account", "repository", "reference", "reason"].map(|name| text(&push[name]));
        let hint = Some(text(&push["hint"])).filter(|hint| !text(&push["reason"]).ends_with(*hint));
        Vec::from_iter([time.as_str()].into_iter().chain(fields).chain([hint.unwrap_or_default()]).map(Cell::from))
    };
    let heading = ["TIME", "ACCOUNT", "REPOSITORY", "REFERENCE", "REASON", "NEXT"];
    let rows = items(&page["items"]).iter().map(row);
    common.output.print(&page, |colour| table::render_or("no refused pushes found", &heading, rows, colour))
}

/// The state of a region or a member in `/status`.
pub(super) fn state_of(entry: &Value) -> &str {
    match entry["reachable"].as_bool() {
        Some(false) => "down",
        _ => entry["state"].as_str().unwrap_or("down"),
    }
}

pub(super) fn render_regions(status: &Value, colour: bool) -> String {
    let row = |region: &Value| {
        let state = state_of(region).to_owned() + if region["cordoned"] == true { ", cordoned" } else { "" };
        vec![Cell::from(text(&region["name"])), state.into(), text(&region["registry_url"]).into()]
    };
    table::render(&["REGION", "STATE", "REGISTRY"], items(&status["regions"]).iter().map(row), colour)
}

pub(super) fn render_status(status: &Value, colour: bool) -> String {
    format!("{} {}\n\n{}", text(&status["summary"]), text(&status["pulls"]), render_regions(status, colour))
}

/// The login supplies the current password.
pub(super) async fn change_password(endpoints: &Endpoints, password: &str) -> Result<(), Failure> {
    let url = &endpoints.list[0];
    let changing = async {
        let registry = Registry::open(url).await?;
        let body = json!({ "current_password": registry.secret().await, "new_password": password });
        registry.json(&format!("/api/v1/whoami/password?dry_run={}", dry_run::is_requested()), Some(body)).await
    };
    let change = changing.await.map_err(|status| endpoint_failure(url, &status))?;
    if dry_run::is_requested() {
        outln!("{}", text(&change["summary"]));
        return Err(Failure::new(Exit::DryRun, "dry run: nothing was changed", ""));
    }
    outln!("password changed; existing sessions are revoked\nnext: cluster-cli login {url}");
    Ok(())
}
