//! Describes upstreams, imports and mirrors in the same words for the CLI and the console.

use domain::units::{exact_duration, exact_size};
use proto::admin::{
    ImportFeed, ImportStatus, ImportVerification, MirrorStatus, RemoteProblem, RemoteSummary, UpstreamStatus,
};

use crate::cluster::describe_member;
use crate::images::image_name;
use crate::units::{bytes, count, duration_ms, percent, rate, thousands};

/// Labelled values. They may contain text from another registry, and are not escaped.
pub type Facts = Vec<(&'static str, String)>;

pub fn url(remote: &Option<RemoteSummary>) -> &str {
    remote.as_ref().map_or("", |remote| &remote.url)
}

/// The image of a problem, as a client would name it.
pub fn image(RemoteProblem { repository, reference, .. }: &RemoteProblem) -> String {
    image_name(repository, reference)
}

/// Adds another node's view of an upstream. The most recent contact with the upstream decides the state.
pub fn add_activity(total: &mut UpstreamStatus, node: &UpstreamStatus) {
    let (sum, Some(part)) = (total.activity.get_or_insert_default(), &node.activity) else { return };
    if part.last_success_ms.max(part.last_error_ms) > sum.last_success_ms.max(sum.last_error_ms) {
        total.state.clone_from(&node.state);
        sum.rate_limit_remaining = part.rate_limit_remaining.or(sum.rate_limit_remaining);
    }
    sum.login_rejected |= part.login_rejected;
    if sum.login_rejected {
        "failing".clone_into(&mut total.state);
    }
    if part.last_error_ms > sum.last_error_ms {
        (sum.last_error_ms, sum.last_error) = (part.last_error_ms, part.last_error.clone());
    }
    sum.rate_limit_remaining = sum.rate_limit_remaining.or(part.rate_limit_remaining);
    sum.last_success_ms = sum.last_success_ms.max(part.last_success_ms);
    sum.hits += part.hits;
    sum.misses += part.misses;
    sum.stale += part.stale;
    sum.not_stored += part.not_stored;
    sum.requests += part.requests;
    sum.errors += part.errors;
    sum.downloaded_bytes += part.downloaded_bytes;
}

pub fn hit_ratio(upstream: &UpstreamStatus) -> String {
    let (hits, misses) = upstream.activity.as_ref().map_or((0, 0), |activity| (activity.hits, activity.misses));
    percent(hits, hits + misses)
}

pub fn upstream_summary(upstream: &UpstreamStatus) -> String {
    format!("{} in {}", bytes(upstream.cached_bytes), count(upstream.repositories, "repository"))
}

/// The progress of a pass. The rate and the ETA appear only while it copies.
pub fn import_summary(import: &ImportStatus) -> String {
    let progress = import.progress.unwrap_or_default();
    let images = format!("{}/{} images", thousands(progress.images_done), thousands(progress.images_total));
    let mut parts = vec![images, bytes(progress.bytes_copied)];
    if is_working(import) {
        parts.extend((progress.bytes_per_second > 0).then(|| rate(progress.bytes_per_second as f64)));
        parts.extend((progress.images_per_second > 0).then(|| format!("{} images/s", progress.images_per_second)));
        parts.extend(progress.eta_seconds.map(|left| format!("ETA {}", seconds(left))));
    }
    parts.extend((progress.images_failed > 0).then(|| format!("{} failed", thousands(progress.images_failed))));
    let unavailable = progress.images_unavailable;
    parts.extend((unavailable > 0).then(|| format!("{} unavailable at the source", thousands(unavailable))));
    parts.extend((progress.conflicts > 0).then(|| count(progress.conflicts, "conflict")));
    parts.extend((!import.waiting.is_empty()).then(|| format!("waiting: {}", import.waiting)));
    parts.join(" · ")
}

/// The number of an import's problems, including those that are not listed.
pub fn import_problem_count(import: &ImportStatus) -> u64 {
    import.progress.map_or(0, |progress| progress.images_failed + progress.conflicts + progress.images_unavailable)
}

pub fn verification_summary(result: &ImportVerification) -> String {
    let is_unknown = result.difference_count == 0 && result.unchecked_count > 0;
    let mut parts =
        vec![if is_unknown { "incomplete".to_owned() } else { count(result.difference_count, "difference") }];
    parts.extend((result.unchecked_count > 0).then(|| format!("{} not checked", thousands(result.unchecked_count))));
    parts.extend((result.waived_count > 0).then(|| format!("{} waived", thousands(result.waived_count))));
    let unavailable = result.unavailable_count;
    parts.extend((unavailable > 0).then(|| format!("{} unavailable at the source", thousands(unavailable))));
    parts.extend((!result.limitations.is_empty()).then(|| count(result.limitations.len() as u64, "limitation")));
    parts.join(", ")
}

pub fn is_working(import: &ImportStatus) -> bool {
    matches!(import.state.as_str(), "copying" | "verifying" | "finishing")
}

pub fn seconds(seconds: u64) -> String {
    if seconds < 10 { format!("{seconds} s") } else { duration_ms(seconds.saturating_mul(1000)) }
}

pub fn mirror_summary(mirror: &MirrorStatus) -> String {
    let backlog = match (mirror.pending_events, mirror.state.as_str()) {
        (0, "active") if mirror.failed_images.is_empty() => "up to date".to_owned(),
        (0, _) => format!("{} pushed", count(mirror.manifests_pushed, "manifest")),
        (pending, _) => format!("{} pending · lag {}", count(pending, "event"), seconds(mirror.lag_seconds)),
    };
    match mirror.failed_images.len() {
        0 => backlog,
        failed => format!("{backlog} · {failed} failed"),
    }
}

fn text_if(is_set: bool, text: impl Into<String>) -> String {
    if is_set { text.into() } else { String::new() }
}

/// The connection, followed by `settings`. Empty values are left out.
fn with_connection(remote: &Option<RemoteSummary>, settings: Facts) -> Facts {
    let remote = remote.clone().unwrap_or_default();
    let mut allowed = remote.allow_networks;
    allowed.extend(remote.allow_ports.iter().map(|port| format!("port {port}")));
    allowed.extend(remote.plain.then(|| "unencrypted HTTP".to_owned()));
    let connection = [
        ("Address", remote.url),
        ("Token service", remote.realm),
        ("User", remote.username),
        ("Credential helper", remote.credential_helper),
        ("May also use", allowed.join(", ")),
    ];
    connection.into_iter().chain(settings).filter(|(_, value)| !value.is_empty()).collect()
}

pub fn upstream_settings(upstream: &UpstreamStatus) -> Facts {
    let settings = upstream.settings.clone().unwrap_or_default();
    let facts = vec![
        ("Prefix", settings.prefix),
        ("Host alias", upstream.alias.clone()),
        ("Downloads via", settings.via),
        ("Allowed", settings.allow.join(" ")),
        ("Denied", settings.deny.join(" ")),
        ("Tag TTL", settings.ttl_ms.map(exact_duration).unwrap_or_default()),
        ("Deleted upstream", if settings.gone == "follow" { "deleted here too" } else { "still served" }.to_owned()),
        ("Size limit", settings.size_bytes.map_or("none".to_owned(), exact_size)),
        ("Evicted if unused for", settings.unused_ms.filter(|ms| *ms > 0).map(exact_duration).unwrap_or_default()),
        ("Uncached ranges", text_if(settings.unverified_ranges, "proxied without verification")),
    ];
    with_connection(&upstream.remote, facts)
}

pub fn untagged_visibility(is_visible: bool) -> &'static str {
    if is_visible { "included" } else { "not visible: the registry API cannot list them" }
}

