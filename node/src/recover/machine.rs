//! Does for `restore` what `init` and `join` do for an empty machine: writes the configuration, and starts the service.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use backup::Location;
use blobs::BucketConfig;
use consensus::bootstrap::BackupState;
use itertools::Itertools as _;
use rustix::fs::{Access, access};
use setup::config::{BACKUP_KEY_FILE, HTTPS_PORT, NodeConfig, PACKAGED, Service};
use setup::{CONFIG_PATH, Machine, SetupArgs};
use state::rows::Member;
use state::{View, view};

use super::choose::{Chosen, Origin, choose};
use super::keys::Key;
use super::{running_nodes, step};
use crate::arguments::RestoreOptions;
use crate::config::{Config, Source, describe_io_error};
use crate::installed;
use crate::output::{CommandResult, fail, note};

/// The bucket drivers read the variables with these prefixes.
const BUCKET_VARIABLES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

fn report(error: setup::Error) -> ExitCode {
    let code = fail([error.message].iter().chain(&error.details).join("\n  "), &error.hint);
    if error.kind == setup::ErrorKind::Usage { ExitCode::from(2) } else { code }
}

fn block_on(work: impl Future<Output = Result<(), setup::Error>>) -> CommandResult<Result<(), setup::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(|error| fail(error, "check the process limits"))?.block_on(work))
}

/// Writes the configuration if there is none, or options ask for it. Returns `None` if the operator runs the node.
pub(crate) fn prepare(options: &RestoreOptions, key: &Key) -> CommandResult<Option<Machine>> {
    let source = options.file.source_or_installed();
    let args = SetupArgs {
        address: options.address,
        public_address: options.public_address,
        settings: options.settings.clone(),
        ..SetupArgs::default()
    };
    let has_options = args.is_given();
    let Some(file) = source.file() else {
        let refused = || fail("the LONGSHORE_* variables configure this node", "name a file to write with --config");
        return if has_options { Err(refused()) } else { Ok(None) };
    };
    let path = if options.file.config.is_some() || file.exists() { file } else { Path::new(CONFIG_PATH) };
    let args = SetupArgs { config: Some(path.to_owned()), ..args };
    let machine = Machine::inspect(&args).map_err(report)?;
    let is_new = has_options || machine.existing.as_deref().is_none_or(|text| text == PACKAGED);
    // With `--config`, the command keeps the privileges of its caller, so the service may not be able to use its files.
    let is_installed = installed::is_installed(&source) && options.file.config.is_none();
    if !is_new && !is_installed {
        return Ok(None);
    }
    if let Some(Ok(path)) = options.from.as_ref().map(std::fs::canonicalize) {
        machine.check_visible(&path).map_err(report)?;
    }
    let unnamed = NodeConfig::plan_unnamed(&machine.path, &args);
    if is_new && !unnamed.data().join("identity").exists() {
        configure(&machine, args, options, &source, key)?;
    }
    let machine =
        Machine::inspect(&SetupArgs { config: Some(machine.path), ..SetupArgs::default() }).map_err(report)?;
    machine.current().iter().try_for_each(|config| machine.create_directory(config.data())).map_err(report)?;
    Ok(Some(machine))
}

