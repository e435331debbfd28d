//! `completions` and `man`: generate shell completions and man pages from the command line's definition.

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;

use crate::Failure;
use crate::output::write_raw;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Example:
  cluster-cli completions bash > ~/.local/share/bash-completion/completions/cluster-cli")]
pub(crate) struct Completions {
    /// The shell that will load the script
    shell: Shell,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Man {
    /// Directory for the pages. It is created if necessary
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub(crate) fn completions(Completions { shell }: Completions, mut definition: Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition, "cluster-cli", &mut script);
    // For a program with a hyphen in its name, the bash script has case labels that never match.
    write_raw(&String::from_utf8_lossy(&script).replace("cluster__subcmd__cli", "cluster__cli"));
    Ok(())
}

pub(crate) fn man(Man { directory }: Man, definition: Command) -> Result<(), Failure> {
    let written = std::fs::create_dir_all(&directory).and_then(|()| clap_mangen::generate_to(definition, &directory));
    written.map_err(|error| Failure::io("write man pages to", &directory, &error, "choose a writable directory"))
}
