//! Previews the changes to caches and imports that bring existing images under other rules.

use proto::admin::PreviewChangeRequest;
use remotes::OperationError;
use state::View;
use state::command::{Command, RemoteChange, WorkerChange};

use super::scan::Findings;
use super::{images, ineffective};
use crate::error::Error;
use crate::policies::policy::{model, team};
use crate::policies::retention::quota_resources;

const IMPORTED_MAX: usize = 10_000;

pub(super) fn preview(view: &View, request: &PreviewChangeRequest) -> Result<Findings, Error> {
    let mut findings = Findings::new(view);
    let Some((prefix, change)) = to_change(view, request)? else { return Ok(findings) };
    let is_purge = matches!(change, RemoteChange::RemoveUpstream { purge: true, .. });
    let is_cache = matches!(change, RemoteChange::SetUpstream(_));
    let keeps_images = matches!(change, RemoteChange::RemoveUpstream { purge: false, .. });
    let after = view.after(&[Command::Remote(change)])??;
    if is_purge {
        images::add_purged(&mut findings, view, &prefix)?;
    } else {
        images::add_deletions(&mut findings, view, &after, &prefix, |_| is_cache)?;
        images::add_unprotected(&mut findings, view, &after, &prefix)?;
    }
    if is_cache && view.upstreams()?.iter().all(|cache| cache.prefix != prefix) {
        for (scope, own) in model::read(&after, &[prefix.as_str()])?.own {
            findings.warnings.extend(ineffective::in_caches(&after, &scope, &own)?);
        }
        findings.warnings.extend(team::overruled(&after, &prefix)?);
    }
    if keeps_images {
        add_exhausted_quotas(&mut findings, after, &prefix)?;
    }
    Ok(findings)
}

/// The images of a removed cache start to count for the quotas above it.
fn add_exhausted_quotas(findings: &mut Findings, mut after: View, cache: &str) -> Result<(), Error> {
    for prefix in policy::ancestors(cache).skip(1) {
        while let Some(quota) = after.stored_policy(prefix)?.and_then(|stored| stored.quota) {
            if quota_resources(&quota).into_iter().any(|(_, limit, used)| limit.is_some_and(|limit| used >= limit)) {
                let text = format!(
                    "with the kept images, the quota of {} would be used up and refuse pushes; raise it, or remove the \
                     images too",
                    policy::describe_prefix(prefix)
                );
                findings.add_risks(policy::RiskKind::LocksOut, [text]);
                break;
            }
            if quota.cursor.is_none() || !findings.may_continue(true) {
                break;
            }
            after = after.after(&[Command::CountUsage { prefix: prefix.to_owned() }])??;
        }
    }
    Ok(())
}

/// The change, and the prefix that it affects.
fn to_change(view: &View, request: &PreviewChangeRequest) -> Result<Option<(String, RemoteChange)>, Error> {
    if let Some(add) = request.add_upstream.clone() {
        let row = cache::Handle::planned_row(view, add).map_err(invalid)?;
        return Ok(Some((row.prefix.clone(), RemoteChange::SetUpstream(Box::new(row)))));
    }
    if let Some(remove) = &request.remove_upstream {
        let row = view.upstream(&remove.name)?.ok_or_else(|| not_found("upstream", &remove.name))?;
        return Ok(Some((row.prefix, RemoteChange::RemoveUpstream { name: row.name, purge: !remove.keep_images })));
    }
    let Some(name) = &request.end_import else { return Ok(None) };
    let job = view.import(name)?.ok_or_else(|| not_found("import", name))?;
    // The job may have had another prefix earlier.
    let imported = view.import_repositories(&job, IMPORTED_MAX)?;
    let is_inside = imported.iter().all(|name| policy::is_within(name.as_str(), &job.names.prefix));
    let prefix = if is_inside && imported.len() < IMPORTED_MAX { job.names.prefix } else { String::new() };
    Ok(Some((prefix, RemoteChange::Import(job.name, WorkerChange::Remove))))
}

fn invalid(error: OperationError) -> Error {
    match error {
        OperationError::Invalid { message, hint } => Error::invalid(message, hint),
        other => Error::precondition(other, ""),
    }
}

fn not_found(kind: &str, name: &str) -> Error {
    Error::not_found(format!("{kind} `{name:.128}` not found"), format!("see `cluster-cli {kind} list`"))
}
