//! The console's pages for policies, accounts, webhooks, the audit log and the trash.

pub(crate) mod visitor;

use serde_json::Value;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Manifest;
use tests::operator::Operator;
use tests::receiver::Receiver;
use tests::registry::Registry;
use tests::{binaries, environment, wait};

use self::visitor::{Visitor, code_after};
use crate::management::management_api::fixture::source_with_image;

const PASSWORD: &str = "correct-horse";
const COMMAND: &str = "Equivalent command";

/// One region that requires a login.
struct Site {
    cluster: Cluster,
    operator: Operator,
    receiver: Receiver,
    /// Has the role `operate`.
    admin: Visitor,
}

impl Site {
    async fn start() -> Site {
        let (cluster, operator, receiver) =
            crate::observability::webhooks::start(1, Options { login: true, ..Options::default() }).await;
        operator.run("role set tests operate").await;
        let admin = Visitor::new(&cluster, cluster.regions[0].login.as_ref().expect("a login"));
        Site { cluster, operator, receiver, admin }
    }

    /// Runs a command line in a shell. Only the password prompt is replaced, because there is no terminal.
    async fn shell(&self, line: &str) {
        let prompts = line.contains(" user add ") || line.contains(" user passwd ");
        let line = if prompts { format!("echo {PASSWORD} | {line} --password-stdin") } else { line.to_owned() };
        let mut shell = std::process::Command::new("/bin/sh");
        environment::isolate(&mut shell)
            .args(["-c", &line])
            .envs(binaries::cli().get_envs().filter_map(|(name, value)| Some((name, value?))))
            .env("PATH", binaries::binaries().cli.parent().expect("a directory"))
            .envs([("LONGSHORE_ENDPOINTS", &self.operator.0), ("WEBHOOK_URL", &self.receiver.url)]);
        let output = tokio::process::Command::from(shell).output().await.expect("a shell");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    async fn add_user(&self, name: &str) -> Visitor {
        self.shell(&format!("cluster-cli user add {name}")).await;
        Visitor::new(&self.cluster, &format!("{name}:{PASSWORD}"))
    }

    async fn push(&self, number: u64, tag: &str) {
        self.cluster.at(0).put_manifest("app", tag, &Manifest::padded_index(number, 100)).await.expect("a push");
    }

    /// Puts the images app:v1 and app:v2 in the trash.
    async fn fill_trash(&self) {
        self.operator.run("policy set app --trash 1d").await;
        for (number, tag) in [(1, "v1"), (2, "v2")] {
            self.push(number, tag).await;
            self.operator.run(&format!("image delete app:{tag} --yes")).await;
        }
    }

    /// The action, target and details of every audit record since the start, newest first.
    async fn changes(&self) -> Vec<String> {
        let log: Value = serde_json::from_str(&self.admin.api("audit?limit=1000").await).expect("JSON");
        let records = log["items"].as_array().expect("records").iter().take_while(|item| item["action"] != "role.set");
        let describe = |item: &Value| format!("{} {} {}", item["action"], item["target"], item["details"]);
        // For a new robot without groups, the CLI sends an empty list and the console sends none.
        let normalize = |text: String| text.replace(&self.receiver.url, "RECEIVER").replace(r#""groups":"","#, "");
        records.map(describe).map(normalize).collect()
    }
}

/// The path of each action, what is entered, and the name that a destructive one asks for.
#[rustfmt::skip]
const ACTIONS: &[(&str, &str, &str)] = &[
    ("admin/policies/new", "prefix=team/&size=1.5GB&tags=9&immutable_tags=!latest *&trash=36h&durability=all", ""),
    ("admin/policies/edit?prefix=team", "retention=rules&keep_last=5&keep_matching=v*&keep_untagged=7d", "team"),
    ("admin/policies/edit?prefix=team", "placement=selected&regions=paris&sparse=true&schema1=true", "team"),
    ("admin/policies/edit?prefix=team", "placement=&retention=&trash=&size=&tags=&immutable_tags=&schema1=", ""),
    ("admin/policies/edit?prefix=*", "trash=7d&gc_grace=2d", ""),
    ("admin/policies/remove?prefix=team", "", "team"),
    ("admin/user/new", "name=web-dev&password=correct-horse&groups=web", ""),
    ("admin/user/edit?name=web-dev", "groups=web, docs", ""),
    ("admin/robot/new", "name=ci&prefix=team&permissions=push&tags=v*", ""),
    ("admin/robot/new", "name=job&login=oidc&issuer=https://ci.example.com&claims=ref=it's $(false) \"x\"", ""),
    ("robot/edit?name=ci", "groups=web", ""),
    ("robot/renew?name=ci", "ttl=12h", "ci"),
    ("admin/group/new", "name=build&members=ci job", ""),
    ("admin/group/edit?name=build", "members=ci", ""),
    ("admin/group/delete?name=build", "", "build"),
    ("grant/new", "grantee=*&prefix=*", "*"),
    ("admin/issuer/approve", "url=https://ci.example.com&prefix=*", ""),
    ("admin/issuer/withdraw?url=https://ci.example.com&prefix=*", "", "*"),
    ("grant/edit?grantee=ci&prefix=team", "permissions=admin&tags=", ""),
    ("grant/revoke?grantee=*&prefix=*", "", "*"),
    ("admin/limit/new", "name=*&requests=120/min&burst=500&bandwidth=1.5GiB/s&observe=on", ""),
    ("admin/limit/edit?name=*", "bandwidth=&manifest_pushes=200/h", ""),
    ("admin/limit/new", "name=ci", ""),
    ("admin/limit/remove?name=*", "", ""),
    ("robot/delete?name=ci", "", "ci"),
    ("admin/user/delete?name=web-dev", "", "web-dev"),
    ("trash/restore?repository=app&reference=v1", "", ""),
    ("trash/purge?repository=app", "", "app"),
    ("admin/webhook/new", "name=ci&url=RECEIVER&kinds=tag-moved&prefix=team&tags=v*&region=paris", ""),
    ("admin/webhook/edit?name=ci", "timeout=5s&skip_backfill=on", ""),
    ("admin/webhook/pause?name=ci", "", ""),
    ("admin/webhook/resume?name=ci", "", ""),
    ("admin/webhook/rotate?name=ci", "", ""),
    ("admin/webhook/rotate?name=ci", "finish=on", "ci"),
    ("admin/webhook/replay?name=ci", "from=1", "ci"),
    ("admin/webhook/discard?name=ci", "", "ci"),
    ("admin/webhook/delete?name=ci", "", "ci"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn printed_commands_have_the_same_effect_as_the_actions() {
    let (clicked, typed) = tokio::join!(Site::start(), Site::start());
    tokio::join!(clicked.fill_trash(), typed.fill_trash());
    for (path, entered, name) in ACTIONS {
        let before = clicked.changes().await;
        let preview = clicked.admin.preview(path, &entered.replace("RECEIVER", &clicked.receiver.url)).await;
        assert_eq!(clicked.changes().await, before, "the dry run of {path} made a change");
        let command = code_after(&preview, COMMAND);
        tokio::join!(clicked.admin.confirm(&preview, name), typed.shell(&command));
        assert_ne!(clicked.changes().await, before, "{path} made no change");
        assert_eq!(clicked.changes().await, typed.changes().await, "{command}");
        let export = "apply --export --json";
        let (by_action, by_command) = tokio::join!(clicked.operator.run(export), typed.operator.run(export));
        assert_eq!(by_action, by_command, "{command}");
    }
    tokio::join!(clicked.cluster.finish(), typed.cluster.finish());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_creates_a_robot_that_can_push() {
    let site = Site::start().await;
    let user = site.add_user("web-dev").await;
    site.operator.run("grant web-dev push web").await;
    let preview = user.preview("account/robot/new", "name=ci&prefix=web/app&permissions=push").await;
    let result = user.confirm(&preview, "").await;
    let (secret, host) = (code_after(&result, "id=\"secret\""), site.cluster.regions[0].http);
    let login = format!("echo {secret} | docker login {host} --username web-dev+ci --password-stdin");
    assert_eq!(code_after(&result, "id=\"login-command\""), login);
    let (robot, manifest) = (Registry::at(format!("web-dev+ci:{secret}@{host}")), Manifest::padded_index(1, 100));
    robot.put_manifest("web/app", "v1", &manifest).await.expect("a push");
    assert!(robot.put_manifest("web/other", "v1", &manifest).await.is_err());
    site.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistakes_in_a_form_are_explained_before_any_change() {
    let site = Site::start().await;
    site.add_user("web-dev").await;
    for (path, entered, explanation) in [
        ("admin/user/new", "name=web-dev&password=another-one", "already exists"),
        ("admin/robot/new", "name=tests", "already exists"),
        ("admin/policies/new", "prefix=*", "already exists"),
        ("admin/policies/new", "prefix=a&size=100", "is not a size"),
        ("admin/policies/new", "prefix=a&placement=selected", "region is selected"),
        ("admin/policies/new", "prefix=a&retention=rules&keep_matching=v*", "incomplete"),
        ("admin/robot/new", "name=ci&prefix=<b>\0", "prefix"),
        ("admin/limit/new", "name=web-dev&requests=50", "such as 50/s"),
        ("grant/new", "grantee=web-dev&prefix= ", "namespace is empty"),
    ] {
        let page = site.admin.preview(path, entered).await;
        assert!(page.contains(explanation) && !page.contains(COMMAND) && !page.contains("<b>"), "{entered}: {page}");
    }
    site.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn view_role_gets_no_buttons() {
    let site = Site::start().await;
    site.fill_trash().await;
    let auditor = site.add_user("auditor").await;
    for command in ["role set auditor view", "group add build tests", &format!("webhook add ci {}", site.receiver.url)]
    {
        site.operator.run(command).await;
    }
    for (path, content) in [
        ("trash", "v2"),
        ("admin/policies", "app"),
        ("admin/people", "auditor"),
        ("admin/people?tab=robots", "tests"),
        ("admin/people?tab=groups", "build"),
        ("admin/people?tab=grants", "push"),
        ("admin/user?name=auditor", "Password"),
        ("robot?name=tests", "push"),
        ("admin/webhooks", "Active"),
        ("admin/webhook?name=ci", "Active"),
    ] {
        for (visitor, has_buttons) in [(&auditor, false), (&site.admin, true)] {
            let page = visitor.open(path).await;
            assert!(page.contains(&format!(">{content}<")), "{path}: {page}");
            assert_eq!(page.contains("class=\"button"), has_buttons, "{path}: {page}");
        }
    }
    site.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listed_delivery_is_sent_again_by_the_action_and_by_its_command() {
    let site = Site::start().await;
    site.operator.run(&format!("webhook add ci {}/ci --kind tag-moved", site.receiver.url)).await;
    site.push(1, "v1").await;
    let await_deliveries = |count: usize| {
        let admin = &site.admin;
        wait::until("the delivery to be listed", WAIT_TIMEOUT, move || async move {
            let page = admin.open("admin/webhook?name=ci").await;
            if page.matches(">Redeliver<").count() >= count { Ok(page) } else { Err(page) }
        })
    };
    let event = code_after(&await_deliveries(1).await, "id=\"attempt-");
    let preview = site.admin.preview(&format!("admin/webhook/redeliver?name=ci&event={event}"), "").await;
    site.admin.confirm(&preview, "").await;
    await_deliveries(2).await;
    site.shell(&code_after(&preview, COMMAND)).await;
    await_deliveries(3).await;
    let received = site.receiver.accepted("/ci");
    assert_eq!(received[0].json()["id"], received[2].json()["id"]);
    site.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_log_lists_matching_records_newest_first() {
    let site = Site::start().await;
    for prefix in ["team/first", "elsewhere", "team/second"] {
        site.operator.run(&format!("policy set {prefix} --quota 1GB")).await;
    }
    let page = site.admin.open("admin/audit?action=policy&target=team").await;
    assert!(page.find("team/second").expect(&page) < page.find("team/first").expect(&page));
    assert!(!page.contains("elsewhere"), "{page}");
    site.cluster.finish().await;
}

/// Like [`ACTIONS`], for other registries.
#[rustfmt::skip]
const REMOTE_ACTIONS: &[(&str, &str, &str)] = &[
    ("upstream/new", "name=hub&SOURCE&allow=app lib/*&size=1.5GB&follow=on", ""),
    ("upstream/edit?name=hub", "ttl=0s&unused=0s&via=paris", ""),
    ("upstream/warm?name=hub", "repository=app&reference=v1", ""),
    ("upstream/remove?name=hub", "keep_images=on", "hub"),
    ("import/new", "name=old&SOURCE&prefix=old&exclude=tmp/*&every=1h&prune=on", ""),
    ("import/edit?name=old", "every=&tags=v*", ""),
    ("import/verify?name=old", "", ""),
    ("import/cutover?name=old", "", ""),
    ("import/finish?name=old", "", "old"),
    ("import/remove?name=old", "", "old"),
    ("mirror/new", "name=copy&SOURCE&prefix=team&deletes=on", ""),
    ("mirror/edit?name=copy", "strip_prefix=on", ""),
    ("mirror/remove?name=copy", "", "copy"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn printed_commands_for_other_registries_have_the_same_effect_as_the_actions() {
    let (clicked, typed, source) = tokio::join!(Site::start(), Site::start(), source_with_image());
    let connection = format!("url={}&plain=on&allow_networks=127.0.0.1", source.url());
    let settled = async |site: &Site, kind: &str| {
        wait::until("the work to end", WAIT_TIMEOUT, async || {
            let page: Value = serde_json::from_str(&site.admin.api(&format!("{kind}s")).await).expect("JSON");
            let item = &page["items"][0];
            let fields = ["remote", "settings", "state", "cutover", "cached_bytes"].map(|name| item[name].clone());
            let is_idle = item["busy"] != true && item["state"] != "syncing";
            is_idle.then_some((fields, item["verification"].is_null())).ok_or(item.to_string())
        })
        .await
    };
    for (path, entered, name) in REMOTE_ACTIONS {
        let kind = path.split('/').next().unwrap();
        let preview = clicked.admin.preview(&format!("admin/{path}"), &entered.replace("SOURCE", &connection)).await;
        let (command, before) = (code_after(&preview, COMMAND), settled(&clicked, kind).await);
        tokio::join!(clicked.admin.confirm(&preview, name), typed.shell(&command));
        let after = settled(&clicked, kind).await;
        assert_ne!(after, before, "{path} made no change");
        assert_eq!(after, settled(&typed, kind).await, "{command}");
    }
    tokio::join!(clicked.cluster.finish(), typed.cluster.finish());
}
