//! Tests of the file format and the planner.

mod accounts;
mod remotes;
mod round_trip;
mod supply_chain;
mod waves;

use credentials::Federation;
use proto::admin::{CheckSettingResponse, Principal, SetPolicyRequest};

use super::document::Problem;
use super::file::{self, SettingsFile};
use super::kinds::Snapshot;
use super::kinds::robots::Robot;
use super::plan::{Plan, has_drift, plan, take_over};
use super::resource::ResourceId;
use super::steps::Request;
use super::values::Environment;
use super::{diff, export};

const EXAMPLE: &str = include_str!("../../../../../config/settings.example.toml");
const SECRET: &str = "s3cret-0123456789abcdef0123456789abcdef";

fn parse(text: &str) -> Result<SettingsFile, Vec<Problem>> {
    let variable = |name: &str| match name {
        "DEPLOY_AUTHORIZATION" | "BACKUP_PASSWORD" => Some("Bearer s3cret".to_owned()),
        "DEPLOY_SECRET" => Some(SECRET.to_owned()),
        _ => None,
    };
    let read_file = |name: &str| match name {
        "deploy.txt" => Ok(format!("{SECRET}\r\n")),
        _ => Err("no such file".to_owned()),
    };
    file::parse(text, &Environment { variable: &variable, read_file: &read_file })
}

fn problem_lines(text: &str) -> Vec<usize> {
    itertools::sorted(parse(text).err().unwrap().iter().map(|problem| problem.line)).collect()
}

/// A cluster of three regions to which `text` was applied.
fn cluster(text: &str) -> Snapshot {
    let regions = ["paris", "tokyo", "virginia"].map(|name| (name.to_owned(), name.to_owned())).into();
    let mut cluster = Snapshot { regions, ..Snapshot::default() };
    for text in ["policy = [{ prefix = '', durability = 'majority', gc_grace = '1d' }]", text] {
        let applied = plan(&parse(text).unwrap(), &cluster, false);
        cluster.settings = applied.target;
        for step in applied.steps {
            if let Request::Principal(request) = step.request {
                let mut account = Principal { left_ms: request.ttl_ms, ..Principal::default() };
                if let Some(Federation { issuer, audience, claims }) = Federation::decode(&request.kept) {
                    account = Principal { issuer, audience, claims, ..account };
                }
                cluster.settings.robots.insert(step.id, Robot::stored(account));
            }
        }
    }
    cluster
}

/// Records that a node found the secret `key` of a resource to differ.
fn with_changed_secret(mut cluster: Snapshot, id: ResourceId, key: &str) -> Snapshot {
    let found = CheckSettingResponse { changed_secrets: vec![key.to_owned()], ..Default::default() };
    cluster.comparisons.insert(id, found);
    cluster
}

fn step_names(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| format!("{} {}", step.id.section, step.id.name)).collect()
}

fn plan_between(before: &str, after: &str, prune: bool) -> Plan {
    plan(&parse(after).unwrap(), &cluster(before), prune)
}

fn requests(before: &str, after: &str) -> Vec<Request> {
    plan_between(before, after, true).steps.into_iter().map(|step| step.request).collect()
}

fn policy_requests<const N: usize>(before: &str, after: &str) -> [SetPolicyRequest; N] {
    let policy = |request| if let Request::Policy(policy) = request { Some(policy) } else { None };
    requests(before, after).into_iter().filter_map(policy).collect::<Vec<_>>().try_into().unwrap()
}

#[test]
fn exports_plan_no_change() {
    let settings = cluster(EXAMPLE).settings;
    for text in [export::to_toml(&settings), serde_json::to_string(&export::to_json(&settings)).unwrap()] {
        assert_eq!(diff::render_changes(&plan_between(EXAMPLE, &text, true), false), "", "{text}");
    }
}

#[test]
fn spelling_and_order_are_not_changes() {
    let before = "policy = [{ prefix = 'a', quota = '1GB,tags=1000', trash = '1d', immutable_tags = ['a', 'b'] }]";
    let after = "[[policy]]\r\nprefix = 'a'\r\nquota = { tags = 1_000.0, size = '1000 MB' }\r\ntrash = '24h'\r\n\
                 immutable_tags = ['b', 'a']";
    assert!(plan_between(before, after, true).changes.is_empty());
}

