//! What a developer types every day: the login, the list of namespaces, and the Tab key.

use std::path::Path;

use serde_json::json;
use tests::api::PASSWORD;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::{binaries, environment, wait};

use super::Machine;
use crate::management::management_api::fixture::Fixture;

/// Calls the registered function as bash does. `$2` is the part of the last word after its last colon.
const PRESS_TAB: &str = r#"
source <(cluster-cli completions bash)
COMP_LINE=$1 COMP_POINT=${#1}
_cluster_cli cluster-cli "$2"
echo "${COMPREPLY[*]}"
"#;

/// The candidates that bash offers at the end of `line`.
async fn candidates(machine: &Machine, line: &str) -> String {
    let cli = binaries::cli();
    let programs = Path::new(cli.get_program()).parent().expect("a directory");
    let mut bash = std::process::Command::new("bash");
    environment::isolate(&mut bash);
    bash.env("PATH", format!("{}:/usr/bin:/bin", programs.display())).env("LONGSHORE_HOME", machine.0.path());
    bash.env_remove("LONGSHORE_ENDPOINTS");
    let word = line.rsplit([' ', ':']).next().unwrap_or_default();
    bash.args(["-c", PRESS_TAB, "bash", &format!("cluster-cli {line}"), word]);
    let output = tokio::process::Command::from(bash).output().await.expect("bash runs");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[tokio::test]
#[ignore = "runs by area"]
async fn developer_logs_in_as_for_docker_and_completes_names() {
    let fixture = Fixture::start(1).await;
    fixture.add_tenant("pay").await;
    fixture.add_tenant("private").await;
    fixture.operator.0.push_image("pay/web", "v2", &Image::new(9, &[10])).await.expect("a push");
    fixture.operator.create("/users/dev", json!({ "password": PASSWORD })).await;
    fixture.cli.run("grant dev push pay").await;
    let address = fixture.cluster.regions[0].http;
    let machine = Machine::new();
    machine.write("stdin", PASSWORD);
    let greeting = machine.run(&format!("login {address} --username dev --password-stdin")).await;
    assert!(greeting.starts_with(&format!("logged in to http://{address} as dev\n")), "{greeting}");
    let namespaces = machine.run(&format!("namespace list --endpoint {address}")).await;
    assert!(namespaces.contains("pay") && !namespaces.contains("private"), "{namespaces}");

    let status = fixture.operator.get("/status").await;
    let region = status["regions"][0]["name"].as_str().expect("a region");
    for (line, expected) in [
        ("tags li", "list"),
        ("tags list p", "pay/api pay/web"),
        ("image show pay/w", "pay/web:v2"),
        ("image show pay/api:", "v1"),
        ("policy set p", "pay pay/api pay/web"),
        ("scan find --region ", region),
    ] {
        // Completion gives up after a few seconds, which a busy machine can exceed.
        wait::until(line, WAIT_TIMEOUT, || async {
            let offered = candidates(&machine, line).await;
            if offered == expected { Ok(()) } else { Err(offered) }
        })
        .await;
    }
    assert_eq!(machine.run(&format!("logout {address}")).await, format!("logged out of http://{address}\n"));

    let docker = json!({ "auths": { address.to_string(): { "username": "dev", "password": PASSWORD } } });
    machine.write("config.json", &docker.to_string());
    assert!(machine.run(&format!("login {address}")).await.contains("as dev"));
    fixture.cluster.finish().await;
}
