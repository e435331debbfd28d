//! A property test: whatever a cluster can store, its export applies to it without a change.

use std::collections::BTreeMap;

use domain::event::{Format, Kind};
use domain::rate_limit::{BANDWIDTH_MAX, BANDWIDTH_MIN, BURST_MAX, PER_HOUR_MAX, Rate, RateLimit};
use domain::text::{escape_json, escape_lines};
use policy::{PolicySettings, QuotaLimits, RetentionRules};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::{ProptestConfig, Strategy, any, prop_assert, prop_compose, proptest};
use proptest::sample::select;
use proto::admin::{
    Actions, GateSettings, MirrorSettings, MirrorStatus, NewScanException, Principal, RemoteSummary,
    ScanDatabaseSettings, SignerTrust, UpstreamSettings, UpstreamStatus, WebhookSettings,
};

use super::{cluster, parse};
use crate::commands::policies::apply::export;
use crate::commands::policies::apply::kinds::grants::{self, Grant};
use crate::commands::policies::apply::kinds::mirrors::{self, Mirror};
use crate::commands::policies::apply::kinds::robots::{self, Robot};
use crate::commands::policies::apply::kinds::upstreams::{self, Upstream};
use crate::commands::policies::apply::kinds::webhooks::{self, Webhook};
use crate::commands::policies::apply::kinds::{
    KINDS, Settings, Snapshot, gates, groups, limits, roles, scan_database, scan_exceptions, signers,
};
use crate::commands::policies::apply::plan::plan;

const USERS: &[&str] = &["dev", "robot$a+ci", "org+bot", "org/bot", r"CORP\it's", "équipe", "#1", "[a]=b", "true"];
/// Grantees that are not users.
const OTHERS: &[&str] = &["*", "@g", "@empty", "typo", "a/ci", "net:10.0.0.0/8", "net:2001:db8::/32"];
const PREFIXES: &[&str] = &["", "a", "a/b", "0", "none"];
const GLOBS: &[&str] = &["v*", "*", "?.?", "none", "1.0", "a,b", "\"a\"", "it's", "!x*"];
/// With regions that have left or are leaving.
const REGIONS: &[&str] = &["paris", "tokyo", "oslo", "everywhere", "(gone)"];
const TEXTS: &[&str] = &[" a ", "a\nb\r", "\"'''\\", "a=b,c", "\0\u{1b}\u{7f}", "\u{202e}\u{feff}", "東😀", "```"];

/// With the globs of the tags that they cover.
type Permissions = (Actions, Vec<String>);

fn one_of(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
    select(choices).prop_map(str::to_owned)
}

fn some_of(choices: &'static [&'static str]) -> impl Strategy<Value = Vec<String>> {
    vec(one_of(choices), 0..3)
}

/// Of every magnitude, including 0.
fn number() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..=64_u32).prop_map(|(bits, shift)| bits.checked_shr(shift).unwrap_or(0))
}

fn positive() -> impl Strategy<Value = Option<u64>> {
    option::of(number().prop_map(|value| value.max(1)))
}

fn retention() -> impl Strategy<Value = RetentionRules> {
    (option::of(1..=1000_u32), positive(), positive(), some_of(GLOBS), positive(), positive()).prop_map(
        |(last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes)| {
            let rules = RetentionRules { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes };
            // A listing of policies leaves out globs that have no effect.
            if rules.check().is_ok() { rules } else { RetentionRules { matching: Vec::new(), ..rules } }
        },
    )
}

fn policy_settings() -> impl Strategy<Value = PolicySettings> {
    let quota = (option::of(number()), option::of(number())).prop_map(|(bytes, tags)| QuotaLimits {
        bytes,
        tags,
        ..QuotaLimits::default()
    });
    let storage = (option::of(one_of(&["local", "all", "7"])), option::of(some_of(REGIONS)), any::<Option<bool>>());
    let expire = btree_map(one_of(&["pr-*", "1", "a.?"]), number(), 0..3).prop_map(|ages| {
        Vec::from_iter(ages.into_iter().map(|(pattern, age_ms)| policy::ExpiryRule { pattern, age_ms: age_ms.max(1) }))
    });
    let deletion = (option::of(retention()), option::of(some_of(GLOBS)), option::of(number()), option::of(expire));
    (storage, deletion, option::of(quota), any::<Option<bool>>()).prop_map(|(storage, deletion, quota, sparse)| {
        let (durability, placement, strict_residency) = storage;
        let (retention, immutable_tags, trash_ms, expire) = deletion;
        PolicySettings {
            durability,
            placement,
            strict_residency,
            retention,
            expire,
            immutable_tags,
            trash_ms,
            quota,
            sparse,
            ..PolicySettings::default()
        }
    })
}

fn robot() -> impl Strategy<Value = Principal> {
    let identity = (option::of(one_of(TEXTS)), btree_map(one_of(TEXTS), one_of(TEXTS), 0..3));
    (option::of(identity), option::of(number())).prop_map(|(identity, left_ms)| {
        let issuer = if identity.is_some() { "https://ci.example.com/" } else { "" }.to_owned();
        let (audience, claims) = identity.unwrap_or_default();
        let audience = audience.unwrap_or_default();
        Principal { issuer, audience, claims, left_ms, ..Principal::default() }
    })
}