#[test]
fn file_is_read_as_editors_leave_it() {
    let json = serde_json::to_string_pretty(&export::to_json(&cluster(EXAMPLE).settings)).unwrap();
    for text in [
        EXAMPLE.replace('\n', "\r\n"),
        EXAMPLE.replace('\n', "  \n"),
        EXAMPLE.replace("\"view\"", "\" View \"").replace("burst = 500", "burst = '500.0'"),
        json.replace('\n', "\r\n"),
    ] {
        assert_eq!(diff::render_changes(&plan_between(EXAMPLE, &text, true), false), "", "{text}");
    }
    assert_eq!(problem_lines("[[policy]]\r\nprefix = 'a'\r\ntrash = 7\r\n"), [3]);
}

#[test]
fn report_names_each_resource_by_the_keys_of_its_entry() {
    let file = "grant = [{ grantee = 'ci', prefix = 'a', permissions = 'pull' }]\npolicy = [{ prefix = 'a' }]";
    let changes = serde_json::to_value(plan_between("policy = []", file, false).changes).unwrap();
    let created = serde_json::json!({
        "action": "create", "kind": "policy", "prefix": "a", "fields": [], "status": "not_applied",
    });
    assert_eq!(changes[0], created);
    assert_eq!([&changes[1]["kind"], &changes[1]["grantee"], &changes[1]["prefix"]], ["grant", "ci", "a"]);
}

#[test]
fn file_without_robots_roles_or_remotes_does_not_report_them() {
    let plan = plan_between(EXAMPLE, "grant = []", true);
    let mut sections = Vec::from_iter(plan.unmanaged.iter().map(|id| id.section));
    sections.dedup();
    assert_eq!(sections, ["policy", "group", "webhook", "limit"]);
}

#[test]
fn every_problem_names_its_line() {
    let toml = "[[policy]]\nprefix = 'a'\ntrash = 7\nqouta = '1GB'\n[[policy]]\nprefix = 'a'\n[[group]]\nname = 'g'";
    assert_eq!(problem_lines(toml), [3, 4, 5, 7]);
    let json = "{\"policy\": [\n{\"prefix\": \"a\",\n\"placement\": [],\n\"prefix\": \"b\"}]}";
    assert_eq!(problem_lines(json), [3, 4]);
    assert_eq!([problem_lines("\n[[policy]\n"), problem_lines("{\n,}")], [[2], [2]]);
}

#[test]
fn syntax_error_names_a_cause_that_is_hard_to_see() {
    for (text, cause) in [
        ("policy\u{a0}= []", "no-break space"),
        ("```toml\npolicy = []\n```", "code fence"),
        ("[[policy]]\rprefix = 'a'\r", "CR alone"),
        ("policy = []\n\u{feff}[[grant]]", "byte order mark"),
        ("// settings\n{}", "JSON has no comments"),
        ("[[policy]]\nprefix = “a”", "curly quotes"),
        ("group = [{ name = 'g', members = 'e\u{301}quipe' }]", "NFC"),
    ] {
        assert!(parse(text).err().unwrap()[0].message.contains(cause), "{text}");
    }
}

#[test]
fn empty_file_is_refused() {
    assert_eq!(["", "# nothing", "{}"].map(problem_lines), [[1], [1], [1]]);
}

#[test]
fn secret_in_the_file_is_refused_without_being_repeated() {
    for keys in [
        "url = 'https://example.com/?token=s3cret'",
        "url = 'https://ci:s3cret@example.com/'",
        "url_env = 'https://example.com/s3cret'",
        "url = 'https://example.com/s3cret",
        "url = 'https://example.com'\nheaders = ['Authorization: s3cret']",
        "url = 'https://example.com'\nheaders_env = { Authorization = 'Bearer s3cret' }",
    ] {
        let problems = parse(&format!("[[webhook]]\nname = 'ci'\n{keys}")).err().unwrap();
        assert!(!format!("{problems:?}").contains("s3cret"), "{problems:?}");
    }
}

