//! Compares the `policy` crate with the state machine, on random policies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use domain::{
    ClusterId, Coordinates, Durability, JoinAttemptId, MemberId, MemberName, RegionName, RequestId, Revision,
    StorageKind,
};
use kv::database::{CommitMode, Database};
use policy::{EffectivePolicy, Policies, PolicySettings, QuotaLimits, RetentionRules};
use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use state::command::{NewNode, Proposal, ProposalSource, RemoteChange};
use state::rows::Upstream;
use state::view::Freshness;
use state::{Batch, Command, FORMAT_LEVEL, TABLE};

use super::model::to_command;
use super::*;

const PREFIXES: &[&str] = &["", "a", "a-b", "a/b", "a/b/c", "a/cache", "a/cache/d"];

fn node(region: &str) -> NewNode {
    NewNode {
        region: RegionName::parse(region).unwrap(),
        member: MemberName::parse(region).unwrap(),
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates::default(),
        public_url: String::new(),
        peer_address: format!("{region}.example.com:1"),
        certificate: Vec::new(),
    }
}

/// Two regions and a cache.
pub(crate) fn new_cluster(database: &Database) -> View {
    let command = Command::Genesis {
        cluster: ClusterId([9; 16]),
        mac_key: [8; 32],
        node: node("paris"),
        durability: Durability::Majority,
        format_level: FORMAT_LEVEL,
        login: false,
    };
    let proposal = Proposal {
        request: RequestId([1; 16]),
        as_of: Revision(0),
        wall_ms: 0,
        actor: "test".to_owned(),
        member: MemberId(1),
        source: ProposalSource::default(),
        command,
    };
    let mut batch = Batch::begin(database).unwrap();
    state::apply::apply(&mut batch, 1, &proposal).unwrap();
    batch.set_last_applied(&[1]).unwrap();
    batch.commit(CommitMode::Visible).unwrap();
    let join = Command::AdmitNode {
        node: node("tokyo"),
        replace: None,
        format_level_max: FORMAT_LEVEL,
        join_attempt: JoinAttemptId([2; 16]),
        witness: false,
        token: None,
    };
    let cache = Upstream { name: "hub".to_owned(), prefix: "a/cache".to_owned(), ..Upstream::default() };
    let view = View::new(database.read().unwrap(), Revision(1), Freshness::Local);
    view.after(&[join, Command::Remote(RemoteChange::SetUpstream(Box::new(cache)))]).unwrap().unwrap()
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

prop_compose! {
    fn any_settings()(
        durability in weighted(0.4, select(words("local majority all 1"))),
        [sparse, schema1, strict_residency, scan] in any::<[Option<bool>; 4]>(),
        immutable_tags in weighted(0.4, subsequence(words("rc* v*"), 0..=2)),
        placement in weighted(0.4, subsequence(words("paris tokyo"), 0..=2)),
        quota in weighted(0.4, select(words("none 1GB"))),
        retention in weighted(0.4, select(words("none last=1 size=1MB"))),
        expire in weighted(0.4, select(words("none a*=1d a*=2d,b=1d"))),
        trash_ms in weighted(0.4, select(vec![0, 5_000])),
    ) -> PolicySettings {
        PolicySettings {
            strict_residency: strict_residency.filter(|_| placement.as_ref().is_some_and(|names| !names.is_empty())),
            quota: quota.map(|text| QuotaLimits::parse(&text).unwrap()),
            retention: retention.map(|text| RetentionRules::parse(&text).unwrap()),
            expire: expire.map(|text| ExpiryRule::parse_list(&[text]).unwrap()),
            durability, sparse, schema1, immutable_tags, placement, trash_ms, scan, gc_grace_ms: None,
        }
    }
}

/// What the state machine applies to a repository.
fn enforced(view: &View, name: &str) -> EffectivePolicy {
    let repository = RepositoryName::parse(name).unwrap();
    let (_, row) = view.policy(&repository).unwrap();
    EffectivePolicy {
        durability: row.durability.to_string(),
        sparse: row.sparse,
        schema1: view.accepts_schema1(name).unwrap(),
        immutable_tags: row.immutable_tags,
        placement: region_names(&view.regions().unwrap(), &view.placement(&repository).unwrap().1),
        strict_residency: view.residency(name).unwrap().1,
        retention: retention::rule_to_api(view.retention(&repository).unwrap().1.retention).into(),
        trash_ms: view.trash_period(name).unwrap().1.unwrap_or(view.deletion_rules(name).unwrap().trash_ms),
        expire: view
            .policy_layers(name)
            .unwrap()
            .into_iter()
            .flat_map(|layer| retention::expiry_to_api(layer.settings.expire))
            .collect(),
        scan: view.scan_setting(name).unwrap().1,
    }
}

/// Plans from the listing that a client gets, and checks the state after each request.
fn run_plan(mut view: View, edits: BTreeMap<&str, Option<PolicySettings>>) -> View {
    let list = |view: &View| Policies::from_listing(&policies(view, None, None).unwrap());
    let current = list(&view);
    let mut wanted = current.clone();
    for (prefix, settings) in edits {
        match settings {
            Some(own) => wanted.replace(prefix, own),
            None => wanted.own.retain(|other, _| other != prefix || other.is_empty()),
        }
    }
    let mut model = current.clone();
    let mut staged = policy::plan_in_stages(&current, &wanted);
    if staged.len().is_multiple_of(2) {
        // The requests of a stage can arrive in any order.
        staged.reverse();
        staged.sort_by_key(|(stage, _)| *stage);
    }
    for (_, request) in staged {
        let command = Command::SetPolicy(to_command(&view, &mut model, &request).unwrap());
        view = view.after(&[command]).unwrap().unwrap();
        for name in PREFIXES.iter().skip(1).chain(&["other"]) {
            assert_eq!(model.effective(name), enforced(&view, name), "{name} after {request:?}");
            // A cache has no trash, whatever it inherits.
            let mut deletion = Setting::DELETION.to_vec();
            deletion.retain(|setting| *setting != Setting::Trash || !policy::is_within(name, "a/cache"));
            for group in [&deletion[..], &[Setting::Placement, Setting::Durability]] {
                let is_mixed =
                    [&current, &wanted].iter().all(|end| model.resolved(name).differs(&end.resolved(name), group));
                assert!(!is_mixed, "{name} mixes old and new {group:?} after {request:?}");
            }
        }
    }
    assert_eq!(policy::plan(&list(&view), &wanted), []);
    view
}

#[test]
fn read_of_one_prefix_equals_the_full_read_without_unrelated_policies() {
    let database = Database::in_memory(&[TABLE]).unwrap();
    let settings = PolicySettings { schema1: Some(true), sparse: Some(true), ..Default::default() };
    let edits = ["a", "a-b", "a/b", "a/b/c", "a/bc"].map(|prefix| (prefix, Some(settings.clone())));
    let view = run_plan(new_cluster(&database), edits.into());
    let all = read(&view, &[""]).unwrap();
    let related = read(&view, &["a/b"]).unwrap();
    assert_eq!(all.own.len(), 6);
    assert_eq!(Vec::from_iter(related.own.keys()), ["", "a", "a/b", "a/b/c"]);
    for (prefix, own) in &related.own {
        assert!(!own.differs(&all.own[prefix], &Setting::ALL), "{prefix}");
        assert_eq!(related.effective(prefix), all.effective(prefix));
    }
}

/// A cluster with a policy on each of `p0000`, `p0001` and so on, and a team policy under each. The counter has the
/// number of rows that the view has read.
pub(crate) fn with_many_policies(count: usize) -> (View, Arc<AtomicUsize>) {
    let rows = Arc::new(AtomicUsize::new(0));
    let shared = Arc::clone(&rows);
    let database = Database::in_memory(&[TABLE]).unwrap().with_progress_hook(move || {
        shared.fetch_add(1, Ordering::Relaxed);
    });
    let mut commands = Vec::new();
    for prefix in (0..count).map(|number| format!("p{number:04}")) {
        let settings = TeamSettings { immutable_tags: words("v*"), ..TeamSettings::default() };
        commands.push(team::to_command(&format!("{prefix}/team"), settings));
        commands.push(Command::SetPolicy(SetPolicy {
            prefix,
            placement: Some(Placement::Everywhere),
            quota: Some(state::rows::Quota { tags: Some(9), ..Default::default() }),
            retention: Some(state::rows::Retention { last: Some(3), ..Default::default() }),
            ..SetPolicy::default()
        }));
    }
    let view = new_cluster(&database).after(&commands).unwrap().unwrap();
    rows.store(0, Ordering::Relaxed);
    (view, rows)
}

#[test]
fn page_of_policies_reads_only_its_own_rows() {
    let [few, many] = [PAGE_ITEMS + 10, PAGE_ITEMS + 110].map(|count| {
        let (view, rows) = with_many_policies(count);
        let page = policies(&view, None, Some("p0001")).unwrap();
        assert_eq!((page.policies.len(), page.teams.len()), (PAGE_ITEMS / 2, PAGE_ITEMS / 2));
        assert_eq!((page.next.as_str(), page.policies[0].quotas.len()), ("p0201", 1));
        rows.load(Ordering::Relaxed)
    });
    assert!(many < few + 50, "{few} rows grew to {many}; a single scan would add 100");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    #[ignore = "runs by area"]
    fn plans_reach_their_goal_in_the_state_machine_without_mixing_rules(
        rounds in vec(vec((select(PREFIXES), weighted(0.75, any_settings())), 1..6), 3),
    ) {
        let database = Database::in_memory(&[TABLE]).unwrap();
        rounds.into_iter().map(BTreeMap::from_iter).fold(new_cluster(&database), run_plan);
    }
}
