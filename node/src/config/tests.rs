//! Tests of configuration parsing, validation and error reporting.

pub(crate) mod reference;
mod removed;

use super::keys::SECTIONS;
use super::schema::Preset;
use super::*;

fn parse(text: &str) -> Result<LoadedConfig, ConfigErrors> {
    Config::parse("node.toml", text, &[], false, false)
}

fn parse_with(text: &str, variables: &[(&str, &str)]) -> Result<LoadedConfig, ConfigErrors> {
    let variables: Vec<_> = variables.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
    Config::parse("node.toml", text, &variables, false, false)
}

#[test]
fn empty_file_uses_defaults() {
    let config = parse("").unwrap().config;
    assert_eq!(config.public_url(), "http://127.0.0.1:5000");
    assert_eq!(config.peer_address(), "127.0.0.1:7000");
    assert_eq!(config.blobs_directory(), PathBuf::from("/var/lib/longshore/blobs"));
    assert_eq!(config.storage.index_cache_bytes.0, 4 * 1024 * 1024);
    assert_eq!(config.writes.durability_wait_max.as_ms(), 15 * 60 * 1000);
    assert_eq!(config.upload.expiry.0.as_millis(), u128::from(domain::limits::UPLOAD_EXPIRY_MS));
}

#[test]
fn reports_all_errors_with_line_key_and_remedy() {
    let text = "[http]\nlisten = \"nowhere\"\n\n[raft]\nprofle = \"wan\"\nsnapshot_every = 0\n[upload]\nexpiry = 24\n";
    let errors = parse_with(text, &[("LONGSHORE_READS_STALE_HEAD", "maybe")]).unwrap_err();
    let expected = "\
5 problems in node.toml, nothing was started
  LONGSHORE_READS_STALE_HEAD   reads.stale_head      \"maybe\" is not accepted here     use \"serve\" or \"refuse\"
  node.toml:2                  http.listen           \"nowhere\" is not accepted here   use an \
    IP address and a port such as \"127.0.0.1:5000\" or \"[::]:5000\"
  node.toml:5                  raft.profle           unknown key                      did you mean raft.profile?
  node.toml:6                  raft.snapshot_every   0 is not accepted here           use a whole number of at least 1
  node.toml:8                  upload.expiry         24 is not accepted here          use a duration \
    with a unit, such as \"24h\", \"15min\", \"30s\" or \"500ms\"";
    assert_eq!(errors.to_string(), expected);
}

#[test]
fn syntax_error_reports_line() {
    let errors = parse("[http]\nlisten = \n").unwrap_err();
    assert!(errors.list.iter().any(|diagnostic| diagnostic.location == "node.toml:2"), "{errors}");
}

#[test]
fn unknown_key_suggests_similar_key() {
    for (text, expected) in [
        ("[raft]\nprofle = \"lan\"", "did you mean raft.profile?"),
        ("[http]\ninsecure = true", "did you mean peer.insecure?"),
        ("[storge]\ndata = \"/x\"", "did you mean storage.data?"),
        ("[peer]\nadress = \"a:1\"", "did you mean peer.address?"),
        ("[weather]\nsunshine_hours = 3", "remove it, or start with --allow-unknown-config"),
        ("loud = true", "remove it, or start with --allow-unknown-config"),
    ] {
        let errors = parse(text).unwrap_err();
        assert_eq!(errors.list.len(), 1, "{errors}");
        assert_eq!(errors.list[0].remedy, expected, "{text}");
    }
}

#[test]
fn allowed_unknown_keys_produce_warnings() {
    let loaded = Config::parse("node.toml", "[raft]\nfuture = 1", &[], true, false).unwrap();
    assert_eq!(loaded.warnings.len(), 1);
    let wrong = Config::parse("node.toml", "[raft]\nfuture = 1\nprofile = \"fast\"", &[], true, false).unwrap_err();
    assert_eq!(wrong.list.len(), 1, "an invalid value is still an error");
}