#[test]
fn inline_login_is_refused_without_being_repeated() {
    for entry in [
        "[[robot]]\nname = 'ci'\nsecret = 's3cret'",
        "[[robot]]\nname = 'ci'\nsecret_env = 'BACKUP_PASSWORD'",
        "[[robot]]\nname = 'ci'\nsecret_file = 's3cret'",
        "[[upstream]]\nname = 'hub'\nusername = 'ci'\npassword = 's3cret'",
        "[[upstream]]\nname = 'hub'\nusername = 'ci'\npassword_env = 's3cret'",
        "[[upstream]]\nname = 'hub'\nusername = 'ci:s3cret'",
        "[[mirror]]\nprefix = 'a'\nurl = 'https://ci:s3cret@example.com'",
    ] {
        let problems = parse(entry).err().unwrap();
        assert!(!format!("{problems:?}").contains("s3cret"), "{problems:?}");
    }
}

#[test]
fn plan_and_export_show_no_secret() {
    let plan = plan_between("policy = []", EXAMPLE, false);
    assert!(plan.problems.is_empty(), "{:?}", plan.problems);
    let printed =
        [diff::render_changes(&plan, false), serde_json::to_string(&plan).unwrap(), export::to_toml(&plan.target)];
    assert!(printed.iter().all(|text| !text.contains("s3cret") && !text.contains("sha256")), "{printed:?}");
}

#[test]
fn diff_shows_only_what_differs() {
    let before = "policy = [{ prefix = 'a', trash = '1d' }]\ngroup = [{ name = 'g', members = ['ci', 'old'] }]";
    let after = "policy = [{ prefix = 'a', trash = '2d' }]\ngroup = [{ name = 'g', members = ['ci', 'new'] }]";
    let expected = r#"~ update policy "a"
    - trash = "1d"
    + trash = "2d"

~ update group "g"
    - account "old"
    + account "new"

"#;
    assert_eq!(diff::render_changes(&plan_between(before, after, false), false), expected);
}

#[test]
fn prune_affects_only_the_kinds_in_the_file() {
    let plan = plan_between(EXAMPLE, "grant = []", true);
    assert_eq!(Vec::from_iter(plan.changes.iter().map(|change| change.id.section)), ["grant", "grant"]);
}

#[test]
fn prune_keeps_the_default_policy_and_grants_to_users_robots() {
    let before = "grant = [{ grantee = 'payments-dev+ci', prefix = 'a', permissions = 'pull' }]";
    assert!(plan_between(before, "grant = []\npolicy = []", true).changes.is_empty());
}

#[test]
fn prune_revokes_grants_to_an_imported_user_named_like_a_robot() {
    let mut before = cluster("grant = [{ grantee = 'org+robot', prefix = 'a', permissions = 'pull' }]");
    before.settings.users.insert("org+robot".to_owned());
    assert_eq!(plan(&parse("grant = []").unwrap(), &before, true).changes.len(), 1);
}

#[test]
fn child_is_exempted_before_its_parent_gets_a_retention_rule() {
    let after = "policy = [{ prefix = 'a', retention = 'last=1' }, { prefix = 'a/b', retention = 'none' }]";
    assert_eq!(policy_requests("policy = []", after).map(|request| request.prefix), ["a/b", "a"]);
}

#[test]
fn parent_loses_its_retention_rule_before_a_child_inherits() {
    let before = "policy = [{ prefix = 'a', retention = 'last=1' }, { prefix = 'a/b', retention = 'none' }]";
    for after in ["policy = []", "policy = [{ prefix = 'a' }, { prefix = 'a/b' }]"] {
        assert_eq!(policy_requests(before, after).map(|request| request.prefix), ["a", "a/b"]);
    }
}

#[test]
fn durability_and_placement_change_in_one_request() {
    let wide = "policy = [{ prefix = 'a', durability = 3 }]";
    let narrow = "policy = [{ prefix = 'a', durability = 1, placement = 'paris' }]";
    assert_eq!(policy_requests(wide, narrow).map(|request| request.durability.is_some()), [true]);
    assert_eq!(policy_requests(narrow, wide).map(|request| request.durability.is_some()), [true]);
}