fn grant() -> impl Strategy<Value = Permissions> {
    (any::<[bool; 5]>(), some_of(GLOBS)).prop_map(|([push, delete, admin, scan, bypass], tags)| {
        (
            Actions {
                pull: !push && !delete || scan || bypass,
                push,
                delete,
                admin,
                scan,
                bypass,
                report: scan && bypass,
            },
            tags,
        )
    })
}

fn webhook() -> impl Strategy<Value = proto::admin::Webhook> {
    let filter = (vec(select(Kind::ALL), 0..3), one_of(PREFIXES), some_of(GLOBS), option::of(one_of(REGIONS)));
    (select(Format::ALL), filter, number(), any::<u32>(), number()).prop_map(
        |(format, (kinds, prefix, tags, region), timeout_ms, threshold, backoff_ms)| {
            let settings = WebhookSettings {
                format: format.name().to_owned(),
                kinds: kinds.iter().map(|kind| kind.name().to_owned()).collect(),
                prefix,
                tags,
                region: region.unwrap_or_default(),
                timeout_ms,
                threshold,
                backoff_ms,
                skip_backfill: threshold.is_multiple_of(2),
            };
            let receiver = "https://example.com".to_owned();
            proto::admin::Webhook { receiver, settings: Some(settings), ..Default::default() }
        },
    )
}

fn limit() -> impl Strategy<Value = RateLimit> {
    let requests = option::of((1..=PER_HOUR_MAX, option::of(1..=BURST_MAX)));
    (requests, option::of(BANDWIDTH_MIN..=BANDWIDTH_MAX)).prop_map(|(requests, bandwidth)| RateLimit {
        requests: requests.map(|(per_hour, _)| Rate { per_hour }),
        burst: requests.and_then(|(_, burst)| burst),
        bandwidth,
        ..RateLimit::default()
    })
}

fn remote() -> impl Strategy<Value = Option<RemoteSummary>> {
    let networks = some_of(&["10.0.0.0/8", "192.0.2.7/32", "2001:db8::/32"]);
    (option::of(one_of(TEXTS)), option::of(one_of(TEXTS)), networks, vec(1..=65_535_u32, 0..3), any::<bool>()).prop_map(
        |(username, realm, allow_networks, allow_ports, plain)| {
            Some(RemoteSummary {
                url: "https://registry.example.com:5000/team".to_owned(),
                username: username.unwrap_or_default(),
                realm: realm.unwrap_or_default(),
                credential_helper: String::new(),
                allow_networks,
                allow_ports,
                plain,
            })
        },
    )
}

fn upstream() -> impl Strategy<Value = UpstreamStatus> {
    let limits = (number(), number(), positive(), option::of(number()));
    (remote(), some_of(GLOBS), option::of(one_of(REGIONS)), one_of(&["keep", "follow"]), limits).prop_map(
        |(remote, allow, via, gone, (ttl_ms, unused_ms, size_bytes, reserve))| {
            let settings = UpstreamSettings {
                prefix: "cache/hub".to_owned(),
                via: via.unwrap_or_default(),
                allow,
                ttl_ms: Some(ttl_ms),
                negative_ttl_ms: Some(0),
                timeout_ms: Some(101),
                gone,
                size_bytes,
                unused_ms: Some(unused_ms),
                reserve,
                ..UpstreamSettings::default()
            };
            let name = "hub:5000".to_owned();
            UpstreamStatus { name, remote, settings: Some(settings), ..UpstreamStatus::default() }
        },
    )
}

fn mirror() -> impl Strategy<Value = MirrorStatus> {
    (remote(), one_of(PREFIXES), option::of(one_of(REGIONS)), any::<[bool; 2]>()).prop_map(
        |(remote, prefix, via, [deletes, strip_prefix])| {
            let settings = MirrorSettings { prefix, deletes, strip_prefix, via: via.unwrap_or_default() };
            MirrorStatus { remote, settings: Some(settings), ..MirrorStatus::default() }
        },
    )
}

fn gate() -> impl Strategy<Value = GateSettings> {
    let requirements = (some_of(&["key", "keyless", "removed"]), one_of(&["critical", "unknown"]));
    (some_of(GLOBS), requirements, any::<[bool; 5]>()).prop_map(|(tags, (signed_by, deny), flags)| {
        let [fixable, allow_unscanned, allow_artifacts, pulls, observe] = flags;
        let pulls = pulls || tags.is_empty();
        GateSettings { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe }
    })
}

fn exception() -> impl Strategy<Value = NewScanException> {
    let names = (one_of(&["CVE-2099-1", "GHSA-ab12", "SU-2099:1"]), one_of(PREFIXES), one_of(&["", "@a/b c"]));
    (names, any::<bool>(), one_of(TEXTS), 0..1_u64 << 42).prop_map(|(names, is_pinned, reason, expires_at_ms)| {
        let (advisory, prefix, package) = names;
        let scope = if is_pinned { format!("a/b@sha256:{}", "0".repeat(64)) } else { prefix };
        NewScanException { advisory, scope, package, reason, ttl_ms: 0, expires_at_ms }
    })
}

