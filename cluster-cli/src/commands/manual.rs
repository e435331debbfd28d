//! `completions` and `man`: generate shell completions and man pages from the command line's definition.

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use clap_complete::env::Shells;

use crate::Failure;
use crate::output::write_raw;

/// The completion scripts set this variable when they run the program for candidates.
pub(crate) const COMPLETE_VARIABLE: &str = "LONGSHORE_COMPLETE";

/// bash splits words at `:` and `=`, so clap's function would never see an image's name in one piece.
const BASH_WRAPPER: &str = r#"
_cluster_cli() {
    local typed=${COMP_LINE:0:COMP_POINT} COMP_WORDS COMP_CWORD
    read -ra COMP_WORDS <<<"$typed"
    if [[ $typed == *[[:space:]] ]]; then COMP_WORDS+=(""); fi
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    local word=${COMP_WORDS[COMP_CWORD]}
    _clap_complete_cluster_cli "$1" "$word"
    local kept=${word%"$2"}
    COMPREPLY=("${COMPREPLY[@]#"$kept"}")
}
complete -o nospace -o bashdefault -F _cluster_cli cluster-cli
"#;

/// zsh loads an installed script during the first completion, which must then get its candidates too.
const ZSH_FIRST_CALL: &str = "if [[ $funcstack[1] == _cluster-cli ]]; then _clap_dynamic_completer_cluster_cli; fi\n";

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Example:
  cluster-cli completions bash > ~/.local/share/bash-completion/completions/cluster-cli

The script also offers the repositories, tags and regions of the registry that you are logged in to.")]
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

pub(crate) fn completions(Completions { shell }: Completions) -> Result<(), Failure> {
    let shells = Shells::builtins();
    let completer = shells.completer(&shell.to_string());
    let completer =
        completer.ok_or_else(|| Failure::usage(format!("{shell} is not supported"), "use bash, fish or zsh"))?;
    let mut script = Vec::new();
    completer
        .write_registration(COMPLETE_VARIABLE, "cluster-cli", "cluster-cli", "cluster-cli", &mut script)
        .map_err(|error| Failure::failed(format!("cannot generate the script: {error}"), ""))?;
    write_raw(&String::from_utf8_lossy(&script));
    match shell {
        Shell::Bash => write_raw(BASH_WRAPPER),
        Shell::Zsh => write_raw(ZSH_FIRST_CALL),
        _ => {}
    }
    Ok(())
}

pub(crate) fn man(Man { directory }: Man, definition: Command) -> Result<(), Failure> {
    let written = std::fs::create_dir_all(&directory).and_then(|()| clap_mangen::generate_to(definition, &directory));
    written.map_err(|error| Failure::io("write man pages to", &directory, &error, "choose a writable directory"))
}
