//! The console's pages for policies, accounts, webhooks, the audit log and the trash.

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::console::{Visitor, code_after};
use tests::image::Manifest;
use tests::operator::Operator;
use tests::receiver::Receiver;
use tests::registry::Registry;
use tests::{binaries, environment, wait};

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
        let prompts = line.contains(" user create ") || line.contains(" user passwd ");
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
        self.shell(&format!("cluster-cli user create {name}")).await;
        Visitor::new(&self.cluster, &format!("{name}:{PASSWORD}"))
    }

    async fn push(&self, number: u64, tag: &str) {
        self.cluster.at(0).put_manifest("app", tag, &Manifest::padded_index(number, 100)).await.expect("a push");
    }

    /// Puts the images app:v1 and app:v2 in the trash.
    async fn fill_trash(&self) {
        self.operator.run("policy set app --trash 1d --yes").await;
        for (number, tag) in [(1, "v1"), (2, "v2")] {
            self.push(number, tag).await;
            self.operator.run(&format!("image delete app:{tag} --yes")).await;
        }
    }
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
#[ignore = "runs by area"]
async fn view_role_gets_no_buttons() {
    let site = Site::start().await;
    site.fill_trash().await;
    let auditor = site.add_user("auditor").await;
    for command in
        ["role set auditor view", "group add build tests", &format!("webhook create ci {}", site.receiver.url)]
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
#[ignore = "runs by area"]
async fn listed_delivery_is_sent_again_by_the_action_and_by_its_command() {
    let site = Site::start().await;
    site.operator.run(&format!("webhook create ci {}/ci --kind tag-moved", site.receiver.url)).await;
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
#[ignore = "runs by area"]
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