#[test]
fn environment_overrides_file() {
    let text = "[http]\nlisten = \"127.0.0.1:5001\"\n[peer]\nvia = { 2 = \"127.0.0.1:9\" }";
    let variables = [
        ("LONGSHORE_HTTP_LISTEN", "127.0.0.1:6000"),
        ("LONGSHORE_PEER_VIA", "3=127.0.0.1:9003, 4=127.0.0.1:9004"),
        ("LONGSHORE_PEER_INSECURE", "true"),
        ("LONGSHORE_RAFT_SNAPSHOT_EVERY", "77"),
        ("LONGSHORE_ENDPOINTS", "belongs to cluster-cli"),
        ("LONGSHORE_HTTP_SERVICE_HOST", "10.0.0.1"),
        ("LONGSHORE_HTTP_PORT", "tcp://10.0.0.1:80"),
    ];
    let config = parse_with(text, &variables).unwrap().config;
    assert_eq!(config.http.listen.port(), 6000);
    let via: Vec<_> = config.peer.via.0.into_iter().collect();
    assert_eq!(via, [(domain::NodeId(3), "127.0.0.1:9003".into()), (domain::NodeId(4), "127.0.0.1:9004".into())]);
    assert!(config.peer.insecure);
    assert_eq!(config.raft.snapshot_every.0, 77);
    let unknown = parse_with("", &[("LONGSHORE_RAFT_PROFLE", "lan")]).unwrap_err();
    assert_eq!(unknown.list[0].location, "LONGSHORE_RAFT_PROFLE");
    assert_eq!(unknown.list[0].remedy, "did you mean raft.profile?");
}

#[test]
fn plain_http_requires_opt_in() {
    let exposed = "[http]\nlisten = \"10.0.0.1:5000\"";
    let encrypted = "[http]\ncertificate = \"a.crt\"\nkey = \"a.key\"";
    for (text, key) in [
        (exposed.to_owned(), "http.listen"),
        ("[http]\ncertificate = \"a.crt\"".to_owned(), "http.key"),
        ("[http]\nkey = \"a.key\"".to_owned(), "http.certificate"),
    ] {
        let errors = parse(&text).unwrap_err();
        assert_eq!(errors.list.iter().map(|m| m.key.as_str()).collect::<Vec<_>>(), [key], "{errors}");
    }
    assert!(parse(&format!("{exposed}\nplain = true")).is_ok());
    assert!(parse(&format!("{encrypted}\nplain = true")).is_ok(), "HTTP and HTTPS can be combined");
    let config = parse(encrypted).unwrap().config;
    assert_eq!(config.public_url(), "https://127.0.0.1:5000");
}

#[test]
fn wildcard_listeners_require_advertised_address() {
    let errors = parse("[peer]\nlisten = \"0.0.0.0:7000\"\n[http]\nplain = true\nlisten = \"0.0.0.0:5000\"");
    let keys: Vec<String> = errors.unwrap_err().list.into_iter().map(|diagnostic| diagnostic.key).collect();
    assert_eq!(keys, ["peer.address", "http.public_url"]);
}

#[test]
fn bucket_endpoint_may_have_path() {
    let config = parse("[storage]\nbucket = \"s3://registry\"\nbucket_endpoint = \"http://127.0.0.1:9000/account/\"");
    assert_eq!(config.unwrap().config.storage.bucket_endpoint.unwrap().0, "http://127.0.0.1:9000/account");
}