#[test]
fn members_leave_before_grants_change_and_join_afterwards() {
    let after = "group = [{ name = 'g', members = 'new' }]\n\
                 grant = [{ grantee = '@g', prefix = '', permissions = 'all' }]";
    let requests = requests("group = [{ name = 'g', members = 'old' }]", after);
    let [Request::Group(first), Request::Grant(_), Request::Group(last)] = &requests[..] else {
        panic!("{requests:?}")
    };
    assert!(first.remove == ["old"] && last.add == ["new"]);
}

#[test]
fn placement_that_a_child_cannot_inherit_is_a_problem() {
    let cluster = cluster("policy = [{ prefix = 'a/b', durability = 2 }]");
    let file = parse("policy = [{ prefix = 'a', placement = 'paris' }]").unwrap();
    let problems = plan(&file, &cluster, false).problems;
    assert!(problems[0].message.starts_with("policy \"a/b\": durability is 2"), "{problems:?}");
}

#[test]
fn new_policy_sends_no_inherited_value() {
    let [request] = policy_requests("policy = []", "policy = [{ prefix = 'a' }]");
    assert_eq!(request, SetPolicyRequest { prefix: "a".to_owned(), ..Default::default() });
}

#[test]
fn copy_of_the_parents_value_is_released_but_is_no_drift() {
    for (value, is_drift) in [("majority", false), ("local", true)] {
        let before = format!("policy = [{{ prefix = 'a', durability = '{value}' }}]");
        let plan = plan_between(&before, "policy = [{ prefix = 'a' }]", false);
        assert_eq!((plan.changes.len(), has_drift(&plan, &cluster(&before).settings)), (1, is_drift));
    }
}

#[test]
fn limit_is_compared_by_value_and_replaced_as_a_whole() {
    let before = "limit = [{ subject = '@ci', requests = '120/min', bandwidth = '1000kB/s' }]";
    let after = "limit = [{ subject = '@ci', requests = '2/s', burst = 5 }]";
    let expected = "~ update limit for \"@ci\"\n    + burst = 5\n    - bandwidth = \"1MB/s\"\n\n";
    assert_eq!(diff::render_changes(&plan_between(before, after, false), false), expected);
}

#[test]
fn exemption_from_limits_must_be_explicit_and_survives_an_export() {
    for keys in ["", "unlimited = false", "unlimited = true\nrequests = '5/s'"] {
        assert_eq!(problem_lines(&format!("[[limit]]\nsubject = 'ci'\n{keys}")), [1], "{keys}");
    }
    let exempt = "limit = [{ subject = 'ci', unlimited = true }]";
    assert!(plan_between(exempt, &export::to_toml(&cluster(exempt).settings), true).changes.is_empty());
}

#[test]
fn what_a_team_added_is_listed_and_is_drift_only_with_take_over() {
    let own = "{ grantee = 'ada', prefix = 'team', permissions = 'admin' }";
    let mut cluster = cluster(&format!("grant = [{own}, {{ grantee = '*', prefix = 'team', permissions = 'pull' }}]"));
    let public = super::kinds::grants::SECTION.id("*").with_prefix("team");
    let team_policy = super::kinds::policies::SECTION.id("team");
    cluster.settings.foreign.insert(public.clone());
    cluster.settings.changed_by_others.insert(public.clone());
    cluster.settings.team_only.insert(team_policy.clone());
    let file = parse(&format!("grant = [{own}]")).unwrap();

    let checked = plan(&file, &cluster, true);
    assert_eq!(checked.managed_by_others, [public.clone(), team_policy.clone()]);
    let summary = diff::render_summary(&checked);
    assert!(summary.contains(&public.to_string()) && !summary.contains("matches"), "{summary}");
    assert!(!has_drift(&checked, &cluster.settings));

    take_over(&mut cluster.settings, &file);
    assert!(!has_drift(&plan(&file, &cluster, false), &cluster.settings));
    let checked = plan(&file, &cluster, true);
    assert!(has_drift(&checked, &cluster.settings));
    assert_eq!(checked.managed_by_others, [team_policy]);
    assert!(!diff::render_summary(&checked).contains("--take-over"));
}
