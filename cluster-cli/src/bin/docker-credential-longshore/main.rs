//! A Docker credential helper that gives docker, podman and Helm a single sign-on login for every region.
//!
//! ```text
//! commands, protocol    login, logout and status for users; get, store, erase and list for clients
//! kubelet               the credential provider for Kubernetes
//! renewal               exchanges the refresh token for a new credential
//! regions               decides which addresses a login covers
//! browser, registry     obtains the login code; calls the registry's single sign-on routes
//! clients, store        the clients' configuration files; the helper's own file
//! address, files        registry addresses; atomic writes and locks
//! failure               errors and warnings
//! ```

mod address;
mod browser;
mod clients;
mod commands;
mod failure;
mod files;
mod kubelet;
mod protocol;
mod regions;
mod registry;
mod renewal;
mod store;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser};

use crate::failure::{Failure, PROGRAM, Result, print};

/// Log docker, podman and Helm in to every region of a Longshore registry with single sign-on
#[derive(Parser)]
#[command(name = PROGRAM, version = version::summary())]
#[command(after_help = "Example:\n  docker-credential-longshore login registry.example.com")]
enum Command {
    /// Log in with a browser, and configure docker, podman and Helm
    Login(commands::LoginArgs),
    /// End a login in every region, and remove it from the clients' configuration
    Logout {
        /// The address of any region. Optional if there is only one login
        registry: Option<String>,
    },
    /// Show the stored logins. Exits with 1 if there is none, or one has expired and cannot be renewed
    Status {
        /// Show only the login for this address
        registry: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Renew a login now, to pick up new groups and regions
    Renew {
        /// The address of any region. Optional if there is only one login
        registry: Option<String>,
        #[arg(long, hide = true)]
        if_due: bool,
    },
    /// For clients: print the credential for the address on standard input
    Get,
    /// For clients: save the credential on standard input
    Store,
    /// For clients: delete the credential for the address on standard input
    Erase,
    /// For clients: print all addresses and their user names
    List,
    /// For the kubelet: log a pod in with its service account token, as an image credential provider
    Kubelet,
    /// Print the version
    Version,
    /// Print a shell completion script
    Completions {
        /// The shell that will load the script
        shell: clap_complete::Shell,
    },
    /// Write the man pages
    Man {
        /// Directory for the pages. It is created if necessary
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    let command = Command::parse();
    let is_for_client = matches!(command, Command::Get | Command::Store | Command::Erase | Command::List);
    let result = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            let result = runtime.block_on(run(command));
            // An abandoned name lookup must not delay the exit.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(Failure::new(format!("cannot start: {error}"), "check the process limits")),
    };
    match result {
        Ok(()) => return ExitCode::SUCCESS,
        // Clients read errors from standard output.
        Err(failure) if is_for_client => print(failure),
        Err(failure) => eprintln!("error: {failure}"),
    }
    ExitCode::FAILURE
}

async fn run(command: Command) -> Result<()> {
    match command {
        Command::Login(arguments) => commands::login(arguments).await?,
        Command::Logout { registry } => commands::logout(registry.as_deref()).await?,
        Command::Status { registry, json } => commands::status(registry.as_deref(), json).await?,
        Command::Renew { registry, if_due } => commands::renew(registry.as_deref(), if_due).await?,
        Command::Get => protocol::get().await?,
        Command::Store => protocol::store()?,
        Command::Erase => protocol::erase().await?,
        Command::List => protocol::list()?,
        Command::Kubelet => kubelet::provide()?,
        Command::Version => print(format!("{PROGRAM} {}", version::summary())),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Command::command(), PROGRAM, &mut script);
            // For a program with a hyphen in its name, the bash script has case labels that never match.
            let (generated, matching) = (PROGRAM.replace('-', "__subcmd__"), PROGRAM.replace('-', "__"));
            print(String::from_utf8_lossy(&script).replace(&generated, &matching));
        }
        Command::Man { directory } => std::fs::create_dir_all(&directory)
            .and_then(|()| clap_mangen::generate_to(Command::command(), &directory))
            .map_err(Failure::io("write man pages to", &directory))?,
    }
    Ok(())
}
