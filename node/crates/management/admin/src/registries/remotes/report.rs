//! Upstreams, imports and mirrors in the status of a node and of the cluster.

use health::remotes::{add_activity, import_summary, mirror_summary, seconds, upstream_summary, url};
use health::units::{bytes, count};
use state::rows::RemoteKind;
use state::view::{Error, View};

use crate::types::{
    ImportStatus, MemberStatus, MirrorStatus, NodeStatusResponse, Problem, RemoteOverview, UpstreamStatus,
};
use crate::{ProblemCode, Services};

/// A node contacts an upstream only on demand, so an older error says nothing about the present.
const UPSTREAM_ERROR_AGE_MS_MAX: u64 = 10 * 60 * 1000;
const MIRROR_LAG_SECONDS_MAX: u64 = 5 * 60;

/// Adds another node's activity to this node's view of the upstreams.
pub fn add_peer(upstreams: &mut [UpstreamStatus], peer: &NodeStatusResponse) {
    for total in upstreams {
        if let Some(part) = peer.upstreams.iter().find(|part| part.name == total.name) {
            add_activity(total, part);
        }
    }
}

/// Each node reports its own contact with the upstreams. The leader also reports imports and mirrors.
pub(crate) fn fill_node(status: &mut NodeStatusResponse, services: &Services, view: &View) {
    let rejected = services.cache.remotes().rejected_logins(view).unwrap_or_default();
    status.problems.extend(rejected.iter().map(|(kind, name)| describe_rejected_login(*kind, name)));
    for upstream in services.cache.statuses(view, None).unwrap_or_default() {
        if !rejected.iter().any(|(kind, name)| *kind == RemoteKind::Upstream && *name == upstream.name) {
            status.warnings.extend(upstream_warning(&upstream, runtime::clock::wall_ms()));
        }
        status.upstreams.push(UpstreamStatus { remote: None, settings: None, ..upstream });
    }
    status.exports = services.exports.activity().runs;
    if status.is_leader {
        status.warnings.extend(services.imports.statuses(view, None).iter().flatten().filter_map(import_warning));
        status.warnings.extend(services.mirrors.statuses(view, None).iter().flatten().filter_map(mirror_warning));
    }
}

pub(crate) fn overview(
    services: &Services,
    view: &View,
    members: &[MemberStatus],
) -> Result<Vec<RemoteOverview>, Error> {
    let mut upstreams = services.cache.statuses(view, None)?;
    let peers = members.iter().filter(|member| member.node != services.metadata.identity().node.0);
    peers.filter_map(|member| member.status.as_ref()).for_each(|peer| add_peer(&mut upstreams, peer));
    let mut lines = Vec::new();
    let mut add = |kind: &str, summary, url: &str, name, state| {
        lines.push(RemoteOverview { kind: kind.to_owned(), name, url: url.to_owned(), state, summary });
    };
    for upstream in upstreams {
        add("upstream", upstream_summary(&upstream), url(&upstream.remote), upstream.name, upstream.state);
    }
    for import in services.imports.statuses(view, None)?.into_iter().filter(|import| import.state != "finished") {
        let summary = import_summary(&import) + if import.cutover { " · cut over" } else { "" };
        add("import", summary, url(&import.remote), import.name, import.state);
    }
    for mirror in services.mirrors.statuses(view, None)? {
        add("mirror", mirror_summary(&mirror), url(&mirror.remote), mirror.name, mirror.state);
    }
    let exports = members.iter().filter_map(|member| member.status.as_ref()).flat_map(|node| &node.exports);
    for run in exports.filter(|run| run.state == "running") {
        let summary = format!("{} of {} to {}", bytes(run.done_bytes), bytes(run.total_bytes), run.actor);
        add("export", summary, "", format!("{}/", run.prefix), run.state.clone());
    }
    Ok(lines)
}