/// Reads the backup, and runs every check, before it writes anything.
fn configure(
    machine: &Machine,
    mut args: SetupArgs,
    options: &RestoreOptions,
    source: &Source,
    key: &Key,
) -> CommandResult {
    // The addresses have no effect on reading a backup, and are only valid together with what it says about TLS.
    let mut reading = SetupArgs { settings: args.settings.clone(), ..SetupArgs::default() };
    reading.settings.retain(|(key, _)| key.starts_with("backup.") || key.starts_with("storage."));
    let text = NodeConfig::plan_unnamed(&machine.path, &reading).render();
    let mut config = Config::from_text(source, &text).map_err(|errors| fail(errors, "correct --set"))?;
    let origin = options.backup.is_none().then(|| Origin::parse(&config, options.from.as_deref())).transpose()?;
    let has_destination = config.backup.location().is_some();
    if options.drill {
        config.enter_drill();
    }
    let (state, chosen) = load(&config.storage.data, options, origin.as_ref(), key)?;
    let view = state.view().map_err(|error| fail(error, ""))?;
    let unreadable = |error: view::Error| fail(format!("cannot read the backup: {error}"), "choose another one");
    let members = members_of(&view, options).map_err(unreadable)?;
    let Some(member) = members.first() else {
        let names = view.regions().map_err(unreadable)?.iter().map(|region| &region.name).join(", ");
        return Err(fail(format!("the backup has no region {}", options.region), &format!("choose one of: {names}")));
    };
    if let Some(meta) = view.meta().map_err(unreadable)? {
        let nodes = view.nodes().map_err(unreadable)?.into_iter().filter(|node| !node.removed);
        running_nodes::check_restore(&config, meta.cluster, nodes.map(|node| (node.id, node.peer_address)).collect())
            .map_err(|reason| fail(reason, "nothing was changed"))?;
    }
    // Under strict residency, another region's destination may not be allowed to get this region's blobs.
    let is_own = chosen.is_some_and(|chosen| members.iter().any(|member| chosen.writers.contains(&member.name)));
    let inherited = origin.map(|origin| origin.location).filter(|_| is_own && !has_destination);
    args.settings.extend(inherited.filter(|_| !options.drill).as_ref().and_then(destination_setting));
    let takes_backups = args.settings.iter().any(|(key, _)| key == "backup.directory" || key == "backup.bucket");
    let takes_backups = takes_backups && !options.drill;
    if takes_backups {
        let file = machine.path.with_file_name(BACKUP_KEY_FILE).display().to_string();
        args.settings.insert(0, ("backup.key_file".to_owned(), file.into()));
    }
    // A drill stays on loopback, because the cluster's name leads to the real nodes.
    let planned = match read_service(&view, member, &args).map_err(unreadable)?.filter(|_| !options.drill) {
        Some(service) => machine.plan(&args, &service, options.region.as_str()).map_err(report)?,
        None => NodeConfig::plan_unnamed(&machine.path, &args),
    };
    let checks = SetupArgs { backup: takes_backups.then(String::new), dry_run: options.drill, ..args };
    install(machine, &planned, &checks, key)
}

fn load(
    data: &Path,
    options: &RestoreOptions,
    origin: Option<&Origin>,
    key: &Key,
) -> CommandResult<(BackupState, Option<Chosen>)> {
    let parent = data.ancestors().find(|directory| directory.is_dir()).unwrap_or(Path::new("."));
    let scratch = tempfile::tempdir_in(parent).map_err(|_| {
        fail(format!("cannot write to {}", parent.display()), "run this command with sudo, or pass --config FILE")
    })?;
    // The restore itself says which backups it has skipped.
    let chosen = origin.map(|origin| choose(scratch.path(), origin, options.at, key, |_| ())).transpose()?;
    let file = chosen.as_ref().map(|chosen| &chosen.download.0).or(options.backup.as_ref());
    let file = file.expect("a destination is read unless a file is given");
    let state = BackupState::load(file, &scratch.path().join("state.redb"))
        .map_err(|error| fail(format!("{}: {}", file.display(), describe_io_error(&error)), "nothing was changed"))?;
    Ok((state, chosen))
}

/// The members of the region that is restored. The one that the options name comes first.
fn members_of(view: &View, options: &RestoreOptions) -> Result<Vec<Member>, view::Error> {
    let mut members = view.members()?;
    members.retain(|member| member.region_name == options.region);
    members.sort_by_key(|member| Some(&member.name) != options.member.as_ref());
    Ok(members)
}

/// `None` for a directory that is mounted read-only, which must not prevent the restore.
fn destination_setting(location: &Location) -> Option<(String, toml::Value)> {
    let key = match location {
        Location::Directory(path) => access(path, Access::WRITE_OK).ok().map(|()| "backup.directory")?,
        Location::Bucket(_) => "backup.bucket",
    };
    Some((key.to_owned(), location.to_string().into()))
}

