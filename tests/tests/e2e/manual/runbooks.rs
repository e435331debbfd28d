//! Executes the commands in the manual's runbooks. Each command ends with a comment that names its machine.

use std::process::Stdio;

use tests::binaries::binaries;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::environment::isolate;
use tests::wait;

const DEPLOYMENT: &str = include_str!("../../../../docs/operating/deployment.md");
const BOOTSTRAP: &str = include_str!("../../../../docs/operating/bootstrap.md");
const MEMBERS: &str = include_str!("../../../../docs/operating/members.md");
const TROUBLESHOOTING: &str = include_str!("../../../../docs/operating/troubleshooting.md");

/// The bootstrap page for nodes that the test starts itself, without systemd or `sudo`.
fn deployment() -> String {
    BOOTSTRAP
        .replace("systemctl enable --now longshore", "longshore-node --config node.toml")
        .replace("/etc/longshore/node.toml", "node.toml")
        .replace("sudo -u longshore ", "")
        .replace("sudo ", "")
}

/// The same for the troubleshooting page. `tests/dns/journey --first-days` runs its commands unchanged.
fn troubleshooting() -> String {
    TROUBLESHOOTING
        .replace("systemctl stop longshore && sudo longshore-node reset", "longshore-node reset --config node.toml")
        .replace("systemctl start longshore", "longshore-node --config node.toml")
        .replace("--join --region virginia", "--join --region virginia --endpoint 10.1.0.4:7000")
        .replace("join 192.0.2.1:7000", "join 10.1.0.4:7000 --node 10.2.0.4:7000")
        .replace("sudo ", "")
}

/// A cluster and its operators. Each machine name has its own `LONGSHORE_HOME`.
pub(crate) struct Drill {
    pub(crate) cluster: Cluster,
    /// The output of the last command, which replaces `TOKEN` in the next.
    pub(crate) last_output: String,
}

impl Drill {
    /// Runs a line in a shell. Returns its standard output, or everything that it printed if it fails.
    pub(crate) async fn attempt(&self, machine: &str, line: &str) -> Result<String, String> {
        let mut line = line
            .replace("TOKEN", "$TOKEN")
            .replace("node.toml", &format!("{machine}/node.toml"))
            .replace("/var/lib/longshore", &format!("{machine}/data"));
        for (region, number) in self.cluster.regions.iter().zip(1..) {
            line = line.replace(&format!("10.{number}.0.4:7000"), &region.peer.to_string());
        }
        assert!(!line.contains(" 10."), "an address is not mapped to loopback: {line}");
        let mut shell = std::process::Command::new("/bin/sh");
        isolate(&mut shell).args(["-c", &line]).current_dir(self.cluster.directory()).stdin(Stdio::null());
        shell
            .env("PATH", binaries().cli.parent().expect("a directory"))
            .env("LONGSHORE_HOME", format!("home-{machine}"));
        shell.env("TOKEN", self.last_output.trim());
        let output = tokio::process::Command::from(shell).kill_on_drop(true).output();
        let output = tokio::time::timeout(WAIT_TIMEOUT, output).await.expect(&line).expect("the shell runs");
        let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if output.status.success() { Ok(out) } else { Err(format!("{line}\n{out}{error}")) }
    }

    pub(crate) async fn run(&mut self, machine: &str, line: &str) -> String {
        self.last_output = self.attempt(machine, line).await.unwrap_or_else(|printed| panic!("{printed}"));
        self.last_output.clone()
    }

    /// Starts a node and waits only until it responds. The next command must cope with a node that is not ready yet.
    pub(crate) async fn start(&mut self, index: usize) {
        self.cluster.restart(index);
        let region = &self.cluster.regions[index];
        let has_identity = region.data().join("identity").exists();
        wait::until("the node to start", WAIT_TIMEOUT, || async {
            if region.status().await?.is_member == has_identity {
                Ok(())
            } else {
                Err("the node is still starting".to_owned())
            }
        })
        .await;
    }

    /// Executes a section of a page, and returns all that it printed.
    pub(crate) async fn follow_section(&mut self, page: &str, heading: &str) -> String {
        let section = page.split("\n## ").find(|section| section.starts_with(heading)).expect(heading);
        let mut printed = String::new();
        let blocks = section.split("```").skip(1).step_by(2).filter(|block| !block.starts_with("text"));
        for line in blocks.flat_map(|block| block.lines().skip(1)) {
            let (_, machine) = line.rsplit_once("# ").expect("a comment names the machine");
            let node = self.cluster.regions.iter().position(|region| region.name == machine);
            let node = node.filter(|_| line.starts_with("longshore-node"));
            if let Some(index) = node.filter(|index| self.cluster.regions[*index].is_running()) {
                self.cluster.stop(index).await;
            }
            match node.filter(|_| line.starts_with("longshore-node --config")) {
                Some(index) => self.start(index).await,
                None => printed += &self.run(machine, line).await,
            }
        }
        printed
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn runbooks_deploy_replace_and_decommission_regions() {
    let options = Options { allowed: vec![tests::logs::ANY_CODE], ..Options::default() };
    let mut drill = Drill { cluster: Cluster::uninitialized(3, options).await, last_output: String::new() };
    drill.follow_section(&deployment(), "Create the cluster").await;
    drill.follow_section(&deployment(), "Join the other regions").await;
    let for_tokyo = deployment().replace("virginia", "tokyo").replace("10.2.0.4", "10.3.0.4");
    drill.follow_section(&for_tokyo, "Join the other regions").await;
    for (page, heading) in [
        (DEPLOYMENT, "Maintenance"),
        (&troubleshooting(), "Replace a node"),
        (TROUBLESHOOTING, "Missing or corrupt blobs"),
        (MEMBERS, "Decommission a region"),
    ] {
        drill.cluster.await_ready().await;
        drill.follow_section(page, heading).await;
    }
    assert_eq!(drill.cluster.regions[1].status().await.expect("virginia responds").node, 4);
    wait::until("only paris and the new virginia to vote", WAIT_TIMEOUT, || async {
        let voters = drill.cluster.cluster_status().await?.voters;
        if voters == [1, 4].into() { Ok(()) } else { Err(format!("{voters:?}")) }
    })
    .await;
    drill.cluster.finish().await;
}

/// Under systemd, only root and the node's user can open the admin socket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn join_succeeds_without_the_admin_socket() {
    let mut drill = Drill { cluster: Cluster::uninitialized(3, Options::default()).await, last_output: String::new() };
    drill.follow_section(&deployment(), "Create the cluster").await;
    // Only the user in paris has an operator key.
    for (index, machine, expected) in [(1, "virginia", "the join continues"), (2, "paris", "tokyo is ready")] {
        drill.start(index).await;
        let region = &drill.cluster.regions[index];
        let socket = region.data().join("admin.sock");
        let options = format!("--node {} --region {}", region.peer, region.name);
        std::fs::create_dir_all(region.data()).unwrap();
        wait::until("the admin socket", WAIT_TIMEOUT, || async {
            std::fs::remove_file(&socket).map_err(|error| error.to_string())
        })
        .await;
        drill.run("paris", "cluster-cli token create --join --endpoint 10.1.0.4:7000").await;
        let printed = drill.run(machine, &format!("cluster-cli join 10.1.0.4:7000 {options} --token TOKEN 2>&1")).await;
        assert!(printed.contains(expected), "{printed}");
    }
    drill.run("paris", "cluster-cli join 10.1.0.4:7000 --attach --region virginia").await;
    drill.cluster.finish().await;
}
