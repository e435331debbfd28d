//! The names that were removed from the configuration, and what replaces them.
//!
//! They are errors even with `--allow-unknown-config`. Some held a security setting, which must not fall back to its
//! default.

use super::value::RawValue;

/// Each removed key, and its replacement.
const KEYS: [(&str, &str); 19] = [
    ("dns.answers_max", "dns.rate_limit"),
    ("gc.grace", "`cluster-cli policy set / --gc-grace DURATION`"),
    ("http.body_idle_ms_max", "http.body_idle_max"),
    ("http.issuer_authorities", "http.issuer_ca_file"),
    ("http.requests_max", "http.pulls_max and http.pushes_max"),
    ("http.stale_rights_ms_max", "http.stale_permissions_max"),
    ("http.write_stall_ms_max", "http.write_stall_max"),
    ("operator.listen", "metrics.listen"),
    ("reads.failover_wait_ms_max", "reads.failover_wait_max"),
    ("reads.strict_wait_ms_max", "reads.strict_wait_max"),
    ("region.place", "region.location"),
    ("shutdown.drain_ms_max", "shutdown.drain_max"),
    ("shutdown.handover_ms_max", "shutdown.handover_max"),
    ("shutdown.lame_duck_ms", "shutdown.lame_duck"),
    ("shutdown.resolvers_ms_max", "shutdown.resolvers_max"),
    ("storage.bucket_authorities", "storage.bucket_ca_file"),
    ("storage.prefixes_ms_max", "storage.prefixes_max"),
    ("writes.durability_wait_ms_max", "writes.durability_wait_max"),
    ("writes.response_ms_max", "writes.response_max"),
];

/// Each removed target of `log.level`, and its replacement.
const LOG_TARGETS: [(&str, &str); 2] = [("metadata", "consensus and state"), ("node::http", "node_http")];

pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().map(|(path, _)| path)
}

/// What to write instead, if the key `path` was removed.
pub(super) fn key_remedy(path: &str, raw: &RawValue) -> Option<String> {
    let (_, replacement) = KEYS.into_iter().find(|(removed, _)| *removed == path)?;
    Some(match raw.integer().filter(|_| path.contains("_ms")) {
        Some(ms) => format!("use {replacement} instead, with a unit: \"{ms}ms\""),
        None => format!("use {replacement} instead"),
    })
}

/// The first removed target in the log filter `level`, and its replacement.
pub(super) fn find_log_target(level: &str) -> Option<(&'static str, &'static str)> {
    level.split(',').find_map(|directive| LOG_TARGETS.into_iter().find(|(target, _)| directive.starts_with(target)))
}
