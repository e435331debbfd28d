//! Runs the subcommands of `longshore-node`, which do not start the server.

use std::process::ExitCode;

use clap::CommandFactory as _;
use consensus::{SealKeys, bootstrap};
use domain::Revision;
use setup::Machine;

use crate::arguments::{
    Arguments, BackupCommand, ConfigCommand, ConfigFile, NodeCommand, RestoreOptions, StoreCommand,
};
use crate::config::{self, Config, LoadMode, Source};
use crate::output::{CommandResult, confirm, fail, note, print};
use crate::server::consensus_config;
use crate::telemetry::Traces;
use crate::{backup, installed, log_dump, maintenance_job, recover, seal, store};

pub(crate) fn run(command: NodeCommand) -> CommandResult {
    let load = |file: &ConfigFile| open_node(file, true);
    let load_once = |file: &ConfigFile| {
        let config = load(file)?;
        maintenance_job::ensure_first_run(&config).map(|()| config)
    };
    // With `--config`, these commands may be given files that only root can read.
    let load_as_caller = |file: &ConfigFile| open_node(file, file.config.is_none());
    match command {
        NodeCommand::Config(ConfigCommand::Example) => print(&config::render_example()),
        NodeCommand::Config(ConfigCommand::Check(file)) => {
            let config =
                load_config(&file.source_or_installed(), LoadMode::Check(|config| seal::read(config).map(drop)))?;
            if let Err(error) = Traces::check(&config.tracing) {
                let _ = fail(&error, error.hint);
                return Err(ExitCode::from(config::EXIT_CODE));
            }
            print(&format!("{} is valid\n", file.source_or_installed()));
        }
        NodeCommand::Store(StoreCommand::Check(file)) => store::check(&load_as_caller(&file)?)?,
        NodeCommand::Store(StoreCommand::Move { file, to, finish, leave_unreadable }) => {
            let config = load_as_caller(&file)?;
            let target = load_as_caller(&ConfigFile { config: Some(to), ..file })?;
            store::relocate(&config, &target, finish, leave_unreadable)?;
        }
        NodeCommand::Store(StoreCommand::Format { file, replace }) => store::format(&load_once(&file)?, replace)?,
        NodeCommand::Store(StoreCommand::Adopt { file, yes }) => store::adopt(&load_once(&file)?, yes)?,
        NodeCommand::Compact(file) => {
            let files = bootstrap::compact(&consensus_config(&load(&file)?, SealKeys::default()))
                .map_err(|error| fail(error, "no data was lost; fix the cause and retry"))?;
            for bootstrap::CompactedFile { file, before, after } in files {
                print(&format!("{}: {before} bytes, now {after}\n", file.display()));
            }
        }
        NodeCommand::Recover { file, yes } => {
            let config = load_once(&file)?;
            confirm(yes, "--yes", RECOVER_WARNING)?;
            print(&recover::recover(&config)?);
        }
        NodeCommand::Reset { file, yes } => {
            let config = load_once(&file)?;
            confirm(yes, "--yes", RESET_WARNING)?;
            print(&recover::reset(&config, installed::is_service(&file.source_or_installed()))?);
        }
        NodeCommand::Backup(command) => run_backup(command)?,
        NodeCommand::Restore(options) => restore(&options)?,
        NodeCommand::Log { file, from } => {
            log_dump::print(&consensus_config(&load(&file)?, SealKeys::default()), Revision(from))
                .map_err(|reason| fail(reason, "stop the node first, and pass its configuration with --config"))?;
        }
        NodeCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "longshore-node", &mut script);
            // For a program with a hyphen in its name, the bash script has case labels that never match.
            print(&String::from_utf8_lossy(&script).replace("longshore__subcmd__node", "longshore__node"));
        }
        NodeCommand::Man { directory } => std::fs::create_dir_all(&directory)
            .and_then(|()| clap_mangen::generate_to(Arguments::command(), &directory))
            .map_err(|error| {
                let (directory, error) = (directory.display(), config::describe_io_error(&error));
                fail(format!("cannot write to {directory}: {error}"), "name a writable directory")
            })?,
    }
    Ok(())
}

fn restore(options: &RestoreOptions) -> CommandResult {
    // Only root may be able to read the key.
    let key = recover::Key::read(&options.keys)?;
    let machine = recover::machine::prepare(options, &key)?;
    let source = options.file.source_or_installed();
    let restore = || recover::restore(load_config(&source, LoadMode::Start)?, options, key);
    let restored = match machine.as_ref().filter(|_| installed::is_installed(&source)).and_then(Machine::current) {
        Some(config) => installed::as_owner(config.data(), restore)?,
        None => restore()?,
    };
    print(&restored.summary);
    let started = recover::machine::start(machine.as_ref(), restored.bucket.as_ref());
    print(&(started.clone().unwrap_or_default() + &restored.steps));
    started.map(drop)
}

/// Loads the configuration of a command that uses the node's files.
fn open_node(file: &ConfigFile, may_drop_privileges: bool) -> CommandResult<Config> {
    let source = file.source_or_installed();
    if may_drop_privileges && installed::is_installed(&source) {
        installed::drop_privileges(&load_config(&source, LoadMode::Parse)?.storage.data)?;
    }
    load_config(&source, LoadMode::Start)
}

pub(crate) fn load_config(source: &Source, mode: LoadMode) -> CommandResult<Config> {
    installed::set_hints(source);
    let loaded = Config::load(source, mode).map_err(|errors| {
        note(&format!("error: {errors}"));
        ExitCode::from(config::EXIT_CODE)
    })?;
    if !loaded.warnings.is_empty() {
        let warnings = config::format_diagnostics(&loaded.warnings);
        note(&format!("warning: the configuration is accepted, but should be updated\n{warnings}"));
    }
    Ok(loaded.config)
}

const RECOVER_WARNING: &str = "this permanently removes all other nodes, and loses any writes that only they have";
const RESET_WARNING: &str =
    "this discards the node's identity and metadata, including Raft entries that it has acknowledged";

fn run_backup(command: BackupCommand) -> CommandResult {
    let load = |file: &ConfigFile| load_config(&file.source_or_installed(), LoadMode::Reload);
    match command {
        BackupCommand::List(file) => backup::list(&load(&file)?),
        BackupCommand::Check { name, deep, file } => backup::check(&load(&file)?, name.as_deref(), deep),
        BackupCommand::Fetch { output, name, file } => backup::fetch(&load(&file)?, name.as_deref(), &output),
    }
}