#[test]
fn parses_sizes_durations_and_coordinates() {
    let config = parse(
        "[storage]\nreserve_bytes = \"2GiB\"\n[raft]\nlog_bytes_max = 1_000\n[replication]\nbandwidth = \"10MB/s\"\n\
         [reads]\nstrict_wait_max = \"250ms\"\nfailover_wait_max = \"3s\"\n[upload]\nexpiry = \"7d\"\n\
         [region]\nlocation = \"48.8566, -2.5\"\n[http]\npublic_url = \"https://r.example.com/\"",
    );
    let config = config.unwrap().config;
    assert_eq!(config.storage.reserve_bytes.map(|size| size.0), Some(2 << 30));
    assert_eq!(config.raft.log_bytes_max.0, 1000);
    assert_eq!(config.replication.bandwidth.map(|rate| rate.0), Some(10_000_000));
    assert_eq!(config.reads.strict_wait_max.map(value::Span::as_ms), Some(250));
    assert_eq!(config.reads.failover_wait_max.map(value::Span::as_ms), Some(3000));
    assert_eq!(config.upload.expiry.0.as_secs(), 7 * 24 * 3600);
    let location = config.region.location.unwrap();
    assert_eq!((location.latitude_micros, location.longitude_micros), (48_856_600, -2_500_000));
    assert_eq!(config.public_url(), "https://r.example.com");
}

#[test]
fn rejects_invalid_values() {
    for line in [
        "[storage]\nreserve_bytes = \"2 gigs\"",
        "[storage]\nreserve_bytes = -1",
        "[storage]\nreserve_bytes = 1.5",
        "[storage]\ndata = \"\"",
        "[upload]\nexpiry = \"soon\"",
        "[replication]\nbandwidth = \"10MB\"",
        "[replication]\nfetches_max = 0",
        "[region]\nlocation = \"91,0\"",
        "[region]\nlocation = \"NaN,0\"",
        "[http]\npublic_url = \"registry.example.com\"",
        "[http]\npublic_url = \"https://registry.example.com/v2\"",
        "[peer]\naddress = \"paris\"",
        "[peer]\nvia = { paris = \"127.0.0.1:1\" }",
        "[peer]\nvia = { 0 = \"127.0.0.1:1\" }",
        "[peer]\ninsecure = \"true\"",
        "[log]\nlevel = \"loud\"",
        "[log]\nformat = \"xml\"",
        "[storage]\nreserve_bytes = \"99999999999TiB\"",
        "[http]\npulls_max = 0",
        "[http]\nconnections_max = 10000000",
        "[http]\nmanifests_bytes_max = \"1MiB\"",
        "[http]\nbody_idle_max = '10ms'",
        "[http]\nbody_idle_max = \"10min\"",
        "[http]\nwrite_stall_max = '0s'",
        "[http]\nidle_max = '0s'",
        "[upload]\nchunk_bytes_min = \"some\"",
    ] {
        let result = parse(line);
        assert!(result.as_ref().is_err_and(|errors| errors.list.len() == 1), "{line}: {result:?}");
    }
}

#[test]
fn reports_uncreatable_directory() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    std::fs::write(&file, "").unwrap();
    let text = format!("[storage]\ndata = \"{}/data\"", file.display());
    let errors = Config::parse("node.toml", &text, &[], false, true).unwrap_err();
    assert_eq!((errors.list[0].location.as_str(), errors.list[0].key.as_str()), ("node.toml:2", "storage.data"));
    assert!(errors.list[0].problem.contains("is not a directory"), "{errors}");
    let text = format!("[storage]\ndata = \"{}/new/data\"", directory.path().display());
    assert!(Config::parse("node.toml", &text, &[], false, true).is_ok());
}

/// Without a reserve a full disk could not recover, because a deletion must be written to the Raft log first.
#[test]
fn shared_disk_requires_minimum_reserve() {
    let directory = tempfile::tempdir().unwrap();
    let parse = |reserve: &str| {
        let text = format!("[storage]\ndata = \"{}/data\"\nreserve_bytes = \"{reserve}\"", directory.path().display());
        Config::parse("node.toml", &text, &[], false, true)
    };
    assert!(parse("64MiB").is_ok());
    let errors = parse("63MiB").unwrap_err();
    assert_eq!(
        (errors.list[0].location.as_str(), errors.list[0].key.as_str()),
        ("node.toml:3", "storage.reserve_bytes")
    );
}

