//! What a client needs to log in as a robot: a `docker login` line and a Kubernetes pull secret.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain::text::shell_word;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

const OBJECT_NAME_SUFFIX: &str = "-pull-secret";
/// A DNS label (RFC 1123), which is valid as the name of a Secret.
const OBJECT_NAME_BYTES_MAX: usize = 63;

/// All fields are null in a dry run, and if the request left the robot's login as it was.
#[derive(Clone, Default, Serialize, JsonSchema)]
pub struct RobotLogin {
    /// The secret that this request generated, if any. It cannot be read again.
    pub secret: Option<String>,
    /// A command for a POSIX shell. It contains the secret. For a CI identity, it reads the variable `ID_TOKEN`.
    pub docker_login: Option<String>,
    /// A Kubernetes Secret of type `kubernetes.io/dockerconfigjson`, in YAML. Null for a CI identity.
    pub pull_secret: Option<String>,
    /// The audience that the ID tokens of a CI identity must have.
    pub audience: Option<String>,
}

impl RobotLogin {
    pub(super) fn with_secret(host: &str, robot: &str, secret: String) -> RobotLogin {
        RobotLogin {
            docker_login: Some(docker_login(host, robot, &shell_word(&secret))),
            pull_secret: Some(pull_secret(host, robot, &secret)),
            secret: Some(secret),
            audience: None,
        }
    }

    pub(super) fn with_id_token(host: &str, robot: &str, audience: String) -> RobotLogin {
        let docker_login = Some(docker_login(host, robot, "\"$ID_TOKEN\""));
        RobotLogin { docker_login, audience: Some(audience), ..RobotLogin::default() }
    }
}

/// `password` is already a word of the shell.
fn docker_login(host: &str, robot: &str, password: &str) -> String {
    format!("echo {password} | docker login {} --username {} --password-stdin", shell_word(host), shell_word(robot))
}

/// Neither a DNS label with this suffix nor base64 needs quoting in YAML.
fn pull_secret(host: &str, robot: &str, secret: &str) -> String {
    let auth = STANDARD.encode(format!("{robot}:{secret}"));
    let config = json!({ "auths": { host: { "username": robot, "password": secret, "auth": auth } } });
    let lines = [
        "apiVersion: v1",
        "kind: Secret",
        "metadata:",
        &format!("  name: {}", object_name(robot)),
        "type: kubernetes.io/dockerconfigjson",
        "data:",
        &format!("  .dockerconfigjson: {}", STANDARD.encode(config.to_string())),
    ];
    lines.join("\n") + "\n"
}

fn object_name(robot: &str) -> String {
    let words = robot.split(|char: char| !char.is_ascii_alphanumeric());
    let mut name = words.filter(|word| !word.is_empty()).join("-").to_ascii_lowercase();
    name.truncate(OBJECT_NAME_BYTES_MAX - OBJECT_NAME_SUFFIX.len());
    format!("{}{OBJECT_NAME_SUFFIX}", name.trim_end_matches('-'))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn login_line_keeps_the_host_and_the_name_as_single_words() {
        let line = RobotLogin::with_secret("[::1]:5000", "a@b+ci", "s3cret".to_owned()).docker_login.unwrap();
        let words =
            ["echo", "s3cret", "|", "docker", "login", "[::1]:5000", "--username", "a@b+ci", "--password-stdin"];
        assert_eq!(shlex::split(&line).unwrap(), words);
        assert!(line.contains("'[::1]:5000'"), "a shell would read the brackets as a pattern: {line}");
    }

    #[test]
    fn pull_secret_holds_the_login_for_the_host() {
        let manifest = pull_secret("registry.example.com:5000", "payments/ci", "s3cret");
        let encoded = manifest.lines().find_map(|line| line.strip_prefix("  .dockerconfigjson: ")).unwrap();
        let config: Value = serde_json::from_slice(&STANDARD.decode(encoded).unwrap()).unwrap();
        let auth = config["auths"]["registry.example.com:5000"]["auth"].as_str().unwrap();
        assert_eq!(STANDARD.decode(auth).unwrap(), b"payments/ci:s3cret");
    }

    #[test]
    fn object_name_is_a_dns_label() {
        assert_eq!(object_name("Ada@example.com+_CI."), "ada-example-com-ci-pull-secret");
        assert_eq!(object_name(&format!("{}/ci", "a".repeat(50))), format!("{}-pull-secret", "a".repeat(50)));
        assert_eq!(object_name(&"a".repeat(200)).len(), OBJECT_NAME_BYTES_MAX);
    }
}