pub fn upstream_warning(UpstreamStatus { name, state, activity, .. }: &UpstreamStatus, now_ms: u64) -> Option<Problem> {
    let code = match state.as_str() {
        "failing" => ProblemCode::UpstreamFailing,
        "rate-limited" => ProblemCode::UpstreamRateLimited,
        _ => return None,
    };
    let activity = activity.as_ref()?;
    let is_recent = now_ms.saturating_sub(activity.last_error_ms) < UPSTREAM_ERROR_AGE_MS_MAX;
    (is_recent || activity.login_rejected)
        .then(|| code.with(format!("upstream {name} is {state}: {}", activity.last_error)))
}

fn describe_rejected_login(kind: RemoteKind, name: &str) -> Problem {
    let command = match kind {
        RemoteKind::Upstream => format!("upstream create {name}"),
        RemoteKind::Import => format!("import start {name}"),
        RemoteKind::Mirror => format!("mirror create PREFIX --name {name}"),
    };
    ProblemCode::LoginRejected.with(format!(
        "the registry of {kind} {name} rejects its login; set it again with `cluster-cli {command} --replace \
         --username NAME`"
    ))
}

pub fn describe_pause(kind: RemoteKind, name: &str) -> String {
    format!(
        "{kind} {name} is paused after the restore or recovery; `cluster-cli {kind} resume {name} --dry-run` shows \
         what resuming it would overwrite or delete"
    )
}

fn import_warning(import: &ImportStatus) -> Option<Problem> {
    let ImportStatus { name, state, last_error, progress, .. } = import;
    Some(match (state.as_str(), progress.unwrap_or_default().images_failed) {
        _ if import.paused_after_restore => {
            ProblemCode::PausedAfterRestore.with(describe_pause(RemoteKind::Import, name))
        }
        _ if import.source_went_backwards => {
            ProblemCode::SourceWentBackwards.with(format!("import {name}: {last_error}"))
        }
        ("failing", _) => ProblemCode::ImportFailing.with(format!("import {name} is failing: {last_error}")),
        ("finished" | "paused", _) | (_, 0) => return None,
        (_, failed) => {
            ProblemCode::ImportIncomplete.with(format!("import {name} could not copy {}", count(failed, "image")))
        }
    })
}

fn mirror_warning(mirror: &MirrorStatus) -> Option<Problem> {
    let MirrorStatus { name, state, last_error, lag_seconds, failed_images, .. } = mirror;
    Some(match (state.as_str(), failed_images.len() as u64) {
        _ if mirror.paused_after_restore => {
            ProblemCode::PausedAfterRestore.with(describe_pause(RemoteKind::Mirror, name))
        }
        ("paused", _) => return None,
        ("failing", _) => ProblemCode::MirrorFailing.with(format!("mirror {name} is failing: {last_error}")),
        _ if *lag_seconds > MIRROR_LAG_SECONDS_MAX => {
            ProblemCode::MirrorLagging.with(format!("mirror {name} is {} behind", seconds(*lag_seconds)))
        }
        (_, 0) => return None,
        (_, failed) => {
            ProblemCode::MirrorIncomplete.with(format!("mirror {name} could not push {}", count(failed, "image")))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_about_an_idle_upstream_expires() {
        let upstream =
            UpstreamStatus { state: "failing".into(), activity: Some(Default::default()), ..Default::default() };
        assert_eq!(upstream_warning(&upstream, 1).unwrap().code, "upstream_failing");
        assert_eq!(upstream_warning(&upstream, UPSTREAM_ERROR_AGE_MS_MAX), None);
    }

    #[test]
    fn lag_is_a_warning_unless_the_mirror_is_paused() {
        let lagging = |state: &str| MirrorStatus { state: state.into(), lag_seconds: 301, ..Default::default() };
        assert_eq!(mirror_warning(&lagging("active")).unwrap().code, "mirror_lagging");
        assert_eq!(mirror_warning(&lagging("paused")), None);
    }
}