#[test]
fn disk_write_probe_runs_despite_other_errors() {
    // Files cannot be created in /proc, regardless of permissions.
    let text = "[http]\nlisten = \"300.1.1.1:1\"\n[storage]\ndata = \"/proc/nope\"";
    let errors = Config::parse("node.toml", text, &[], false, true).unwrap_err();
    let keys: Vec<&str> = errors.list.iter().map(|diagnostic| diagnostic.key.as_str()).collect();
    assert_eq!(keys, ["http.listen", "storage.data"], "{errors}");
    let same = "[storage]\ndata = \"/srv/one\"\nblobs = \"/srv/one\"";
    let errors = parse(same).unwrap_err();
    assert_eq!(errors.list[0].key, "storage.blobs", "{errors}");
}

#[test]
fn syntax_error_is_not_reported_as_unknown_key() {
    let errors = parse("x = = 1").unwrap_err();
    assert!(errors.list.iter().all(|diagnostic| diagnostic.remedy == "correct the TOML"), "{errors}");
}

#[test]
fn example_file_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../config/node.example.toml");
    if test_support::golden::should_rewrite("LONGSHORE_TEST_BLESS") {
        std::fs::write(path, render_example()).unwrap();
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert_eq!(written, render_example(), "run this test with LONGSHORE_TEST_BLESS=1 to regenerate the file");
}

#[test]
fn three_machine_configs_are_valid() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../config/three-machines");
    let mut peers = Vec::new();
    for region in ["paris", "virginia", "tokyo"] {
        let text = std::fs::read_to_string(format!("{directory}/{region}.toml")).unwrap();
        let config = parse(&text).unwrap().config;
        assert_eq!(config.public_url(), format!("https://{region}.registry.example.com"));
        peers.push(config.peer_address());
    }
    assert_eq!(peers, ["10.1.0.4:7000", "10.2.0.4:7000", "10.3.0.4:7000"]);
}

#[test]
fn example_values_equal_defaults() {
    let example = render_example();
    let settings = example.lines().filter_map(|line| line.strip_prefix('#').filter(|rest| rest.contains(" = ")));
    let uncommented: String = {
        let known = |line: &&str| line.split(' ').next().is_some_and(is_key);
        let wanted: Vec<&str> = settings.filter(known).collect();
        example
            .lines()
            .map(|line| match line.strip_prefix('#').filter(|rest| wanted.contains(rest)) {
                Some(setting) if !setting.contains("unset by default") => format!("{setting}\n"),
                _ => format!("{line}\n"),
            })
            .collect()
    };
    assert!(uncommented.contains("\nprofile = \"auto\"\n"), "{uncommented}");
    assert_eq!(parse(&uncommented).unwrap().config, parse("").unwrap().config);
}

fn is_key(name: &str) -> bool {
    SECTIONS.iter().flat_map(|section| section.keys).any(|key| key.name == name)
}

#[test]
fn every_example_of_an_unset_key_is_accepted() {
    for key in SECTIONS.iter().flat_map(|section| section.keys) {
        if let Preset::Unset(example) = key.preset {
            // These keys require another.
            let with = match key.name {
                "certificate" => "http.key = \"a.key\"\n",
                "record_url" | "scale_url" => "bootstrap.kubernetes_credentials = 'a'\n",
                "key" => "http.certificate = \"a.crt\"\n",
                _ => "",
            };
            let text = format!("{} = {example}\n{with}", key.path);
            assert!(parse(&text).is_ok(), "{text}: {:?}", parse(&text));
        }
    }
}

