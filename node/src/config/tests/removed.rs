//! Tests that removed keys and log targets are refused, never ignored.

use super::reference::variable;
use super::{keys_of, parse, parse_with};
use crate::config::keys::SECTIONS;
use crate::config::reader::Reader;
use crate::config::{Config, LoadMode};

const REMOVED: [(&str, &str); 19] = [
    ("dns.answers_max", "dns.rate_limit"),
    ("http.body_idle_ms_max", "http.body_idle_max"),
    ("http.issuer_authorities", "http.issuer_ca_file"),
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
    ("http.requests_max", "http.pulls_max"),
    ("gc.grace", "cluster"),
];

#[test]
fn removed_key_or_variable_is_an_error_that_names_its_replacement() {
    let directory = tempfile::tempdir().unwrap();
    let valid = format!("storage.data = {:?}\n", directory.path());
    let modes = [LoadMode::Start, LoadMode::Reload, LoadMode::Check(|_| Ok(()))];
    for (old, new) in REMOVED {
        let in_file = (format!("{valid}{old} = 'hunter2'"), vec![], "node.toml:2".to_owned());
        let in_environment = (valid.clone(), vec![(variable(old), "hunter2".to_owned())], variable(old));
        for (text, environment, location) in [in_file, in_environment] {
            for (mode, allow_unknown) in itertools::iproduct!(modes, [false, true]) {
                let errors = Config::parse_for("node.toml", &text, &environment, allow_unknown, mode).unwrap_err();
                assert_eq!(keys_of(&errors.list), [old]);
                assert_eq!(errors.list[0].location, location);
                assert!(errors.list[0].remedy.contains(new) && !errors.to_string().contains("hunter2"), "{errors}");
            }
        }
    }
}

#[test]
fn removed_key_is_refused_beside_its_replacement() {
    let errors = parse_with("http.stale_permissions_max = '1h'", &[("LONGSHORE_HTTP_STALE_RIGHTS_MS_MAX", "8000")]);
    assert_eq!(errors.unwrap_err().list[0].remedy, "use http.stale_permissions_max instead, with a unit: \"8000ms\"");
}

/// Otherwise a node without a file would report the missing file instead.
#[test]
fn removed_variable_counts_as_a_configuration() {
    assert!(!Reader::new(SECTIONS, "", "", &[(variable("region.place"), "1,2".to_owned())]).is_empty());
}

/// Files that began as the output of `config example` have these headers.
#[test]
fn empty_section_of_a_removed_key_is_accepted() {
    assert_eq!(parse("[gc]\n#grace = '24h'\n[operator]"), parse(""));
}

#[test]
fn removed_log_target_is_an_error() {
    for level in ["metadata=debug", "info, node::http = debug", "node::http::listener=trace"] {
        assert_eq!(keys_of(&parse(&format!("log.level = '{level}'")).unwrap_err().list), ["log.level"]);
    }
    assert!(parse("log.level = 'node_http=debug,node=debug,consensus::server::metadata=debug'").is_ok());
}