fn describe_feed(feed: &ImportFeed) -> String {
    match feed.pending_changes {
        0 => feed.state.clone(),
        pending => format!("{}, {} pending", feed.state, count(pending, "change")),
    }
}

pub fn import_settings(import: &ImportStatus) -> Facts {
    let settings = import.settings.clone().unwrap_or_default();
    let listed = settings.repositories.len() as u64;
    let facts = vec![
        ("Source type", import.source_kind.clone()),
        ("Prefix", settings.prefix),
        ("Renamed", settings.map.join(" ")),
        ("Included", settings.include.join(" ")),
        ("Excluded", settings.exclude.join(" ")),
        ("Tags", if settings.no_tags { "not copied".to_owned() } else { settings.tags.join(" ") }),
        ("Name list", text_if(listed > 0, count(listed, "repository"))),
        ("Repeats every", text_if(settings.every_ms > 0, exact_duration(settings.every_ms))),
        ("Event feed", import.feed.as_ref().map(describe_feed).unwrap_or_default()),
        ("Site name", import.feed.as_ref().map(|feed| feed.site.clone()).unwrap_or_default()),
        ("Bandwidth", settings.bandwidth),
        ("Bandwidth hours", settings.bandwidth_hours),
        ("Deleted at the source", text_if(settings.prune, "deleted here too")),
        ("Existing tags", text_if(settings.overwrite, "overwritten")),
        ("Untagged manifests", text_if(import.passes > 0, untagged_visibility(import.untagged_visible))),
        ("Region", describe_member(&import.region, &import.member)),
    ];
    with_connection(&import.remote, facts)
}

pub fn mirror_settings(mirror: &MirrorStatus) -> Facts {
    let settings = mirror.settings.clone().unwrap_or_default();
    let facts = vec![
        ("Prefix", if settings.prefix.is_empty() { "all repositories".to_owned() } else { settings.prefix }),
        ("Names at the target", text_if(settings.strip_prefix, "without the prefix")),
        ("Deletions", if settings.deletes { "replicated" } else { "not replicated" }.to_owned()),
        ("Region", describe_member(&mirror.region, &mirror.member)),
    ];
    with_connection(&mirror.remote, facts)
}

#[cfg(test)]
mod tests {
    use proto::admin::{ImportProgress, UpstreamActivity};

    use super::*;

    #[test]
    fn latest_contact_decides_the_state_of_an_upstream() {
        let node = |state: &str, last_success_ms, last_error_ms| UpstreamStatus {
            state: state.to_owned(),
            activity: Some(UpstreamActivity { hits: 2, last_success_ms, last_error_ms, ..Default::default() }),
            ..Default::default()
        };
        let mut total = node("ok", 0, 0);
        for (other, expected) in
            [(node("failing", 1, 5), "failing"), (node("ok", 4, 0), "failing"), (node("ok", 6, 0), "ok")]
        {
            add_activity(&mut total, &other);
            assert_eq!(total.state, expected);
        }
        assert_eq!(total.activity.unwrap().hits, 8);
    }

    #[test]
    fn only_a_running_import_shows_rate_and_eta() {
        let progress = Some(ImportProgress {
            images_done: 5,
            images_total: 2000,
            bytes_copied: 41_000_000,
            bytes_per_second: 12_000_000,
            eta_seconds: Some(300),
            ..Default::default()
        });
        let line = |state: &str| import_summary(&ImportStatus { state: state.into(), progress, ..Default::default() });
        assert_eq!(line("copying"), "5/2,000 images · 41.0 MB · 12.0 MB/s · ETA 5 min");
        assert_eq!(line("paused"), "5/2,000 images · 41.0 MB");
    }
}