fn add_signers_and_database(settings: &mut Settings) {
    let key = "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n".to_owned();
    let keyless = SignerTrust {
        key: String::new(),
        issuer: "https://ci.test".to_owned(),
        identity: "*@example.com".to_owned(),
        trusted_root: "{\n\t\"tlogs\": []\n}".to_owned(),
    };
    for (name, trust) in [("key", SignerTrust { key, ..SignerTrust::default() }), ("keyless", keyless)] {
        settings.signers.insert(signers::SECTION.id(name), signers::stored(trust));
    }
    let database = ScanDatabaseSettings { artifact: "db:2".to_owned(), java: "java:1".to_owned(), max_age_ms: 1001 };
    settings.scan_database.insert(scan_database::SECTION.id(""), database);
}

/// What the nodes of a cluster report.
#[derive(Debug)]
struct Stored {
    policies: BTreeMap<String, PolicySettings>,
    robot: Principal,
    members: Vec<String>,
    grants: Vec<(String, String, Permissions)>,
    limit: RateLimit,
    webhook: proto::admin::Webhook,
    upstream: UpstreamStatus,
    mirror: MirrorStatus,
    gates: BTreeMap<String, GateSettings>,
    exceptions: Vec<NewScanException>,
}

prop_compose! {
    fn stored()(
        policies in btree_map(one_of(&PREFIXES[1..]), policy_settings(), 0..3),
        robot in robot(),
        members in vec(one_of(USERS), 1..4),
        grants in vec((one_of(USERS).boxed().prop_union(one_of(OTHERS).boxed()), one_of(PREFIXES), grant()), 0..4),
        limit in limit(),
        webhook in webhook(),
        upstream in upstream(),
        mirror in mirror(),
        (gates, exceptions) in (btree_map(one_of(PREFIXES), gate(), 0..3), vec(exception(), 0..3)),
    ) -> Stored {
        Stored { policies, robot, members, grants, limit, webhook, upstream, mirror, gates, exceptions }
    }
}

fn snapshot(stored: Stored) -> Snapshot {
    let mut snapshot = cluster("policy = []");
    let settings = &mut snapshot.settings;
    for (prefix, own) in stored.policies {
        settings.policies.replace(&prefix, own);
    }
    settings.users = USERS.iter().map(|name| (*name).to_owned()).collect();
    for name in ["ci", "system", "dev+ci", "a/ci"] {
        settings.robots.insert(robots::SECTION.id(name), Robot::stored(stored.robot.clone()));
    }
    for name in stored.members.iter().map(String::as_str).chain(["ci", "@g"]) {
        settings.roles.insert(roles::SECTION.id(name), "view".to_owned());
    }
    let members = stored.members.into_iter().chain(["dev+ci".to_owned()]).collect();
    settings.groups.insert(groups::SECTION.id("g"), members);
    for (grantee, prefix, (actions, tags)) in stored.grants {
        settings.grants.insert(grants::SECTION.id(&grantee).with_prefix(&prefix), Grant::stored(actions, tags));
    }
    for subject in ["*", "anonymous", "@g", "équipe", "a/deleted"] {
        settings.limits.insert(limits::SECTION.id(subject), stored.limit);
    }
    settings.webhooks.insert(webhooks::SECTION.id("ops/audit"), Webhook::stored(stored.webhook));
    settings.upstreams.insert(upstreams::SECTION.id("hub:5000"), Upstream::stored(stored.upstream));
    settings.mirrors.insert(mirrors::SECTION.id("backup"), Mirror::stored(stored.mirror));
    add_signers_and_database(settings);
    settings.gates.extend(stored.gates.into_iter().map(|(prefix, gate)| (gates::SECTION.id(&prefix), gate)));
    settings.scan_exceptions.extend(stored.exceptions.into_iter().map(|it| (scan_exceptions::id(&it), it)));
    // Half of the exceptions have expired.
    snapshot.now_ms = 1 << 41;
    snapshot
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn whatever_is_stored_is_exported_and_applied_without_a_change(reported in stored()) {
        let current = snapshot(reported);
        let toml = export::to_toml(&current.settings);
        let json = serde_json::to_string(&export::to_json(&current.settings)).unwrap();
        // As the command prints them.
        for text in [escape_lines(&toml), escape_json(&json)] {
            let file = parse(&text).unwrap_or_else(|problems| panic!("{problems:?} in {text}"));
            let planned = plan(&file, &current, true);
            prop_assert!(planned.changes.is_empty() && planned.steps.is_empty(), "{:?}", planned.changes);
            prop_assert!(planned.problems.is_empty(), "{:?}", planned.problems);
            // The role `view` cannot ask for a comparison.
            prop_assert!(KINDS.iter().all(|(_, kind)| kind.comparisons(&file.settings, &current.settings).is_empty()));
        }
    }
}
