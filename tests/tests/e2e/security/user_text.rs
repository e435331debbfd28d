//! The CLI and the logs escape user-supplied text. Password input tolerates byte order marks and CRLF.

use std::fs;

use domain::text::is_unprintable;
use http::{Method, StatusCode};
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::operator::Operator;
use tests::{binaries, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::access::access_control::basic;

fn assert_escaped(printed: &str) {
    assert!(printed.contains("202e"), "{printed:?}");
    assert!(
        !printed.contains(|char| char != '\n' && is_unprintable(char)) && !printed.contains("\nforged"),
        "{printed:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn cli_escapes_control_characters_in_text_json_and_errors() {
    const TEXT: &str = "a\u{1b}[2J\u{9b}\u{202e}\u{2028}\nforged";
    let cluster = Cluster::start(1, Options::default()).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("dns set registry.example.com").await;
    operator.run(&format!("dns txt note {TEXT}")).await;
    assert_escaped(&operator.run("dns show").await);
    assert_escaped(&operator.run("dns show --json").await);
    assert_eq!(operator.json("dns show").await.expect("JSON")[0]["texts"][0]["texts"][0], TEXT);
    assert_escaped(&operator.try_run(&format!("token revoke {TEXT}")).await.expect_err("no such token"));
    assert_escaped(&operator.try_run(&format!("token create --join --ttl {TEXT}")).await.expect_err("no duration"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn logs_escape_request_paths_in_both_formats() {
    for format in ["text", "json"] {
        let settings = vec![("log.access", "true".to_owned()), ("log.format", format!("{format:?}"))];
        let cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
        let mut stream = tokio::net::TcpStream::connect(cluster.regions[0].http).await.expect("the node listens");
        let request = "GET /v2/marker\u{202e}\u{2028}/tags/list HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await.expect("the request is sent");
        stream.read_to_end(&mut Vec::new()).await.expect("a response");
        let line = wait::until("the access log line", WAIT_TIMEOUT, || async {
            let log = fs::read_to_string(cluster.regions[0].log()).map_err(|error| error.to_string())?;
            log.lines().find(|line| line.contains("/v2/marker")).map(str::to_owned).ok_or(log)
        });
        assert_escaped(&line.await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn password_is_the_first_line_with_text_and_spaces_cause_a_warning() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    let region = &cluster.regions[0];
    let file = cluster.directory().join("password");
    let utf16: Vec<u8> = "\u{feff}a-long-password\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, content, has_space) in [
        ("blank", b"\na-long-password\n \n".to_vec(), false),
        ("windows", utf16, false),
        ("marked", "\u{feff}a-long-password\r\nfor the registry\r\n".into(), false),
        ("space", b"a-long-password \n".to_vec(), true),
    ] {
        fs::write(&file, content).unwrap();
        let mut cli = binaries::cli();
        cli.args(["user", "create", name, "--password-stdin", "--endpoint", &region.endpoint()]);
        let output = cli.stdin(fs::File::open(&file).unwrap()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("whitespace"), has_space, "{output:?}");
        let space = if has_space { " " } else { "" };
        let login = basic(name, &format!("a-long-password{space}"));
        let request = HttpRequest::new(Method::GET, "/v2/").header("authorization", login);
        assert_eq!(Client::new(region.http.to_string()).send(request).await.unwrap().status, StatusCode::OK, "{name}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn password_with_a_nul_or_a_no_break_space_is_never_kept_silently() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    let region = &cluster.regions[0];
    let file = cluster.directory().join("password");
    for (password, cause) in [("a-long\0password\n", "NUL"), ("a-long\u{a0}password\n", "no-break space")] {
        fs::write(&file, password).unwrap();
        for command in [
            format!("user create ada --endpoint {}", region.endpoint()),
            format!("login http://{} --username ada", region.http),
            format!("upstream create hub --url http://{} --username ada --endpoint {}", region.http, region.endpoint()),
        ] {
            let mut cli = binaries::cli();
            cli.args(command.split(' ')).arg("--password-stdin").stdin(fs::File::open(&file).unwrap());
            let output = cli.output().unwrap();
            let is_explained = String::from_utf8_lossy(&output.stderr).contains(cause);
            assert!(is_explained && !output.status.success(), "{command}: {output:?}");
        }
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn empty_ca_file_is_reported() {
    let cluster = Cluster::start(1, Options::default()).await;
    let operator = Operator(cluster.regions[0].endpoint());
    let url = format!("https://{}", cluster.regions[0].http);
    let file = cluster.directory().join("empty.crt");
    fs::write(&file, "").unwrap();
    let settings = cluster.directory().join("settings.toml");
    fs::write(&settings, format!("[[upstream]]\nname = 'hub'\nurl = '{url}'\nca_file = 'empty.crt'")).unwrap();
    let flag = format!("--ca-file {}", file.display());
    for command in [
        format!("upstream create hub --url {url} {flag}"),
        format!("import start old --from {url} {flag}"),
        format!("mirror create team {url} {flag}"),
        format!("webhook create ci {url} {flag}"),
        format!("sso create corp --issuer {url} --client-id longshore --claim groups=staff {flag}"),
        format!("apply -f {}", settings.display()),
    ] {
        let error = operator.try_run(&command).await.unwrap_err();
        assert!(error.contains("the CA file is empty"), "{command}: {error}");
    }
    cluster.finish().await;
}