#[test]
fn reload_applies_reloadable_keys_and_lists_the_rest() {
    let running = "[http]\npulls_max = 5\nlisten = \"127.0.0.1:1\"\n[log]\nlevel = \"warn\"";
    let newer = "[http]\npulls_max = 6\nlisten = \"127.0.0.1:2\"\n\
                 trusted_proxies = [\"10.0.0.0/8\", \"192.0.2.7\"]\n[log]\nlevel = \"warn\"";
    let (mut config, newer) = (parse(running).unwrap().config, parse(newer).unwrap().config);
    let expected =
        ConfigChanges { applied: vec!["http.pulls_max", "http.trusted_proxies"], after_restart: vec!["http.listen"] };
    assert_eq!(config.apply_reloadable(&newer), expected);
    assert_eq!((config.http.pulls_max, config.http.listen.port()), (newer.http.pulls_max, 1));
    assert_eq!(
        config.apply_reloadable(&newer),
        ConfigChanges { applied: Vec::new(), ..expected },
        "pending changes are reported again"
    );
    let known: Vec<String> = SECTIONS.iter().flat_map(|section| section.keys).map(|key| key.path.to_owned()).collect();
    for key in reload::RELOADABLE_KEYS {
        assert!(known.iter().any(|known| known == key), "{key}");
    }
}

