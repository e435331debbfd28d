//! A command that changes a resource keeps the settings that it omits, and `--clear` resets one to its default. This
//! module finds the omitted options. The command sends their names, and the node fills in the stored values.

use std::sync::OnceLock;

use clap::builder::PossibleValuesParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use policy::omitted::Keep as _;
use proto::admin::{
    AcmeAuthority, AddSsoIssuerRequest, AddWebhook, GateSettings, ImportSettings, MirrorSettings, RateLimit,
    RemoteConnection, ScanDatabaseSettings, SetGrantRequest, SignerTrust, SsoIssuer, UpstreamSettings, WebhookSettings,
};

type Names = &'static [&'static str];

const ID: &str = "cleared_settings";

static OMITTED: OnceLock<Vec<String>> = OnceLock::new();

/// Each command with its settings, and those of them that have no default.
const COMMANDS: &[(&str, &[Names], Names)] = &[
    ("upstream create", &[UpstreamSettings::NAMES, RemoteConnection::NAMES], &[]),
    ("import start", &[ImportSettings::NAMES, RemoteConnection::NAMES], &[]),
    ("mirror create", &[MirrorSettings::NAMES, RemoteConnection::NAMES], &[]),
    ("webhook create", &[WebhookSettings::NAMES, AddWebhook::NAMES], &[]),
    ("gate set", &[GateSettings::NAMES], &[]),
    ("signer create", &[SignerTrust::NAMES], &["key-file", "issuer", "identity"]),
    ("scan database set", &[ScanDatabaseSettings::NAMES], &[]),
    ("limit set", &[RateLimit::NAMES], &[]),
    ("grant", &[SetGrantRequest::NAMES], &[]),
    ("robot renew", &[&["ttl", "group", "issuer", "claim", "audience"]], &["claim"]),
    ("sso create", &[SsoIssuer::NAMES, AddSsoIssuerRequest::NAMES], &["issuer", "client-id", "claim"]),
    ("cert set", &[AcmeAuthority::NAMES], &[]),
];

/// Options that give a value to settings of another name.
const SHORTHANDS: &[(&str, Names)] = &[
    ("preset", &["format", "kind"]),
    ("repositories-file", &["repository"]),
    ("allow-anyone", &["claim"]),
    ("unlimited", RateLimit::NAMES),
];

pub(crate) fn add_flags(root: Command) -> Command {
    COMMANDS.iter().fold(root, |root, (path, settings, required)| {
        let clearable = Vec::from_iter(settings.concat().into_iter().filter(|name| !required.contains(name)));
        add_flag(root, &Vec::from_iter(path.split(' ')), &clearable)
    })
}

fn add_flag(command: Command, path: &[&str], clearable: &[&'static str]) -> Command {
    if let Some((name, rest)) = path.split_first() {
        // Unlike `mut_subcommand`, this keeps the order of the commands.
        return command.mut_subcommands(|it| if it.get_name() == *name { add_flag(it, rest, clearable) } else { it });
    }
    let flag = Arg::new(ID)
        .long("clear")
        .value_name("SETTING,…")
        .value_delimiter(',')
        .action(ArgAction::Append)
        .value_parser(PossibleValuesParser::new(clearable.iter().copied()))
        .help("Reset these settings to their defaults. Other settings that you omit keep their values")
        .help_heading(None);
    let has_replace = command.get_arguments().any(|arg| arg.get_id() == "replace");
    command.arg(if has_replace { flag.requires("replace") } else { flag })
}

pub(crate) fn configure(root: &Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    _ = OMITTED.set(find(root, matches)?);
    Ok(())
}

/// The settings of this command that are neither given nor cleared.
pub(crate) fn settings() -> Vec<String> {
    OMITTED.get().cloned().unwrap_or_default()
}

pub(crate) fn find(mut command: &Command, mut matches: &ArgMatches) -> Result<Vec<String>, clap::Error> {
    let mut words = Vec::new();
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        words.push(name);
        command = subcommand;
        matches = inner;
    }
    let path = words.join(" ");
    let Some((_, settings, _)) = COMMANDS.iter().find(|(listed, ..)| *listed == path) else { return Ok(Vec::new()) };
    let is_given = |arg: &&Arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
    let mut given = Vec::from_iter(command.get_arguments().filter(is_given).filter_map(Arg::get_long));
    for (option, names) in SHORTHANDS {
        if given.contains(option) {
            given.extend(names.iter().copied());
        }
    }
    let cleared = Vec::from_iter(matches.get_many::<String>(ID).into_iter().flatten().map(String::as_str));
    if let Some(name) = cleared.iter().find(|name| given.contains(name)) {
        let message = format!("`{name}` is both set and cleared; remove one of the two options");
        return Err(command.clone().error(ErrorKind::ArgumentConflict, message));
    }
    let omitted = settings.concat().into_iter().filter(|name| !given.contains(name) && !cleared.contains(name));
    Ok(omitted.map(str::to_owned).collect())
}
