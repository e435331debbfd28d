//! Tests for command-line parsing.

mod conventions;
mod reference;

use super::*;

/// Ignores the developer's environment variables.
fn without_environment(command: Command) -> Command {
    command.mut_args(|arg| arg.env(None)).mut_subcommands(without_environment)
}

/// Returns the parsed arguments in their debug format, or the error message.
fn parse_with(saved_endpoints: &'static str, line: &str) -> Result<String, String> {
    let words = std::iter::once("cluster-cli").chain(line.split_whitespace()).map(OsString::from);
    let parsed = try_parse(without_environment(definition(saved_endpoints)), words);
    parsed.map(|arguments| format!("{arguments:?}")).map_err(|error| error.to_string())
}

fn parse(line: &str) -> Result<String, String> {
    parse_with("", line)
}

fn omitted_settings(line: &str) -> Result<Vec<String>, clap::Error> {
    let command = without_environment(definition(""));
    omitted::find(&command, &command.clone().try_get_matches_from(format!("cluster-cli {line}").split(' '))?)
}

#[test]
fn settings_are_kept_unless_they_are_given_or_cleared() {
    let line = "limit set ci --requests 5/s --clear burst,observe";
    assert_eq!(omitted_settings(line).unwrap(), ["manifest-pushes", "bandwidth"]);
    assert_eq!(omitted_settings("limit set ci --unlimited").unwrap(), [""; 0]);
    let kept = omitted_settings("webhook create ci --replace --preset acr").unwrap();
    assert!(kept.contains(&"timeout".to_owned()) && !kept.contains(&"kind".to_owned()), "{kept:?}");
    for line in ["limit set ci --observe --clear observe", "upstream create hub --clear size", "gate set a --clear b"] {
        assert!(omitted_settings(line).is_err(), "{line}");
    }
}

#[test]
fn clap_definition_is_valid() {
    definition("").debug_assert();
}

#[test]
fn key_with_two_values_is_a_usage_error() {
    for line in [
        "policy set team --retention pushed=90d,pushed=7d",
        "namespace create team --admin ada --quota 1GB,size=2GB",
        "robot create ci --issuer https://ci.test --claim ref=a --claim ref=b",
        "operator bind ada --issuer https://id.test --client-id cli --claim sub=a --claim sub=b",
        "dns export --provider route53 --location paris=1,2 --location paris=3,4",
        "init --region paris --name registry.test --set http.pulls_max=1 --set http.pulls_max=2",
        "import start old --from https://old.test --map a=b --map a=c",
    ] {
        assert!(parse(line).is_err_and(|error| error.contains("twice")), "{line}: {:?}", parse(line));
    }
    parse("dns export --provider route53 --address paris=192.0.2.1 --address paris=192.0.2.2").unwrap();
}

#[test]
fn documented_commands_parse() {
    for line in [
        "dev",
        "dev --regions 7 --ephemeral --profile wan",
        "dev --data /tmp/x --http-port 15001 --peer-port 17001 --node-binary /bin/node",
        "init --region paris",
        "init --node 10.1.0.4:7000 --region paris --durability all --location -33.9,151.2",
        "join 10.1.0.4:7000 --region tokyo",
        "join 10.1.0.4:7000 --node 10.2.0.4:7000 --region tokyo --replace 3",
        "join 10.1.0.4:7000 --attach --region tokyo",
        "leave tokyo --dry-run",
        "leave tokyo --force --yes",
        "leave tokyo --cancel",
        "join 10.1.0.4:7000 --region oslo --witness",
        "cordon tokyo",
        "uncordon tokyo --endpoint 127.0.0.1:1",
        "image status team/api:v1",
        "wait --for complete=team/api:v1@tokyo --timeout 5min",
        "wait --for synced",
        "wait --for synced=tokyo",
        "wait --for ready=tokyo",
        "policy set eu --placement paris,oslo --dry-run",
        "policy explain team/api --json",
        "regions --json",
        "status --watch --json --endpoint 127.0.0.1:1,127.0.0.1:2 --endpoint 127.0.0.1:3",
        "status --check --json",
        "policy set team --durability 2",
        "policy set team --sparse accept --immutable-tags v* --immutable-tags 1.?",
        "policy set team --immutable-tags=",
        "policy set team --gc-grace 24h",
        "policy set team --quota 100GB,tags=5000 --retention last=10,pushed=30d,matching=v*,untagged=7d --dry-run",
        "gc preview team --json",
        "gc report --limit 9",
        "gc run --json",
        "user list --json",
        "robot list",
        "pause tokyo",
        "resume tokyo",
        "access show --json",
        "access require-login",
        "access open",
        "access explain ada team/app",
        "access explain * team/app --json",
        "user create ada --group dev --group ops --password-stdin",
        "user passwd ada",
        "user groups ada dev ops",
        "user remove ada",
        "robot create ci --ttl 90d",
        "robot renew ci --json",
        "robot remove ci",
        "grant ada push,delete team/app --tags v*",
        "grant * pull public",
        "revoke @dev team",
        "policy show",
        "policy show team/api --json",
        "tags history team/api:latest --limit 5 --json",
        "tags rollback team/api:latest",
        "tags copy staging/api:v1 prod/api:v1 --dry-run",
        "tags list team/api --sort version --hide-signatures",
        "tags rollback team/api:latest --to 128417 --json",
        "sync --node 10.2.0.4:7000",
        "sync --node 10.2.0.4:7000 --confirm-loss --json",
        "transfer-leader tokyo",
        "transfer-leader",
        "bench push http://127.0.0.1:5001 --size 1MiB --count 256 --connections 8",
        "bench pull 127.0.0.1:5001 127.0.0.1:5003 --json",
        "bench manifests http://127.0.0.1:5001 --no-machine --directory /tmp",
    ] {
        assert!(parse(line).is_ok(), "{line}: {:?}", parse(line).err());
    }
}