#[test]
fn networks_are_a_list_or_separated_by_commas() {
    let read = |text: &str| parse(&format!("[http]\ntrusted_proxies = {text}")).map(|loaded| loaded.config.http);
    let two = read("[\"10.0.0.0/8\", \"::1\"]").unwrap().trusted_proxies;
    assert_eq!(two.0.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.0.0.0/8", "::1/128"]);
    let variable = parse_with("", &[("LONGSHORE_HTTP_TRUSTED_PROXIES", "10.0.0.0/8, ::1")]).unwrap();
    assert_eq!(variable.config.http.trusted_proxies, two);
    for wrong in ["[\"10.0.0.0/33\"]", "[7]", "7", "[\"proxy.example.com\"]"] {
        assert_eq!(read(wrong).unwrap_err().list[0].key, "http.trusted_proxies", "{wrong}");
    }
}

#[test]
fn common_spellings_give_the_same_configuration() {
    for (key, typed, plain) in [
        ("storage.cache_bytes", "'1.5GiB'", "1610612736"),
        ("storage.cache_bytes", "'1024'", "1024"),
        ("http.pulls_max", "'2000'", "2000"),
        ("upload.expiry", "'7days'", "'7d'"),
        ("shutdown.drain_max", "'1m30s'", "'90s'"),
        ("replication.bandwidth", "'10mb/s'", "'10MB/s'"),
        ("replication.bandwidth_hours", "['Sat-Sun None']", "['sat-sun none']"),
        ("raft.profile", "'WAN'", "'wan'"),
        ("log.level", "'INFO, blobs = Warning'", "'info,blobs=warn'"),
    ] {
        assert_eq!(parse(&format!("{key} = {typed}")).unwrap(), parse(&format!("{key} = {plain}")).unwrap());
    }
    assert!(parse_with("", &[("LONGSHORE_LOG_ACCESS", "True")]).unwrap().config.log.access);
    assert!(parse("replication.bandwidth = '100Mb/s'").is_err(), "bits are not read as bytes");
    assert!(parse("replication.bandwidth_hours = ['9999:00-10:00 none']").is_err());
}

#[test]
fn oversized_input_gets_a_short_message() {
    let long = "x".repeat(70_000);
    for (text, cause) in [
        (format!("log.level = '{long}'"), "at most 64 KiB"),
        (format!("storage.data = '{long}'"), "at most 64 KiB"),
        (format!("log.level = '{}'", "\t".repeat(60_000)), "is not accepted here"),
        (format!("log.{long} = 1"), "unknown key"),
        ("= 1\n".repeat(5000), " more"),
    ] {
        let message = parse(&text).unwrap_err().to_string();
        assert!(message.len() < 20_000 && message.contains(cause), "{message:.300}");
    }
    let diagnostic = Diagnostic { location: long.clone(), key: long.clone(), problem: long.clone(), remedy: long };
    assert!(format_diagnostics(&[diagnostic]).len() < 2000);
}

#[test]
fn keys_and_values_are_escaped_in_messages() {
    let directory = tempfile::tempdir().unwrap();
    let text = format!("storage.data = {:?}\nlog.\"a\\u001b\\n\" = 1\ndns.countries = \"b\\u202e\"", directory.path());
    let message = Config::parse("node.toml", &text, &[], false, true).unwrap_err().to_string();
    assert!(message.contains(r"log.a\u{1b}\n") && message.contains(r"b\u{202e}"), "{message:?}");
}

fn keys_of(errors: &[Diagnostic]) -> Vec<&str> {
    errors.iter().map(|diagnostic| diagnostic.key.as_str()).collect()
}

#[test]
fn duration_needs_a_unit() {
    for result in [parse("shutdown.drain_max = 8000"), parse_with("", &[("LONGSHORE_SHUTDOWN_DRAIN_MAX", "8000")])] {
        assert!(result.unwrap_err().list[0].remedy.contains("with a unit"));
    }
}

#[test]
fn format_level_below_the_minimum_is_refused() {
    let read = |level: u32| parse(&format!("raft.format_level_max = {level}"));
    assert_eq!(keys_of(&read(state::FORMAT_LEVEL_MIN - 1).unwrap_err().list), ["raft.format_level_max"]);
    assert!(read(state::FORMAT_LEVEL_MIN).is_ok());
}

#[test]
fn variables_of_other_programs_are_ignored() {
    let others = ["ENDPOINTS", "HOME", "INSECURE", "OIDC_CLIENT_SECRET", "PROFILE", "TEST_SEED", "TOKEN"];
    for name in others {
        assert_eq!(parse_with("", &[(&format!("LONGSHORE_{name}"), "a")]), parse(""), "{name}");
    }
}

#[test]
fn variables_of_kubernetes_services_are_ignored() {
    let links = [
        ("SERVICE_HOST", "10.0.0.1"),
        ("SERVICE_PORT", "80"),
        ("SERVICE_PORT_PEER", "80"),
        ("PORT", "tcp://10.0.0.1:80"),
        ("PORT_80_TCP", "tcp://10.0.0.1:80"),
        ("PORT_80_TCP_ADDR", "10.0.0.1"),
        ("PORT_80_TCP_PORT", "80"),
        ("PORT_80_TCP_PROTO", "tcp"),
    ];
    for service in ["", "_PARIS", "_PEER", "_PEER_1", "_DNS_TCP", "_METRICS_PARIS", "_BACKUP_STORE", "_OPERATOR", "_GC"]
    {
        for (suffix, value) in links {
            let name = format!("LONGSHORE{service}_{suffix}");
            assert_eq!(parse_with("", &[(&name, value)]), parse(""), "{name}");
        }
    }
    for typo in ["LONGSHORE_METRICS_LISTEN_PORT", "LONGSHORE_METRICS_LISEN"] {
        assert_eq!(parse_with("", &[(typo, "80")]).unwrap_err().list[0].location, typo);
    }
}

#[test]
fn member_without_certificates_gets_no_exemption() {
    let data = tempfile::tempdir().unwrap();
    std::fs::write(data.path().join("identity"), "").unwrap();
    let text = format!(
        "[http]\nlisten = '0.0.0.0:5000'\npublic_url = 'http://r.example.com'\n[peer]\ninsecure = true\n\
         [storage]\ndata = {:?}\nreserve_bytes = 0",
        data.path()
    );
    let errors = Config::parse_for("node.toml", &text, &[], false, LoadMode::Start).unwrap_err();
    assert_eq!(keys_of(&errors.list), ["http.listen", "storage.reserve_bytes"]);
}

#[test]
fn redirect_to_a_subdomain_of_the_registry_gets_a_warning() {
    let warnings = |store: &str| {
        let text = format!(
            "http.public_url = 'https://r.example.com'\n\
             [storage]\nbucket_redirect = ['10.0.0.0/8']\nbucket_endpoint = 'https://{store}.example.com:9000'"
        );
        parse(&text).unwrap().warnings.len()
    };
    assert_eq!(["r", "s3.R", "s3", "other"].map(warnings), [1, 1, 0, 0]);
}