/// What a joining machine would have inherited. `None` if the cluster has no name, or no certificate.
fn read_service(view: &View, member: &Member, args: &SetupArgs) -> Result<Option<Service>, view::Error> {
    let has_certificate = view.certificate()?.is_some_and(|row| !row.chain.is_empty() || !row.directory.is_empty())
        || args.settings.iter().any(|(key, _)| key == "http.certificate");
    let Some(zone) = view.dns_zone()?.filter(|_| has_certificate) else { return Ok(None) };
    let name = zone.settings.name.to_ascii_lowercase();
    let url = member.public_url.parse::<http::Uri>().ok();
    let addresses = view.members()?.iter().map(|member| view.dns_member(member.id)).collect::<Result<Vec<_>, _>>()?;
    Ok(Some(Service {
        port: url.as_ref().and_then(http::Uri::port_u16).unwrap_or(HTTPS_PORT),
        serves_dns: addresses.iter().any(|member| !member.servers.is_empty()),
        covers_region: url.as_ref().and_then(http::Uri::host) != Some(name.as_str()),
        is_public: dns_check::findings::is_public(addresses.iter().map(|member| &member.registry[..])),
        name,
    }))
}

fn install(machine: &Machine, planned: &NodeConfig, checks: &SetupArgs, key: &Key) -> CommandResult {
    let (text, config) = machine.reconcile(planned).map_err(report)?;
    block_on(machine.check(&config, None, checks))?.map_err(report)?;
    if checks.backup.is_some() {
        let copy = config.text("backup.key_file").map(PathBuf::from).filter(|copy| !copy.exists());
        if let (Key::File(file, _), Some(copy)) = (key, copy) {
            let content = std::fs::read(file).map_err(|error| fail(format!("{}: {error}", file.display()), ""))?;
            machine.write_file(&copy, &content, 0o640).map_err(report)?;
        }
        machine.prepare_backup(&config).map_err(report)?;
    }
    machine.write(&text, &config, None).map_err(report)?;
    let Some(url) = config.text("http.public_url") else { return Ok(()) };
    note(&format!("the node will serve {url}; {}", config.describe_ports()));
    note("if its address is new, update your DNS records; `sudo cluster-cli dns delegation` prints them");
    Ok(())
}

/// The service would otherwise lack the endpoint and the credentials with which this command has read a bucket.
fn share_variables(machine: &Machine, bucket: &BucketConfig) -> Result<(), setup::Error> {
    let file = machine.path.with_file_name("node.env");
    let lines = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, _)| BUCKET_VARIABLES.iter().any(|prefix| name.starts_with(prefix)))
        // Beside a credentials file, the secrets in the environment are for something else.
        .filter(|(name, _)| bucket.credentials.is_none() || name.contains("ENDPOINT") || name.ends_with("REGION"))
        .map(|(name, value)| format!("{name}=\"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\"")))
        .join("");
    if !lines.is_empty() && !file.exists() {
        machine.write_file(&file, lines.as_bytes(), 0o600)?;
        note(&format!("copied the bucket's environment variables to {}, for the service", file.display()));
    }
    Ok(())
}

/// Starts the service. Returns the first of the steps that are left to the operator.
pub(crate) fn start(machine: Option<&Machine>, bucket: Option<&BucketConfig>) -> CommandResult<String> {
    let Some((machine, config)) = machine.and_then(|machine| Some((machine, machine.current()?))) else {
        return Ok("next: start this node.\n".to_owned());
    };
    if !machine.is_service() {
        return Ok("next: start this node:\n".to_owned() + &step(&machine.start_command(), "here"));
    }
    let started = block_on(async {
        bucket.iter().try_for_each(|bucket| share_variables(machine, bucket))?;
        machine.start(&config, true).await
    })?;
    let hint = "the restore is complete. Read `journalctl -u longshore`, and run `sudo systemctl restart longshore`";
    started.map_err(|error| report(setup::Error { hint: hint.to_owned(), ..error }))?;
    Ok("next: watch the copy with `sudo cluster-cli status`.\n".to_owned())
}
