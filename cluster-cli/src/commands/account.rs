//! `refusals`, and what a registry account does through JSON routes: its own password, and the status without a role.

use clap::Args;
use domain::query::escape;
use itertools::Itertools as _;
use proto::admin::ListRefusalsRequest;
use serde_json::{Value, json};

use super::listing::{self, QUERY};
use crate::client::registry::Registry;
use crate::client::{dry_run, endpoint_failure};
use crate::output::{Cell, errln, outln, table, units};
use crate::{Client, CommonArgs, Endpoints, Exit, Failure};

const LINE_COLUMNS_MAX: usize = 100;

#[derive(Args, Clone, Debug)]
pub(crate) struct Refusals {
    /// Only list the refusals under this prefix. With `admin` on it, or with a role, you see those of all clients
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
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
    let CommonArgs { endpoints, output } = common;
    let prefix = namespace.unwrap_or_default();
    let page = if endpoints.lacks_role().await? {
        refusals_without_role(&endpoints, &escape(&prefix), limit).await?
    } else {
        let request = ListRefusalsRequest { prefix, after: String::new(), limit };
        json!(endpoints.call(QUERY, &request, Client::list_refusals).await?)
    };
    let note = if page["next"].is_string() { "\nThe list stops at --limit.\n" } else { "" };
    output.print(&page, |_| match items(&page["items"]) {
        [] => "no refusals found\n".to_owned(),
        refusals => refusals.iter().map(render_refusal).join("\n") + note,
    })?;
    listing::warn_if_stale(&endpoints).await;
    Ok(())
}

/// `prefix` is escaped for a URL.
async fn refusals_without_role(endpoints: &Endpoints, prefix: &str, limit: u32) -> Result<Value, Failure> {
    let scope = if prefix.is_empty() { String::new() } else { format!("/namespaces/{prefix}") };
    match endpoints.get(&format!("{scope}/refusals?limit={limit}")).await {
        // A missing permission has no exit code of its own.
        Err(failure) if failure.exit == Exit::Failed && !prefix.is_empty() => {
            let own = endpoints.get(&format!("/refusals?limit={limit}&prefix={prefix}")).await?;
            errln!("showing your own refusals and those of your teams' robots; an admin of the namespace sees all");
            Ok(own)
        }
        result => result,
    }
}

/// A reason can end with general advice, which the hint replaces.
fn render_refusal(push: &Value) -> String {
    let time = units::timestamp(push["at_ms"].as_u64().unwrap_or_default());
    let account = if push["account"] == "" { "(anonymous)" } else { text(&push["account"]) };
    let operation = push["operation"].as_str().unwrap_or("push");
    let subject = [account, operation, text(&push["repository"]), text(&push["reference"])].join("  ");
    let reason = text(&push["reason"]);
    let (cause, advice) = reason.split_once("; ").unwrap_or((reason, ""));
    let advice = push["hint"].as_str().unwrap_or(advice);
    let next = if advice.is_empty() { String::new() } else { wrap(&format!("next: {advice}")) };
    format!("{time}  {}\n{}{next}", domain::text::escape(subject.trim_end()), wrap(cause))
}

/// Escapes, indents and wraps a paragraph. A command in backticks stays on one line, so that it can be pasted.
fn wrap(paragraph: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in domain::text::escape(paragraph).split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < LINE_COLUMNS_MAX || line.matches('`').count() % 2 == 1 => {
                line.extend([" ", word]);
            }
            _ => lines.push(format!("  {word}")),
        }
    }
    lines.join("\n") + "\n"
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_wrapped_and_gives_its_advice_once() {
        let reason = format!("{}; ask an admin", ["denied"; 30].join(" "));
        for (hint, expected) in [(Value::Null, "ask an admin"), (json!("ask bob"), "ask bob")] {
            let shown = render_refusal(&json!({ "reason": reason, "hint": hint }));
            assert!(shown.ends_with(&format!("denied\n  next: {expected}\n")), "{shown}");
            assert!(shown.lines().all(|line| line.len() <= LINE_COLUMNS_MAX), "{shown}");
        }
    }
}