#[test]
fn commands_for_members_parse() {
    for line in [
        "dev --regions 1 --members 5 --ephemeral",
        "init --region paris --member paris-1 --zone eu-west-3a",
        "join 10.1.0.4:7000 --region paris --member paris-2 --zone b --replace 3",
        "doctor --join 10.1.0.4:7000 --region paris --member paris-2",
        "cordon paris --member paris-2",
        "uncordon paris --member paris-2",
        "pause paris --member paris-2",
        "resume paris --member paris-2",
        "leave paris --member paris-2 --cancel",
        "lease exclude paris --member paris-2",
        "lease include paris --member paris-2 --json",
        "transfer-leader paris --member paris-2",
        "wait --for ready=paris --member paris-2",
        "token create --join --region paris --uses 3",
        "merge-region paris-b --into paris --dry-run",
    ] {
        assert!(parse(line).is_ok(), "{line}: {:?}", parse(line).err());
    }
}

#[test]
fn invalid_usage_is_rejected() {
    for line in [
        "dev --regions 0",
        "dev --regions 8",
        "dev --members 0",
        "dev --members 6",
        "cordon --member paris-2",
        "cordon paris --member=",
        "leave paris --member Paris-2",
        "transfer-leader --member paris-2",
        "token create --join --uses 3",
        "token create --join --region paris --uses 0",
        "merge-region paris-b",
        "dev --data x --ephemeral",
        "init",
        "init --region Paris",
        "init --region paris --durability most",
        "init --region paris --node 10.1.0.4",
        "init --region paris --location 91,0",
        "join --region tokyo",
        "join 10.1.0.4:7000",
        "join 10.1.0.4:7000 --region tokyo --attach --replace 3",
        "status --endpoint nowhere",
        "status --check --watch",
        "policy set team",
        "policy set team --sparse maybe",
        "policy set team --gc-grace 24",
        "policy set team --gc-grace soon",
        "policy show Team",
        "image delete team/api",
        "repo delete team/api:v1",
        "cert self-signed localhost --ttl 826d",
        "cert self-signed localhost --ttl 30",
        "tags history team/api:.hidden",
        "tags rollback team/api:latest --to yesterday",
        "tags history team/api",
        "tags rollback team/api latest",
        "tags copy staging/api:v1 prod/api",
        "sync --confirm-loss",
        "bench push",
        "bench push ftp://127.0.0.1:5001",
        "bench pull 127.0.0.1:5001 --size 12",
        "fly",
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}

#[test]
fn endpoints_default_to_the_dev_cluster_and_may_be_repeated() {
    assert!(parse("status").unwrap().contains(r#"["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]"#));
    assert!(parse("status --endpoint a:1,b:2 --endpoint http://c:3").unwrap().contains(r#"["a:1", "b:2", "c:3"]"#));
}

#[test]
fn saved_endpoints_apply_unless_others_are_given() {
    assert_eq!(parse_with("a:1,b:2", "gc report").unwrap(), parse("gc report --endpoint a:1,b:2").unwrap());
    assert_eq!(parse_with("a:1", "--endpoint c:3 gc report").unwrap(), parse("gc report --endpoint c:3").unwrap());
    assert!(parse_with("a:1", "dev").is_ok());
}

#[test]
fn global_options_are_accepted_at_any_position() {
    let options = "--json --insecure --endpoint a:1,b:2";
    let expected = parse(&format!("gc report team {options}")).unwrap();
    assert!(expected.contains("json: true") && expected.contains("insecure: true") && expected.contains("b:2"));
    assert_eq!(parse(&format!("{options} gc report team")).unwrap(), expected);
    assert_eq!(parse(&format!("gc {options} report team")).unwrap(), expected);
    assert!(parse("--json bench push 127.0.0.1:5001").unwrap().contains("json: true"));
}

#[test]
fn unsupported_global_options_are_rejected() {
    for (line, expected) in [
        ("--json cordon tokyo", "`cluster-cli cordon` has no JSON output"),
        ("user remove ada --json", "`cluster-cli user remove` has no JSON output"),
        ("--endpoint a:1 init --region paris", "use --node instead"),
        ("dev --endpoint a:1", "does not use --endpoint"),
    ] {
        assert!(parse(line).unwrap_err().contains(expected), "{line}");
    }
}

#[test]
fn help_lists_every_command_once() {
    let (root, help) = (definition(""), parse("--help").unwrap_err());
    let commands: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
    let (_, listing) = help.split_once("All commands:\n").unwrap();
    let lines = listing.lines().take_while(|line| !line.is_empty());
    let listed = Vec::from_iter(lines.flat_map(|line| line.rsplit("  ").next().unwrap().split(' ')));
    for name in &commands {
        assert_eq!(listed.iter().filter(|word| *word == name).count(), 1, "list `{name}` once in commands::GROUPS");
    }
    assert_eq!(GROUPS.iter().flat_map(|(_, names)| *names).count(), commands.len());
}

#[test]
fn short_options_equal_their_long_forms() {
    for (command, short, long) in [("leave tokyo", "-y", "--yes"), ("debug bundle", "-o x", "--output x")] {
        assert_eq!(parse(&format!("{command} {short}")).unwrap(), parse(&format!("{command} {long}")).unwrap());
    }
}

#[test]
fn part_of_a_name_is_not_completed() {
    for line in ["verify --pre team", "grant ada push team --tag v1", "tags hist team/api:v1"] {
        assert!(parse(line).is_err(), "{line}");
    }
}
