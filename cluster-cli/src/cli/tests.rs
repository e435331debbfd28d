//! Tests for command-line parsing.

use clap::{CommandFactory, FromArgMatches, Parser as _};

use super::Arguments;
use crate::commands::CliCommand;

fn parse(line: &str) -> Result<CliCommand, clap::error::ErrorKind> {
    let argv = std::iter::once("cluster-cli").chain(line.split_whitespace());
    Arguments::try_parse_from(argv).map(|arguments| arguments.command).map_err(|error| error.kind())
}

#[test]
fn clap_definition_is_valid() {
    Arguments::command().debug_assert();
}

#[test]
fn documented_commands_parse() {
    for line in [
        "dev",
        "dev --regions 7 --ephemeral --profile wan",
        "dev --data /tmp/x --http-port 15001 --peer-port 17001 --node-binary /bin/node",
        "init --region paris",
        "init --node 10.1.0.4:7000 --region paris --durability all --place -33.9,151.2",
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
        "pause tokyo",
        "resume tokyo",
        "access show --json",
        "access require-login",
        "access open",
        "access explain ada team/app",
        "access explain * team/app --json",
        "user add ada --group dev --group ops --password-stdin",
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
        "tags history team/api latest --limit 5 --json",
        "tags rollback team/api latest",
        "tags rollback team/api latest --to 128417 --json",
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
fn invalid_usage_is_rejected() {
    for line in [
        "dev --regions 0",
        "dev --regions 8",
        "dev --data x --ephemeral",
        "init",
        "init --region Paris",
        "init --region paris --durability most",
        "init --region paris --node 10.1.0.4",
        "init --region paris --place 91,0",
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
        "tags history team/api",
        "tags history team/api .hidden",
        "tags rollback team/api latest --to yesterday",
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
    // The developer's LONGSHORE_ENDPOINTS must not hide the default.
    let ignore_environment = |status: clap::Command| status.mut_arg("endpoints", |endpoints| endpoints.env(None));
    let command = Arguments::command().mut_subcommand("status", ignore_environment);
    let matches = command.try_get_matches_from(["cluster-cli", "status"]).unwrap();
    let CliCommand::Status(status) = Arguments::from_arg_matches(&matches).unwrap().command else {
        panic!("expected the status command")
    };
    assert_eq!(status.endpoints.list, ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]);
    let Ok(CliCommand::Status(status)) = parse("status --endpoint a:1,b:2 --endpoint http://c:3") else {
        panic!("expected status to accept multiple endpoints")
    };
    assert_eq!(status.endpoints.list, ["a:1", "b:2", "c:3"]);
}
